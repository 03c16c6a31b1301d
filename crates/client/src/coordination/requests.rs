//! [`Coordination`]: sends requests to the leading viewleader and waits for their answers.

use super::leader_connection::{Command, LeaderConnection};
use super::open_requests::{Answer, Caller, WasSent};
use super::wanted_locks::WantedLocks;
use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use types::ErrorCode;
use wire::v1;
use wire::v1::coordination_refused::Reason;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// How many answers may wait for their caller: more than the pages of the longest list.
const ANSWERS_LENGTH: usize = 256;
/// Keeps deadlines within what an [`Instant`] can represent.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The numbers of requests skip no further, so they never run out.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Ends the message about an unknown outcome.
const HOW_TO_FIND_OUT: &str = "; dhtctl locks and dhtctl lease list show the current state";

/// Manages leases and locks. Cheap to clone; clones share one connection.
///
/// Any number of calls may run at a time; they take turns, and renewals go first. Up to
/// [`LOCK_WAITS_MAX`](types::limits::LOCK_WAITS_MAX) of them may wait for a lock or observe one. One more fails with
/// [`ErrorCode::Overloaded`].
#[derive(Clone, Debug)]
pub struct Coordination {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    commands: mpsc::UnboundedSender<Command>,
    timeout: Duration,
    leaders: Leaders,
    /// Why the last connection failed; `None` while a leader answers.
    last_failure: watch::Receiver<Option<String>>,
    wanted_locks: WantedLocks,
    runtime: Handle,
    /// A random number that makes this client's requests unique.
    client_id: u64,
    last_request: AtomicU64,
}

impl Coordination {
    /// Starts to connect in the background. `leaders` are as for [`Client::connect`](crate::Client::connect). A call
    /// fails after `timeout`.
    ///
    /// # Errors
    /// [`Error::Usage`] for invalid addresses.
    pub fn new(leaders: &[String], timeout: Duration) -> Result<Coordination, Error> {
        Coordination::through(Leaders::new(leaders)?, timeout)
    }

    /// As [`Coordination::new`], with addresses that are remembered: see [`Leaders::remember_in`].
    ///
    /// # Errors
    /// [`Error::Usage`] if the system has no random numbers.
    pub fn through(leaders: Leaders, timeout: Duration) -> Result<Coordination, Error> {
        let mut id = [0; 8];
        getrandom::fill(&mut id).map_err(|error| Error::Usage(format!("the system has no random numbers: {error}")))?;
        let (commands, queue) = mpsc::unbounded_channel();
        let (failure, last_failure) = watch::channel(Some("not connected yet".to_owned()));
        let (connection, servers) = (LeaderConnection::new(leaders.clone(), queue, failure), leaders.clone());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = connection.run() => {}
                () = servers.follow_servers() => {}
            }
        });
        let inner = Inner {
            commands,
            timeout: timeout.min(TIMEOUT_MAX),
            leaders,
            last_failure,
            wanted_locks: WantedLocks::default(),
            runtime: Handle::current(),
            client_id: u64::from_ne_bytes(id),
            last_request: AtomicU64::new(0),
        };
        Ok(Coordination { inner: Arc::new(inner) })
    }

    pub(super) fn client_id(&self) -> u64 {
        self.inner.client_id
    }

    pub(super) fn wanted_locks(&self) -> &WantedLocks {
        &self.inner.wanted_locks
    }

    pub(super) fn runtime(&self) -> &Handle {
        &self.inner.runtime
    }

    /// False once its runtime has ended.
    pub(super) fn is_running(&self) -> bool {
        !self.inner.commands.is_closed()
    }

    /// When a call that begins now has to end.
    pub(super) fn deadline(&self) -> Instant {
        Instant::now() + self.inner.timeout
    }

    /// A number that this client has not used before.
    pub(super) fn next_number(&self) -> u64 {
        self.inner.last_request.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sends a request that may change something and has one answer, and waits for it.
    pub(super) async fn request(&self, request: Request, deadline: Instant) -> Result<Reply, Error> {
        let mut call = self.call(request);
        timeout_at(deadline, call.next_reply()).await.unwrap_or_else(|_| Err(self.unanswered(&call)))
    }

    /// Collects a list. `page` returns the items of an answer, and whether they are the last.
    pub(super) async fn list<T>(
        &self,
        request: Request,
        deadline: Instant,
        page: impl Fn(Reply) -> Result<(Vec<T>, bool), Error>,
    ) -> Result<Vec<T>, Error> {
        let (mut call, mut items) = (self.call(request), Vec::new());
        loop {
            match timeout_at(deadline, call.next()).await {
                Ok(Ok(Some(reply))) => {
                    let (more, is_last) = page(reply)?;
                    items.extend(more);
                    if is_last {
                        return Ok(items);
                    }
                }
                Ok(Ok(None)) => items.clear(),
                Ok(Err(error)) => return Err(error),
                Err(_) if call.was_sent() => {
                    return Err(Error::NotDone { code: ErrorCode::NoLeader, message: self.no_answer() });
                }
                Err(_) => return Err(self.unanswered(&call)),
            }
        }
    }

    /// Sends a request that may have several answers.
    pub(super) fn call(&self, request: Request) -> Call {
        let ((sender, answers), was_sent) = (mpsc::channel(ANSWERS_LENGTH), WasSent::default());
        let number = self.next_number();
        self.command(Command::Send {
            number,
            request,
            caller: Caller::Waits { answers: sender, was_sent: was_sent.clone() },
        });
        Call { coordination: self.clone(), number, answers, was_sent }
    }

    /// Sends a request whose answer does not matter.
    pub(super) fn notify(&self, request: Request) {
        self.command(Command::Send { number: self.next_number(), request, caller: Caller::HasLeft(self.deadline()) });
    }

    pub(super) fn command(&self, command: Command) {
        // If the runtime has ended, a caller finds its queue closed.
        let _ended = self.inner.commands.send(command);
    }

    /// The error for a request that may change something, and whose time is up.
    pub(super) fn unanswered(&self, call: &Call) -> Error {
        if call.was_sent() {
            return Error::CoordinationUnknown { message: self.no_answer() + HOW_TO_FIND_OUT };
        }
        match self.inner.last_failure.borrow().clone() {
            Some(why) => Error::NoViewleader { addresses: self.inner.leaders.addresses(), why },
            None => {
                let message =
                    "the call has waited behind too many others of this client; allow it more time".to_owned();
                Error::NotDone { code: ErrorCode::Overloaded, message }
            }
        }
    }

    fn no_answer(&self) -> String {
        let why = self.inner.last_failure.borrow().clone().unwrap_or_else(|| "the leader is busy".to_owned());
        format!("no answer within {} s ({why})", self.inner.timeout.as_secs_f64())
    }
}

/// A request that waits for answers. Dropping it does not undo the request.
#[derive(Debug)]
pub(super) struct Call {
    coordination: Coordination,
    number: u64,
    answers: mpsc::Receiver<Answer>,
    was_sent: WasSent,
}

impl Call {
    /// If the request has not left yet, it never will.
    pub(super) fn was_sent(&self) -> bool {
        *self.was_sent.get_or_init(|| false)
    }

    /// Waits for the next answer. `None` if the request was sent again, so that its answers start over. Refusals and failures
    /// become an [`Error`].
    pub(super) async fn next(&mut self) -> Result<Option<Reply>, Error> {
        let Answer::Reply(reply) = self.answers.recv().await.ok_or_else(connection_ended)? else { return Ok(None) };
        match *reply {
            Reply::Refused(refused) => {
                // Another process has used this lease, with higher numbers.
                self.coordination.inner.last_request.fetch_max(refused.newest_claim.min(NUMBER_MAX), Ordering::Relaxed);
                Err(refusal(refused))
            }
            Reply::Error(error) => {
                let (code, message) = (ErrorCode::from_number(error.code), error.message);
                Err(match code {
                    ErrorCode::Invalid => Error::Invalid(message),
                    ErrorCode::Unknown => Error::CoordinationUnknown { message: message + HOW_TO_FIND_OUT },
                    code => Error::NotDone { code, message },
                })
            }
            reply => Ok(Some(reply)),
        }
    }

    /// As [`Call::next`], for a caller that doesn't mind if the answers start over.
    pub(super) async fn next_reply(&mut self) -> Result<Reply, Error> {
        loop {
            if let Some(reply) = self.next().await? {
                return Ok(reply);
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.answers.is_closed() {
            self.coordination.command(Command::Forget(self.number));
        }
    }
}

fn refusal(refused: v1::CoordinationRefused) -> Error {
    let (reason, message) = (refused.reason(), refused.message);
    match reason {
        Reason::Held => Error::Held { holder: refused.holder },
        Reason::Invalid => Error::Invalid(message),
        Reason::NoLease => Error::LeaseGone { message },
        Reason::Full => Error::NotDone { code: ErrorCode::Overloaded, message },
        Reason::Late => Error::NotDone { code: ErrorCode::Conflict, message },
        Reason::None => Error::NotDone { code: ErrorCode::Refused, message },
    }
}

/// The error for an answer that does not fit the request.
pub(super) fn mismatch(reply: &Reply) -> Error {
    let message = format!("a viewleader gave an answer that does not fit the request: {reply:?}");
    Error::NotDone { code: ErrorCode::Internal, message }
}

fn connection_ended() -> Error {
    Error::NotDone { code: ErrorCode::ShuttingDown, message: "the client is shutting down".to_owned() }
}
