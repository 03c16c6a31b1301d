//! [`Coordination`]: sends requests to the leading viewleader and waits for their answers.

use super::leader_connection::{Command, LeaderConnection};
use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use types::ErrorCode;
use wire::v1;
use wire::v1::coordination_refused::Reason;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// How many commands may wait for the connection.
const COMMANDS_LENGTH: usize = 1024;
/// How many answers may wait for their caller.
const REPLIES_LENGTH: usize = 64;

/// Ends the message about an unknown outcome.
const HOW_TO_FIND_OUT: &str = "; dhtctl locks and dhtctl lease list show the current state";

/// Manages leases and locks. Cheap to clone; clones share one stream.
#[derive(Clone, Debug)]
pub struct Coordination {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    commands: mpsc::Sender<Command>,
    timeout: Duration,
    leaders: Leaders,
    /// Why the last connection failed.
    last_failure: watch::Receiver<String>,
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
        let (commands, queue) = mpsc::channel(COMMANDS_LENGTH);
        let (failure, last_failure) = watch::channel("not connected yet".to_owned());
        let (connection, servers) = (LeaderConnection::new(leaders.clone(), failure), leaders.clone());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = connection.run(queue) => {}
                () = servers.follow_servers() => {}
            }
        });
        let (client_id, last_request) = (u64::from_ne_bytes(id), AtomicU64::new(0));
        Ok(Coordination {
            inner: Arc::new(Inner { commands, timeout, leaders, last_failure, client_id, last_request }),
        })
    }

    pub(super) fn client_id(&self) -> u64 {
        self.inner.client_id
    }

    pub(super) fn timeout(&self) -> Duration {
        self.inner.timeout
    }

    /// A number that this client has not used before.
    pub(super) fn next_number(&self) -> u64 {
        self.inner.last_request.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sends a request that has one answer, and waits for it.
    pub(super) async fn request(&self, request: Request) -> Result<Reply, Error> {
        let mut call = self.call(request).await?;
        self.answer_in_time(&mut call).await
    }

    /// Sends a request that may have several answers.
    pub(super) async fn call(&self, request: Request) -> Result<Call, Error> {
        let (replies, answers) = mpsc::channel(REPLIES_LENGTH);
        let (sender, was_sent) = watch::channel(false);
        self.command(Command::Call { request, replies, was_sent: sender }).await?;
        Ok(Call { answers, was_sent })
    }

    pub(super) async fn command(&self, command: Command) -> Result<(), Error> {
        self.inner.commands.send(command).await.map_err(|_| connection_ended())
    }

    /// Passes a command to the connection without waiting. It is lost if the queue is full or the connection has ended.
    pub(super) fn try_command(&self, command: Command) {
        let _lost = self.inner.commands.try_send(command);
    }

    /// Waits for the next answer to a request that may have changed something.
    pub(super) async fn answer_in_time(&self, call: &mut Call) -> Result<Reply, Error> {
        if let Ok(answer) = tokio::time::timeout(self.inner.timeout, call.next()).await {
            return answer;
        }
        let why = self.inner.last_failure.borrow().clone();
        if !*call.was_sent.borrow() {
            return Err(Error::NoViewleader { addresses: self.inner.leaders.addresses(), why });
        }
        let seconds = self.inner.timeout.as_secs_f64();
        Err(Error::CoordinationUnknown { message: format!("no answer within {seconds} s ({why}){HOW_TO_FIND_OUT}") })
    }

    /// Waits for the next answer to a request that changes nothing.
    pub(super) async fn read_in_time(&self, call: &mut Call) -> Result<Reply, Error> {
        self.answer_in_time(call).await.map_err(|error| match error {
            Error::CoordinationUnknown { message } => {
                Error::NotDone { code: ErrorCode::NoLeader, message: message.replace(HOW_TO_FIND_OUT, "") }
            }
            other => other,
        })
    }
}

/// A request that waits for answers. Dropping it does not cancel the request.
#[derive(Debug)]
pub(super) struct Call {
    answers: mpsc::Receiver<Reply>,
    was_sent: watch::Receiver<bool>,
}

impl Call {
    /// Waits for the next answer. Refusals and failures become an [`Error`].
    pub(super) async fn next(&mut self) -> Result<Reply, Error> {
        let reply = self.answers.recv().await.ok_or_else(connection_ended)?;
        match reply {
            Reply::Refused(refused) => Err(refusal(refused)),
            Reply::Error(error) => {
                let (code, message) = (ErrorCode::from_number(error.code), error.message);
                Err(match code {
                    ErrorCode::Invalid => Error::Invalid(message),
                    ErrorCode::Unknown => Error::CoordinationUnknown { message: message + HOW_TO_FIND_OUT },
                    code => Error::NotDone { code, message },
                })
            }
            reply => Ok(reply),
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
