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
    let client = globals.connect(&cluster).await?.loose().for_backup();
    let coordination = globals.coordination(&cluster)?;
    let view = client.view();
    let watch = client.watch(WatchTarget::Prefix("".into()), WatchFrom::CurrentWithLifetimes).map_err(to_failure)?;
    let mut copier = Copier {
        files: PartitionFiles::create(&directory, view.partition_count)?,
        watch,
        restarts: BTreeMap::new(),
        restart_count: 0,
        progress: Progress::of_keys(),
    };
    let (positions, time_ms) = copier.until_one_instant(&client).await?;
    let tokens_issued = coordination.retire_tokens(FencingToken(0)).await.map_err(to_failure)?;
    let mut setup = Setup::of_cluster(&client.clone().into()).await.map_err(to_failure)?;
    setup.time_ms = Some(time_ms);
    copier.progress.say("checking");
    let partitions = copier.files.finish(&positions)?;
    drop(copier);
    let manifest = Manifest::new(view.cluster, tokens_issued, partitions, setup);
    manifest.write(&directory)?;
    let bytes = manifest.bytes();
    let name = directory.display();
    output::print(
        globals.output,
        || format!("backed up {} partitions to {name}, {}", manifest.partitions.len(), ByteSize(bytes)),
        || json!({ "directory": name.to_string(), "partitions": manifest.partitions.len(), "bytes": bytes }),
        || vec![bytes.to_string()],
    )
}

struct Copier {
    files: PartitionFiles,
    watch: Watch,
    /// The partitions whose values were read again, each with its position before that.
    restarts: BTreeMap<PartitionId, Seq>,
    restart_count: u64,
    progress: Progress,
}

impl Copier {
    /// Copies until the files have everything up to one instant. Returns the positions of that instant, and its time.
    async fn until_one_instant(&mut self, client: &Client) -> Result<(Cursor, u64), Failure> {
        let partitions: Vec<PartitionId> = client.view().partition_count.ids().collect();
        loop {
            self.progress.say("copying");
            while !partitions.iter().all(|id| self.has_all_values(*id)) {
                self.copy_for(COPY_SLICE).await?;
            }
            let restarts = self.restart_count;
            self.progress.say("waiting for transactions");
            let instant = tokio::select! {
                instant = client.one_instant() => instant.map_err(to_failure)?,
                ended = self.copy() => {
                    let Err(failure) = ended;
                    return Err(failure);
                }
            };
            let time_ms = moments::now_ms();
            self.progress.say("copying the last changes");
            while restarts == self.restart_count && !self.has_reached(&instant) {
                self.copy_for(COPY_SLICE).await?;
            }
            if restarts == self.restart_count {
                return Ok((instant, time_ms));
            }
        }
    }

    /// The watch reports a partition's position only after all its values. After a restart, the old position stays until then.
    fn has_all_values(&self, partition: PartitionId) -> bool {
        let Some(position) = self.position(partition) else { return false };
        self.restarts.get(&partition).is_none_or(|before_restart| position > *before_restart)
    }

    fn has_reached(&self, instant: &Cursor) -> bool {
        instant.positions.iter().all(|(id, wanted)| self.position(*id).is_some_and(|position| position >= *wanted))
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
                    let position = self.position(partition).unwrap_or_default();
                    self.restarts.insert(partition, position);
                    self.files.restart(partition)?;
                    continue;
                }
            };
            self.files.add(&KeyLine { key, value, lifetime, version: Some(version) })?;
            self.progress.add(1);
        }
    }
}
