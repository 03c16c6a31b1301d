//! The settings of one viewleader, and their checks.

use crate::Error;
use daemon::Environment;
use daemon::browser_guard::HostNames;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use types::PartitionCount;
use types::limits::{HEARTBEAT_EVERY, REPLICATION_MAX};
use viewcore::cluster_state::NODES_MAX;
use wire::connection::check_address;
use wire::timing::NODE_TIMEOUT_MIN;

/// The most members of a group.
pub(crate) const MEMBERS_MAX: usize = 7;
const ZONE_BYTES_MAX: usize = 255;

/// The settings of one viewleader.
#[derive(Clone, Debug)]
pub struct Config {
    /// Shown by `dhtctl leaders`.
    pub name: String,
    /// The failure domain of this member; may be empty.
    pub zone: String,
    /// This process's own directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The `host:port` where gRPC listens.
    pub listen: String,
    /// The `host:port` where others reach this member.
    pub advertise: String,
    /// The members of a new group, the same list on each. If it is empty, a new directory begins a group of one, and an
    /// existing one continues in its group.
    pub peers: Vec<String>,
    /// Members of a running group that a new directory asks to be admitted to. Excludes `peers`.
    pub join: Vec<String>,
    /// The directory's member has moved to `advertise`, and the others to `peers` or `join`.
    pub addresses_changed: bool,
    /// The `host:port` of the web console and the admin paths; `None` serves no HTTP.
    pub http: Option<String>,
    /// Host names that HTTP requests may use, besides IP addresses, `localhost` and the names above.
    pub http_allow_hosts: Vec<String>,
    /// Allows listening on addresses that other machines reach, although there is no TLS.
    pub insecure: bool,
    /// The settings of a new cluster. An existing cluster ignores them.
    pub cluster: ClusterSettings,
    /// How long a storage node may be silent before it counts as dead. Several times the interval of
    /// its heartbeats ([`HEARTBEAT_EVERY`]).
    pub node_timeout: Duration,
    /// How long a storage node must be dead before its replicas are rebuilt on other nodes, unless an operator has set
    /// it.
    pub replace_after: Duration,
    /// The clock, disk and credentials of the machine that the member runs on.
    pub environment: Environment,
}

/// The settings of a new cluster. If members disagree, the settings that are committed first apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterSettings {
    /// The number of partitions. It never changes.
    pub partitions: PartitionCount,
    /// Replicas per partition, if the operator has given a number. It is an alarm if an existing cluster has fewer.
    pub replication: Option<u8>,
    /// Storage nodes that must register before the first partition map.
    pub expect_nodes: u32,
}

impl Config {
    /// The host names that HTTP requests to this member may use.
    pub(crate) fn host_names(&self) -> HostNames {
        let configured = [&self.listen, &self.advertise].into_iter().chain(&self.http);
        HostNames::new(configured.chain(&self.http_allow_hosts))
    }

    /// Where browsers reach this member, if HTTP listens on `port`. The first address is shown to people.
    pub(crate) fn http_addresses(&self, port: u16) -> Vec<String> {
        let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned()).unwrap_or_default();
        let is_local = |host: &str| host == "localhost" || host.parse().is_ok_and(|host: IpAddr| host.is_loopback());
        let listens_at = self.http.as_deref().map(host).unwrap_or_default();
        // On another machine, this address would lead elsewhere.
        if is_local(&listens_at) && !is_local(&host(&self.advertise)) {
            return Vec::new();
        }
        // `0.0.0.0` means all addresses of this machine, which is no address that others could use.
        let is_any = listens_at.is_empty() || listens_at == "0.0.0.0" || listens_at == "[::]";
        let first = if is_any { host(&self.advertise) } else { listens_at };
        [first].iter().chain(&self.http_allow_hosts).map(|host| format!("{host}:{port}")).collect()
    }

    /// Makes all checks that need no disk or network, and sorts the peers.
    ///
    /// # Errors
    /// [`Error::Setting`], which names the flag to change.
    pub fn validated(mut self) -> Result<Config, Error> {
        let wrong = |what: String| Err(Error::Setting(what));
        if self.zone.len() > ZONE_BYTES_MAX {
            return wrong(format!("--zone is longer than {ZONE_BYTES_MAX} bytes"));
        }
        self.peers.sort();
        if let Some(twice) = self.peers.windows(2).find(|pair| pair[0] == pair[1]) {
            return wrong(format!("--peers contains {} twice; list every member once", twice[0]));
        }
        let founders = self.peers.len();
        if founders > 0 && !self.addresses_changed && (founders.is_multiple_of(2) || founders > MEMBERS_MAX) {
            return wrong(format!("--peers lists {founders} members; a new group has 1, 3, 5 or {MEMBERS_MAX}"));
        }
        let advertise = std::slice::from_ref(&self.advertise);
        for (flag, list) in [("--peers", &self.peers[..]), ("--join", &self.join), ("--advertise", advertise)] {
            if let Some(why) = list.iter().find_map(|address| check_address(address).err()) {
                return wrong(format!("{flag}: {why}"));
            }
        }
        if !self.peers.is_empty() && !self.join.is_empty() {
            return wrong("use either --peers to begin a new group, or --join to enter a running one".into());
        }
        if !self.peers.is_empty() && !self.peers.contains(&self.advertise) {
            return wrong(format!(
                "--advertise {} is not in --peers {}; set --advertise to this member's address, and list that in --peers on every member",
                self.advertise,
                self.peers.join(",")
            ));
        }
        if self.cluster.replication.is_some_and(|replicas| replicas == 0 || replicas > REPLICATION_MAX) {
            return wrong(format!("--replication must be 1 to {REPLICATION_MAX}"));
        }
        if self.cluster.expect_nodes == 0 || self.cluster.expect_nodes as usize > NODES_MAX {
            return wrong(format!("--expect-nodes must be 1 to {NODES_MAX}"));
        }
        if self.node_timeout < NODE_TIMEOUT_MIN {
            return wrong(format!(
                "--node-timeout must be at least {NODE_TIMEOUT_MIN:?}, because nodes send a heartbeat every {HEARTBEAT_EVERY:?}"
            ));
        }
        if self.replace_after < Duration::from_secs(1) {
            return wrong(
                "--replace-after must be at least 1s, or every restart of a storage node would move its data".into(),
            );
        }
        Ok(self)
    }
}
