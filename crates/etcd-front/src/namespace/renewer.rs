//! Renews leases while the writer is busy with a long write, or waits for one.
//!
//! etcd's clients give up a lease if its renewal isn't answered in time. The renewer follows only the leases in the log, which is
//! quick, and doesn't wait in line. Its commits don't void a long evaluation: see [`Draft::rebase`].

use super::shared::{Proof, Shared, Snapshot};
use crate::machine::{Draft, Replay, State};
use crate::refusal::Refusal;
use crate::storage::{Error, Head, LOSSES_MAX, Precedence, Swap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The pause after a commit, in which the writer that has its turn can win. It grows with the time that a commit takes.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Renewals that are committed.
pub(crate) struct Renewed {
    /// 0 for a lease that has ended.
    pub(crate) ttls_s: Vec<i64>,
    pub(crate) revision: i64,
    /// The namespace's ID.
    pub(crate) id: u64,
}

/// Whether the sender may still use the namespace.
pub(crate) type Admits = Arc<dyn Fn(&Head) -> Result<(), Refusal> + Send + Sync>;

pub(super) struct Renewal {
    pub(super) ids: Arc<[i64]>,
    pub(super) admits: Admits,
    pub(super) caller: oneshot::Sender<Result<Renewed, Refusal>>,
}

/// Returns the TTLs.
pub(super) fn renew(draft: &mut Draft, ids: &[i64]) -> Vec<i64> {
    ids.iter().map(|id| draft.renew(*id).ttl).collect()
}

pub(super) async fn run(shared: Arc<Shared>, mut arriving: mpsc::UnboundedReceiver<Renewal>) {
    let mut waiting = Vec::new();
    let mut known = None;
    while arriving.recv_many(&mut waiting, usize::MAX).await > 0 {
        let began = Instant::now();
        // The writer has the same renewals, and reports its failure.
        if let Err(error) = commit(&shared, &mut known, &mut waiting).await {
            tracing::debug!(namespace = %shared.log.name(), %error, "leases could not be renewed out of turn");
        }
        waiting.clear();
        tokio::time::sleep((2 * began.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

/// Commits the waiting renewals. `known` is the renewer's own last state, which has leases but no keys.
async fn commit(shared: &Shared, known: &mut Option<Snapshot>, waiting: &mut Vec<Renewal>) -> Result<(), Error> {
    let mut _turn = None;
    for losses in 1.. {
        waiting.retain(|renewal| !renewal.caller.is_closed());
        if waiting.is_empty() {
            break;
        }
        let mut head = shared.log.head().await?;
        // The writer has the same renewals, and refuses those that are dropped here.
        waiting.retain(|renewal| (renewal.admits)(&head).is_ok());
        let Some(state) = leases_at(shared, known.take(), &head).await? else {
            // The front has to load a checkpoint first, so its clients are better off at another one.
            for renewal in waiting.drain(..) {
                let _abandoned = renewal.caller.send(Err(Refusal::NoLeader));
            }
            break;
        };
        let snapshot = known.insert(Snapshot { head: head.clone(), state, proof: Proof::default() });
        let mut draft = shared.draft(snapshot);
        let answers: Vec<_> = waiting.iter().map(|renewal| renew(&mut draft, &renewal.ids)).collect();
        let Head { id, revision, .. } = head;
        // The head keeps the remaining lease time of an earlier commit.
        head.is_lease_left_vague = true;
        let is_done = if draft.log.is_empty() {
            true
        } else {
            let swap = shared.log.swap(head, draft.log.into(), Precedence::First).await?;
            matches!(swap, Swap::Done { .. })
        };
        if is_done {
            for (Renewal { caller, .. }, ttls_s) in waiting.drain(..).zip(answers) {
                let _abandoned = caller.send(Ok(Renewed { ttls_s, revision, id }));
            }
        } else if losses == LOSSES_MAX {
            // Joining the line stops the ordinary commits.
            _turn = Some(shared.log.wait_in_line());
        }
    }
    Ok(())
}

/// The leases at `head`. `None` if the log doesn't lead there from any state that this front has.
async fn leases_at(shared: &Shared, own: Option<Snapshot>, head: &Head) -> Result<Option<State>, Error> {
    let published = shared.published.borrow().clone().ok();
    let candidates = own.iter().chain(published.as_deref());
    let earlier = candidates.filter(|known| known.head.id == head.id && known.head.end.slot <= head.end.slot);
    let Some(nearest) = earlier.max_by_key(|known| known.head.end.slot) else { return Ok(None) };
    let replay = Replay::of_leases(&nearest.state);
    let from = nearest.head.end;
    drop(published);
    Ok(shared.log.replay(replay, from, head, 0).await?.ok())
}
