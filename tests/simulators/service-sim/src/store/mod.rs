//! A simulated cluster. It has one copy of each partition, because the other simulator proves that the real one acts like that.
//!
//! `double_of_the_store.rs` of the end-to-end tests compares its answers with those of a real cluster.

mod cluster;
mod connection;
mod partition;
mod restore_locks;

pub(crate) use cluster::{Cluster, Disks, Snapshot};
pub(crate) use connection::connect;
pub(crate) use partition::{Entry, Keys};

use crate::world::{Shared, World};
use check::random::Random;
use store::Store;

/// A simulated cluster without faults. It needs a tokio runtime.
pub fn healthy_store(partitions: u32) -> Store {
    let world = World::new(Random::new(0));
    connect(&world, &Shared::new(Cluster::new(&world, partitions, 1)), &Shared::default())
}
