//! What a node says to one attempt, and the slot through which that reaches a single caller.

use crate::memory::{CALLS, Held, SMALL_BYTES};
use replcore::{Answer, KeyVersion};
use tokio::sync::oneshot;
use types::{Epoch, ErrorCode, NodeId, OperationResult, Page, Stamp};

/// What an answer, or an item in it, takes besides its key and value, about.
const OVERHEAD_BYTES: usize = 48;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    /// The node that has answered. 0 if it is not accepted yet.
    pub node: NodeId,
    /// Never [`Answer::Error`], [`Answer::Cancelled`] or [`Answer::ReusedId`].
    pub result: Result<Answer, Failure>,
}

/// A request was not done, or its outcome is unknown. The code says which.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub code: ErrorCode,
    /// One line for people.
    pub message: String,
    /// The epoch of the node's view, and the partition's primary in it.
    pub epoch: Epoch,
    pub primary: Option<NodeId>,
    /// P28 (request IDs): after [`ErrorCode::StampTooOld`], a stamp that the partition accepts.
    pub stamp: Stamp,
}

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Failure {
        Failure { code, message: message.into(), epoch: Epoch(0), primary: None, stamp: Stamp(0) }
    }

    pub(crate) fn not_accepted() -> Failure {
        Failure::new(ErrorCode::Unavailable, "no viewleader has accepted this node yet")
    }

    pub(crate) fn no_memory() -> Failure {
        Failure::new(ErrorCode::Overloaded, "the node has no memory left for replies")
    }
}

impl From<Failure> for client::Error {
    fn from(Failure { code, message, .. }: Failure) -> client::Error {
        match code {
            ErrorCode::Invalid => client::Error::Invalid(message),
            ErrorCode::Unknown => client::Error::Unknown { message },
            code => client::Error::NotDone { code, message },
        }
    }
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Failure {
        match error {
            client::Error::Invalid(message) => Failure::new(ErrorCode::Invalid, message),
            client::Error::Unknown { message } => Failure::new(ErrorCode::Unknown, message),
            client::Error::NotDone { code, message } => Failure::new(code, message),
            other => Failure::new(ErrorCode::Unavailable, other.to_string()),
        }
    }
}

impl Response {
    /// The memory that it takes, about.
    pub fn bytes(&self) -> usize {
        self.result.as_ref().map_or_else(|failure| OVERHEAD_BYTES + failure.message.len(), answer_bytes)
    }
}

/// The memory that an answer takes, about.
pub fn answer_bytes(answer: &Answer) -> usize {
    let value_bytes = |key: &KeyVersion| if let KeyVersion::Found(record) = key { record.value.len() } else { 0 };
    let variable = match answer {
        Answer::Found(record) => record.value.len(),
        Answer::Keys(keys) => keys.iter().map(|key| OVERHEAD_BYTES + value_bytes(key)).sum(),
        Answer::Page(page) => page_bytes(page),
        Answer::RangeParts(parts) => parts.iter().map(|part| OVERHEAD_BYTES + page_bytes(&part.page)).sum(),
        Answer::Transacted { outcome, .. } => {
            outcome.results.iter().map(OperationResult::value_bytes).map(|bytes| OVERHEAD_BYTES + bytes).sum()
        }
        _ => 0,
    };
    OVERHEAD_BYTES + variable
}

fn page_bytes(page: &Page) -> usize {
    page.items.iter().map(|item| OVERHEAD_BYTES + item.bytes()).sum()
}

/// Takes the response to a single attempt.
#[derive(Debug)]
pub struct ResponseSlot {
    sender: oneshot::Sender<(Response, Held)>,
    is_reserved: bool,
}

impl ResponseSlot {
    /// Unless the caller has reserved memory, a large answer that finds no room becomes [`ErrorCode::Overloaded`]. That is only
    /// right for reads.
    pub fn new(is_reserved: bool) -> (ResponseSlot, impl Future<Output = (Response, Held)>) {
        let (sender, receiver) = oneshot::channel();
        let lost = |_| {
            let failure = Failure::new(ErrorCode::Unknown, "the node ended before it answered; read the key");
            (Response { node: NodeId(0), result: Err(failure) }, CALLS.take(0))
        };
        (ResponseSlot { sender, is_reserved }, async move { receiver.await.unwrap_or_else(lost) })
    }

    /// Whether there is room for an answer of this size.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.is_reserved || bytes < SMALL_BYTES || bytes <= CALLS.free()
    }

    /// Whether the caller has stopped waiting.
    pub fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }

    /// The response counts as memory from now on, even if the caller is slow to take it.
    pub fn fill(self, mut response: Response) {
        let mut bytes = response.bytes();
        if !self.has_room(bytes) {
            (response.result, bytes) = (Err(Failure::no_memory()), 0);
        }
        let mut memory = CALLS.take(0);
        memory.set(bytes);
        // The caller may have gone.
        let _gone = self.sender.send((response, memory));
    }
}
