//! The way from commands to the cluster: through the node's door.
//!
//! Client libraries repeat commands by themselves, for most of them after a timeout of 2 seconds or more. So every command is
//! answered earlier, and says honestly what has happened (P29, honest outcomes):
//! - `LOADING …`: nothing was done. Libraries know this error from Redis, and repeat the command.
//! - `UNKNOWN …`: the command may or may not have taken effect. No library knows the word, so none repeats the command.

use crate::reply::Reply;
use daemon::gate::Visitor;
use door::memory::Held;
use door::{Answered, Door, Operation, Patience, Status};
use std::sync::Arc;
use std::time::Duration;
use types::access::Action;
use types::{ErrorCode, PartitionCount};

/// Every command is answered within this time.
pub(crate) const ANSWER_MAX: Duration = Duration::from_millis(1_500);

/// A reply with the memory that it takes until it has left.
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    pub(crate) memory: Vec<Held>,
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Answer {
        Answer { reply, memory: Vec::new() }
    }
}

/// The way for one client.
pub(crate) struct Gateway {
    door: Arc<Door>,
    /// Where Redis clients connect.
    port: u16,
    /// Who the client is.
    visitor: Visitor,
}

impl Gateway {
    pub(crate) fn new(door: Arc<Door>, port: u16, visitor: Visitor) -> Gateway {
        Gateway { door, port, visitor }
    }

    /// The same way for another client.
    pub(crate) fn for_visitor(&self, visitor: Visitor) -> Gateway {
        Gateway::new(self.door.clone(), self.port, visitor)
    }

    pub(crate) fn visitor(&self) -> &Visitor {
        &self.visitor
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// # Errors
    /// The reply if the client is no user of the cluster.
    pub(crate) fn check_user(&self) -> Result<(), Reply> {
        self.visitor().clone().check(&Action::Look).map_err(|denied| Reply::error(format!("NOAUTH {denied}")))
    }

    /// # Errors
    /// The reply if no viewleader has accepted the node yet.
    pub(crate) fn status(&self) -> Result<Status, Reply> {
        self.door
            .node
            .status()
            .ok_or_else(|| Reply::error("LOADING no viewleader has accepted this node yet; try again"))
    }

    /// # Errors
    /// As [`Gateway::status`].
    pub(crate) fn partition_count(&self) -> Result<PartitionCount, Reply> {
        Ok(self.status()?.view.partition_count)
    }

    /// # Errors
    /// As [`Gateway::status`].
    pub(crate) async fn count_keys(&self) -> Result<u64, Reply> {
        Ok(self.door.node.count_keys(self.partition_count()?.ids().collect()).await)
    }

    /// Milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.door.node.now_ms()
    }

    /// # Errors
    /// The reply that says why there is no answer.
    pub(crate) async fn call(&self, operation: Operation) -> Result<(door::Answer, Held), Reply> {
        let patience = Patience { retries: ANSWER_MAX, answer: ANSWER_MAX };
        let Answered { result, memory, .. } = self.door.call(&self.visitor, operation, patience).await;
        result.map(|answer| (answer, memory)).map_err(|door::Failure { code, message, .. }| {
            let mut visitor = self.visitor.clone();
            let is_stranger = code == ErrorCode::Refused && !visitor.is_unlimited() && visitor.is_unknown();
            if is_stranger { Reply::error(format!("NOAUTH {message}")) } else { failure(code, &message) }
        })
    }
}

/// The reply to a command that was not done, or whose outcome is unknown.
pub(crate) fn failure(code: ErrorCode, message: &str) -> Reply {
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
