//! The model checker: explores all states of tiny worlds.
//!
//! The simulator (`tests/simulators/sim`) runs larger clusters through a few random histories. Here a **world** is tiny: three or
//! four nodes, one or two writes, a crash, a failover. [`stateright`] explores all of its states. Messages may arrive
//! late or never, and in some worlds in any order. A crash may lose any part of what is not synced. The code
//! under test is the real one: [`replcore::Replica::step`] and [`viewcore::ClusterState::apply`].
//!
//! * [`replication`]: worlds with one partition and its replicas.
//! * [`transactions`]: worlds with two partitions and transactions.
//! * [`violation`]: the properties that must always hold.
//! * [`explore`]: runs the search.
//!
//! What is simplified:
//! - A lost message is one that never arrives, so losses need no states of their own.
//! - Replicas don't repeat messages. That would add nothing that another order of the first messages doesn't have.
//! - Nothing is ever written to the engine, as if it were infinitely slow. So snapshots and log trimming are left to
//!   the simulator.

pub mod explore;
mod fingerprint;
mod node;
mod replication;
pub mod size;
mod transactions;
mod viewleaders;
mod violation;

/// Every step copies a whole world, and another thread often frees it. The system's allocator is slow at that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
