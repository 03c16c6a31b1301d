//! What the dispatcher needs of its node.

use crate::database::Database;
use crate::response::ResponseSlot;
use daemon::gate::Principal;
use futures::future::BoxFuture;
use replcore::VersionOffset;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use types::{Epoch, NodeId, PartitionId, View};
use wire::requests::ClientOperation;

/// A storage node.
pub trait Node: Send + Sync {
    /// `None` until the viewleaders have accepted this start of the node.
    fn status(&self) -> Option<Status>;

    /// P30 (agreed time): milliseconds since 1970. 0 until the node is accepted.
    fn now_ms(&self) -> u64;

    /// P34 (versions after a restore).
    fn version_offset(&self) -> VersionOffset {
        VersionOffset::default()
    }

    /// Checks the principal's permissions, and sends the operation to its partition's primary, once. Resolves when it is on its way.
    fn attempt<'a>(
        &'a self,
        principal: &'a Principal,
        operation: ClientOperation,
        timeout: Duration,
        slot: ResponseSlot,
    ) -> BoxFuture<'a, ()>;

    /// Resolves when the node has a view with a greater epoch.
    fn newer_view(&self, than: Epoch) -> BoxFuture<'_, ()>;

    /// P55 (slow disks): how long a write to this node's log takes now.
    fn write_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Counts the keys of these partitions.
    fn count_keys(&self, partitions: BTreeSet<PartitionId>) -> BoxFuture<'_, KeyCount>;

    /// The other storage nodes that this one has met.
    fn peers(&self) -> Vec<Peer>;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct KeyCount {
    pub by_database: [u64; Database::COUNT],
    /// It has every write that was acknowledged before. Otherwise, a primary has not answered in time.
    pub is_exact: bool,
}

/// What another storage node says about itself.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    pub node: NodeId,
    pub redis_port: Option<u16>,
}

/// An accepted node at one moment.
#[derive(Clone, Debug)]
pub struct Status {
    pub node: NodeId,
    /// The newest view on its disk.
    pub view: Arc<View>,
    pub uptime: Duration,
}

impl Status {
    /// The node's gRPC address, as it advertises it.
    pub fn address(&self) -> Option<&str> {
        self.view.nodes.get(&self.node).map(|own| own.address.as_str())
    }
}
