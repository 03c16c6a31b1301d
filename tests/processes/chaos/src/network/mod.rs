//! The network between the servers, made of proxies or of Linux network namespaces.

mod link;
pub(crate) mod namespaces;
mod proxies;

use crate::error::Error;
use crate::random::Random;
pub(crate) use link::{LinkState, RETRANSMIT_AFTER};
use namespaces::Namespaces;
use proxies::Proxies;
pub(crate) use proxies::{ServerAddress, Zones};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use tokio::process::Command;

const PORT: u16 = 7000;
/// The last byte of the first server's address and of the first proxy's address.
const FIRST_PROCESS: u8 = 10;
const FIRST_PROXY: u8 = 130;
/// How many networks to try before giving up.
const NETWORKS_TRIED: usize = 64;

/// The network. It is removed when this is dropped.
#[derive(Debug)]
pub(crate) enum ClusterNetwork {
    /// Proxies within the harness.
    Proxies {
        network: Proxies,
        servers: Vec<ServerAddress>,
        /// Keeps other runs from using the same addresses.
        _claim: TcpListener,
    },
    /// Linux network namespaces.
    Namespaces(Namespaces),
}

impl ClusterNetwork {
    /// Connects `count` servers through proxies.
    pub(crate) fn proxies(count: u8, zones: Zones, random: &mut Random) -> Result<ClusterNetwork, Error> {
        let (claim, network) = claim_network(random)?;
        let on = |last: u8| SocketAddr::from((Ipv4Addr::new(127, network.0, network.1, last), PORT));
        let server = |index| ServerAddress { address: on(FIRST_PROCESS + index), proxy: on(FIRST_PROXY + index) };
        let servers: Vec<ServerAddress> = (0..count).map(server).collect();
        Ok(ClusterNetwork::Proxies { network: Proxies::new(&servers, zones), servers, _claim: claim })
    }

    /// Connects `count` servers through network namespaces.
    pub(crate) fn namespaces(count: u8, random: &mut Random) -> Result<ClusterNetwork, Error> {
        Ok(ClusterNetwork::Namespaces(Namespaces::new(count, random)?))
    }

    /// The addresses of the server in a slot.
    pub(crate) fn server(&self, index: usize) -> ServerAddress {
        match self {
            ClusterNetwork::Proxies { servers, .. } => servers[index].clone(),
            ClusterNetwork::Namespaces(namespaces) => {
                let address = namespaces.address(index);
                ServerAddress { address, proxy: address }
            }
        }
    }

    /// The command that starts a program at the server's place in the network.
    pub(crate) fn command(&self, index: usize, program: &Path) -> Command {
        match self {
            ClusterNetwork::Proxies { servers, .. } => {
                let mut command = Command::new(program);
                command.env(faults::SOURCE_VARIABLE, servers[index].address.ip().to_string());
                command
            }
            ClusterNetwork::Namespaces(namespaces) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", &namespaces.name(index)]).arg(program);
                command
            }
        }
    }

    /// Accepts connections to a server that has been started.
    pub(crate) async fn open(&self, index: usize) -> Result<(), Error> {
        match self {
            ClusterNetwork::Proxies { network, .. } => network.open(index).await,
            ClusterNetwork::Namespaces(_) => Ok(()),
        }
    }

    /// Refuses connections to a server that has ended.
    pub(crate) fn close(&self, index: usize) {
        if let ClusterNetwork::Proxies { network, .. } = self {
            network.close(index);
        }
    }

    /// Changes the state of these links, given as (from, to) slots.
    ///
    /// # Errors
    /// [`Error::NotLanded`] if this kind of network does not support the state.
    pub(crate) fn set(&self, links: &[(usize, usize)], state: LinkState) -> Result<(), Error> {
        for (from, to) in links {
            match (self, state) {
                (ClusterNetwork::Proxies { network, .. }, state) => {
                    if let Some(link) = network.link(*from, *to) {
                        link.set(state);
                    }
                }
                (ClusterNetwork::Namespaces(namespaces), LinkState::Open) => namespaces.cut(*from, *to, false)?,
                (ClusterNetwork::Namespaces(namespaces), LinkState::Cut) => namespaces.cut(*from, *to, true)?,
                (ClusterNetwork::Namespaces(_), LinkState::Slow(_) | LinkState::Lossy(_) | LinkState::SmallOnly) => {
                    return Err(Error::NotLanded("network namespaces do not support slow or lossy links".to_owned()));
                }
            }
        }
        Ok(())
    }

    /// How much has been blocked, delayed or lost on these links so far. Namespaces only have a count for all links
    /// together.
    pub(crate) fn affected(&self, links: &[(usize, usize)]) -> Result<u64, Error> {
        match self {
            ClusterNetwork::Proxies { network, .. } => {
                let affected = |(from, to): &(usize, usize)| network.link(*from, *to).map_or(0, |link| link.affected());
                Ok(links.iter().map(affected).sum())
            }
            ClusterNetwork::Namespaces(namespaces) => namespaces.lost(),
        }
    }

    /// The unit of [`ClusterNetwork::affected`].
    pub(crate) fn unit(&self) -> &'static str {
        match self {
            ClusterNetwork::Proxies { .. } => "bytes",
            ClusterNetwork::Namespaces(_) => "packets",
        }
    }
}

/// Finds an unused network 127.x.y.0. The returned socket reserves it.
fn claim_network(random: &mut Random) -> Result<(TcpListener, (u8, u8)), Error> {
    let mut refused = std::io::Error::other("none was tried");
    // Two runs with the same seed may run at the same time.
    let mut random = Random::new(random.next() ^ u64::from(std::process::id()));
    for _ in 0..NETWORKS_TRIED {
        let network = (64 + random.below(128) as u8, random.below(256) as u8);
        match TcpListener::bind((Ipv4Addr::new(127, network.0, network.1, 1), PORT)) {
            Ok(claim) => return Ok((claim, network)),
            Err(error) => refused = error,
        }
    }
    Err(Error::machine("find a free network within 127.0.0.0/8")(refused))
}
