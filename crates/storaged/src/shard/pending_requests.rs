//! Clients' requests that wait for their replica's answer.
//!
//! A request handle consists of an index into a vector and the number of times that this place was used. So a second answer to
//! the same request finds nothing, even if another request has taken the place.

use crate::basics::clock::Moment;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::reply_to::ReplyTo;
use crate::messaging::reports::request_counts::Answered;
use bytes::Bytes;
use replcore::{Forwarder, RequestHandle};
use std::cell::Cell;
use std::collections::BTreeMap;
use types::PartitionId;
use wire::requests::ClientOperation;

#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) reply_to: ReplyTo,
    pub(crate) partition: PartitionId,
    pub(crate) deadline: Moment,
    pub(crate) forwarder: Option<Forwarder>,
    /// For the counts of answered requests.
    pub(crate) arrived: Answered,
    /// The keys to read, if the request is a read that can be given back to its client's stream.
    pub(crate) reads: Option<ReadKeys>,
    /// The client had no capacity for the answer, so nothing was read.
    pub(crate) no_room: Cell<bool>,
}

#[derive(Debug)]
pub(crate) enum ReadKeys {
    One(Bytes),
    Several(Vec<Bytes>),
}

impl ReadKeys {
    pub(crate) fn of(operation: &ClientOperation) -> Option<ReadKeys> {
        match operation {
            ClientOperation::Get(key) => Some(ReadKeys::One(key.clone())),
            ClientOperation::Collect(keys) => Some(ReadKeys::Several(keys.clone())),
            _ => None,
        }
    }
}

impl PendingRequest {
    /// Gives a read back to its client's stream if the client has no capacity for the answer. Otherwise returns the request.
    pub(crate) fn give_back(mut self, answer_bytes: usize) -> Option<PendingRequest> {
        let ReplyTo::Stream(outbox, number) = &self.reply_to else { return Some(self) };
        // Only now is the size known. And the replica reads values that are still in the log without checking the capacity.
        let has_room = || !self.no_room.get() && outbox.has_room_for_answer(0, answer_bytes);
        let operation = match self.reads.take().filter(|_| !has_room()) {
            Some(ReadKeys::One(key)) => ClientOperation::Get(key),
            Some(ReadKeys::Several(keys)) => ClientOperation::Collect(keys),
            None => return Some(self),
        };
        let (partition, deadline) = (self.partition, self.deadline);
        outbox.give_back(*number, ClientRequest::new(partition, operation, deadline), answer_bytes);
        None
    }
}

#[derive(Debug, Default)]
struct Place {
    uses: u32,
    request: Option<PendingRequest>,
}

impl Place {
    fn handle(&self, index: usize) -> RequestHandle {
        RequestHandle(u64::from(self.uses) << 32 | index as u64)
    }
}

/// All pending requests of a shard.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    places: Vec<Place>,
    free: Vec<u32>,
}

impl PendingRequests {
    /// Gives the request a handle that no other has.
    pub(crate) fn insert(&mut self, request: PendingRequest) -> RequestHandle {
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            // Four billion pending requests don't fit into memory.
            (self.places.len() - 1) as u32
        });
        let place = &mut self.places[index as usize];
        place.uses = place.uses.wrapping_add(1);
        place.request = Some(request);
        place.handle(index as usize)
    }

    /// Removes and returns the request of this handle, if it still waits.
    pub(crate) fn take(&mut self, handle: RequestHandle) -> Option<PendingRequest> {
        let index = handle.0 as u32;
        let place = self.places.get_mut(index as usize)?;
        if u64::from(place.uses) != handle.0 >> 32 {
            return None;
        }
        let request = place.request.take()?;
        self.free.push(index);
        Some(request)
    }

    /// The request of this handle, if it still waits.
    pub(crate) fn get(&self, handle: RequestHandle) -> Option<&PendingRequest> {
        let place = self.places.get(handle.0 as u32 as usize)?;
        place.request.as_ref().filter(|_| u64::from(place.uses) == handle.0 >> 32)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.free.len() == self.places.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// Shortens every deadline to `latest` at most.
    pub(crate) fn expire_by(&mut self, latest: Moment) {
        for request in self.places.iter_mut().filter_map(|place| place.request.as_mut()) {
            request.deadline = request.deadline.min(latest);
        }
    }

    /// Requests whose deadline has passed, and pages whose client has left. They stay pending until their replica answers, but are
    /// returned only once.
    pub(crate) fn expired(&mut self, now: Moment) -> BTreeMap<PartitionId, Vec<RequestHandle>> {
        let mut expired: BTreeMap<PartitionId, Vec<RequestHandle>> = BTreeMap::new();
        for (index, place) in self.places.iter_mut().enumerate() {
            let handle = place.handle(index);
            if let Some(request) = &mut place.request
                && request.deadline != Moment(u64::MAX)
                && (request.deadline <= now || request.reply_to.place().is_some() && request.reply_to.has_left())
            {
                request.deadline = Moment(u64::MAX);
                expired.entry(request.partition).or_default().push(handle);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(number: u32, deadline: u64) -> PendingRequest {
        PendingRequest {
            reply_to: ReplyTo::Call(dispatcher::ResponseSlot::new(true).0),
            partition: PartitionId(number),
            deadline: Moment(deadline),
            arrived: Answered::begin(&ClientOperation::Get(Bytes::new()), PartitionId(0)),
            reads: None,
            forwarder: None,
            no_room: Cell::new(false),
        }
    }

    /// Guards against a late answer that goes to another request, and against a deadline that is reported again and again.
    #[test]
    fn a_handle_names_one_request_once() {
        let mut pending = PendingRequests::default();
        let first = pending.insert(request(1, 5));
        assert_eq!(pending.take(first).map(|r| r.partition.0), Some(1));
        let second = pending.insert(request(2, 5));
        assert_ne!(first, second);
        assert!(pending.take(first).is_none() && pending.take(RequestHandle(u64::MAX)).is_none());
        assert!(pending.expired(Moment(4)).is_empty());
        assert_eq!(pending.expired(Moment(5)), BTreeMap::from([(PartitionId(2), vec![second])]));
        assert!(pending.expired(Moment(9)).is_empty());
        assert_eq!((pending.len(), pending.is_empty()), (1, false));
        assert_eq!(pending.take(second).map(|r| r.partition.0), Some(2));
        assert!(pending.is_empty());
    }
}
