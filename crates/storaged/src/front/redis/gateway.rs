//! The way from commands to the cluster: the same that requests over gRPC and HTTP take.
//!
//! Client libraries repeat commands by themselves, for most of them after a timeout of 2 seconds or more. So every command is
//! answered earlier, and says honestly what has happened (P29, honest outcomes):
//! - `LOADING …`: nothing was done. Libraries know this error from Redis, and repeat the command.
//! - `UNKNOWN …`: the command may or may not have taken effect. No library knows the word, so none repeats the command.

use super::read_turns::{self, ReadTurns, Turn};
use super::reply::Reply;
use crate::mail::outbox::client::{ClientOutbox, answer_bytes};
use crate::mail::outbox::shared_memory::{CALLS, Held};
use crate::routing::admission::{AcceptedNode, Admission};
use crate::routing::router::{self, reserved_bytes};
use daemon::gate::Visitor;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::Instant;
use types::ErrorCode;
use types::access::Action;
use types::limits::VALUE_BYTES_MAX;
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

/// Every command is answered within this time.
pub(super) const ANSWER_MAX: Duration = Duration::from_millis(1_500);
/// The pause between two attempts doubles from the first value to the second.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(2);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Less is not worth counting.
pub(super) const SMALL_BYTES: usize = 16 << 10;

/// A reply with the memory that it takes until it has left.
pub(super) struct Answer {
    pub(super) reply: Reply,
    pub(super) memory: Vec<Held>,
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Answer {
        Answer { reply, memory: Vec::new() }
    }
}

/// The first attempt of a request, which [`Gateway::send`] has made.
pub(super) struct SentCall {
    sent: router::Sent,
    /// For all attempts.
    pub(super) deadline: Instant,
    /// Until a read has its answer.
    turn: Option<Turn>,
    response: Option<v1::Response>,
    /// For an answer that is worth counting.
    answer_memory: Option<Held>,
    is_settled: bool,
}

impl SentCall {
    /// Ready when the attempt is over.
    pub(super) fn poll_settled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if !self.is_settled && self.response.is_some() {
            // P17 (confirmed reads): without the receipt, the value may be an old one.
            if let Some(receipt) = &self.sent.receipt
                && !ready!(receipt.poll_confirms(context))
            {
                self.response = None;
            }
            self.is_settled = true;
        }
        if self.is_settled { Poll::Ready(()) } else { Poll::Pending }
    }

    /// `None` until the attempt is over, and if its answer does not count.
    pub(super) fn outcome(&self) -> Option<&Outcome> {
        self.response.as_ref().filter(|_| self.is_settled)?.result.as_ref()
    }

    /// The answer, if it counts, and its memory.
    pub(super) fn end(self) -> (Option<v1::Response>, Vec<Held>) {
        (self.response.filter(|_| self.is_settled), self.answer_memory.into_iter().collect())
    }
}

/// The way for one client. Clones share the rest.
#[derive(Clone)]
pub(super) struct Gateway {
    shared: Arc<Shared>,
    /// Who the client is.
    visitor: Arc<Visitor>,
}

/// What the gateways of all clients have in common.
pub(super) struct Shared {
    admission: Arc<Admission>,
    /// Where Redis clients connect.
    pub(super) port: u16,
    /// P28 (request IDs): names this gateway as a client.
    client: u64,
    counter: AtomicU64,
    /// The size of the values that were read recently, about.
    value_bytes: AtomicUsize,
}

impl Shared {
    /// # Errors
    /// [`crate::Error::System`] without a random source.
    pub(super) fn new(admission: Arc<Admission>, port: u16) -> Result<Shared, crate::Error> {
        let client = getrandom::u64()
            .map_err(|error| crate::Error::System { action: "draw a random number", reason: error.to_string() })?;
        Ok(Shared { admission, port, client, counter: AtomicU64::new(0), value_bytes: AtomicUsize::new(0) })
    }
}

impl Gateway {
    pub(super) fn new(shared: Arc<Shared>, visitor: Visitor) -> Gateway {
        Gateway { shared, visitor: Arc::new(visitor) }
    }

    /// The same way for another client.
    pub(super) fn for_visitor(&self, visitor: Visitor) -> Gateway {
        Gateway::new(self.shared.clone(), visitor)
    }

    pub(super) fn visitor(&self) -> &Visitor {
        &self.visitor
    }

    pub(super) fn port(&self) -> u16 {
        self.shared.port
    }

    /// # Errors
    /// The reply if the client is no user of the cluster.
    pub(super) fn check_user(&self) -> Result<(), Reply> {
        self.visitor().clone().check(&Action::Look).map_err(|denied| Reply::error(format!("NOAUTH {denied}")))
    }

    /// # Errors
    /// The reply if no viewleader has accepted the node yet.
    pub(super) fn node(&self) -> Result<&Arc<AcceptedNode>, Reply> {
        self.shared
            .admission
            .node()
            .ok_or_else(|| Reply::error("LOADING no viewleader has accepted this node yet; try again"))
    }

    /// Milliseconds since 1970.
    pub(super) fn now_ms(&self) -> u64 {
        // Without a node, every command is refused anyway.
        self.shared.admission.node().map_or(0, |node| node.clock.calendar_ms())
    }

    pub(super) fn request_id(&self) -> Option<v1::RequestId> {
        let counter = self.shared.counter.fetch_add(1, Ordering::Relaxed);
        Some(v1::RequestId { client: self.shared.client, counter, stamp: self.now_ms() })
    }

    /// Makes the first attempt of a read or write with a small answer, unless it would have to wait. The answer arrives in
    /// `outbox`, under `number`.
    pub(super) fn send(
        &self,
        operation: Operation,
        turns: &mut ReadTurns,
        outbox: &Arc<ClientOutbox>,
        number: u64,
    ) -> Option<SentCall> {
        if self.answer_bytes(&operation) >= SMALL_BYTES || CALLS.free() == 0 {
            return None;
        }
        let turn = if matches!(operation, Operation::Get(_)) { Some(turns.take()?) } else { None };
        let timeout_ms = ANSWER_MAX.as_millis() as u32;
        let request = v1::Request { number, timeout_ms, operation: Some(operation), ..Default::default() };
        let sent = router::send_now(&self.shared.admission, &self.visitor, request, outbox)?;
        let deadline = Instant::now() + ANSWER_MAX;
        Some(SentCall { sent, deadline, turn, response: None, answer_memory: None, is_settled: false })
    }

    /// Counts the memory of an answer as soon as it is there.
    pub(super) fn has_answer(&self, call: &mut SentCall, response: v1::Response) {
        if let Some(Outcome::Found(found)) = &response.result {
            self.has_read(found.value.len());
            call.answer_memory = (found.value.len() >= SMALL_BYTES).then(|| CALLS.take(answer_bytes(&response)));
        }
        (call.turn, call.response) = (None, Some(response));
    }

    /// Sends a request to the partition's primary.
    ///
    /// Repeats the request while its partition changes hands or another transaction has its keys. P28 (request IDs): also if
    /// the outcome is unknown, because the next attempt gets the answer to the first one.
    ///
    /// # Errors
    /// The reply that says why there is no outcome.
    pub(super) async fn call(&self, operation: Operation) -> Result<(Outcome, Held), Reply> {
        self.call_again(operation, Instant::now() + ANSWER_MAX, None).await
    }

    /// As [`Gateway::call`], after an attempt of [`Gateway::send`]. `failed` is the answer to it, if that counts.
    pub(super) async fn call_again(
        &self,
        mut operation: Operation,
        deadline: Instant,
        mut failed: Option<v1::Response>,
    ) -> Result<(Outcome, Held), Reply> {
        let mut pause = PAUSE_MIN;
        let is_get = matches!(operation, Operation::Get(_));
        let memory = self.answer_bytes(&operation);
        // P29 (honest outcomes): a write that may have been done must not be refused for lack of memory.
        let is_small = memory < SMALL_BYTES && (CALLS.free() > 0 || failed.is_some());
        let mut memory = if is_small { CALLS.take(0) } else { reserve(memory, deadline).await? };
        let _turn = if is_small && is_get { read_turns::turn().await } else { None };
        let (writes, mut may_be_done) = (may_write(&operation), false);
        loop {
            let response = match failed.take() {
                Some(response) => response,
                None => {
                    let left = deadline.saturating_duration_since(Instant::now()).as_millis();
                    let timeout_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
                    let request = v1::Request { timeout_ms, operation: Some(operation.clone()), ..Default::default() };
                    let response;
                    (response, memory) =
                        router::call_holding(&self.shared.admission, &self.visitor, request, memory).await;
                    response
                }
            };
            let error = match response.result {
                Some(Outcome::Error(error)) => error,
                // P29 (honest outcomes): perhaps there was nothing to do because an earlier attempt has done it.
                Some(outcome) if may_be_done && !has_changed(&outcome) => {
                    return Err(failure(ErrorCode::Unknown, "the first attempt was not answered; read the key"));
                }
                Some(outcome) => {
                    if let (true, Outcome::Found(found)) = (is_get, &outcome) {
                        self.has_read(found.value.len());
                    }
                    return Ok((outcome, memory));
                }
                None => return Err(Reply::error("UNKNOWN a node gave an empty answer; this is a bug")),
            };
            use ErrorCode::{Conflict, NotPrimary, Unavailable, Unknown};
            let code = match ErrorCode::from_number(error.code) {
                // There is nothing that a read could have done.
                Unknown if !writes => Unavailable,
                code => code,
            };
            may_be_done |= code == Unknown;
            let starts_over = code == ErrorCode::StampTooOld && !may_be_done;
            if starts_over {
                router::renew_stamp(&mut operation, response.server_time_ms);
            }
            let is_momentary = starts_over || matches!(code, NotPrimary | Unavailable | Conflict | Unknown);
            if !is_momentary || Instant::now() + pause >= deadline || self.shared.admission.node().is_none() {
                let mut visitor = self.visitor().clone();
                if code == ErrorCode::Refused && !visitor.is_unlimited() && visitor.is_unknown() {
                    return Err(Reply::error(format!("NOAUTH {}", error.message)));
                }
                return Err(failure(if may_be_done { Unknown } else { code }, &error.message));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// The memory to reserve for an answer. A value is likely as long as others before. If it is longer, it counts once it is
    /// there, and the next reads wait.
    fn answer_bytes(&self, operation: &Operation) -> usize {
        match operation {
            Operation::Get(_) => (2 * self.shared.value_bytes.load(Ordering::Relaxed)).min(VALUE_BYTES_MAX),
            operation => {
                let (here, elsewhere) = reserved_bytes(Some(operation));
                here.max(elsewhere)
            }
        }
    }

    fn has_read(&self, bytes: usize) {
        let recent = self.shared.value_bytes.load(Ordering::Relaxed);
        let next = if bytes >= recent { bytes } else { recent - (recent - bytes) / 16 };
        if next.abs_diff(recent) > SMALL_BYTES / 16 {
            self.shared.value_bytes.store(next, Ordering::Relaxed);
        }
    }
}

/// Waits for memory, but only until the deadline: commands that hold some may be waiting for this one.
async fn reserve(bytes: usize, deadline: Instant) -> Result<Held, Reply> {
    let reserved = tokio::time::timeout_at(deadline, CALLS.reserve(bytes)).await;
    reserved.map_err(|_| failure(ErrorCode::Overloaded, "the node has no memory left for replies"))
}

fn may_write(operation: &Operation) -> bool {
    use v1::transaction_step::Step::{Get, Inspect};
    match operation {
        Operation::Put(_) | Operation::Delete(_) => true,
        Operation::Transact(transact) => {
            transact.then.iter().any(|step| !matches!(step.step, Some(Get(_) | Inspect(_))))
        }
        _ => false,
    }
}

/// Whether the request has changed something.
fn has_changed(outcome: &Outcome) -> bool {
    use v1::step_result::Result::{Deleted, Edited, Put};
    match outcome {
        Outcome::Written(_) => true,
        Outcome::Transacted(transacted) => {
            let mut results = transacted.results.iter().map(|result| &result.result);
            results.any(|result| matches!(result, Some(Put(_) | Deleted(true) | Edited(_))))
        }
        _ => false,
    }
}

/// The reply to a command that was not done, or whose outcome is unknown.
pub(super) fn failure(code: ErrorCode, message: &str) -> Reply {
    Reply::error(match code {
        ErrorCode::Unknown => format!("UNKNOWN {message}"),
        ErrorCode::Invalid => format!("ERR {message}"),
        ErrorCode::DiskFull => format!("OOM {message}"),
        ErrorCode::Refused => format!("NOPERM {message}"),
        ErrorCode::Internal | ErrorCode::WrongCluster => format!("ERR {message}"),
        ErrorCode::NotPrimary
        | ErrorCode::Unavailable
        | ErrorCode::Overloaded
        | ErrorCode::DeadlineExceeded
        | ErrorCode::StampTooOld
        | ErrorCode::ShuttingDown
        | ErrorCode::Damaged
        | ErrorCode::NotBootstrapped
        | ErrorCode::NoLeader
        | ErrorCode::Conflict => format!("LOADING nothing was done, try again: {message}"),
    })
}
