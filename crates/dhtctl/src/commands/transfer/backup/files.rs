//! A single backup into a directory, as files of JSON that other programs can read.
//!
//! 1. The backup reads the current values of all partitions, several at a time, and then follows their changes.
//! 2. Once it has everything, it asks for the positions of all partitions at one instant
//!    ([`Client::one_instant`] explains why no transaction is cut in half there).
//! 3. It follows the changes until it has passed all of these positions.
//!
//! Everything it receives is appended to the files as it comes, with versions. Changes after a partition's position don't
//! count. Only a complete backup has a [`Manifest`], which tells the positions and the checksums of all files.
//!
//! If a partition's changes come faster than they can be copied, the nodes may have forgotten some of them. Then the
//! partition's values are read again from the start. If that happens after step 2, the new values are too new, and the
//! backup asks for another instant.

use super::partition_files::PartitionFiles;
use crate::commands::transfer::moments;
use crate::commands::transfer::terminal_operator::TerminalOperator;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output;
use crate::terminal::progress::Progress;
use bytesize::ByteSize;
use client::{Client, Cursor, Watch, WatchEvent, WatchFrom, WatchTarget};
use daemon::{Exit, Failure};
use restore::Setup;
use restore::key_lines::KeyLine;
use restore::manifest::Manifest;
use serde_json::json;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;
use types::{FencingToken, PartitionId, Seq};

/// How long changes are copied before the positions are compared again.
const COPY_SLICE: Duration = Duration::from_millis(50);

pub(super) async fn run(globals: &GlobalFlags, directory: PathBuf, cluster: ClusterFlags) -> Result<Exit, Failure> {
    let client = globals.connect(&cluster).await?;
    let coordination = globals.coordination(&cluster)?;
    let view = client.view();
    let watch = client.watch(WatchTarget::Prefix("".into()), WatchFrom::CurrentWithLifetimes).map_err(to_failure)?;
    let mut copy = Copy {
        files: PartitionFiles::create(&directory, view.partition_count)?,
        watch,
        restarts: BTreeMap::new(),
        restart_count: 0,
        progress: Progress::of_keys(),
    };
    let (positions, time_ms) = copy.until_one_instant(&client).await?;
    let tokens_issued = coordination.retire_tokens(FencingToken(0)).await.map_err(to_failure)?;
    let mut setup =
        Setup::of_cluster(&client.clone().into(), &TerminalOperator::default()).await.map_err(to_failure)?;
    setup.time_ms = Some(time_ms);
    copy.progress.say("checking");
    let partitions = copy.files.finish(&positions)?;
    drop(copy);
    let manifest = Manifest::new(view.cluster, tokens_issued, partitions, setup);
    manifest.write(&directory)?;
    let (bytes, name) = (manifest.bytes(), directory.display());
    output::print(
        globals.output,
        || format!("backed up {} partitions to {name}, {}", manifest.partitions.len(), ByteSize(bytes)),
        || json!({ "directory": name.to_string(), "partitions": manifest.partitions.len(), "bytes": bytes }),
        || vec![bytes.to_string()],
    )
}

struct Copy {
    files: PartitionFiles,
    watch: Watch,
    /// Partitions that were read again, and how far they had been before.
    restarts: BTreeMap<PartitionId, Seq>,
    restart_count: u64,
    progress: Progress,
}

impl Copy {
    /// Copies until the files have everything up to one instant. Returns the positions of that instant, and its time.
    async fn until_one_instant(&mut self, client: &Client) -> Result<(Cursor, u64), Failure> {
        let partitions: Vec<PartitionId> = client.view().partition_count.ids().collect();
        loop {
            self.progress.say("copying");
            // Any position after the one before the restart will do: before, the values are not complete.
            while !partitions.iter().all(|id| self.position(*id) > self.restarts.get(id).copied()) {
                self.copy_for(COPY_SLICE).await?;
            }
            let restarts = self.restart_count;
            self.progress.say("waiting for transactions");
            let instant = tokio::select! {
                instant = client.one_instant() => instant.map_err(to_failure)?,
                failure = self.copy() => return Err(failure.map(|never| match never {}).unwrap_or_else(|error| error)),
            };
            let time_ms = moments::now_ms();
            self.progress.say("copying the last changes");
            let is_reached =
                |copy: &Copy| instant.positions.iter().all(|(id, wanted)| copy.position(*id) >= Some(*wanted));
            while restarts == self.restart_count && !is_reached(self) {
                self.copy_for(COPY_SLICE).await?;
            }
            if restarts == self.restart_count {
                return Ok((instant, time_ms));
            }
        }
    }

    fn position(&self, partition: PartitionId) -> Option<Seq> {
        self.watch.cursor().positions.get(&partition).copied()
    }

    async fn copy_for(&mut self, time: Duration) -> Result<(), Failure> {
        match tokio::time::timeout(time, self.copy()).await {
            Ok(Ok(never)) => match never {},
            Ok(Err(failure)) => Err(failure),
            Err(_) => Ok(()),
        }
    }

    /// Copies everything that the watch reports. Safe to cancel.
    async fn copy(&mut self) -> Result<Infallible, Failure> {
        loop {
            let (key, value, version, lifetime) = match self.watch.next().await.map_err(to_failure)? {
                WatchEvent::Watching => continue,
                WatchEvent::Present { key, value, version, lifetime } => (key, Some(value), version, lifetime),
                WatchEvent::Changed { key, value, version, lifetime, .. } => (key, value, version, lifetime),
                WatchEvent::Restarted { partition } => {
                    self.restart_count += 1;
                    self.restarts.insert(partition, self.position(partition).unwrap_or_default());
                    self.files.restart(partition)?;
                    continue;
                }
            };
            self.files.add(&KeyLine { key, value, lifetime, version: Some(version) })?;
            self.progress.add(1);
        }
    }
}
