//! Fetches receipts, with which a client confirms its own reads. [`types::receipt`] has the rule.
//!
//! A busy client sends batches to all nodes anyway, so its reads take half as many messages. A lone read saves none, but takes one
//! round trip instead of two.
//!
//! This module only decides when that pays. Without a fitting receipt, the client drops the value and reads in the usual way.

use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;
use types::NodeId;
use types::receipt::{NeededReceipt, Receipt};
use wire::v1;

/// How many checks for deadlines may pass without a receipt: 20 to 30 ms. A clock would also count pauses of this process.
const CHECKS_MAX: u32 = 2;
/// If even its fastest receipt took longer, a node is far away, and the primary may have a nearer follower.
const NEAR_MAX: Duration = Duration::from_millis(2);
/// For how long no read relies on a node whose receipt was late, or that is far away.
const REST: Duration = Duration::from_millis(250);
/// A node gets at most one empty batch for so many requests. The primary's question is cheaper: it serves many clients.
const REQUESTS_PER_EMPTY_BATCH: usize = 8;
const CREDIT_MAX: usize = 8 * REQUESTS_PER_EMPTY_BATCH;

/// Whether a read may cause an empty batch all by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Prefer {
    /// It may: the primary has time to spare, so the follower probably has, too.
    Latency,
    Throughput,
}

/// The receipts of one node.
#[derive(Debug, Default)]
pub(crate) struct Receipts {
    /// The number of the last batch. It continues across connections.
    sent: u64,
    /// `None` if the node is not known to answer, for example because one of its replicas is damaged.
    latest: Option<Receipt>,
    /// The last batch whose receipt a read needs. It may not have left yet.
    awaited: u64,
    /// While reads wait: one of their batches, and for how many checks its receipt has been missing.
    missing: Option<(u64, u32)>,
    /// Reads that have their values.
    waiting: Vec<Waker>,
    /// A batch whose receipt is timed, and when it left.
    timed: Option<(u64, Instant)>,
    is_near: bool,
    rests_until: Option<Instant>,
    /// Requests that were not yet set off against empty batches.
    credit: usize,
}

impl Receipts {
    /// Asks for a receipt for the next batch, unless that would not pay. `map_digest` is that of the client's view.
    pub(crate) fn ask(&mut self, node: NodeId, map_digest: u64, prefer: Prefer, now: Instant) -> Option<NeededReceipt> {
        let needed = NeededReceipt::new(node, self.sent, map_digest);
        let pays = self.latest.is_some_and(|latest| needed.fits(latest))
            && (prefer == Prefer::Latency || self.credit >= REQUESTS_PER_EMPTY_BATCH)
            && self.rests_until.is_none_or(|until| until <= now);
        if pays {
            self.awaited = needed.batch();
            self.missing.get_or_insert((self.awaited, 0));
        }
        pays.then_some(needed)
    }

    /// Whether a batch has to leave, even if it is empty.
    pub(crate) fn need_batch(&self) -> bool {
        self.awaited > self.sent
    }

    /// Numbers a batch that leaves now.
    pub(crate) fn number(&mut self, batch: &mut v1::RequestBatch, now: Instant) {
        batch.awaits_receipt = self.need_batch();
        self.sent += 1;
        batch.number = self.sent;
        if batch.awaits_receipt && !self.is_near {
            self.timed.get_or_insert((self.sent, now));
        }
        self.credit = match batch.requests.len() {
            0 => self.credit.saturating_sub(REQUESTS_PER_EMPTY_BATCH),
            requests => CREDIT_MAX.min(self.credit + requests),
        };
    }

    pub(crate) fn arrived(&mut self, receipt: v1::Receipt, now: Instant) {
        if receipt.batch > self.sent {
            return;
        }
        self.latest =
            Some(Receipt { batch: receipt.batch, node: NodeId(receipt.node), map_digest: receipt.map_digest });
        if self.missing.is_some_and(|(batch, _)| batch <= receipt.batch) {
            self.missing = (receipt.batch < self.awaited).then_some((self.awaited, 0));
        }
        if let Some((_, left)) = self.timed.take_if(|(batch, _)| *batch <= receipt.batch) {
            self.is_near = now - left <= NEAR_MAX;
            self.rests_until = (!self.is_near).then(|| now + REST);
        }
        self.waiting.drain(..).for_each(Waker::wake);
    }

    /// Whether the read is confirmed.
    pub(crate) fn poll(&mut self, needed: NeededReceipt, waker: &Waker) -> Poll<bool> {
        match self.latest.and_then(|latest| needed.is_met_by(latest)) {
            Some(is_confirmed) => Poll::Ready(is_confirmed),
            None if self.awaited < needed.batch() => Poll::Ready(false),
            None => {
                if !self.waiting.last().is_some_and(|last| last.will_wake(waker)) {
                    self.waiting.push(waker.clone());
                }
                Poll::Pending
            }
        }
    }

    /// Gives up on a node that is silent or far behind. Returns whether reads still wait.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.missing = self.missing.map(|(batch, checks)| (batch, checks + 1));
        if self.missing.is_some_and(|(_, checks)| checks > CHECKS_MAX) {
            self.rests_until = Some(now + REST);
            self.give_up();
        }
        self.missing.is_some()
    }

    /// No read waits for this node until it is heard again.
    pub(crate) fn give_up(&mut self) {
        (self.latest, self.awaited, self.missing) = (None, 0, None);
        self.waiting.drain(..).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(receipts: &mut Receipts, requests: usize, now: Instant) -> v1::Receipt {
        let mut batch = v1::RequestBatch { requests: vec![v1::Request::default(); requests], ..Default::default() };
        receipts.number(&mut batch, now);
        v1::Receipt { batch: batch.number, node: 2, epoch: 1, map_digest: 9 }
    }

    fn ask(receipts: &mut Receipts, now: Instant) -> Option<NeededReceipt> {
        receipts.ask(NodeId(2), 9, Prefer::Throughput, now)
    }

    /// A node that has answered a large batch.
    fn busy(now: Instant) -> Receipts {
        let mut receipts = Receipts::default();
        let receipt = send(&mut receipts, 100, now);
        assert!(ask(&mut receipts, now).is_none(), "the node may send no receipts");
        receipts.arrived(receipt, now);
        receipts
    }

    /// Guards P17 against stale reads.
    #[test]
    fn only_a_later_receipt_of_the_follower_with_the_same_map_confirms() {
        let confirms = |change: fn(&mut v1::Receipt)| {
            let now = Instant::now();
            let mut receipts = busy(now);
            send(&mut receipts, 1, now);
            let needed = ask(&mut receipts, now).unwrap();
            let mut receipt = send(&mut receipts, 1, now);
            change(&mut receipt);
            receipts.arrived(receipt, now);
            receipts.poll(needed, Waker::noop())
        };
        assert_eq!(confirms(|_| ()), Poll::Ready(true));
        assert_eq!(confirms(|receipt| receipt.map_digest -= 1), Poll::Ready(false));
        assert_eq!(confirms(|receipt| receipt.node += 1), Poll::Ready(false));
        assert_eq!(confirms(|receipt| receipt.batch -= 1), Poll::Pending, "that batch left before the read began");
        assert_eq!(confirms(|receipt| receipt.batch += 1), Poll::Pending, "that batch does not exist");
    }

    /// Guards against a lone read that takes two round trips, and against one that waits for a node that may never answer.
    #[test]
    fn a_lone_read_needs_no_other_requests_to_the_follower() {
        let (now, mut receipts) = (Instant::now(), Receipts::default());
        let receipt = send(&mut receipts, 1, now);
        assert!(receipts.ask(NodeId(2), 9, Prefer::Latency, now).is_none());
        receipts.arrived(receipt, now);
        assert!(ask(&mut receipts, now).is_none());
        assert!(receipts.ask(NodeId(2), 9, Prefer::Latency, now).is_some());
    }

    /// Guards against a read that waits beyond its deadline while the follower works through older batches.
    #[test]
    fn receipts_for_older_batches_do_not_prolong_the_wait() {
        let now = Instant::now();
        let mut behind = busy(now);
        let backlog = [1; 3].map(|requests| send(&mut behind, requests, now));
        let needed = ask(&mut behind, now).unwrap();
        for receipt in backlog {
            behind.arrived(receipt, now);
            behind.expire(now);
        }
        assert_eq!(behind.poll(needed, Waker::noop()), Poll::Ready(false));
    }

    /// Guards against reads that become slower, or cost more, than without receipts.
    #[test]
    fn reads_do_not_rely_on_silent_distant_or_unused_nodes() {
        let now = Instant::now();
        let mut silent = busy(now);
        let needed = ask(&mut silent, now).unwrap();
        assert_eq!([now; 3].map(|now| silent.expire(now)), [true, true, false]);
        assert_eq!(silent.poll(needed, Waker::noop()), Poll::Ready(false));
        assert!(ask(&mut silent, now + 2 * REST).is_none());

        let reads = |requests, latency| {
            let mut receipts = busy(now);
            let read = || {
                ask(&mut receipts, now)?;
                let receipt = send(&mut receipts, requests, now);
                receipts.arrived(receipt, now + latency);
                Some(())
            };
            std::iter::from_fn(read).take(100).count()
        };
        assert_eq!([reads(1, NEAR_MAX), reads(1, 2 * NEAR_MAX), reads(0, NEAR_MAX)], [100, 1, 8]);
    }
}
