//! Tests of crashes between the two steps that install a snapshot: writing it, and purging the log.

use super::group_types::{Entry, Vote, log_id};
use super::log_store::LogStore;
use super::state_machine::StateMachine;
use super::storage;
use super::storage_tests::{any_snapshot, entries, ids};
use crate::Error;
use crate::identity::of_stopped;
use daemon::DataDirectory;
use doubles::simulated_disk::{SimulatedDisk, Survival};
use openraft::EntryPayload;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

/// The files of member 1. Its log is on a disk that can lose power.
struct Disk {
    root: TempDir,
    directory: Arc<DataDirectory>,
    files: SimulatedDisk,
}

impl Disk {
    /// A follower's disk with these entries.
    async fn with(entries: Vec<Entry>) -> Disk {
        let root = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(root.path()).unwrap());
        let identity = r#"{"format": 1, "member": 1, "directory": 1, "peers": ["a:1"], "begun": false, "met": {}}"#;
        directory.write_small("member.json", identity.as_bytes()).unwrap();
        let disk = Disk { root, directory, files: SimulatedDisk::new() };
        let (mut log, _) = disk.open().await.unwrap();
        log.save_vote(&Vote::new_committed(9, 2)).await.unwrap();
        log.blocking_append(entries).await.unwrap();
        disk
    }

    async fn open(&self) -> Result<(LogStore, StateMachine), Error> {
        let identity = of_stopped(self.directory.clone())?;
        storage::open(self.directory.clone(), &identity, Arc::new(self.files.clone()), false, |_| {}).await
    }

    async fn after_power_cut(&mut self) -> Result<(LogStore, StateMachine), Error> {
        self.files = self.files.restart(Survival::Nothing);
        self.open().await
    }

    /// Purges the log like version 0.2, which did not wait for the snapshot.
    async fn purge_early(&self, term: u64, index: u64) {
        let path = self.root.path().join(storage::LOG_DIRECTORY);
        let mut log = LogStore::open(Arc::new(self.files.clone()), &path, false, any_snapshot(), |_| {}).unwrap();
        log.purge(log_id(term, 1, index)).await.unwrap();
    }
}

async fn write_snapshot(machine: &mut StateMachine, term: u64, index: u64) -> std::io::Result<()> {
    machine.apply_entries(entries(term, index..=index));
    machine.get_snapshot_builder().await.build_snapshot().await.map(drop)
}

/// Guards against a member that has neither its entries nor the snapshot after a crash, and never starts again.
#[tokio::test]
async fn the_log_is_purged_only_when_the_snapshot_is_on_disk() {
    let disk = Disk::with(entries(1, 0..=9)).await;
    let (mut log, mut machine) = disk.open().await.unwrap();
    let mut purging = log.clone();
    let mut purge = Box::pin(purging.purge(log_id(2, 1, 50)));
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut purge).await.is_err(), "it did not wait");
    assert_eq!(ids(&mut log).await.len(), 10);
    write_snapshot(&mut machine, 2, 50).await.unwrap();
    purge.await.unwrap();
    assert_eq!(log.purged_index(), Some(50));
}

/// Guards against a member that hangs, or purges anyway, when the snapshot can't be written.
#[tokio::test]
async fn a_snapshot_that_can_not_be_written_fails_the_purge() {
    let disk = Disk::with(entries(1, 0..=9)).await;
    let (mut log, mut machine) = disk.open().await.unwrap();
    std::fs::create_dir(disk.root.path().join("snapshot.new")).unwrap();
    let (purged, written) = tokio::join!(log.purge(log_id(2, 1, 50)), write_snapshot(&mut machine, 2, 50));
    assert_eq!(purged.unwrap_err().to_string(), written.unwrap_err().to_string());
    assert_eq!(ids(&mut log).await.len(), 10);
}

/// Guards against keeping entries of a deposed leader beside the snapshot that replaces them.
#[tokio::test]
async fn a_crash_before_the_purge_leaves_a_log_that_continues_the_snapshot() {
    // The snapshot ends with entry 50 of term 2.
    for (term, last, kept) in [(1, 9, 0), (1, 60, 0), (3, 9, 0), (3, 60, 0), (2, 60, 61)] {
        let mut disk = Disk::with(entries(term, 0..=last)).await;
        write_snapshot(&mut disk.open().await.unwrap().1, 2, 50).await.unwrap();
        for _ in 0..2 {
            let (mut log, _) = disk.after_power_cut().await.unwrap();
            assert_eq!(ids(&mut log).await.len(), kept, "a log up to entry {last} of term {term}");
            assert_eq!(log.last_id(), Some(log_id(2, 1, if kept == 0 { 50 } else { 60 })));
        }
    }
}

/// Guards against refusing the directory that version 0.2 left when it died while installing a snapshot.
#[tokio::test]
async fn an_early_purge_is_undone() {
    let mut disk = Disk::with(entries(1, 0..=9)).await;
    disk.purge_early(2, 50).await;
    std::fs::write(disk.root.path().join("snapshot.new"), "ringleader 1 crc").unwrap();
    let (mut log, _) = disk.after_power_cut().await.unwrap();
    assert_eq!(ids(&mut log).await.len(), 10);
    // The next leader may send entries instead of the snapshot.
    log.blocking_append(entries(2, 10..=20)).await.unwrap();
    drop(log);
    assert_eq!(ids(&mut disk.after_power_cut().await.unwrap().0).await.len(), 21);
}

/// Guards against a member that votes without entries that it has confirmed, and against ignoring the complete snapshot
/// that replaces them.
#[tokio::test]
async fn an_early_purge_that_has_freed_entries_needs_its_snapshot() {
    let large = |entry| {
        let payload = EntryPayload::Normal(viewcore::Command::Halt("x".repeat(400_000)).into());
        Entry { payload, ..entry }
    };
    let mut disk = Disk::with(entries(1, 0..=0)).await;
    let (mut log, mut machine) = disk.open().await.unwrap();
    for entry in entries(1, 1..=4).into_iter().map(large) {
        log.blocking_append([entry]).await.unwrap();
    }
    write_snapshot(&mut machine, 2, 50).await.unwrap();
    drop((log, machine));
    let path = |name| disk.root.path().join(name);
    let (aside, new) = (path("aside"), path("snapshot.new"));
    std::fs::rename(path("snapshot"), &aside).unwrap();
    disk.purge_early(2, 50).await;
    assert!(matches!(disk.after_power_cut().await, Err(Error::Snapshot { .. })));
    std::fs::rename(aside, new).unwrap();
    let (log, machine) = disk.after_power_cut().await.unwrap();
    assert_eq!([log.last_id(), machine.applied()], [Some(log_id(2, 1, 50)); 2]);
}
