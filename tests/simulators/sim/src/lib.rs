//! The deterministic simulator: runs the real replication code and the real viewleader logic in a simulated cluster.
//!
//! One number, the seed, decides everything: how many nodes there are, which messages are lost, late or duplicated,
//! when nodes crash or pause, and what their disks keep. Meanwhile, clients compete for a few keys. The simulator
//! checks the [`invariants`] after every step. At the end it repairs everything and checks that
//! - the history of each key is linearizable, and transactions are strictly serializable ([`checker`]),
//! - no lock is left over, and the cluster settles down ([`settled`]).
//!
//! Where to find what:
//! - [`world`] runs one seed. `plan` is what the seed decides in advance, and `faults` is what goes wrong.
//! - `node` is a storage node, with its `disk` and the `network`. `viewleaders` stands for the viewleader group.
//! - `client` reads and writes, `transaction_client` has its transactions, and `readers` scan and watch. A
//!   `lister` is a reader that lists ranges, and runs transactions that depend on them.
//! - [`crash_matrix`] crashes a node at every kind of step, by means of [`crash_trap`].
//! - `availability` is the second kind of run, with the same parts: it judges how long clients wait, and what `status` says.
//! - [`large_cluster`] is a simulation of its own: it counts what one death costs the others.
//!
//! The simulator uses no clock, no threads, no random source but [`random`], and never iterates over a hash table. So
//! the same seed gives the same trace, byte for byte.
//!
//! Left out: the files of the write-ahead log and of the engine, and Raft within the viewleader group. They have tests
//! of their own.

mod availability;
mod client;
mod context;
pub mod crash_matrix;
pub mod crash_trap;
mod disk;
mod disk_space;
mod event_queue;
mod events;
mod faults;
mod invariants;
pub mod large_cluster;
mod lister;
mod network;
mod node;
mod plan;
mod readers;
mod receipts;
mod remains;
mod repeater;
mod settled;
mod trace;
mod transaction_client;
mod viewleaders;
mod world;

/// The only source of randomness.
pub use check::random;
/// Decides whether a history is linearizable.
pub use check::register as checker;
pub use context::Counts;
pub use invariants::Violation;
pub use plan::Scenario;
pub use trace::TraceDetail;
pub use world::Report;

/// Runs one seed, of the given scenario or of one that the seed picks.
pub fn run(seed: u64, scenario: Option<Scenario>, detail: TraceDetail) -> Report {
    match scenario {
        Some(Scenario::Availability) => availability::run(seed, detail),
        _ => {
            let scenario = scenario.or((seed % 8 == 7).then_some(Scenario::Ranges));
            world::run_trapped(seed, scenario, detail, crash_trap::CrashTrap::default()).0
        }
    }
}
