//! The settings of a storage node.

use crate::basics::error::Error;
use daemon::Environment;
use daemon::browser_guard::HostNames;
use engine::{Engine, EngineKind};
use replcore::MemoryBudget;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use wire::connection;

const SHARDS_MAX: usize = 256;
/// With less memory, a few large values would fill it.
const MEMORY_BYTES_MIN: u64 = 32 << 20;
/// At a lower rate, the pause after one step of the scrub would take minutes.
pub(crate) const VERIFY_BYTES_PER_SECOND_MIN: u64 = 64 << 10;

#[derive(Clone, Debug)]
pub struct Config {
    /// The addresses of viewleaders, or of storage nodes that know them.
    pub leaders: Vec<String>,
    /// This node's own directory. It is created if it is missing.
    pub data_dir: PathBuf,
    /// Where gRPC listens. Port 0 lets the system choose.
    pub listen: String,
    /// Where others reach the node, if not at `listen`.
    pub advertise: Option<String>,
    /// Where HTTP listens.
    pub http: String,
    /// Where Redis clients connect, if anywhere.
    pub redis: Option<String>,
    /// Whether `FLUSHALL` deletes all keys of the cluster.
    pub redis_flushall: bool,
    /// Whether the node connects through a third server when it can't reach another one directly.
    pub detours: bool,
    /// Host names that HTTP requests may use, besides IP addresses, `localhost` and the names in the addresses above.
    pub http_allow_hosts: Vec<String>,
    /// The replicas of a partition are placed in different zones where possible.
    pub zone: String,
    /// The share of the partitions relative to other nodes. 100 is usual.
    pub weight: u32,
    /// Whether the node should be the primary of all partitions that it stores.
    pub preferred_primary: bool,
    /// The number of tasks that share the node's partitions.
    pub shards: usize,
    /// Memory for everything that grows with the load.
    pub memory_bytes: u64,
    /// The most bytes of committed changes that may wait in memory for the engine.
    pub unapplied_bytes_max: u64,
    /// Requests that take longer are reported in the log; 0 reports none.
    pub slow_request: Duration,
    /// The size of a segment of the write-ahead log.
    pub segment_bytes: u64,
    /// With less free disk space, the node takes no new values. `None`: depends on the disk.
    pub disk_reserve_bytes: Option<u64>,
    /// The engine that keeps the applied state. `None`: the one that the data directory has, or the default.
    pub engine_kind: Option<EngineKind>,
    /// How often the node reads all of its data to find damage. 0: only on request.
    pub verify_every: Duration,
    /// How fast the node reads during that verification.
    pub verify_bytes_per_second: u64,
    /// The node cancels this when it wants to rebuild a damaged store, which it does while it stops. The caller of
    /// [`run`](crate::run) should then stop the node and start it again.
    pub restart: CancellationToken,
    /// Whether the node works without TLS even if other machines can reach it.
    pub insecure: bool,
    /// The node's access to its machine: clocks, files and credentials.
    pub environment: Environment,
    /// Replaces the engine in the data directory. Tests use this to inject an engine that fails.
    pub engine: Option<Arc<dyn Engine>>,
}

impl Config {
    /// Default settings.
    pub fn new(leaders: Vec<String>, data_dir: PathBuf) -> Config {
        Config {
            leaders,
            data_dir,
            listen: "127.0.0.1:38000".to_owned(),
            advertise: None,
            http: "127.0.0.1:13800".to_owned(),
            redis: None,
            redis_flushall: false,
            detours: true,
            http_allow_hosts: Vec::new(),
            zone: String::new(),
            weight: 100,
            preferred_primary: false,
            shards: default_shards(),
            memory_bytes: 256 << 20,
            unapplied_bytes_max: 32 << 20,
            slow_request: Duration::from_millis(500),
            segment_bytes: 64 << 20,
            disk_reserve_bytes: None,
            engine_kind: None,
            verify_every: Duration::from_secs(24 * 3600),
            verify_bytes_per_second: 4 << 20,
            restart: CancellationToken::new(),
            insecure: false,
            environment: Environment::default(),
            engine: None,
        }
    }

    /// How the node divides its memory.
    pub(crate) fn memory(&self) -> MemoryBudget {
        MemoryBudget::new(usize::try_from(self.memory_bytes).unwrap_or(usize::MAX))
    }

    /// The host names that HTTP requests to this node may use.
    pub(crate) fn host_names(&self) -> HostNames {
        let configured = [&self.listen, &self.http].into_iter().chain(&self.advertise);
        HostNames::new(configured.chain(&self.http_allow_hosts))
    }

    /// Where others reach the HTTP port. If that port listens on all addresses of the machine, the host is taken from `advertise`.
    pub(crate) fn advertised_http(&self, listening: SocketAddr) -> String {
        let host = self.advertise.as_ref().and_then(|address| Some(address.rsplit_once(':')?.0));
        match host.filter(|_| listening.ip().is_unspecified()) {
            Some(host) => format!("{host}:{}", listening.port()),
            None => listening.to_string(),
        }
    }

    /// Checks what can be checked without the disk and the network.
    ///
    /// # Errors
    /// [`Error::BadAddress`], [`Error::BadSetting`].
    pub fn validate(&self) -> Result<(), Error> {
        if self.leaders.is_empty() {
            return Err(Error::BadSetting("--leaders is empty; give the viewleaders' addresses, A,B,C".to_owned()));
        }
        let leaders = self.leaders.iter().map(|address| ("--leaders", address));
        for (flag, address) in leaders.chain(self.advertise.iter().map(|address| ("--advertise", address))) {
            if connection::check_address(address).is_err() {
                return Err(Error::BadAddress { flag, address: address.clone() });
            }
        }
        if self.weight == 0 {
            return Err(Error::BadSetting("--weight is 0; give 1 or more (drain a node to empty it)".to_owned()));
        }
        if self.memory_bytes < MEMORY_BYTES_MIN {
            let (given, least) = (self.memory_bytes, MEMORY_BYTES_MIN >> 20);
            return Err(Error::BadSetting(format!("--memory is {given} bytes; give at least {least}MiB")));
        }
        if self.verify_bytes_per_second < VERIFY_BYTES_PER_SECOND_MIN {
            let (given, least) = (self.verify_bytes_per_second, VERIFY_BYTES_PER_SECOND_MIN >> 10);
            return Err(Error::BadSetting(format!("--verify-rate is {given} bytes; give at least {least}KiB")));
        }
        if self.shards == 0 || self.shards > SHARDS_MAX {
            return Err(Error::BadSetting(format!("--shards is {}; give 1 to {SHARDS_MAX}", self.shards)));
        }
        Ok(())
    }
}

/// Half of the machine's cores. The other half is for the log, the engine and other processes.
pub(crate) fn default_shards() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / 2).clamp(1, SHARDS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against nodes that all call themselves `0.0.0.0:13800`.
    #[test]
    fn others_learn_an_address_that_they_can_reach() {
        let of = |advertise: Option<&str>, listening: &str| {
            let config = Config::new(Vec::new(), PathBuf::new());
            Config { advertise: advertise.map(str::to_owned), ..config }.advertised_http(listening.parse().unwrap())
        };
        assert_eq!(of(Some("10.10.0.4:38000"), "0.0.0.0:13800"), "10.10.0.4:13800");
        assert_eq!(of(Some("[fd00::4]:38000"), "[::]:13800"), "[fd00::4]:13800");
        assert_eq!(of(Some("10.10.0.4:38000"), "10.10.0.5:13800"), "10.10.0.5:13800");
        assert_eq!(of(None, "0.0.0.0:13800"), "0.0.0.0:13800");
    }
}
