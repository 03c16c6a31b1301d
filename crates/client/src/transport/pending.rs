//! Requests on a stream that wait for their answer, by number.
//!
//! A number consists of a slot and a count of how often the slot was used. A late answer to a request that was given up
//! therefore never reaches the request that uses the slot next.

use crate::error::Unanswered;
use std::fmt;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::{Epoch, PartitionId};
use wire::v1;

/// What a waiting request gets in the end.
pub(crate) type Reply = Result<v1::Response, Unanswered>;

#[derive(Debug)]
pub(crate) struct PendingRequest {
    /// The partition, and the epoch of the view that chose this node. `None` if the caller chose the node.
    pub(crate) routed: Option<(PartitionId, Epoch)>,
    pub(crate) began: Instant,
    /// P115 (waiting commits): the patience counts from here, if that is later.
    pub(crate) renewed: Instant,
    pub(crate) deadline: Instant,
    /// For an attempt that its caller would repeat: it fails after this time, unless its stream excuses that.
    pub(crate) patience: Option<Duration>,
    pub(crate) reply: ReplyTo,
}

impl PendingRequest {
    /// A request that is sent only once.
    pub(crate) fn single(routed: Option<(PartitionId, Epoch)>, timeout: Duration, reply: ReplyTo) -> PendingRequest {
        let began = Instant::now();
        PendingRequest { routed, began, renewed: began, deadline: began + timeout, patience: None, reply }
    }

    /// Whether nobody waits for the answer any longer. No attempt is late before it has waited for `excused`.
    pub(crate) fn is_over(&self, now: Instant, excused: Duration) -> bool {
        let is_cancelled = || matches!(&self.reply, ReplyTo::Caller(caller) if caller.is_closed());
        let waited = now - self.began.max(self.renewed);
        self.deadline <= now || self.patience.is_some_and(|patience| waited >= patience.max(excused) || is_cancelled())
    }
}

/// Where the reply goes.
pub(crate) enum ReplyTo {
    Caller(oneshot::Sender<Reply>),
    Callback(Box<dyn FnOnce(Reply) + Send>),
}

impl ReplyTo {
    /// Must be called without holding a lock of the stream.
    pub(crate) fn send(self, reply: Reply) {
        match self {
            // Sending fails if the caller has stopped waiting.
            ReplyTo::Caller(caller) => drop(caller.send(reply)),
            ReplyTo::Callback(callback) => callback(reply),
        }
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplyTo")
    }
}

#[derive(Debug, Default)]
struct Slot {
    uses: u32,
    request: Option<PendingRequest>,
}

#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    slots: Vec<Slot>,
    free: Vec<u32>,
}

impl PendingRequests {
    /// Adds a request and returns its number.
    pub(crate) fn insert(&mut self, request: PendingRequest) -> u64 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            // Four billion requests don't fit into memory.
            (self.slots.len() - 1) as u32
        });
        let slot = &mut self.slots[index as usize];
        slot.uses = slot.uses.wrapping_add(1);
        slot.request = Some(request);
        u64::from(slot.uses) << 32 | u64::from(index)
    }

    /// The request with this number, if it still waits.
    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut PendingRequest> {
        let slot = self.slots.get_mut(number as u32 as usize)?;
        slot.request.as_mut().filter(|_| u64::from(slot.uses) == number >> 32)
    }

    /// Removes the request with this number, if it still waits.
    pub(crate) fn take(&mut self, number: u64) -> Option<PendingRequest> {
        let index = number as u32;
        let slot = self.slots.get_mut(index as usize)?;
        if u64::from(slot.uses) != number >> 32 {
            return None;
        }
        let request = slot.request.take()?;
        self.free.push(index);
        Some(request)
    }

    /// Removes all requests for which `matches` is true, and returns them with their numbers.
    pub(crate) fn take_where(
        &mut self,
        mut matches: impl FnMut(&PendingRequest) -> bool,
    ) -> Vec<(u64, PendingRequest)> {
        let mut taken = Vec::new();
        for (index, slot) in self.slots.iter_mut().enumerate() {
            if slot.request.as_ref().is_some_and(&mut matches) {
                let index = index as u32;
                let number = u64::from(slot.uses) << 32 | u64::from(index);
                taken.extend(slot.request.take().map(|request| (number, request)));
                self.free.push(index);
            }
        }
        taken
    }

    /// The connection has only now been opened, so no request has been waiting for the node.
    pub(crate) fn count_from(&mut self, now: Instant) {
        self.slots.iter_mut().filter_map(|slot| slot.request.as_mut()).for_each(|request| request.began = now);
    }

    /// The numbers of all requests.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        let slots = (0u64..).zip(&self.slots).filter(|(_, slot)| slot.request.is_some());
        slots.map(|(index, slot)| u64::from(slot.uses) << 32 | index)
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request() -> PendingRequest {
        PendingRequest::single(None, Duration::ZERO, ReplyTo::Caller(oneshot::channel().0))
    }

    /// Guards against a late answer that reaches the next request in the same slot.
    #[test]
    fn a_number_is_not_reused_with_its_slot() {
        let mut pending = PendingRequests::default();
        let first = pending.insert(request());
        assert!(pending.take(first).is_some());
        let second = pending.insert(request());
        assert_ne!(first, second);
        assert!(pending.take(first).is_none());
        assert!(pending.take(u64::MAX).is_none());
        assert!(!pending.is_empty());
        assert_eq!(pending.take_where(|_| true)[0].0, second);
        assert!(pending.is_empty() && pending.take(second).is_none());
    }
}
