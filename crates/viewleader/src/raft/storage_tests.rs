//! Tests of what openraft expects from the storage: its own test suite, and what survives a crash.

use super::group_types::{Entry, GroupTypes, LogId, Vote, log_id};
use super::log_store::LogStore;
use super::snapshot_store::DurableSnapshot;
use super::state_machine::StateMachine;
use crate::Error;
use daemon::DataDirectory;
use doubles::simulated_disk::{SimulatedDisk, Survival};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::blank_ent;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;
use types::{ClusterId, PartitionCount, ProtocolLevel};
use viewcore::{Bootstrap, Command};

/// For tests of the log alone: a snapshot that lets it purge any entry.
pub(super) fn any_snapshot() -> DurableSnapshot {
    DurableSnapshot(tokio::sync::watch::channel(Ok(Some(u64::MAX))).1)
}

struct Builder;

impl StoreBuilder<GroupTypes, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<GroupTypes>> {
        let directory = tempfile::tempdir().unwrap();
        let log = LogStore::open(Arc::new(wal::RealFiles), &directory.path().join("log"), true, any_snapshot(), |_| {})
            .unwrap();
        let machine = StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap())).unwrap();
        Ok((directory, log, machine))
    }
}

/// openraft's own tests for log stores and state machines.
#[tokio::test]
async fn openrafts_own_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}

pub(super) fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
    indexes.map(|index| blank_ent::<GroupTypes>(term, 1, index)).collect()
}

fn open(files: &SimulatedDisk) -> LogStore {
    LogStore::open(Arc::new(files.clone()), Path::new("/log"), true, any_snapshot(), |error| panic!("{error}")).unwrap()
}

/// Waits until the second segment is prepared. After that, the only fsyncs are those that the test causes.
async fn wait_until_quiet(files: &SimulatedDisk) {
    let files = files.clone();
    let next = Path::new("/log/000000000002.wal");
    tokio::task::spawn_blocking(move || files.wait_for_renamed(next)).await.unwrap();
}

pub(super) async fn ids(log: &mut LogStore) -> Vec<LogId> {
    log.try_get_log_entries(0..).await.unwrap().into_iter().map(|entry| entry.log_id).collect()
}

/// Guards against a crash that undoes an acknowledged vote, entry, truncation or purge.
#[tokio::test]
async fn acknowledged_changes_survive_a_crash() {
    for survival in [Survival::Nothing, Survival::Everything, Survival::Random(1), Survival::Random(2)] {
        let files = SimulatedDisk::new();
        let mut log = open(&files);
        log.save_vote(&Vote::new(3, 1)).await.unwrap();
        log.blocking_append(entries(1, 0..=9)).await.unwrap();
        log.truncate_after(Some(log_id(1, 1, 6))).await.unwrap();
        log.blocking_append(entries(3, 7..=12)).await.unwrap();
        log.save_committed(Some(log_id(3, 1, 8))).await.unwrap();
        log.purge(log_id(1, 1, 4)).await.unwrap();
        let before = ids(&mut log).await;

        let files = files.restart(survival);
        let mut log = open(&files);
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(3, 1)));
        assert_eq!(ids(&mut log).await, before);
        assert_eq!(before.first(), Some(&log_id(1, 1, 5)));
        assert_eq!(before.last(), Some(&log_id(3, 1, 12)));
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(3, 1, 8)));
        let state = log.get_log_state().await.unwrap();
        assert_eq!(state.last_purged_log_id, Some(log_id(1, 1, 4)));
        assert_eq!(state.last_log_id, Some(log_id(3, 1, 12)));
    }
}

/// P2 (durable before answered). Guards against answering with a vote before it is on disk: the member could vote
/// twice.
#[tokio::test]
async fn a_vote_is_saved_only_after_its_fsync() {
    let files = SimulatedDisk::new();
    let mut log = open(&files);
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    wait_until_quiet(&files).await;
    files.hold_syncs();
    let mut voting = log.clone();
    let vote = tokio::spawn(async move { voting.save_vote(&Vote::new(2, 2)).await });
    let waiting = files.clone();
    tokio::task::spawn_blocking(move || waiting.wait_for_held_sync()).await.unwrap();
    // The task shares this thread, so it has already run as far as it can.
    assert!(!vote.is_finished());
    let crashed = files.duplicate().restart(Survival::Nothing);
    assert_eq!(open(&crashed).read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    files.release_syncs();
    vote.await.unwrap().unwrap();
    assert_eq!(open(&files.restart(Survival::Nothing)).read_vote().await.unwrap(), Some(Vote::new(2, 2)));
}

/// P2 (durable before answered). Guards against acknowledging votes or entries after a failed fsync.
#[tokio::test]
async fn nothing_is_acknowledged_after_a_failed_fsync() {
    let files = SimulatedDisk::new();
    let (failed, failure) = std::sync::mpsc::channel();
    let on_failure = move |error: wal::WalError| failed.send(error.to_string()).unwrap();
    let mut log = LogStore::open(Arc::new(files.clone()), Path::new("/log"), true, any_snapshot(), on_failure).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    wait_until_quiet(&files).await;
    files.fail(doubles::simulated_disk::DiskOperation::Sync, 0, std::io::ErrorKind::StorageFull);
    assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
    assert!(failure.recv().unwrap().contains("disk full"));
    assert!(log.save_vote(&Vote::new(2, 1)).await.is_err());
    assert!(log.blocking_append(entries(1, 0..=0)).await.is_err());
}

/// Guards against purged entries that fill the disk, and against losing the vote with them.
#[tokio::test]
async fn purging_frees_segments_and_keeps_the_vote() {
    let files = SimulatedDisk::new();
    let mut log = open(&files);
    log.save_vote(&Vote::new(7, 1)).await.unwrap();
    let segments = |files: &SimulatedDisk| files.paths().len();
    let mut most = 0;
    for round in 0..40u64 {
        // Half a mebibyte per entry.
        let large = (0..2).map(|n| {
            let placements = vec![(types::PartitionId(0), vec![types::NodeId(u64::MAX); 50_000])];
            let change =
                viewcore::Change { placements, ..viewcore::Change::new(types::Epoch(0), viewcore::Cause::Balance) };
            Entry { log_id: log_id(7, 1, round * 2 + n), payload: EntryPayload::Normal(Command::Change(change).into()) }
        });
        log.blocking_append(large.collect::<Vec<_>>()).await.unwrap();
        log.purge(log_id(7, 1, round * 2)).await.unwrap();
        most = most.max(segments(&files));
    }
    assert!(most <= 10, "{most} files");
    drop(log);
    let mut log = open(&files.restart(Survival::Everything));
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(7, 1)));
    assert_eq!(ids(&mut log).await, [log_id(7, 1, 79)]);
}

fn bootstrap() -> Entry {
    let bootstrap = Bootstrap {
        cluster: ClusterId(7),
        partition_count: PartitionCount::new(4).unwrap(),
        replication: 3,
        expected_nodes: 3,
    };
    Entry { log_id: log_id(1, 1, 5), payload: EntryPayload::Normal(Command::Bootstrap(bootstrap).into()) }
}

async fn machine_with_snapshot(path: &Path) {
    let mut machine = StateMachine::open(Arc::new(DataDirectory::open(path).unwrap())).unwrap();
    machine.apply_entries([bootstrap()]);
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
}

/// P83 (protocol level). Guards against a snapshot that loses the level, and against one that 0.7 finds in a directory that it accepts.
#[tokio::test]
async fn a_snapshot_keeps_the_level_and_marks_the_directory_of_its_receiver() {
    let open = |root: &TempDir| StateMachine::open(Arc::new(DataDirectory::open(root.path()).unwrap())).unwrap();
    let (sending, receiving) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let raise = Command::RaiseLevel { planned_on: types::Epoch(1), level: ProtocolLevel::V0_8 };
    let raise = Entry { log_id: log_id(1, 1, 6), payload: EntryPayload::Normal(raise.into()) };
    let mut sender = open(&sending);
    for (entry, level, format_version) in [(bootstrap(), ProtocolLevel::V0_7, 1), (raise, ProtocolLevel::V0_8, 2)] {
        sender.apply_entries([entry]);
        let built = sender.get_snapshot_builder().await.build_snapshot().await.unwrap();
        assert_eq!(built.snapshot[0], format_version);
        open(&receiving).install_snapshot(&built.meta, built.snapshot).await.unwrap();
        assert_eq!(open(&receiving).watch().borrow().level(), level);
        assert_eq!(DataDirectory::open(receiving.path()).unwrap().level(), level);
    }
}

/// Guards against a copy of a cluster that counts as moved while its view still has the addresses of the original.
#[test]
fn new_members_are_published_after_the_state_before_them() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap())).unwrap();
    let (state, members) = (machine.watch(), machine.watch_members());
    let change = Entry { log_id: log_id(1, 1, 6), payload: EntryPayload::Membership(openraft::Membership::default()) };
    let mut seen = None;
    let look_within_the_batch = std::iter::from_fn(|| {
        seen = Some((members.has_changed().unwrap(), state.borrow().view().is_some()));
        None
    });
    machine.apply_entries([bootstrap(), change].into_iter().chain(look_within_the_batch));
    assert_eq!(seen, Some((true, true)));
}

/// Guards against using a damaged snapshot, and against treating it as missing.
#[tokio::test]
async fn a_damaged_snapshot_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    machine_with_snapshot(directory.path()).await;
    let reopen = || StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap()));
    let mut machine = reopen().unwrap();
    assert_eq!(machine.watch().borrow().cluster(), ClusterId(7));
    assert_eq!(machine.applied_state().await.unwrap().0, Some(log_id(1, 1, 5)));
    drop(machine);

    let path = directory.path().join("snapshot");
    let whole = std::fs::read(&path).unwrap();
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x10;
        std::fs::write(&path, flipped).unwrap();
        assert!(reopen().is_err(), "byte {at} flipped");
    }
    for length in [0, 1, whole.len() / 2, whole.len() - 1] {
        std::fs::write(&path, &whole[..length]).unwrap();
        assert!(reopen().is_err(), "cut to {length}");
    }
}

/// Guards against starting with a missing or old snapshot after the entries before the log were purged.
#[tokio::test]
async fn a_gap_between_snapshot_and_log_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    machine_with_snapshot(directory.path()).await;
    let open = || StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap())).unwrap();
    open().check_continues(None).unwrap();
    open().check_continues(Some(5)).unwrap();
    assert!(matches!(open().check_continues(Some(6)), Err(Error::Snapshot { .. })));
    std::fs::remove_file(directory.path().join("snapshot")).unwrap();
    let error = open().check_continues(Some(0)).unwrap_err().to_string();
    assert!(error.contains("snapshot") && error.contains("--join"), "{error}");
}

/// Guards against snapshots that lose leases, fencing tokens or users.
#[tokio::test]
async fn a_restarted_member_finds_leases_and_users_in_its_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    machine_with_snapshot(directory.path()).await;
    let mut machine = StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap())).unwrap();
    let request = types::RequestId { client: 1, counter: 1 };
    let owner = "ann".to_owned();
    let grant = Command::Coordinate(vec![viewcore::coordination::Request::GrantTo { owner, request, ttl_ms: 5_000 }]);
    let permissions = "operate".parse().unwrap();
    let ann = types::access::UserChange::Add { name: "ann".into(), permissions, token: None };
    let add = Command::Operate(types::Operation::ChangeUser(ann));
    let retire = viewcore::coordination::Request::RetireTokens(types::FencingToken(1 << 40));
    let retire = Command::Coordinate(vec![retire]);
    let entry =
        |index, command: Command| Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Normal(command.into()) };
    let report = viewcore::coordination::TimeReport { elapsed_ms: 300, last_renewal: 1 };
    let reports = Command::Coordinate(vec![report.into(); 2]);
    machine.apply_entries([entry(6, grant), entry(7, add), entry(8, retire), entry(9, reports)]);
    let applied = machine.lock_table().read().clone();
    assert_eq!(applied.leases().ages().age_ms(1), 300);
    assert_eq!(applied.leases().owner(types::LeaseId(1)), Some("ann"));
    let users = machine.watch_users().borrow().clone();
    assert!(users.get("ann").is_some());
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    drop(machine);
    let machine = StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap())).unwrap();
    assert_eq!(*machine.lock_table().read(), applied);
    assert_eq!((&*machine.watch_users().borrow(), &machine.watch().borrow().users), (&users, &users));
}

/// Guards against an older snapshot that replaces a newer one. openraft may write both at the same time.
#[tokio::test]
async fn an_older_snapshot_does_not_replace_a_newer_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = StateMachine::open(Arc::new(DataDirectory::open(directory.path()).unwrap())).unwrap();
    machine.apply_entries(entries(1, 0..=3));
    let mut older = machine.get_snapshot_builder().await;
    machine.apply_entries(entries(1, 4..=6));
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    older.build_snapshot().await.unwrap();
    let kept = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta.last_log_id, Some(log_id(1, 1, 6)));
}
