//! Group commit: everything that is waiting shares one frame and one sync, acknowledgements come in order, and shutdown
//! is clean.

use crate::support::{open, records, replayed, tiny};
use doubles::simulated_disk::{DiskOperation, SimulatedDisk};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use wal::{SegmentNumber, WalError, WalOptions, Writer};

/// Segments so large that there are no extra syncs from rotations.
fn roomy() -> WalOptions {
    WalOptions { first_segment_bytes: 1 << 20, segment_bytes: 1 << 20, frame_bytes_max: 8000, ..tiny() }
}

fn spawn(files: &SimulatedDisk, options: WalOptions) -> (Writer, Receiver<WalError>) {
    let (wal, _) = open(files, options).unwrap();
    let (failures, failed) = channel();
    (Writer::spawn(wal, move |error| failures.send(error).unwrap()).unwrap(), failed)
}

/// Guards against a sync per submission, and against acknowledging before the sync has returned.
#[test]
fn submissions_during_a_sync_share_the_next_one() {
    let files = SimulatedDisk::new();
    let (writer, _failed) = spawn(&files, roomy());
    let (done, acknowledged) = channel();
    let before = files.count(DiskOperation::Sync);
    files.hold_syncs();
    for index in 0..10 {
        let done = done.clone();
        writer.submit(records(index..index + 1), move |_| done.send(index).unwrap());
        if index == 0 {
            files.wait_for_held_sync();
        }
    }
    assert!(acknowledged.try_recv().is_err(), "acknowledged before it was durable");
    assert!(writer.counters().waiting_bytes > 0);
    files.release_syncs();
    let order: Vec<usize> = acknowledged.iter().take(10).collect();
    assert_eq!(order, (0..10).collect::<Vec<_>>());
    assert_eq!(files.count(DiskOperation::Sync) - before, 2);
    let counters = writer.counters();
    assert_eq!((counters.groups, counters.submissions, counters.records, counters.waiting_bytes), (2, 10, 10, 0));
}

/// Guards against frames of unlimited size, and against reordering when a group is split.
#[test]
fn a_long_group_is_split_into_frames_in_order() {
    let files = SimulatedDisk::new();
    let (writer, _failed) = spawn(&files, WalOptions { frame_bytes_max: 1500, ..roomy() });
    let (done, acknowledged) = channel();
    files.hold_syncs();
    let mut index = 0;
    for count in [1, 2, 9, 1, 30, 3] {
        let range = index..index + count;
        index = range.end;
        let done = done.clone();
        writer.submit(records(range.clone()), move |_| done.send(range).unwrap());
    }
    files.release_syncs();
    let mut next = 0;
    for range in acknowledged.iter().take(6) {
        assert_eq!(range.start, next);
        next = range.end;
    }
    writer.shutdown().unwrap();
    assert!(writer.counters().groups > 6, "{:?}", writer.counters());
    assert_eq!(replayed(&files).unwrap(), (0..index).collect::<Vec<_>>());
}

/// Guards against a shutdown that forgets waiting records, or looks like a crash at the next start.
#[test]
fn shutdown_writes_waiting_records_and_closes_cleanly() {
    let files = SimulatedDisk::new();
    let (writer, failed) = spawn(&files, roomy());
    let (done, acknowledged) = channel();
    files.hold_syncs();
    for index in 0..5 {
        let done = done.clone();
        writer.submit(records(index..index + 1), move |_| done.send(index).unwrap());
    }
    let other = writer.clone();
    let shutdown = std::thread::spawn(move || other.shutdown());
    files.wait_for_held_sync();
    files.release_syncs();
    shutdown.join().unwrap().unwrap();
    writer.submit(records(5..6), |_| panic!("acknowledged after the end"));
    writer.release_before(SegmentNumber(9));
    writer.shutdown().unwrap();
    drop(done);
    assert_eq!(acknowledged.iter().collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    assert!(failed.recv().is_err(), "a clean end is no failure");
    let (wal, replayed) = open(&files, roomy()).unwrap();
    assert!(wal.recovery().closed_cleanly);
    assert_eq!(replayed.len(), 5);
}

/// Guards against a thread that keeps running, or a log that stays open, when all handles are gone.
#[test]
fn dropping_the_last_handle_closes_the_log() {
    let files = SimulatedDisk::new();
    let (writer, failed) = spawn(&files, roomy());
    let (done, acknowledged) = channel();
    writer.clone().submit(records(0..1), move |_| done.send(()).unwrap());
    drop(writer);
    acknowledged.recv().unwrap();
    assert!(failed.recv().is_err(), "the closure goes when the thread ends");
    assert!(open(&files, roomy()).unwrap().0.recovery().closed_cleanly);
}

/// Guards against a log without a thread that acknowledges too early or too late, deadlocks when called from an
/// acknowledgement, or looks closed after its owner crashed.
#[test]
fn without_a_thread_everything_is_done_before_submitting_returns() {
    let files = SimulatedDisk::new();
    let (wal, _) = open(&files, tiny()).unwrap();
    let writer = Writer::inline(wal, |error| panic!("{error}"));
    let (done, acknowledged) = channel();
    for index in 0..50 {
        let (files, done) = (files.clone(), done.clone());
        let syncs = files.count(DiskOperation::Sync);
        writer.submit(records(index..index + 1), move |segment| {
            assert!(files.count(DiskOperation::Sync) > syncs, "acknowledged before it was durable");
            done.send(segment).unwrap();
        });
        assert_eq!(acknowledged.try_iter().count(), 1);
    }
    let (again, done) = (writer.clone(), done.clone());
    writer.submit(records(50..51), move |_| again.submit(records(51..52), move |segment| done.send(segment).unwrap()));
    writer.release_before(acknowledged.try_recv().unwrap());
    assert!(writer.counters().first_segment > SegmentNumber(5));
    drop(writer);
    let (wal, replayed) = open(&files, tiny()).unwrap();
    let last = replayed.last().map(|(_, index)| *index);
    assert_eq!((wal.recovery().closed_cleanly, last), (false, Some(51)));

    let writer = Writer::inline(wal, |error| panic!("{error}"));
    writer.shutdown().unwrap();
    writer.submit(records(52..53), |_| panic!("acknowledged after the end"));
    assert!(open(&files, tiny()).unwrap().0.recovery().closed_cleanly);
}

/// Guards against releases that are lost, wait for the next submission, or overtake it.
#[test]
fn a_release_needs_no_submission() {
    let files = SimulatedDisk::new();
    let (writer, _failed) = spawn(&files, tiny());
    let (done, acknowledged) = channel();
    for index in 0..100 {
        let done = done.clone();
        writer.submit(records(index..index + 1), move |segment| done.send(segment).unwrap());
    }
    let last = acknowledged.iter().take(100).last().unwrap();
    assert!(last > SegmentNumber(5));
    let before = writer.counters();
    assert_eq!((before.first_segment, before.current_segment), (SegmentNumber(1), last));
    writer.release_before(last);
    writer.release_before(SegmentNumber(2));
    writer.shutdown().unwrap();
    let after = writer.counters();
    assert_eq!(after.first_segment, last);
    assert!(after.retained_bytes < before.retained_bytes);
    assert_eq!(replayed(&files).unwrap().last(), Some(&99));
    assert_eq!(open(&files, tiny()).unwrap().0.first_segment(), last);
}

/// Guards against deadlocks with many threads, the helper thread and tiny segments.
#[test]
fn records_of_many_threads_keep_their_order() {
    const THREADS: usize = 8;
    const EACH: usize = 200;
    let files = SimulatedDisk::new();
    let wal = wal::Wal::open(
        Arc::new(files.clone()),
        crate::support::directory(),
        WalOptions { background: true, ..tiny() },
        &mut |_, _| Ok(()),
    );
    let writer = Writer::spawn(wal.unwrap(), |error| panic!("{error}")).unwrap();
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            let writer = writer.clone();
            scope.spawn(move || {
                let (done, acknowledged) = channel();
                for index in 0..EACH {
                    let mut records = wal::Records::new();
                    records.push(&[thread as u8, index as u8]);
                    let done = done.clone();
                    writer.submit(records, move |_| done.send(index).unwrap());
                    if index % 3 == 0 {
                        acknowledged.recv().unwrap();
                    }
                }
                drop(done);
                assert_eq!(acknowledged.iter().last(), Some(EACH - 1));
            });
        }
    });
    writer.shutdown().unwrap();
    let mut next = [0usize; THREADS];
    wal::Wal::open(Arc::new(files), crate::support::directory(), tiny(), &mut |_, bytes| {
        let (thread, index) = (bytes[0] as usize, bytes[1] as usize);
        assert_eq!(index, next[thread] % 256);
        next[thread] += 1;
        Ok(())
    })
    .unwrap();
    assert_eq!(next, [EACH; THREADS]);
}
