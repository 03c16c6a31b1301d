//! Sends one request, again and again, until an answer settles it or its time is up.
//!
//! The first attempt goes to the partition's primary. If it gets no answer, the next attempt takes a detour through
//! another node, which forwards it. After that, primary and detours alternate. A primary that is only busy gets no
//! detour, and an attempt whose data is still travelling is not repeated (P72, travelling data). A new view ends every pause at once. All attempts carry the same request ID, so a second attempt gets the answer of the first one instead of taking effect
//! again (P28, request IDs).

use crate::error::{Error, Unanswered, UnansweredCause};
use crate::keys::outcome::{CollectedKey, Found, Transacted, Written};
use crate::keys::request_clock::RequestClock;
use crate::keys::time_limit::TimeLimit;
use crate::transport::node_stream::{PendingReceipt, is_of_another_cluster};
use crate::transport::pending::{PendingRequest, Reply, ReplyTo};
use crate::transport::view_cache::ViewCache;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::{
    Condition, Epoch, ErrorCode, FencingToken, NodeId, OperationResult, Page, PartitionId, RangePart, Seq, Stamp, Term,
    Transaction, TransactionOperation,
};
use wire::requests::ClientOperation;
use wire::{Backoff, Malformed, v1};

/// How long the first attempt waits for an answer. Each timeout doubles it, so a primary that hangs costs little, and a
/// slow one gets its chance.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// After this many timeouts, even a primary that serves others may be the wrong one.
const BUSY_TIMEOUTS_MAX: u32 = 4;
/// A node reads the pages of a scan one after the other. Asking again too soon would make it read them twice.
const PAGE_TIME_FACTOR: u32 = 8;
/// Keeps deadlines within what an [`Instant`] can represent.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The pauses between attempts. The client sleeps for a random part of each, but at least half.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// An answer that settles a request.
#[derive(Debug)]
pub(crate) enum Answer {
    Written(Written),
    Found(Found),
    Page(Page),
    RangeParts(Vec<RangePart>),
    NotFound,
    ConditionFailed(Option<Seq>),
    Transacted(Transacted),
    Collected(Vec<CollectedKey>),
    /// The request's fencing token is outdated; this is the newest one.
    Fenced(FencingToken),
}

impl Answer {
    /// The error for an answer that does not fit the request. It says nothing about the request's outcome.
    pub(crate) fn mismatch(&self) -> Error {
        Error::Unknown { message: format!("a node gave an answer that does not fit the request: {self:?}") }
    }
}

/// P29 (honest outcomes): whether an attempt that arrives after a failed one must fail, too, and change nothing. A key never
/// returns to an earlier version.
fn is_failure_final(transaction: &Transaction) -> bool {
    transaction.conditions.iter().all(|(_, condition)| matches!(condition, Condition::Version(_)))
        && transaction.otherwise.iter().all(|step| matches!(step, TransactionOperation::Get { .. }))
}

/// A request that is repeated until it is settled.
pub(crate) struct RetriedRequest<'a> {
    views: &'a ViewCache,
    operation: ClientOperation,
    partition: PartitionId,
    began: Instant,
    timeout: Duration,
    limit: &'a TimeLimit,
    clock: &'a RequestClock,
    /// An attempt may have taken effect, but its answer was lost (P29, honest outcomes).
    may_have_happened: bool,
    attempts: u32,
    /// How many attempts got no answer in time.
    timeouts: u32,
    target: Target,
    /// The node of the latest attempt, and the epoch of the view that chose it.
    sent_to: Option<(NodeId, Epoch)>,
    backoff: Backoff,
    last_failure: Option<(ErrorCode, String)>,
}

/// Where the next attempt goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    Primary,
    /// The node that an answer named as primary.
    Hinted(NodeId),
    /// A node that forwards the request.
    Detour,
}

/// What to do after an attempt.
enum Next {
    Return(Answer),
    RetryNow,
    /// Retry after a pause, or as soon as there is a new view.
    RetryLater,
}

impl<'a> RetriedRequest<'a> {
    pub(crate) fn new(
        views: &'a ViewCache,
        operation: ClientOperation,
        (timeout, limit): (Duration, &'a TimeLimit),
        clock: &'a RequestClock,
    ) -> RetriedRequest<'a> {
        let partition = operation.partition(views.routes().view.partition_count);
        RetriedRequest {
            views,
            operation,
            partition,
            began: Instant::now(),
            timeout,
            limit,
            clock,
            may_have_happened: false,
            attempts: 0,
            timeouts: 0,
            target: Target::Primary,
            sent_to: None,
            backoff: BACKOFF,
            last_failure: None,
        }
    }

    pub(crate) async fn run(mut self) -> Result<Answer, Error> {
        loop {
            let now = Instant::now();
            if now >= self.deadline() {
                return Err(self.out_of_time());
            }
            let next = match self.send(now) {
                Some((reply, receipt)) => match self.wait_for(reply).await {
                    None => return Err(self.out_of_time()),
                    Some(Ok(response)) => match (self.handle_response(response)?, receipt) {
                        // P17 (confirmed reads): without the receipt, the value may be an old one.
                        (Next::Return(_), Some(receipt)) if !receipt.confirms().await => Next::RetryNow,
                        (next, _) => next,
                    },
                    Some(Err(unanswered)) => self.handle_no_answer(&unanswered),
                },
                None if !self.views.routes().view.has_map() => {
                    self.last_failure = Some((ErrorCode::NotBootstrapped, NO_MAP.to_owned()));
                    self.views.request_refresh();
                    Next::RetryLater
                }
                None => {
                    let message = format!("the primary of {} is not known", self.partition);
                    self.last_failure = Some((ErrorCode::Unavailable, message));
                    self.views.request_refresh();
                    self.target = Target::Primary;
                    Next::RetryLater
                }
            };
            match next {
                Next::Return(answer) => {
                    self.limit.answered();
                    return Ok(answer);
                }
                Next::RetryNow => {}
                Next::RetryLater => self.pause().await,
            }
        }
    }

    fn deadline(&self) -> Instant {
        self.limit.deadline(self.began, self.timeout)
    }

    /// The stream looks after a deadline that stands still. `None` if one that moves has passed; only reads have such.
    async fn wait_for(&mut self, mut reply: oneshot::Receiver<Reply>) -> Option<Reply> {
        while self.limit.may_move() {
            match Box::pin(tokio::time::timeout_at(self.deadline(), &mut reply)).await {
                Ok(reply) => return Some(reply.unwrap_or_else(|_| Err(stream_closed()))),
                Err(_) if self.deadline() <= Instant::now() => return None,
                Err(_) => {}
            }
        }
        Some(reply.await.unwrap_or_else(|_| Err(stream_closed())))
    }

    /// Sends the next attempt. Returns `None` if the view knows no node for it.
    fn send(&mut self, now: Instant) -> Option<(oneshot::Receiver<Reply>, Option<PendingReceipt>)> {
        let is_page = matches!(self.operation, ClientOperation::Scan(..) | ClientOperation::ReadRange(_));
        let factor = if is_page { PAGE_TIME_FACTOR } else { self.operation.time_factor() };
        let patience = Some(ATTEMPT_TIMEOUT_MIN.saturating_mul(factor << self.timeouts.min(10)));
        let deadline = if self.limit.may_move() { now + TIMEOUT_MAX } else { self.deadline() };
        let remaining_ms = self.deadline().duration_since(now).as_millis().clamp(1, u128::from(u32::MAX)) as u32;
        if self.may_have_happened {
            self.operation.answer_was_lost();
        }
        let operation = Some(self.operation.to_wire());
        // A new view can't be installed while `routes` is borrowed. It will therefore find this request, and fail it if
        // the partition has moved.
        let routes = self.views.routes();
        let to_primary = routes.primary(self.partition)?;
        let (node, stream) = match self.target {
            Target::Primary => to_primary,
            Target::Hinted(node) => routes.stream(node).map_or(to_primary, |stream| (node, stream)),
            Target::Detour => routes.detour(to_primary.0, u64::from(self.attempts.div_ceil(2))).unwrap_or(to_primary),
        };
        let (term, receipt) = match self.operation {
            ClientOperation::Get(_) if self.attempts == 0 => {
                stream.preference().and_then(|prefer| routes.ask_for_receipt(self.partition, prefer, now)).unzip()
            }
            _ => (None, None),
        };
        let vouched_term = term.unwrap_or_default().0;
        let request = v1::Request { timeout_ms: remaining_ms, vouched_term, operation, ..Default::default() };
        self.attempts += 1;
        self.sent_to = Some((node, routes.view.epoch));
        let ((caller, reply), routed) = (oneshot::channel(), Some((self.partition, routes.view.epoch)));
        stream.push(request, PendingRequest { routed, began: now, deadline, patience, reply: ReplyTo::Caller(caller) });
        Some((reply, receipt))
    }

    fn handle_response(&mut self, response: v1::Response) -> Result<Next, Error> {
        use v1::response::Result as Wire;
        if !is_of_another_cluster(&response) {
            self.views.heard_of(response.epoch);
        }
        let mutation = matches!(self.operation, ClientOperation::Mutate(..));
        let result = match (response.result, &self.operation) {
            (Some(Wire::Transacted(transacted)), ClientOperation::Transact(..)) => {
                return self.handle_transacted(transacted, NodeId(response.node));
            }
            (Some(Wire::Collected(collected)), ClientOperation::Collect(_)) => return self.handle_collected(collected),
            (Some(Wire::RangeParts(wire)), ClientOperation::ReadRange(_)) => {
                return Ok(Next::Return(Answer::RangeParts(wire.parts.into_iter().map(Into::into).collect())));
            }
            (Some(Wire::Fenced(fenced)), ClientOperation::Transact(..)) => {
                return Ok(Next::Return(Answer::Fenced(FencingToken(fenced.newest))));
            }
            (result, _) => result,
        };
        let single_key = mutation || matches!(self.operation, ClientOperation::Get(_) | ClientOperation::Scan(..));
        match (result, mutation) {
            (Some(Wire::Written(written)), true) => Ok(Next::Return(Answer::Written(Written {
                version: Seq(written.version),
                replaced: written.replaced,
                durable_on: written.durable_on,
                term: Term(written.term),
                node: NodeId(response.node),
            }))),
            (Some(Wire::Found(found)), false) if single_key => {
                Ok(Next::Return(Answer::Found(Found { value: found.value, version: Seq(found.version) })))
            }
            (Some(Wire::Page(page)), false) if single_key => Ok(Next::Return(Answer::Page(page.into()))),
            (Some(Wire::NotFound(_)), _) if single_key => {
                self.nothing_changed(Answer::NotFound, "the key did not exist")
            }
            (Some(Wire::ConditionFailed(failed)), true) => {
                let version = failed.present.then_some(Seq(failed.version));
                self.nothing_changed(Answer::ConditionFailed(version), "the condition was false")
            }
            // This settles earlier attempts too. If one had taken effect, its answer would have been repeated (P28, request IDs).
            // If one still arrives, it is refused as well.
            (Some(Wire::Fenced(fenced)), true) => Ok(Next::Return(Answer::Fenced(FencingToken(fenced.newest)))),
            // So does this: a lease that has ended never comes back.
            (Some(Wire::Error(error)), _) if response.ended_lease != 0 => {
                Err(Error::LeaseGone { message: error.message })
            }
            (Some(Wire::Error(error)), _) => {
                let hint = NodeId(response.primary_hint);
                self.handle_error(ErrorCode::from_number(error.code), error.message, hint, response.server_time_ms)
            }
            (other, _) => {
                self.may_have_happened |= self.operation.changes();
                let message = format!("a node gave an answer that does not fit the request: {other:?}");
                Err(self.failure(ErrorCode::Internal, message))
            }
        }
    }

    fn handle_transacted(&mut self, transacted: v1::Transacted, node: NodeId) -> Result<Next, Error> {
        let v1::Transacted { succeeded, results, durable_on, term, logged } = transacted;
        let results = results.into_iter().map(OperationResult::try_from).collect::<Result<Vec<_>, _>>();
        // Callers rely on a result for each step.
        let steps = match &self.operation {
            ClientOperation::Transact(asked, ..) if succeeded => asked.then.len(),
            ClientOperation::Transact(asked, ..) => asked.otherwise.len(),
            _ => 0,
        };
        let complete = results.and_then(|results| match results.len() == steps {
            true => Ok(results),
            false => Err(Malformed(format!("{} results of {steps} steps", results.len()))),
        });
        let results = complete.map_err(|malformed| {
            self.may_have_happened |= self.operation.changes();
            self.failure(ErrorCode::Internal, format!("a node gave a malformed answer: {malformed}"))
        })?;
        let transacted = Transacted { succeeded, results, durable_on, term: Term(term), node };
        let fails_for_good = matches!(&self.operation, ClientOperation::Transact(asked, ..) if is_failure_final(asked))
            && self.operation.ranges().is_empty();
        // P71 (settled retries).
        if logged || transacted.has_changed_something() || (!succeeded && fails_for_good) {
            Ok(Next::Return(Answer::Transacted(transacted)))
        } else {
            self.nothing_changed(Answer::Transacted(transacted), "there was nothing to change")
        }
    }

    fn handle_collected(&self, collected: v1::Collected) -> Result<Next, Error> {
        let key = |key: v1::CollectedKey| match key.found {
            Some(v1::collected_key::Found::Value(found)) => {
                Some(CollectedKey::Found(Found { value: found.value, version: Seq(found.version) }))
            }
            Some(v1::collected_key::Found::Absent(absence)) => Some(CollectedKey::Absent(absence.since)),
            None => None,
        };
        match collected.keys.into_iter().map(key).collect() {
            Some(keys) => Ok(Next::Return(Answer::Collected(keys))),
            None => {
                let message = "a node gave a malformed answer: a key without a value or an absence".to_owned();
                Err(self.failure(ErrorCode::Internal, message))
            }
        }
    }

    /// Handles an answer which says that nothing changed. If the answer to an earlier attempt was lost, this one
    /// settles nothing, because the earlier attempt may still take effect (P29, honest outcomes).
    fn nothing_changed(&self, answer: Answer, what: &str) -> Result<Next, Error> {
        if self.may_have_happened {
            let message = format!("the answer to an attempt was lost, and at the next attempt {what}");
            return Err(Error::Unknown { message });
        }
        Ok(Next::Return(answer))
    }

    fn handle_error(&mut self, code: ErrorCode, message: String, hint: NodeId, server_ms: u64) -> Result<Next, Error> {
        match code {
            ErrorCode::StampTooOld if !self.may_have_happened => {
                // No attempt has taken effect, so the request may start over with a new timestamp.
                self.renew_stamp(server_ms);
                self.last_failure = Some((code, message));
                return Ok(if self.attempts == 1 { Next::RetryNow } else { Next::RetryLater });
            }
            ErrorCode::Unknown => {
                self.may_have_happened |= self.operation.changes();
                self.target = Target::Primary;
            }
            ErrorCode::NotPrimary => {
                self.views.request_refresh();
                self.last_failure = Some((code, message));
                let sent_to = self.sent_to.map(|(node, _)| node);
                let follow_hint =
                    hint != NodeId(0) && sent_to != Some(hint) && !matches!(self.target, Target::Hinted(_));
                self.target = if follow_hint { Target::Hinted(hint) } else { Target::Primary };
                return Ok(if follow_hint { Next::RetryNow } else { Next::RetryLater });
            }
            ErrorCode::DeadlineExceeded => self.target = Target::Primary,
            code if code.is_retryable() => self.target = Target::Primary,
            code => return Err(self.failure(code, message)),
        }
        self.last_failure = Some((code, message));
        Ok(Next::RetryLater)
    }

    /// P53 (recovery): whether it serves other requests. A detour would then only add to its queue, and wait at a second
    /// node, which forwards few reads at a time.
    fn is_primary_busy(&self) -> bool {
        let lately = ATTEMPT_TIMEOUT_MIN.saturating_mul(1 << self.timeouts.min(10)) / 2;
        let serves =
            self.views.routes().primary(self.partition).is_some_and(|(_, stream)| stream.has_served_within(lately));
        serves && self.timeouts < BUSY_TIMEOUTS_MAX
    }

    fn handle_no_answer(&mut self, unanswered: &Unanswered) -> Next {
        if unanswered.may_have_arrived && self.operation.changes() {
            self.may_have_happened = true;
        }
        self.last_failure = Some((ErrorCode::Unavailable, unanswered.to_string()));
        if unanswered.cause == UnansweredCause::Moved {
            self.target = Target::Primary;
            return Next::RetryNow;
        }
        self.views.request_refresh();
        // Either node may be the one that can't be reached, so they alternate.
        let stays_direct =
            self.target == Target::Detour || (unanswered.cause == UnansweredCause::TimedOut && self.is_primary_busy());
        self.target = if stays_direct { Target::Primary } else { Target::Detour };
        match unanswered.cause {
            UnansweredCause::TimedOut => {
                self.timeouts += 1;
                Next::RetryNow
            }
            // The node died during the first attempt. Another node may already know the next primary.
            UnansweredCause::Broken if self.attempts == 1 => Next::RetryNow,
            _ => Next::RetryLater,
        }
    }

    /// Waits for the backoff, or until there is a newer view than the one that the latest attempt used.
    async fn pause(&mut self) {
        let epoch = self.sent_to.map_or_else(|| self.views.routes().view.epoch, |(_, epoch)| epoch);
        let pause = self.backoff.next_pause().mul_f64(0.5 + 0.5 * self.views.random());
        let until = self.deadline().min(Instant::now() + pause);
        if tokio::time::timeout_at(until, self.views.newer_than(epoch)).await.is_ok() {
            self.backoff.reset();
            self.target = Target::Primary;
        }
    }

    fn renew_stamp(&mut self, server_ms: u64) {
        self.clock.correct(server_ms);
        if let ClientOperation::Mutate(_, _, stamp) | ClientOperation::Transact(.., stamp) = &mut self.operation {
            *stamp = Stamp(server_ms);
        }
    }

    fn failure(&self, code: ErrorCode, message: String) -> Error {
        if self.may_have_happened {
            let message = format!("the answer to an attempt was lost, and the next attempt failed: {message}");
            return Error::Unknown { message };
        }
        match code {
            code if wire::error_texts::is_unknown_operation(code, &message) => {
                Error::Invalid(format!("a storage node is too old for this request; upgrade it ({message})"))
            }
            ErrorCode::Invalid => Error::Invalid(message),
            code => Error::NotDone { code, message },
        }
    }

    fn out_of_time(&mut self) -> Error {
        let (code, why) = self.last_failure.take().unwrap_or((ErrorCode::DeadlineExceeded, "no answer".to_owned()));
        let seconds = self.timeout.as_secs_f64();
        if self.may_have_happened {
            return Error::Unknown { message: format!("no answer within {seconds} s ({why})") };
        }
        match code {
            ErrorCode::NotBootstrapped => Error::NotDone { code, message: why },
            code => Error::NotDone { code, message: format!("gave up after {seconds} s ({why}); see dhtctl status") },
        }
    }
}

/// What people read while partitions have not been assigned to nodes yet.
pub(crate) const NO_MAP: &str = "the cluster has no partition map yet; start the other storage nodes";

fn stream_closed() -> Unanswered {
    let why = "the connection was closed".to_owned();
    Unanswered { address: "node".to_owned(), cause: UnansweredCause::Broken, may_have_arrived: true, why }
}
