//! P38 (tasks): how a program without a disk appears in `dhtctl status`. It needs the permission `operate`.

use crate::error::Error;
use crate::transport::hedged_call::CallFailure;
use crate::transport::leaders::{Leaders, check_error};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use types::health::{Program, Task, Trouble};
use wire::v1;

const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long the answer to a report counts.
const ANSWER_LASTS: Duration = Duration::from_secs(3);

/// Tells the viewleaders what a program is working on. They notice if it falls silent before its tasks are done.
#[derive(Clone, Debug)]
pub struct Reporter {
    leaders: Leaders,
    program: Program,
    no_old_fronts_until: watch::Sender<Option<Instant>>,
}

impl Reporter {
    /// `kind` and `address` are those of a [`Program`].
    pub fn new(leaders: Leaders, kind: &str, address: &str) -> Reporter {
        // Two programs without random numbers would only hide each other.
        let id = getrandom::u64().unwrap_or_default();
        Reporter {
            leaders,
            program: Program { id, kind: kind.to_owned(), address: address.to_owned(), ..Program::default() },
            no_old_fronts_until: watch::Sender::new(None),
        }
    }

    /// Also tells [`Program::tenants_address`].
    #[must_use]
    pub fn with_tenants_at(mut self, address: String) -> Reporter {
        self.program.tenants_address = address;
        self
    }

    /// Until when the answers to the reports say that no etcd front of release 0.5 or earlier runs.
    #[doc(hidden)]
    pub fn no_old_fronts_until(&self) -> watch::Receiver<Option<Instant>> {
        self.no_old_fronts_until.subscribe()
    }

    /// Reports once.
    ///
    /// # Errors
    /// As [`Leaders::view`]. Viewleaders of an earlier version answer with [`Error::NotAServer`].
    pub async fn report(&self, tasks: Vec<Task>, troubles: Vec<Trouble>) -> Result<(), Error> {
        self.send(Program { tasks, troubles, ..self.program.clone() }).await
    }

    /// Reports what `now` returns, once a second, until this future is dropped.
    pub async fn keep_reporting(&self, now: impl Fn() -> (Vec<Task>, Vec<Trouble>)) -> Infallible {
        loop {
            let (tasks, troubles) = now();
            if let Err(error) = self.report(tasks, troubles).await {
                tracing::debug!(%error, "no viewleader has taken a report");
            }
            tokio::time::sleep(REPORT_EVERY).await;
        }
    }

    /// The last report: the program ends on purpose.
    ///
    /// # Errors
    /// As [`Reporter::report`].
    pub async fn leave(self, tasks: Vec<Task>) -> Result<(), Error> {
        self.send(Program { tasks, is_leaving: true, ..self.program.clone() }).await
    }

    async fn send(&self, program: Program) -> Result<(), Error> {
        let (leaders, program) = (&self.leaders, &v1::Program { notes_callers: true, ..program.into() });
        let until = Instant::now() + ANSWER_LASTS;
        let all_note_callers = leaders
            .ask_viewleaders(|mut client| async move {
                let reply = client.report(leaders.request(program.clone())).await;
                let reply = reply.map_err(|status| CallFailure::from(&status))?.into_inner();
                check_error(reply.error).map(|()| reply.all_note_callers)
            })
            .await?;
        self.no_old_fronts_until.send_replace(all_note_callers.then_some(until));
        Ok(())
    }
}
