//! `EVAL` and its relatives. P35 (scripts): a script runs in this node on copies of its keys. What it has changed is committed on
//! the condition that no key that it has touched has changed meanwhile. Otherwise it runs again.
//!
//! | | |
//! | --- | --- |
//! | `store` | the scripts that this node knows |
//! | `job` | what a client wants to have run |
//! | `lanes` | calls for the same keys wait in one queue |
//! | `batch` | reads, runs and commits the calls that have waited |
//! | `draft` | the copies of the keys, and what commands do to them |
//! | `listings` | what a script may write after it has listed keys |
//! | `lua` | the sandbox |
//! | `failures` | keeps a library from hiding that a script has failed |

mod batch;
mod draft;
mod failures;
mod job;
mod lanes;
mod listings;
mod lua;
mod store;

pub(crate) use job::Work;

use crate::arguments::{Arguments, Refusal};
use crate::commands::{Command, Task};
use crate::gateway::{Answer, BULK_ANSWER_MAX, Gateway};
use crate::reply::Reply;
use crate::watched_keys::Conditions;
use batch::Outcome;
use bytes::Bytes;
use dispatcher::memory::CALLS;
use futures::FutureExt;
use futures::stream::{self, BoxStream, StreamExt};
use job::{Call, Job};
use std::sync::Arc;
use store::Script;
use tokio::time::Instant;

/// What all scripts of a node share.
#[derive(Default)]
pub(crate) struct Scripts {
    pub(crate) store: store::Store,
    pub(crate) failures: failures::Failures,
    lanes: Arc<lanes::Lanes>,
}

impl Scripts {
    /// `EVAL script count [key …] [argument …]`. As in Redis, a call that can't run does not discard its transaction.
    pub(crate) fn work(&self, command: &Command, arguments: Arguments) -> Work {
        self.call(command, arguments).map_or_else(Work::from, Work::Script)
    }

    fn call(&self, command: &Command, mut arguments: Arguments) -> Result<Call, Refusal> {
        let (name, database) = (arguments.word()?, arguments.database);
        let count = usize::try_from(arguments.integer()?).map_err(|_| "ERR Number of keys can't be negative")?;
        if count > arguments.len() {
            return Err("ERR Number of keys can't be greater than number of args".into());
        }
        let script = match command.task {
            Task::Script { by_digest: true } => self.store.find(&name)?,
            _ => self.store.cache(Script::new(&name)?),
        };
        if !command.writes && !script.parts().0.is_empty() && script.may_write() {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        let mut keys = arguments.rest();
        let arguments = keys.split_off(count);
        Ok(Call { may_write: command.writes && script.may_write(), script, keys, arguments, database })
    }

    /// Runs the scripts that a client has sent in a row, in their order. If possible, they share a commit.
    pub(crate) fn run_series(self: Arc<Self>, gateway: Arc<Gateway>, works: Vec<Work>) -> BoxStream<'static, Answer> {
        let answers = async move {
            let series = Job::new(&gateway, Vec::new(), works);
            if let Some(replies) = self.run_together(&series).await {
                return stream::iter([answer(Reply::Several(replies))]).boxed();
            }
            let run_alone = move |work| self.clone().run_alone(Job::of_one(&gateway, work));
            stream::iter(series.works).then(run_alone).boxed()
        };
        answers.flatten_stream().boxed()
    }

    /// `None` if nothing was done. P92 (pipelines): one script may be the cause, which must not fail the others.
    async fn run_together(&self, series: &Job) -> Option<Vec<Reply>> {
        if series.works.len() < 2 {
            return None;
        }
        match self.lanes.run(series.clone()).await {
            Outcome::Done(replies) => Some(replies),
            Outcome::Failed(error) if error.is_unknown() => Some(vec![error; series.works.len()]),
            Outcome::Failed(_) | Outcome::Unfit(_) => None,
        }
    }

    async fn run_alone(self: Arc<Self>, job: Job) -> Answer {
        let mut outcome = self.lanes.run(job.clone()).await;
        if let Outcome::Unfit(_) = outcome {
            outcome = batch::run(job.clone(), lua::Mode::Alone).await;
        }
        answer(match outcome {
            Outcome::Done(replies) => Reply::Several(replies),
            Outcome::Failed(error) | Outcome::Unfit(error) => {
                self.failures.note(&Vec::from_iter(job.keys()), &error);
                error
            }
        })
    }

    /// `SCRIPT LOAD script`
    pub(crate) async fn load(self: Arc<Self>, text: Bytes) -> Answer {
        let loading = lua::on_thread(Instant::now() + BULK_ANSWER_MAX, move || {
            let script = Script::new(&text)?;
            lua::check(&script)?;
            Ok(self.store.keep(script)?)
        });
        loading.await.flatten().unwrap_or_else(|error| error).into()
    }
}

/// `EXEC` on copies of the keys: with a script, or with replies that are too large to be stored.
pub(crate) async fn run_transaction(gateway: &Gateway, watched: Conditions, works: Vec<Work>) -> Answer {
    answer(match batch::run(Job::new(gateway, watched, works), lua::Mode::Alone).await {
        Outcome::Done(replies) => Reply::List(replies),
        Outcome::Failed(error) | Outcome::Unfit(error) => error,
    })
}

fn answer(reply: Reply) -> Answer {
    Answer { memory: vec![CALLS.take(reply.bytes())], reply }
}
