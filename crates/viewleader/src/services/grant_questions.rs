//! P86 (exact fences), P89 (keys of leases): answers a storage node's questions about grants and leases, and has it delete the keys of
//! leases that have ended.

use crate::raft::{Group, Vouchers};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use types::{GrantAnswer, GrantQuestion, LeaseId, NodeId, PartitionId, View};
use viewcore::Command;
use viewcore::coordination::Request;
use wire::v1;

/// The most leftovers in one message.
const LEFTOVERS_MAX: usize = 4096;
/// How long after its last voucher a node still hears of each new fencing token.
const TOKEN_NEWS_FOR: Duration = Duration::from_secs(60);

/// `None` if no majority confirms that this member leads.
pub(super) async fn answer(
    group: &Group,
    vouchers: &Vouchers,
    number: u64,
    question: &GrantQuestion,
) -> Option<GrantAnswer> {
    let places = group.lock_table().read().new_places(question);
    if places.is_empty() {
        group.question_barrier(vouchers, number).await.ok()?;
    } else {
        // The commit confirms the leader, too.
        group.propose(Command::Coordinate(vec![Request::PlaceKeys(places)])).await.ok()?.ok()?;
    }
    // P20 (node registration): a group that has lost changes may believe in a grant that has ended.
    let is_halted = group.state().borrow().halted().is_some();
    (!is_halted).then(|| group.lock_table().read().answer(question))
}

/// Records that these keys are gone. If that fails, the next leader asks again.
pub(super) async fn note_keys_gone(group: &Group, mut places: BTreeSet<(LeaseId, PartitionId)>) {
    places.retain(|(lease, partition)| {
        group.lock_table().read().key_places().leftovers().get(partition).is_some_and(|leases| leases.contains(lease))
    });
    if !places.is_empty() {
        let _may_fail = group.propose(Command::Coordinate(vec![Request::KeysGone(Vec::from_iter(places))])).await;
    }
}

/// Tells a distant node of new fencing tokens. A node asks before it admits a write with a token that it doesn't know, which would cost
/// each holder's first write a round trip.
pub(super) struct TokenNews {
    changes: watch::Receiver<()>,
    last_voucher_at: Option<Instant>,
}

impl TokenNews {
    pub(super) fn new(group: &Group) -> TokenNews {
        TokenNews { changes: group.lock_table().watch_tokens(), last_voucher_at: None }
    }

    /// A node sends vouchers only while it has questions, and their answers are slow.
    pub(super) fn on_voucher(&mut self) {
        self.last_voucher_at = Some(Instant::now());
    }

    /// Never resolves unless the node needs the news now.
    pub(super) async fn next(&mut self, group: &Group) -> v1::FencingTokens {
        let is_wanted = self.last_voucher_at.is_some_and(|at| at.elapsed() < TOKEN_NEWS_FOR);
        if !is_wanted || self.changes.changed().await.is_err() {
            return std::future::pending().await;
        }
        let table = group.lock_table().read();
        v1::FencingTokens { retired: table.locks().retired_tokens().0, issued: table.locks().tokens_issued().0 }
    }
}

/// The leftovers that one session asks its node to delete.
pub(super) struct Leftovers {
    pub(super) changes: watch::Receiver<()>,
    sent: BTreeSet<(LeaseId, PartitionId)>,
}

impl Leftovers {
    pub(super) fn new(group: &Group) -> Leftovers {
        Leftovers { changes: group.lock_table().watch_leftovers(), sent: BTreeSet::new() }
    }

    /// A primary forgets the request when its term ends, and ignores it before it serves. So each heartbeat repeats it.
    pub(super) fn send_again(&mut self) {
        self.sent.clear();
    }

    /// The leftovers of the partitions that the node leads, unless they were sent already.
    pub(super) fn take(&mut self, group: &Group, view: &View, node: NodeId) -> Vec<(LeaseId, PartitionId)> {
        let table = group.lock_table().read();
        let leads = |partition: PartitionId| view.primary(partition).is_some_and(|primary| primary.id == node);
        let own = table.key_places().leftovers().iter().filter(|(partition, _)| leads(**partition));
        let places = own.flat_map(|(partition, leases)| leases.iter().map(|lease| (*lease, *partition)));
        places.filter(|place| self.sent.insert(*place)).take(LEFTOVERS_MAX).collect()
    }
}
