//! Sends one request, again and again, until an answer settles it or its time is up.
//!
//! The first attempt goes to the partition's primary. If a follower is much nearer, it vouches for a read (P17, confirmed reads), and
//! a write goes through it (P103, early answers). If the attempt gets no answer, the next attempt takes a detour through another node,
//! which forwards it. After that, primary and detours alternate. A primary that is only busy gets no detour. An attempt whose data is
//! still travelling is not repeated (P72, travelling data), and neither is a function's commit that only waits (P115, waiting commits).
//! A new view ends every pause at once.
//!
//! All attempts carry the same request ID, so a second attempt gets the answer of the first one instead of taking effect again
//! (P28, request IDs). After a lost answer, [`wire::retries`] decides whether the outcome is known.

use crate::error::{Error, Unanswered, UnansweredCause};
use crate::keys::answer::Answer;
use crate::keys::primary_probe::SentToPrimary;
use crate::keys::request_clock::RequestClock;
use crate::keys::time_limit::TimeLimit;
use crate::transport::node_stream::is_of_another_cluster;
use crate::transport::pending::{PendingRequest, Reply, ReplyTo};
use crate::transport::routes::Vouchers;
use crate::transport::view_cache::ViewCache;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use types::{Epoch, ErrorCode, NodeId, PartitionId, Stamp};
use wire::requests::ClientOperation;
use wire::retries::settles_lost_attempts;
use wire::{Backoff, v1};

/// How long the first attempt waits for an answer. Each timeout doubles it, so a primary that hangs costs little, and a
/// slow one gets its chance.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(300);
/// How often that time doubles at most.
const DOUBLINGS_MAX: u32 = 10;
/// After this many timeouts, even a primary that serves others may be the wrong one.
const BUSY_TIMEOUTS_MAX: u32 = 4;
/// A node reads the pages of a scan one after the other. Asking again too soon would make it read them twice.
const PAGE_TIME_FACTOR: u32 = 8;
/// A longer write goes straight to its primary, where the client sees it travel (P72, travelling data).
const FORWARDED_BYTES_MAX: usize = 64 << 10;
/// Keeps deadlines within what an [`Instant`] can represent.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The pauses between attempts. The client sleeps for a random part of each, but at least half.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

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
    /// How many attempts got no answer in time while `primary` was the primary.
    timeouts: u32,
    primary: Option<NodeId>,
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
    /// Only for the attempt that is under way.
    NearFollower(NodeId),
    /// The node that an answer named as primary.
    Hinted(NodeId),
    /// A node that forwards the request.
    Detour,
}

/// An attempt that was sent.
struct Attempt {
    reply: oneshot::Receiver<Reply>,
    /// P17 (confirmed reads): a follower's word that the primary's term is still the newest.
    receipt: Option<Vouchers>,
    /// P115 (waiting commits): for the commit of a function.
    waiting: Option<SentToPrimary>,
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
        timeout: Duration,
        limit: &'a TimeLimit,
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
            primary: None,
            target: Target::Primary,
            sent_to: None,
            backoff: BACKOFF,
            last_failure: None,
        }
    }

    pub(crate) async fn run(mut self) -> Result<Answer, Error> {
        loop {
            let now = Instant::now();
            if now >= self.end_of_attempts() {
                return Err(self.out_of_time());
            }
            let next = match self.send(now) {
                Some(attempt) => self.finish(attempt).await?,
                None => self.handle_no_route(),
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

    /// No attempt begins after this, and a node gives up what it has not decided by then. The client may wait longer for the answer.
    fn end_of_attempts(&self) -> Instant {
        if self.may_have_happened { self.deadline() } else { self.limit.deadline_if_settled(self.began, self.timeout) }
    }

    /// The time for the next attempt of a small request.
    fn attempt_timeout(&self) -> Duration {
        ATTEMPT_TIMEOUT_MIN.saturating_mul(1 << self.timeouts.min(DOUBLINGS_MAX))
    }

    /// How long the next attempt waits for its answer.
    fn patience(&self) -> Duration {
        let is_page = matches!(self.operation, ClientOperation::ReadRange(_));
        let factor = if is_page { PAGE_TIME_FACTOR } else { self.operation.time_factor() };
        self.attempt_timeout().saturating_mul(factor)
    }

    /// Sends the next attempt. Returns `None` if the view knows no node for it.
    fn send(&mut self, now: Instant) -> Option<Attempt> {
        // The stream enforces a fixed deadline. `wait_for` enforces one that may move.
        let deadline = if self.limit.may_move() { now + TIMEOUT_MAX } else { self.deadline() };
        let remaining_ms = self.end_of_attempts().duration_since(now).as_millis().clamp(1, u128::from(u32::MAX)) as u32;
        if self.may_have_happened {
            self.operation.answer_was_lost();
        }
        let operation = self.operation.to_wire();
        // A new view can't be installed while `routes` is borrowed. It will therefore find this request, and fail it if
        // the partition has moved.
        let routes = self.views.routes();
        let to_primary = routes.primary(self.partition)?;
        // The silence of the last primary says nothing about this one.
        if self.primary.replace(to_primary.0) != Some(to_primary.0) {
            self.timeouts = 0;
        }
        let patience = self.patience();
        let (node, stream) = match self.target {
            Target::Primary | Target::NearFollower(_) => {
                let may_detour = self.operation.changes() && !(self.timeouts > 0 || self.may_have_happened);
                let near = may_detour.then(|| routes.near_follower(self.partition, now)).flatten();
                let near = near.filter(|_| operation.encoded_len() <= FORWARDED_BYTES_MAX);
                self.target = near.map_or(Target::Primary, |(node, _)| Target::NearFollower(node));
                near.unwrap_or(to_primary)
            }
            Target::Hinted(node) => routes.stream(node).map_or(to_primary, |stream| (node, stream)),
            Target::Detour => {
                // Every second attempt is a detour, and each detour tries the next node.
                let detour_number = u64::from(self.attempts.div_ceil(2));
                routes.detour(to_primary.0, detour_number).unwrap_or(to_primary)
            }
        };
        let is_first_read = self.attempts == 0 && !self.operation.changes();
        let receipt = is_first_read.then(|| routes.ask_for_receipts(self.partition, &self.operation, now)).flatten();
        let (vouched_term, vouched_map) = receipt.as_ref().map_or((0, 0), |it| (it.term.0, it.map_digest));
        let operation = Some(operation);
        let request =
            v1::Request { timeout_ms: remaining_ms, vouched_term, vouched_map, operation, ..Default::default() };
        self.attempts += 1;
        self.sent_to = Some((node, routes.view.epoch));
        let routed = Some((self.partition, routes.view.epoch));
        let (caller, reply) = oneshot::channel();
        let (partition, primary) = (self.partition, to_primary.0);
        let reply_to = ReplyTo::Caller(caller);
        let pending =
            PendingRequest { routed, began: now, renewed: now, deadline, patience: Some(patience), reply: reply_to };
        let sent = SentToPrimary { partition, primary, node, number: stream.push(request, pending), patience };
        let waiting = self.may_return_to_function().then_some(sent);
        Some(Attempt { reply, receipt, waiting })
    }

    /// Waits for the end of an attempt, and decides what follows.
    async fn finish(&mut self, attempt: Attempt) -> Result<Next, Error> {
        let reply = match attempt.waiting {
            Some(sent) => Box::pin(self.wait_at_primary(attempt.reply, sent)).await,
            None => self.wait_for(attempt.reply).await,
        };
        let next = match reply {
            Some(Ok(response)) => self.handle_response(response)?,
            Some(Err(unanswered)) => return Ok(self.handle_no_answer(&unanswered)),
            None => return Err(self.out_of_time()),
        };
        // P17 (confirmed reads): without the receipt, the value may be an old one.
        if let (Next::Return(_), Some(receipt)) = (&next, attempt.receipt)
            && !receipt.confirms().await
        {
            return Ok(Next::RetryNow);
        }
        Ok(next)
    }

    async fn wait_at_primary(&self, reply: oneshot::Receiver<Reply>, sent: SentToPrimary) -> Option<Reply> {
        tokio::select! {
            biased;
            reply = self.wait_for(reply) => reply,
            never = sent.keep_waiting(self.views) => match never {},
        }
    }

    /// Returns `None` if a deadline that may move has passed. Only reads have such a deadline.
    async fn wait_for(&self, mut reply: oneshot::Receiver<Reply>) -> Option<Reply> {
        while self.limit.may_move() {
            match Box::pin(tokio::time::timeout_at(self.deadline(), &mut reply)).await {
                Ok(reply) => return Some(reply.unwrap_or_else(|_| Err(stream_closed()))),
                Err(_) if self.deadline() <= Instant::now() => return None,
                // The deadline has moved meanwhile.
                Err(_) => {}
            }
        }
        Some(reply.await.unwrap_or_else(|_| Err(stream_closed())))
    }

    fn handle_no_route(&mut self) -> Next {
        if self.views.routes().view.has_map() {
            let message = format!("the primary of {} is not known", self.partition);
            self.last_failure = Some((ErrorCode::Unavailable, message));
            self.target = Target::Primary;
        } else {
            self.last_failure = Some((ErrorCode::NotBootstrapped, NO_MAP.to_owned()));
        }
        self.views.request_refresh();
        Next::RetryLater
    }

    fn handle_response(&mut self, response: v1::Response) -> Result<Next, Error> {
        use v1::response::Result as Wire;
        if !is_of_another_cluster(&response) {
            self.views.heard_of(response.epoch);
        }
        let answer = match response.result {
            Some(Wire::Error(error)) if response.ended_lease != 0 => Ok(Answer::LeaseEnded(error.message)),
            Some(Wire::Error(error)) => {
                if self.target == Target::NearFollower(NodeId(response.node)) {
                    self.rest_near_follower();
                }
                // A node whose view is older than ours would name a deposed primary, which may never answer.
                let is_behind = Epoch(response.epoch) < self.views.routes().view.epoch;
                let hint = Some(NodeId(response.primary_hint)).filter(|hint| *hint != NodeId(0) && !is_behind);
                let code = ErrorCode::from_number(error.code);
                return self.handle_error(code, error.message, hint, response.server_time_ms);
            }
            result => Answer::from_wire(result, &self.operation, NodeId(response.node)),
        };
        match answer {
            Ok(answer) => self.handle_answer(answer),
            Err(malformed) => {
                self.note_lost_answer();
                Err(self.failure(ErrorCode::Internal, format!("a node gave a malformed answer: {malformed}")))
            }
        }
    }

    fn handle_answer(&self, answer: Answer) -> Result<Next, Error> {
        // P29 (honest outcomes).
        if self.may_have_happened && !settles_lost_attempts(&self.operation, answer.attempt_outcome()) {
            let why = answer.why_unchanged();
            let message = format!("the answer to an attempt was lost, and at the next attempt {why}");
            return Err(Error::Unknown { message });
        }
        match answer {
            Answer::LeaseEnded(message) => Err(Error::LeaseGone { message }),
            answer => Ok(Next::Return(answer)),
        }
    }

    /// The latest attempt may have taken effect, unless the request only reads.
    fn note_lost_answer(&mut self) {
        self.may_have_happened |= self.operation.changes();
    }

    fn handle_error(
        &mut self,
        code: ErrorCode,
        message: String,
        hint: Option<NodeId>,
        server_ms: u64,
    ) -> Result<Next, Error> {
        let next = match code {
            ErrorCode::StampTooOld if !self.may_have_happened => {
                // No attempt has taken effect, so the request may start over with a new timestamp.
                self.renew_stamp(server_ms);
                if self.attempts == 1 { Next::RetryNow } else { Next::RetryLater }
            }
            ErrorCode::NotPrimary => self.handle_not_primary(hint),
            ErrorCode::Unknown => {
                self.note_lost_answer();
                self.retry_at_primary()
            }
            ErrorCode::DeadlineExceeded => self.retry_at_primary(),
            // P99 (claims): its function knows how much time is left.
            ErrorCode::Conflict if self.may_return_to_function() => {
                return Err(self.failure(code, message));
            }
            code if code.is_retryable() => self.retry_at_primary(),
            code => return Err(self.failure(code, message)),
        };
        self.last_failure = Some((code, message));
        Ok(next)
    }

    /// A request that may have taken effect must be settled first.
    fn may_return_to_function(&self) -> bool {
        matches!((&self.operation, self.may_have_happened), (ClientOperation::Transact(.., Some(_), _, _), false))
    }

    /// Follows the node's hint, but never two hints in a row: two nodes may name each other.
    fn handle_not_primary(&mut self, hint: Option<NodeId>) -> Next {
        self.views.request_refresh();
        let another_node = hint.filter(|hint| self.sent_to.is_none_or(|(node, _)| node != *hint));
        let has_followed_hint = matches!(self.target, Target::Hinted(_));
        let Some(hint) = another_node.filter(|_| !has_followed_hint) else { return self.retry_at_primary() };
        self.target = Target::Hinted(hint);
        Next::RetryNow
    }

    fn retry_at_primary(&mut self) -> Next {
        self.target = Target::Primary;
        Next::RetryLater
    }

    /// P53 (recovery): whether the primary serves other requests. A detour would then only add to its queue, and wait at a second
    /// node, which forwards few reads at a time.
    fn is_primary_busy(&self) -> bool {
        let lately = self.attempt_timeout() / 2;
        let serves =
            self.views.routes().primary(self.partition).is_some_and(|(_, stream)| stream.has_served_within(lately));
        serves && self.timeouts < BUSY_TIMEOUTS_MAX
    }

    /// The latest attempt has failed. If it went through a follower, that may be cut off from the primary.
    fn rest_near_follower(&self) {
        if let Target::NearFollower(node) = self.target
            && let Some(stream) = self.views.routes().stream(node)
        {
            stream.rest();
        }
    }

    fn handle_no_answer(&mut self, unanswered: &Unanswered) -> Next {
        if unanswered.may_have_arrived {
            self.note_lost_answer();
        }
        self.last_failure = Some((ErrorCode::Unavailable, unanswered.to_string()));
        if unanswered.cause == UnansweredCause::Moved {
            self.target = Target::Primary;
            return Next::RetryNow;
        }
        self.views.request_refresh();
        self.rest_near_follower();
        self.target = match (self.target, unanswered.cause) {
            // Either node may be the one that can't be reached, so they alternate.
            (Target::Detour | Target::NearFollower(_), _) => Target::Primary,
            (_, UnansweredCause::TimedOut) if self.is_primary_busy() => Target::Primary,
            _ => Target::Detour,
        };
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
