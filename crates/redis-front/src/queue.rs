//! The commands between `MULTI` and `EXEC`.

use crate::arguments::Refusal;
use crate::plan::Plan;
use crate::reply::Reply;
use crate::scripts::Work;
use dispatcher::Database;
use types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_STEPS_MAX};

pub(crate) struct Queue {
    /// `None` once a command was refused: `EXEC` does nothing.
    pub(crate) works: Option<Vec<Work>>,
    /// For the next command. A queued `SELECT` changes the connection's own only when the transaction has run.
    pub(crate) database: Database,
    steps: usize,
    bytes: usize,
}

impl Queue {
    pub(crate) fn new(database: Database) -> Queue {
        Queue { works: Some(Vec::new()), database, steps: 0, bytes: 0 }
    }

    /// For a command that concerns no keys, and so has its reply already.
    pub(crate) fn push_reply(&mut self, reply: Reply) -> Result<Reply, Refusal> {
        self.bytes += reply.bytes();
        self.push(Work::Command(Plan::of_reply(reply)))
    }

    pub(crate) fn push(&mut self, work: Work) -> Result<Reply, Refusal> {
        self.steps += work.keys().len().max(1);
        self.bytes += work.bytes();
        if self.steps > TRANSACTION_STEPS_MAX || self.bytes > TRANSACTION_BYTES_MAX {
            let most = format!("{TRANSACTION_STEPS_MAX} commands and {TRANSACTION_BYTES_MAX} bytes");
            return Err(Refusal(format!("ERR the transaction is too large, the limits are {most}; split it").into()));
        }
        if let Some(works) = &mut self.works {
            works.push(work);
        }
        Ok(Reply::Simple("QUEUED"))
    }
}
