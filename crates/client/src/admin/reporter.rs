//! P38 (tasks): how a program without a disk appears in `dhtctl status`. It needs the permission `operate`.

use crate::error::Error;
use crate::transport::hedged_call::CallFailure;
use crate::transport::leaders::{Leaders, check_error};
use std::convert::Infallible;
use std::time::Duration;
use types::health::{Program, Task, Trouble};
use wire::v1;

const REPORT_EVERY: Duration = Duration::from_secs(1);

/// Tells the viewleaders what a program is working on. They notice if it falls silent before its tasks are done.
#[derive(Clone, Debug)]
pub struct Reporter {
    leaders: Leaders,
    program: Program,
}

impl Reporter {
    /// `kind` and `address` are those of a [`Program`].
    pub fn new(leaders: Leaders, kind: &str, address: &str) -> Reporter {
        // Two programs without random numbers would only hide each other.
        let id = getrandom::u64().unwrap_or_default();
        Reporter {
            leaders,
            program: Program { id, kind: kind.to_owned(), address: address.to_owned(), ..Program::default() },
        }
    }

    /// Also tells [`Program::tenants_address`].
    #[must_use]
    pub fn with_tenants_at(mut self, address: String) -> Reporter {
        self.program.tenants_address = address;
        self
    }

    /// Reports once.
    ///
    /// # Errors
    /// As [`Leaders::view`].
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
        let (leaders, program) = (&self.leaders, &v1::Program::from(program));
        leaders
            .ask_viewleaders(|mut client| async move {
                let reply = client.report(leaders.request(program.clone())).await;
                check_error(reply.map_err(|status| CallFailure::from(&status))?.into_inner().error)
            })
            .await
    }
}
