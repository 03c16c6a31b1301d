//! Where the answer to a request goes, and the error messages for requests that have failed.

use crate::messaging::outbox::client::ClientOutbox;
use crate::messaging::read_load::Place;
use dispatcher::memory::Held;
use dispatcher::{Failure, Response, ResponseSlot, is_repeatable_read};
use parking_lot::Mutex;
use replcore::{Answer, Gathering};
use std::sync::Arc;
use types::{ErrorCode, NodeId, PartitionId, RangePart, View};
use wire::requests::ClientOperation;

#[derive(Debug)]
pub(crate) enum ReplyTo {
    /// A client's stream, with the number that the client chose for the request.
    Stream(Arc<ClientOutbox>, u64),
    /// A single call, which has come through the dispatcher or over gRPC.
    Call(ResponseSlot),
    /// One of the partitions in a read of a range. It has a place unless it reads no record.
    Part(Arc<Mutex<Whole>>, PartitionId, Option<Arc<Place>>),
}

/// P74 (one request for each node): a read of a range that waits for its partitions.
#[derive(Debug)]
pub(crate) struct Whole {
    gathering: Gathering<Failure>,
    /// `None` once it is answered.
    reply_to: Option<ReplyTo>,
    memory: Held,
    /// The request has reserved memory for its answer. Otherwise a page is left out if the client has no room for it.
    is_reserved: bool,
}

impl Whole {
    pub(crate) fn new(reply_to: ReplyTo, gathering: Gathering<Failure>, read: &ClientOperation) -> Arc<Mutex<Whole>> {
        let is_reserved = !is_repeatable_read(read);
        Arc::new(Mutex::new(Whole { gathering, reply_to: Some(reply_to), memory: Held::default(), is_reserved }))
    }

    /// Returns the response to the client after the last partition.
    fn add(&mut self, partition: PartitionId, part: Response) -> Option<(ReplyTo, Response)> {
        let has_items = matches!(&part.result, Ok(Answer::Page(page)) if !page.items.is_empty());
        let needs_room = has_items && !self.is_reserved;
        let result = match needs_room && !self.reply_to.as_ref()?.has_room(self.gathering.bytes()) {
            true => Err(Failure::new(ErrorCode::Overloaded, explanation(ErrorCode::Overloaded))),
            false => part.result,
        };
        let whole = self.gathering.add(partition, result);
        self.memory.set(self.gathering.bytes());
        whole.and_then(|result| Some((self.reply_to.take()?, Response { node: part.node, result })))
    }

    /// As [`Whole::add`], for P100 (glances).
    pub(crate) fn add_glances(&mut self, node: NodeId, parts: Vec<RangePart>) -> Option<(ReplyTo, Response)> {
        let result = self.gathering.add_glances(parts)?;
        Some((self.reply_to.take()?, Response { node, result }))
    }
}

impl ReplyTo {
    /// Delivers the response. If this returns an outbox, the caller must wake it after adding its last answer.
    #[must_use]
    pub(crate) fn send(self, response: Response) -> Option<Arc<ClientOutbox>> {
        match self {
            ReplyTo::Stream(outbox, number) => outbox.answer(number, response).then_some(outbox),
            ReplyTo::Call(slot) => {
                slot.fill(response);
                None
            }
            ReplyTo::Part(whole, partition, _) => {
                let (reply_to, response) = whole.lock().add(partition, response)?;
                reply_to.send(response)
            }
        }
    }

    /// Whether the client's request is answered with this response.
    pub(crate) fn is_last_open(&self) -> bool {
        if let ReplyTo::Part(whole, ..) = self { Arc::strong_count(whole) == 1 } else { true }
    }

    /// Whether the client has closed its stream, or given up its call.
    pub(crate) fn has_left(&self) -> bool {
        match self {
            ReplyTo::Stream(outbox, _) => outbox.is_gone(),
            ReplyTo::Call(slot) => slot.is_abandoned(),
            ReplyTo::Part(whole, ..) => whole.lock().reply_to.as_ref().is_none_or(ReplyTo::has_left),
        }
    }

    pub(crate) fn place(&self) -> Option<&Arc<Place>> {
        if let ReplyTo::Part(_, _, place) = self { place.as_ref() } else { None }
    }

    pub(crate) fn send_now(self, response: Response) {
        if let Some(outbox) = self.send(response) {
            outbox.wake();
        }
    }

    /// Whether a shard may read another value for this client. `more` is the size of the values that it has read but not yet queued.
    pub(crate) fn has_room(&self, more: usize) -> bool {
        match self {
            ReplyTo::Stream(outbox, _) => outbox.has_room_for_answer(more, 0),
            ReplyTo::Call(slot) => slot.has_room(more),
            // Its whole decides when the page is read.
            ReplyTo::Part(..) => true,
        }
    }
}

/// The response to a request that was not done, or whose outcome is unknown. Without `detail`, the message is the standard
/// explanation of `code`.
pub(crate) fn refusal(
    node: NodeId,
    view: Option<&View>,
    partition: Option<PartitionId>,
    code: ErrorCode,
    detail: Option<&str>,
) -> Response {
    let primary = view.zip(partition).and_then(|(view, partition)| view.configuration(partition)?.primary());
    let place = partition.map_or_else(|| node.to_string(), |partition| format!("{partition} on {node}"));
    let failure = Failure::new(code, format!("{place}: {}", detail.unwrap_or_else(|| explanation(code))));
    Response { node, result: Err(Failure { epoch: view.map_or(failure.epoch, |view| view.epoch), primary, ..failure }) }
}

/// What happened and what to do next.
fn explanation(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::Unknown => {
            "the outcome is unknown: the deadline passed, or the primary changed, before it was certain; read the key"
        }
        ErrorCode::NotPrimary => "another node is the primary; ask that one",
        ErrorCode::Unavailable => "the primary has no quorum or is taking over; nothing was done, try again",
        ErrorCode::Overloaded => {
            "the node is overloaded, or its memory for recent writes is full; nothing was done, try again later"
        }
        ErrorCode::DeadlineExceeded => "the deadline passed before anything was done; try again with a longer timeout",
        ErrorCode::StampTooOld => "the request's timestamp is too old or too new; send it again as a new request",
        ErrorCode::Invalid => wire::error_texts::BREAKS_A_LIMIT,
        ErrorCode::WrongCluster => "the request is for another cluster; check the addresses",
        ErrorCode::ShuttingDown => "the node is shutting down; ask another",
        ErrorCode::Damaged => "the data on this node is damaged; it is rebuilt from other replicas",
        ErrorCode::NotBootstrapped => "the cluster has no partition map yet: start more storage nodes",
        ErrorCode::NoLeader => {
            "no leading viewleader has confirmed the write's lock or lease; nothing was done, try again"
        }
        ErrorCode::Refused => "refused",
        ErrorCode::Internal => "a bug; please report it",
        ErrorCode::DiskFull => {
            "too few disks have room for new values; nothing was done; free some space, or add a storage node (dhtctl status \
             names the nodes)"
        }
        ErrorCode::SnapshotLost => {
            "the snapshot has ended: the partition has moved or failed over, or the node had no memory for its old values; read again"
        }
        ErrorCode::Conflict => "another transaction uses one of the keys; nothing was done, try again",
    }
}
