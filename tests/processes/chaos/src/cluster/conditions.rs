//! What the harness has done to each server and link, and when. The report derives the causes of long waits from it.

use crate::history::History;
use crate::network::LinkState;
use faults::Fault;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// All servers and links at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Conditions {
    /// By slot.
    pub(crate) servers: Vec<ServerCondition>,
    /// The links that are not open, as (from, to) slots.
    pub(crate) links: BTreeMap<(usize, usize), LinkState>,
    /// The last step of replacing the authority is under way. It ends all connections with old certificates.
    pub(crate) retires_authority: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ServerCondition {
    pub(crate) life: Life,
    pub(crate) disk_hangs: bool,
    pub(crate) fsync_delay: Duration,
    pub(crate) has_wrong_clock: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Life {
    #[default]
    Down,
    /// The process reads its files, and accepts no connections yet.
    Starting {
        pid: u32,
    },
    Running,
    Paused,
}

impl Conditions {
    pub(crate) fn link(&self, from: usize, to: usize) -> LinkState {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Whether the server can confirm a write.
    pub(crate) fn works(&self, slot: usize) -> bool {
        self.servers[slot].life == Life::Running && !self.servers[slot].disk_hangs
    }

    /// Whether messages of any size pass between two servers, in both directions.
    pub(crate) fn are_linked(&self, one: usize, other: usize) -> bool {
        let passes = |link| !matches!(link, LinkState::Cut | LinkState::SmallOnly);
        passes(self.link(one, other)) && passes(self.link(other, one))
    }

    /// Whether a storage node reaches a server, directly or through a relay.
    pub(crate) fn reaches(&self, node: usize, other: usize) -> bool {
        let relays = |relay: usize| {
            self.servers[relay].life == Life::Running && self.are_linked(node, relay) && self.are_linked(relay, other)
        };
        self.are_linked(node, other) || (0..self.servers.len()).any(relays)
    }
}

/// The conditions during a run. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ConditionLog(Arc<Mutex<History<Conditions>>>);

impl ConditionLog {
    pub(super) fn new(slots: usize) -> ConditionLog {
        let log = ConditionLog(Arc::default());
        log.change(|now| now.servers = vec![ServerCondition::default(); slots]);
        log
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History<Conditions>> {
        self.0.lock()
    }

    fn change(&self, change: impl FnOnce(&mut Conditions)) {
        let mut history = self.history();
        let mut conditions = history.last().cloned().unwrap_or_default();
        change(&mut conditions);
        history.note(Instant::now(), conditions);
    }

    pub(super) fn set_life(&self, index: usize, life: Life) {
        self.change(|now| now.servers[index].life = life);
    }

    /// The server has these faults, and no others.
    pub(super) fn set_faults(&self, index: usize, faults: &[(Fault, i64)]) {
        let value = |wanted| faults.iter().find(|(fault, _)| *fault == wanted).map_or(0, |(_, value)| *value);
        self.change(|now| {
            let server = &mut now.servers[index];
            server.disk_hangs = value(Fault::DiskHangs) != 0;
            server.fsync_delay = Duration::from_millis(value(Fault::FsyncDelayMs).unsigned_abs());
            server.has_wrong_clock = value(Fault::ClockMs) != 0;
        });
    }

    pub(crate) fn set_retires_authority(&self, retires_authority: bool) {
        self.change(|now| now.retires_authority = retires_authority);
    }

    pub(super) fn set_links(&self, links: &[(usize, usize)], state: LinkState) {
        self.change(|now| {
            now.links.extend(links.iter().map(|link| (*link, state)));
            now.links.retain(|_, state| *state != LinkState::Open);
        });
    }

    /// Notes when a new process begins to accept connections. Whatever it needs after that, such as its registration, is
    /// the cluster's own time.
    pub(super) async fn await_start(self, index: usize, pid: u32, http: SocketAddr) {
        let is_starting = |now: &Conditions| now.servers[index].life == Life::Starting { pid };
        while accepts(http).await.is_err() {
            if !self.history().last().is_some_and(is_starting) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.change(|now| {
            if is_starting(now) {
                now.servers[index].life = Life::Running;
            }
        });
    }
}

/// A server listens before it reads its files. But it closes an unused connection only after it has accepted it.
async fn accepts(address: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.shutdown().await?;
    stream.read_to_end(&mut Vec::new()).await.map(drop)
}
