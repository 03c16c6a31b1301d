//! A process, in which programs share their clients.

use super::ledger::Ledger;
use crate::network::{Host, Network};
use crate::world::World;
use client::{Client, Connector, Coordination, Error, Leaders, Options};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Of each call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

/// What a process may expect. Each level includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Promised {
    /// What it is told is true, and calls end in time.
    Safety,
    /// Its calls succeed, and it keeps its locks.
    Progress,
    /// It soon leaves a server that is silent.
    Speed,
}

/// A process with its clients.
pub(crate) struct Process {
    pub(super) world: World,
    pub(super) network: Network,
    pub(super) host: Host,
    pub(super) promised: Promised,
    pub(super) ledger: Arc<Ledger>,
    pub(super) client: Client,
    pub(super) coordination: Coordination,
}

fn leaders(network: &Network, host: Host, addresses: &[String]) -> Result<Leaders, Error> {
    Leaders::through(Connector::new(None, network.credentials_of(host)).dialing(network.seen_from(host)), addresses)
}

/// What `dhtctl status` does: its question is the first contact of a new process.
pub(crate) async fn ask_for_status(network: &Network, host: Host, addresses: &[String]) -> Result<(), Error> {
    leaders(network, host, addresses)?.status().await.map(drop)
}

impl Process {
    pub(crate) async fn start(
        world: World,
        network: &Network,
        host: Host,
        addresses: &[String],
        promised: Promised,
        ledger: Arc<Ledger>,
    ) -> Option<Process> {
        let connect = async {
            let leaders = leaders(network, host, addresses)?;
            let client = Client::connect_through(leaders.clone(), Options { timeout: TIMEOUT }).await?;
            Ok::<_, Error>((client, Coordination::through(leaders, TIMEOUT)?))
        };
        let connected = world.in_time("connecting", TIMEOUT, connect).await?;
        let failed = |error: &Error| world.violated("progress", format!("{host} can't connect: {error}"));
        let (client, coordination) = connected.inspect_err(failed).ok()?;
        Some(Process { world, network: network.clone(), host, promised, ledger, client, coordination })
    }

    pub(super) fn goes_on(&self) -> bool {
        !self.ledger.is_closed.load(Ordering::Relaxed)
    }

    /// Makes a call that has to end in time.
    pub(super) async fn try_call<T>(
        &self,
        what: &str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let outcome = self.world.in_time(&format!("{what} at {}", self.host), TIMEOUT, call).await;
        let outcome = outcome.unwrap_or_else(|| Err(Error::Unknown { message: "it was cancelled".to_owned() }));
        outcome.inspect_err(|error| self.world.note(format_args!("{}: {what}: {error}", self.host)))
    }

    /// Makes a call that also has to succeed, if progress is promised.
    pub(super) async fn call<T>(&self, what: &str, call: impl Future<Output = Result<T, Error>>) -> Option<T> {
        self.try_call(what, call).await.inspect_err(|error| self.failed("progress", &format!("{what}: {error}"))).ok()
    }

    /// For what only an outage excuses.
    pub(super) fn failed(&self, promise: &'static str, what: &str) {
        if self.promised >= Promised::Progress {
            self.violated(promise, what);
        }
    }

    pub(super) fn violated(&self, promise: &'static str, what: &str) {
        self.world.violated(promise, format!("{}: {what}", self.host));
    }
}
