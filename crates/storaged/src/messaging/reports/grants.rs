//! The inbox of the task that asks the leading viewleader about grants and leases (`control/session/grant_checks.rs`).
//!
//! A partition has one open check at a time, and reports only leases that the leader has named. That bounds the memory.

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use types::{AttemptId, GrantAnswer, GrantQuestion, LeaseId, PartitionId};
use wire::v1;

#[derive(Debug)]
pub(crate) enum GrantInput {
    /// From a replica.
    Check(AttemptId, GrantQuestion),
    KeysGone(LeaseId, PartitionId),
    /// From the session: its queue to the leader when it begins, and `None` when it ends.
    Session(Option<mpsc::Sender<v1::NodeMessage>>),
    /// The answer to the question with this number. `None` if the leader can't tell.
    Answer(u64, Option<GrantAnswer>),
}

#[derive(Debug, Default)]
pub(crate) struct GrantInbox {
    inputs: Mutex<Vec<GrantInput>>,
    arrived: Notify,
    /// The number of the last question that was sent while answers were slow.
    pub(crate) wants_vouchers: watch::Sender<u64>,
}

impl GrantInbox {
    pub(crate) fn push(&self, input: GrantInput) {
        self.inputs.lock().push(input);
        self.arrived.notify_one();
    }

    /// Waits for inputs. None is lost if the wait is cancelled.
    pub(crate) async fn take(&self) -> Vec<GrantInput> {
        self.arrived.notified().await;
        std::mem::take(&mut self.inputs.lock())
    }
}
