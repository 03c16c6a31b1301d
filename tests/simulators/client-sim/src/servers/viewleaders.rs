//! Real viewleaders, with their logs on a real disk.

use super::hosts::{PARTITIONS, VIEWLEADERS, environment};
use crate::network::{Host, Network, address};
use crate::world::{World, ms};
use futures::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Channel;
use types::PartitionCount;
use viewleader::{ClusterSettings, Config};
use wire::Connector;

struct Surroundings {
    world: World,
    connector: Connector,
}

impl viewleader::Network for Surroundings {
    fn channel(&self, address: &str) -> Result<Channel, String> {
        Ok(self.connector.connect_lazy(&viewleader::endpoint(address)?.connect_timeout(ms(500))))
    }

    fn try_connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, std::io::Result<()>> {
        Box::pin(async move { self.connector.dial(address).await.map(drop) })
    }

    fn random(&self) -> Result<u64, viewleader::Error> {
        Ok(self.world.number())
    }

    fn log_has_thread(&self) -> bool {
        false
    }
}

pub(super) fn start(world: World, network: &Network, host: Host, directory: &Path) {
    let partitions = PartitionCount::new(PARTITIONS).expect("a power of two");
    let config = Config {
        name: host.to_owned(),
        data_dir: directory.join(host),
        listen: address(host),
        advertise: address(host),
        peers: VIEWLEADERS.map(address).into(),
        join: Vec::new(),
        addresses_changed: false,
        zone: String::new(),
        http: None,
        http_allow_hosts: Vec::new(),
        insecure: true,
        cluster: ClusterSettings { partitions, replication: None, expect_nodes: 3 },
        node_timeout: ms(1500),
        replace_after: Duration::from_secs(100_000),
        environment: environment(network, host),
    };
    let surroundings = Arc::new(Surroundings { world: world.clone(), connector: config.environment.connector() });
    let running =
        viewleader::run_in(surroundings, network.listen(host), None, config, Box::pin(std::future::pending()));
    tokio::spawn(async move {
        let ended = Box::pin(running).await;
        world.violated("servers", format!("{host} has ended: {ended:?}"));
    });
}
