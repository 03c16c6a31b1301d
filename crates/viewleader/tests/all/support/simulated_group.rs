//! Three real members (openraft, tonic, and the log on a real disk) in a simulated network.

use super::turmoil_network::{PORT, Random, SimulatedNetwork, incoming};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tempfile::TempDir;
use tonic::transport::Channel;
use turmoil::Sim;
use types::PartitionCount;
use viewleader::{ClusterSettings, Config, Network};
use wire::v1::leaders_client::LeadersClient;

pub const MEMBERS: [&str; 3] = ["v1", "v2", "v3"];
/// Log entries between two snapshots, by seed. With few, a member that returns after a fault needs a snapshot. With many, it
/// catches up from the log.
const SNAPSHOT_INTERVALS: [u64; 4] = [5, 10, 50, 1000];

/// While a member's flag is set, calls to it fail. Its own calls still work.
pub type Deafness = [Arc<AtomicBool>; 3];

pub fn address(host: &str) -> String {
    format!("{host}:{PORT}")
}

pub fn channel(address: &str) -> Channel {
    SimulatedNetwork::new(0, 0).channel(address).unwrap()
}

pub fn members() -> Vec<LeadersClient<Channel>> {
    MEMBERS.iter().map(|member| LeadersClient::new(channel(&address(member)))).collect()
}

/// Only processes crash here, not the machine. So a disk in memory keeps everything too, and its fsync is fast.
pub fn directory() -> TempDir {
    let disk = Some(Path::new("/dev/shm")).filter(|shared_memory| shared_memory.is_dir());
    tempfile::tempdir_in(disk.map_or_else(std::env::temp_dir, Path::to_path_buf)).unwrap()
}

pub fn start(seed: u64, random: &Random, directory: &Path, deafness: &Deafness) -> Sim<'static> {
    let mut builder = turmoil::Builder::new();
    builder.rng_seed(seed).enable_random_order().simulation_duration(Duration::from_secs(100_000));
    builder.tcp_capacity(4096).min_message_latency(Duration::from_millis(1));
    builder.max_message_latency(Duration::from_millis(20));
    let mut sim = builder.build();
    let snapshot_interval = SNAPSHOT_INTERVALS[seed as usize % SNAPSHOT_INTERVALS.len()];
    for (place, is_deaf) in deafness.iter().enumerate() {
        add_host(&mut sim, config(place, directory), random, snapshot_interval, is_deaf.clone());
    }
    sim
}

/// Starts the members again on other hosts, with `--addresses-changed`.
pub fn move_to(sim: &mut Sim<'static>, hosts: [&str; 3], random: &Random, directory: &Path) {
    for (place, host) in hosts.into_iter().enumerate() {
        sim.crash(MEMBERS[place]);
        let moved = Config {
            name: host.to_owned(),
            listen: address(host),
            advertise: address(host),
            peers: hosts.map(address).into(),
            addresses_changed: true,
            ..config(place, directory)
        };
        add_host(sim, moved, random, SNAPSHOT_INTERVALS[3], Arc::default());
    }
}

fn add_host(sim: &mut Sim<'static>, config: Config, random: &Random, snapshot_interval: u64, is_deaf: Arc<AtomicBool>) {
    let starts = Random::new(random.next());
    sim.host(config.name.clone(), move || {
        let network = Arc::new(SimulatedNetwork::new(starts.next(), snapshot_interval));
        let config = config.clone();
        let is_deaf = is_deaf.clone();
        async move {
            let incoming = incoming(is_deaf).await?;
            viewleader::run_in(network, incoming, None, config, Box::pin(std::future::pending())).await?;
            Ok(())
        }
    });
}

fn config(place: usize, directory: &Path) -> Config {
    Config {
        name: MEMBERS[place].to_owned(),
        data_dir: directory.join(place.to_string()),
        listen: address(MEMBERS[place]),
        advertise: address(MEMBERS[place]),
        peers: MEMBERS.iter().map(|member| address(member)).collect(),
        join: Vec::new(),
        addresses_changed: false,
        zone: String::new(),
        http: None,
        http_allow_hosts: Vec::new(),
        insecure: true,
        cluster: ClusterSettings { partitions: PartitionCount::new(16).unwrap(), replication: None, expect_nodes: 3 },
        // The node sends no heartbeats, so it must not time out.
        node_timeout: Duration::from_secs(100_000),
        replace_after: Duration::from_secs(100_000),
        environment: daemon::Environment::default(),
    }
}
