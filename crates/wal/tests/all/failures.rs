//! P2 (durable before answered): after a failed write or sync, nothing is acknowledged and nothing is retried. A full
//! disk is reported as such.

use crate::support::{open, records, replayed, tiny};
use doubles::simulated_disk::{DiskOperation, SimulatedDisk, Survival};
use std::io::ErrorKind;
use std::sync::mpsc::channel;
use wal::{WalError, WalOptions, Writer};

/// Guards against acknowledging or retrying after a failed write or sync.
#[test]
fn after_a_failure_the_log_rejects_everything() {
    for operation in [DiskOperation::Write, DiskOperation::Sync] {
        let files = SimulatedDisk::new();
        let (mut wal, _) = open(&files, tiny()).unwrap();
        wal.append(&records(0..1)).unwrap();
        files.fail(operation, 0, ErrorKind::Other);
        let error = wal.append(&records(1..2)).unwrap_err();
        assert!(matches!(error, WalError::Io { .. }), "{error}");
        let steps = files.steps();
        assert!(matches!(wal.append(&records(1..2)), Err(WalError::Failed)));
        assert!(matches!(wal.append(&records(1..1)), Err(WalError::Failed)));
        wal.release_before(wal.current_segment()).unwrap();
        assert!(matches!(wal.close(), Err(WalError::Failed)));
        assert_eq!(files.steps(), steps, "{operation:?}: something was written after the failure");
    }
}

/// Guards against trusting the page cache after a failed sync. The next process reads a frame that the disk doesn't
/// have, and a sync alone would succeed without writing it.
#[test]
fn a_frame_from_a_failed_sync_is_written_again_at_startup() {
    let files = SimulatedDisk::new();
    let (mut wal, _) = open(&files, tiny()).unwrap();
    wal.append(&records(0..1)).unwrap();
    files.fail(DiskOperation::Sync, 0, ErrorKind::Other);
    wal.append(&records(1..2)).unwrap_err();
    drop(wal);
    assert_eq!(replayed(&files.restart(Survival::Everything)).unwrap(), [0], "the disk should not hold the frame");

    let seen = replayed(&files).unwrap();
    assert_eq!(seen, [0, 1], "the cache should show the frame");
    assert_eq!(replayed(&files.restart(Survival::Nothing)).unwrap(), seen);
}

/// Guards against failures that are ignored, or that lose records, while a segment is prepared or released.
#[test]
fn any_failed_operation_is_reported_and_loses_nothing() {
    for operation in [
        DiskOperation::Create,
        DiskOperation::Write,
        DiskOperation::Sync,
        DiskOperation::Rename,
        DiskOperation::Remove,
        DiskOperation::SyncDirectory,
    ] {
        for kind in [ErrorKind::Other, ErrorKind::StorageFull] {
            for nth in 0.. {
                let files = SimulatedDisk::new();
                files.fail(operation, nth, kind);
                let mut acknowledged = 0;
                let outcome = (|| {
                    let (mut wal, _) = open(&files, tiny())?;
                    for index in 0..60 {
                        wal.append(&records(index..index + 1))?;
                        acknowledged = index + 1;
                        if index % 20 == 19 {
                            wal.release_before(wal.current_segment())?;
                        }
                    }
                    wal.close()
                })();
                let happened = files.count(operation) > nth;
                let case = format!("{operation:?} {nth} {kind:?}: {outcome:?}");
                match (operation, kind) {
                    // The first segment is needed at once. The next one is tried again if the disk was full.
                    (DiskOperation::Create, ErrorKind::StorageFull) if nth > 0 => assert!(outcome.is_ok(), "{case}"),
                    // A directory sync isn't retried, because a later one would prove nothing.
                    (DiskOperation::Create | DiskOperation::SyncDirectory, _) if nth <= 1 => {
                        assert!(outcome.is_err(), "{case}");
                    }
                    _ => assert!(happened || outcome.is_ok(), "{case}"),
                }
                for survival in [Survival::Nothing, Survival::Random(nth)] {
                    let replayed = replayed(&files.restart(survival)).unwrap_or_else(|error| panic!("{case}: {error}"));
                    let end = replayed.last().map_or(0, |last| last + 1);
                    assert!(end >= acknowledged, "{case}: ends at {end}, acknowledged {acknowledged}");
                }
                if !happened {
                    break;
                }
            }
        }
    }
}

/// Guards against a full disk that is reported like any other failure, that loses records, or that blocks the log
/// forever.
#[test]
fn the_log_continues_after_a_full_disk() {
    for background in [false, true] {
        let options = WalOptions { background, ..tiny() };
        let files = SimulatedDisk::new();
        files.set_capacity(Some(40_000));
        let (mut wal, _) = open(&files, options.clone()).unwrap();
        let mut acknowledged = 0;
        let error = loop {
            match wal.append(&records(acknowledged..acknowledged + 1)) {
                Ok(_) => acknowledged += 1,
                Err(error) => break error,
            }
        };
        assert!(matches!(error, WalError::DiskFull { .. }), "{error}");
        assert!(error.to_string().starts_with("disk full: cannot fill /log/"), "{error}");
        assert!(error.to_string().ends_with("free some space, then start again"), "{error}");
        drop(wal);
        assert!(files.paths().iter().all(|path| path.extension().unwrap() == "wal"), "{:?}", files.paths());

        let all: Vec<usize> = (0..acknowledged).collect();
        assert_eq!(replayed(&files).unwrap(), all, "a full disk can still be read");
        files.set_capacity(None);
        let (mut wal, _) = open(&files, options).unwrap();
        for index in acknowledged..acknowledged + 40 {
            wal.append(&records(index..index + 1)).unwrap();
        }
    }
}

/// Guards against a log that needs more and more space although its segments are released.
#[test]
fn released_space_is_reused() {
    let files = SimulatedDisk::new();
    files.set_capacity(Some(30_000));
    let (mut wal, _) = open(&files, tiny()).unwrap();
    for index in 0..300 {
        let segment = wal.append(&records(index..index + 1)).unwrap();
        wal.release_before(segment).unwrap();
    }
}

/// Guards against calling `done` for records that are not durable, and against reporting a failure twice or never.
#[test]
fn the_writer_reports_a_failed_sync_once_and_acknowledges_nothing_more() {
    let files = SimulatedDisk::new();
    let (wal, _) = open(&files, tiny()).unwrap();
    let (failures, failed) = channel();
    let writer = Writer::spawn(wal, move |error| failures.send(error).unwrap()).unwrap();
    let (done, acknowledged) = channel();
    let submit = |index: usize| {
        let done = done.clone();
        writer.submit(records(index..index + 1), move |_| done.send(index).unwrap());
    };
    submit(0);
    assert_eq!(acknowledged.recv().unwrap(), 0);

    files.hold_syncs();
    files.fail(DiskOperation::Sync, 0, ErrorKind::Other);
    submit(1);
    files.wait_for_held_sync();
    submit(2);
    files.release_syncs();
    assert!(matches!(failed.recv().unwrap(), WalError::Io { operation: "sync", .. }));
    submit(3);
    assert!(matches!(writer.shutdown(), Err(WalError::Failed)));
    assert!(matches!(writer.shutdown(), Err(WalError::Failed)));
    submit(4);
    drop(done);
    assert_eq!(acknowledged.iter().collect::<Vec<_>>(), Vec::<usize>::new());
    assert!(failed.recv().is_err(), "told once, and then the closure is gone");
}

/// Guards against a log that silently hangs because a callback panicked.
#[test]
fn a_panic_in_a_callback_is_reported() {
    let (wal, _) = open(&SimulatedDisk::new(), tiny()).unwrap();
    let (failures, failed) = channel();
    let writer = Writer::spawn(wal, move |error| failures.send(error).unwrap()).unwrap();
    writer.submit(records(0..1), |_| panic!("a bug in a callback"));
    assert!(matches!(failed.recv().unwrap(), WalError::Panicked { .. }));
    assert!(matches!(writer.shutdown(), Err(WalError::Failed)));
}

/// Guards against the same mistakes when the log has no thread.
#[test]
fn without_a_thread_a_failure_is_reported_once() {
    let files = SimulatedDisk::new();
    let (wal, _) = open(&files, tiny()).unwrap();
    let (failures, failed) = channel();
    let writer = Writer::inline(wal, move |error| failures.send(error).unwrap());
    files.fail(DiskOperation::Sync, 0, ErrorKind::Other);
    writer.submit(records(0..1), |_| panic!("acknowledged"));
    let steps = files.steps();
    writer.submit(records(1..2), |_| panic!("acknowledged after a failure"));
    assert!(matches!(writer.shutdown(), Err(WalError::Failed)));
    assert_eq!(files.steps(), steps, "something was written after the failure");
    assert_eq!(failed.iter().count(), 1);
}
