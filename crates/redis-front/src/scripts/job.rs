//! What a client wants to have run.

use super::store::Script;
use crate::arguments::{Refusal, stored_key};
use crate::gateway::{BULK_ANSWER_MAX, Gateway};
use crate::plan::Plan;
use crate::watched_keys::Conditions;
use bytes::Bytes;
use dispatcher::Database;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Work of one client that takes effect together.
#[derive(Clone)]
pub(super) struct Job {
    /// Its calls end by the deadline.
    pub(super) gateway: Arc<Gateway>,
    pub(super) deadline: Instant,
    /// A job that has some runs alone.
    pub(super) watched: Conditions,
    pub(super) works: Vec<Arc<Work>>,
}

impl Job {
    pub(super) fn new(gateway: &Gateway, watched: Conditions, works: Vec<Work>) -> Job {
        Job::of_shared(gateway, watched, works.into_iter().map(Arc::new).collect())
    }

    /// A part of a series, with a deadline of its own.
    pub(super) fn of_one(gateway: &Gateway, work: Arc<Work>) -> Job {
        Job::of_shared(gateway, Vec::new(), vec![work])
    }

    fn of_shared(gateway: &Gateway, watched: Conditions, works: Vec<Arc<Work>>) -> Job {
        let deadline = Instant::now() + BULK_ANSWER_MAX;
        Job { gateway: Arc::new(gateway.until(deadline)), deadline, watched, works }
    }

    /// When the commit must begin. A later one would too often end with an unknown outcome.
    pub(super) fn commit_by(&self) -> Instant {
        self.deadline - Duration::from_millis(750)
    }

    pub(super) fn keys(&self) -> BTreeSet<Bytes> {
        self.works.iter().flat_map(|work| work.keys()).collect()
    }
}

/// A part of a transaction.
pub(crate) enum Work {
    Command(Plan),
    Script(Call),
}

/// A script with its arguments.
pub(crate) struct Call {
    pub(super) script: Script,
    /// As the client has named them. They need not be valid keys.
    pub(super) keys: Vec<Bytes>,
    pub(super) arguments: Vec<Bytes>,
    pub(super) database: Database,
    pub(super) may_write: bool,
}

impl From<Refusal> for Work {
    fn from(refusal: Refusal) -> Work {
        Work::Command(Plan::of_reply(refusal.into()))
    }
}

impl Work {
    pub(crate) fn is_script(&self) -> bool {
        matches!(self, Work::Script(_))
    }

    pub(crate) fn into_plan(self) -> Option<Plan> {
        if let Work::Command(plan) = self { Some(plan) } else { None }
    }

    /// The keys that it declares, as they are stored.
    pub(crate) fn keys(&self) -> Vec<Bytes> {
        match self {
            Work::Command(plan) => plan.steps.iter().map(|step| step.key().clone()).collect(),
            Work::Script(call) => call.keys.iter().flat_map(|name| stored_key(call.database, name.clone())).collect(),
        }
    }

    /// What it counts toward the size of a transaction.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Work::Command(plan) => plan.steps.iter().map(|step| step.key().len() + step.value_bytes()).sum(),
            Work::Script(Call { script, keys, arguments, .. }) => {
                keys.iter().chain(arguments).chain([&script.text]).map(|word| size_of::<Bytes>() + word.len()).sum()
            }
        }
    }
}
