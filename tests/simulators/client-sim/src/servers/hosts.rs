//! The servers' hosts.

use crate::network::{Host, Network};
use daemon::Environment;

pub(crate) const VIEWLEADERS: [Host; 3] = ["v1", "v2", "v3"];
pub(crate) const NODES: [Host; 3] = ["n1", "n2", "n3"];
/// More than nodes, so that a node leads several.
pub(super) const PARTITIONS: u32 = 4;

pub(super) fn environment(network: &Network, host: Host) -> Environment {
    Environment { network: Some(network.seen_from(host)), ..Environment::default() }
}
