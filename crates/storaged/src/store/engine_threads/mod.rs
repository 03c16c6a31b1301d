//! The threads that work on the engine, which holds the applied state. Shards hand them jobs and never wait for them.
//!
//! - [`applier`] writes: committed changes, snapshots that arrive, checkpoints, deletions.
//! - [`snapshot_reader`] reads the state for snapshots, no faster than the cluster allows.
//! - [`scan_reader`] reads pages for clients' scans.
//! - [`prefetcher`] reads records that requests will need, if the data is larger than memory.
//! - [`store_progress`] notices when the engine hangs.
//!
//! A failure of the whole store ends the node. P3 (damage): damage in one partition is reported to its replica.

pub(crate) mod applier;
pub(crate) mod prefetcher;
mod read_ahead;
pub(crate) mod scan_reader;
pub(crate) mod snapshot_reader;
pub(crate) mod store_progress;

use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::shard_inbox::Completion;
use engine::{EngineError, Keyspace};
use replcore::Event;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::mpsc::UnboundedSender;

/// The channel on which a thread sends its results to a shard.
pub(crate) type ReplyTo = UnboundedSender<Completion>;

fn spawn(
    name: &str,
    failure: Arc<NodeFailure>,
    work: impl FnOnce() -> Result<(), EngineError> + Send + 'static,
) -> Result<JoinHandle<()>, Error> {
    let run = move || {
        if let Err(error) = work() {
            // P2 (durable before answered): nothing is retried on a store that failed, and no log is trimmed behind it.
            failure.report(error.into());
        }
    };
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
    thread.map_err(|error| Error::System { action: "start a thread", reason: error.to_string() })
}

fn reply(to: &ReplyTo, completion: Completion) {
    // A shard ends only when the node ends.
    let _ended = to.send(completion);
}

/// Tells the replica that its data is damaged.
fn report_damage(to: &ReplyTo, damaged: Keyspace, what: &str) {
    tracing::error!(%damaged, what, "the engine's data of a partition is damaged");
    reply(to, Completion::ForReplica(damaged.partition, Box::new(Event::Damaged)));
}
