//! Calls of one user for the same keys wait in one lane. All that arrive during a commit share the next one.

use super::batch::{self, Outcome, Waiting};
use super::job::Job;
use super::lua::Mode;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use types::access::Sender;

/// Most jobs that share a commit.
const BATCH_MAX: usize = 256;

type Name = (Sender, BTreeSet<Bytes>);

/// A lane exists as long as its task.
#[derive(Default)]
pub(super) struct Lanes(Mutex<HashMap<Name, Vec<Waiting>>>);

impl Lanes {
    /// Adds waiting jobs to the batch. Ends the lane if there is nothing to do.
    fn fill(&self, name: &Name, batch: &mut Vec<Waiting>) -> bool {
        let mut lanes = self.0.lock();
        if let Some(lane) = lanes.get_mut(name) {
            batch.extend(lane.drain(..lane.len().min(BATCH_MAX - batch.len())));
        }
        if batch.is_empty() {
            lanes.remove(name);
        }
        !batch.is_empty()
    }

    pub(super) async fn run(self: &Arc<Self>, job: Job) -> Outcome {
        let name = (job.gateway.principal().sender(), job.keys());
        // Scripts that declare no keys have nothing in common.
        if name.1.is_empty() {
            return batch::run(job, Mode::Shared).await;
        }
        let (waiting, outcome) = Waiting::new(job);
        let open = |name: &Name| {
            tokio::spawn(self.clone().serve(name.clone()));
            Vec::new()
        };
        self.0.lock().entry(name).or_insert_with_key(open).push(waiting);
        outcome.await
    }

    async fn serve(self: Arc<Self>, name: Name) {
        let mut batch = Vec::new();
        while self.fill(&name, &mut batch) {
            batch = batch::attempt(batch, name.1.clone(), Mode::Shared).await;
        }
    }
}
