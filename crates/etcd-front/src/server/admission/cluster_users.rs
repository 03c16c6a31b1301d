//! The front's copy of the cluster's users. Storage nodes keep one, too. So clients get in while no viewleader runs.
//!
//! A front has no disk, so it sends its denials to the audit log of a viewleader.

use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use client::Denial;
use futures::FutureExt;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use types::ErrorCode;
use types::access::Users;

const POLL_EVERY: Duration = Duration::from_millis(500);
/// A front reads its token only when it starts. So after this time it ends, and its supervisor starts it with the present one.
const REFUSED_MAX: Duration = Duration::from_secs(10);
const PROCESSES_EVERY: Duration = Duration::from_secs(10);
/// More denials between two reports are left out.
const DENIALS_MAX: usize = 128;

type KnownUsers = Result<Arc<Users>, Refusal>;

#[derive(Clone, Debug)]
pub(crate) struct ClusterUsers {
    users: watch::Receiver<KnownUsers>,
    denials: mpsc::Sender<Denial>,
}

impl ClusterUsers {
    /// The future keeps the users up to date, and reports denials. It ends with the reason if the cluster keeps refusing the front.
    pub(crate) fn new(store: Store) -> (ClusterUsers, impl Future<Output = String>) {
        let (sender, users) = watch::channel(Err(Refusal::Timeout));
        let (denials, unreported) = mpsc::channel(DENIALS_MAX);
        let reports = report_denials(store.clone(), unreported).then(|()| std::future::pending());
        let both = async {
            tokio::select! {
                biased;
                why = follow_users(store, sender) => why,
                never = reports => never,
            }
        };
        (ClusterUsers { users, denials }, both)
    }

    /// Returns when the front has read the users, or knows why it can't.
    pub(crate) async fn knows_users(&self) {
        drop(self.users.clone().wait_for(|users| users.as_ref().err() != Some(&Refusal::Timeout)).await);
    }

    pub(crate) fn known(&self) -> KnownUsers {
        self.users.borrow().clone()
    }

    pub(crate) fn deny(&self, who: &str, from: IpAddr, what: String) {
        let _too_many = self.denials.try_send(Denial { who: format!("{who:.100}"), from, what });
    }

    /// Refuses only after the next poll, so that a new user or permission counts at once.
    pub(crate) async fn check_with_newest_users(
        &self,
        decide: impl Fn(&Users) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let decide = |users: &KnownUsers| decide(users.as_ref().map_err(Refusal::clone)?);
        let first = decide(&self.users.borrow());
        let Err(refusal) = first else { return Ok(()) };
        let patience = if refusal == Refusal::Timeout { CALL_TIMEOUT } else { 2 * POLL_EVERY };
        let mut users = self.users.clone();
        users.mark_unchanged();
        let _unchanged = timeout(patience, users.changed()).await;
        decide(&users.borrow())
    }
}

/// The viewleader processes that ran with the known users.
///
/// P49 (revoked): older users come either from a deposed leader, or from a cluster that was put back from a cold copy.
/// A cold copy restarts all viewleaders. So older users count only when none of these processes is left.
#[derive(Default)]
struct KnownProcesses {
    processes: BTreeSet<u64>,
    /// `None` after each answer that differed from the known users.
    asked_at: Option<Instant>,
}

impl KnownProcesses {
    fn are_wanted(&self) -> bool {
        self.asked_at.is_none_or(|at| at.elapsed() >= PROCESSES_EVERY)
    }

    /// Whether `users` may replace `known`. `running` has the viewleader processes just before `users` was read. It is
    /// empty if the front has not asked, or got no answer.
    fn accept(&mut self, users: &Users, known: Option<&Users>, running: BTreeSet<u64>) -> bool {
        if known != Some(users) {
            self.asked_at = None;
            let is_older = known.is_some_and(|known| known.changed_at() > users.changed_at());
            return !is_older || (!running.is_empty() && running.is_disjoint(&self.processes));
        }
        if !running.is_empty() {
            *self = KnownProcesses { processes: running, asked_at: Some(Instant::now()) };
        }
        true
    }
}

async fn follow_users(store: Store, known: watch::Sender<KnownUsers>) -> String {
    let mut refused_since = None;
    let mut last_failure = String::new();
    let mut processes = KnownProcesses::default();
    loop {
        let running = if processes.are_wanted() { store.viewleader_processes().await } else { BTreeSet::new() };
        let answer = timeout(CALL_TIMEOUT, store.users_for_backup()).await;
        let since = refused_since.take();
        match answer {
            Ok(Ok(users)) => known.send_modify(|known| {
                if processes.accept(&users, known.as_deref().ok(), running) {
                    *known = Ok(Arc::new(users));
                }
            }),
            Ok(Err(client::Error::NotDone { code: ErrorCode::Refused, message })) => {
                let refusal = Refusal::Unusable(format!("this front can't read the cluster's users: {message}"));
                let before = known.send_replace(Err(refusal.clone()));
                if before.err().as_ref() != Some(&refusal) {
                    tracing::error!("{refusal}");
                }
                let since = since.unwrap_or_else(Instant::now);
                refused_since = Some(since);
                if since.elapsed() > REFUSED_MAX {
                    return message;
                }
            }
            Ok(Err(error)) if error.to_string() != last_failure => {
                last_failure = error.to_string();
                tracing::warn!(%error, "the users stay as they are");
            }
            Ok(Err(_)) | Err(_) => {}
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

async fn report_denials(store: Store, mut unreported: mpsc::Receiver<Denial>) {
    let mut denials = Vec::new();
    while unreported.recv_many(&mut denials, DENIALS_MAX).await > 0 {
        if let Err(error) = store.audit_denials(&denials).await {
            tracing::warn!(%error, count = denials.len(), "denials are missing in the audit log");
        }
        denials.clear();
        tokio::time::sleep(POLL_EVERY).await;
    }
}
