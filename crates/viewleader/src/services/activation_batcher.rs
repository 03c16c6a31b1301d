//! P16 (starting a term): commits many activations together.
//!
//! Activations that arrive while others are being committed wait, and then go into the next command together. A
//! rebalancing would otherwise change the view once per partition, and each change costs every node an fsync.

use crate::raft::{Group, NotDone};
use tokio::sync::{mpsc, oneshot};
use types::{PartitionId, Term};
use viewcore::{Command, Done};

/// The most activations that wait. Sessions wait when the queue is full.
const WAITING_MAX: usize = 4096;

type Waiting = (PartitionId, Term, oneshot::Sender<bool>);

/// Sends activations to the task that proposes them. Clones share it. The task ends with the last clone.
#[derive(Clone)]
pub(super) struct ActivationBatcher {
    waiting: mpsc::Sender<Waiting>,
}

impl ActivationBatcher {
    pub(super) fn start(group: Group) -> ActivationBatcher {
        let (waiting, queue) = mpsc::channel(WAITING_MAX);
        tokio::spawn(propose_batches(group, queue));
        ActivationBatcher { waiting }
    }

    /// Returns whether the term is current, and so its configuration is activated; `None` if the leadership was lost.
    pub(super) async fn activate(&self, partition: PartitionId, term: Term) -> Option<bool> {
        let (answer, answered) = oneshot::channel();
        self.waiting.send((partition, term, answer)).await.ok()?;
        answered.await.ok()
    }
}

async fn propose_batches(group: Group, mut queue: mpsc::Receiver<Waiting>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, WAITING_MAX).await > 0 {
        let activations = batch.iter().map(|(partition, term, _)| (*partition, *term)).collect();
        let accepted = match group.propose(Command::Activate(activations)).await {
            Ok(Ok(Done::Activated(accepted))) => accepted,
            // Dropping the senders makes the primaries ask again later. They also do so if the group has stopped all changes.
            Ok(_) | Err(NotDone::NotLeader | NotDone::Deposed | NotDone::Stopped(_) | NotDone::TooLong(_)) => {
                batch.clear();
                continue;
            }
        };
        for ((_, _, answer), accepted) in batch.drain(..).zip(accepted) {
            // The session may have ended meanwhile.
            let _ended = answer.send(accepted);
        }
    }
}
