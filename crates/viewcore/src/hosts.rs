//! P91 (hosts): which host a server is on, and when hosts take the place of zones.
//!
//! A *host* is the address that a server advertises, without its port. Names are never resolved, so two names of one machine are two hosts.

use crate::cluster_state::ClusterState;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use types::ProtocolLevel;

const LOCAL: &str = "localhost";

/// The host of a `host:port`, in one spelling.
pub(crate) fn of(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    match host.parse().map(|ip: IpAddr| ip.to_canonical()) {
        Ok(ip) if ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST => LOCAL.to_owned(),
        Ok(ip) => ip.to_string(),
        Err(_) => host.trim_end_matches('.').to_ascii_lowercase(),
    }
}

/// Whether only its own machine can reach this host.
pub(crate) fn is_local(host: &str) -> bool {
    host == LOCAL || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// How storage nodes are spread over hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sharing {
    /// Each node has a host of its own.
    None,
    /// Several nodes are all on the same host.
    OneHost,
    /// There are several hosts, and some have several nodes.
    SeveralHosts,
}

/// A node that has replaced another one at the same address doesn't share its host with it.
pub(crate) fn sharing<'a>(addresses: impl Iterator<Item = &'a str>) -> Sharing {
    let addresses = BTreeSet::from_iter(addresses);
    match BTreeSet::from_iter(addresses.iter().map(|address| of(address))).len() {
        hosts if hosts == addresses.len() => Sharing::None,
        1 => Sharing::OneHost,
        _ => Sharing::SeveralHosts,
    }
}

/// Whether each host counts as a zone. A leader of 0.7 would move the replicas back, so this waits for the protocol level.
pub(crate) fn are_zones(state: &ClusterState) -> bool {
    state.level() >= ProtocolLevel::V0_8
        && state.nodes().all(|info| info.zone.is_empty())
        && sharing(state.nodes().map(|info| info.address.as_str())) == Sharing::SeveralHosts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against replicas that count as apart because one host is spelled in two ways.
    #[test]
    fn a_host_has_one_spelling() {
        for same in [
            &["localhost:1", "127.0.0.1:2", "[::1]:3", "LOCALHOST:4"][..],
            &["db.example:1", "DB.example.:2"],
            &["10.0.0.1:1", "[::ffff:10.0.0.1]:2"],
            &["[fd00::1]:1", "[FD00:0:0:0:0:0:0:1]:2"],
        ] {
            assert_eq!(sharing(same.iter().copied()), Sharing::OneHost, "{same:?}");
        }
        assert_eq!(sharing(["a:1", "a:1", "b:1"].into_iter()), Sharing::None);
        assert_eq!(sharing(["127.0.0.2:1", "127.0.0.2:2", "127.0.0.3:1"].into_iter()), Sharing::SeveralHosts);
    }
}
