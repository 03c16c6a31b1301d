//! P2 (durable before answered): cuts the power at every single step. Whatever unsynced data survives, every
//! acknowledged record must be there afterwards, in order, and nothing that was never submitted.

use crate::support::{directory, open, record, records, tiny};
use doubles::simulated_disk::{SimulatedDisk, Survival};
use proptest::prelude::*;
use std::sync::Arc;
use wal::{SegmentNumber, Wal, WalError, WalOptions};

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Append this many records at once.
    Append(usize),
    /// Release all segments before the current one.
    Release,
    /// Close the log and open it again.
    Reopen,
    /// Drop the log without closing it, like a killed process, and open it again.
    Kill,
}

/// What a run has promised when it ends.
#[derive(Debug, Default)]
struct Promise {
    /// Number of records passed to `append`.
    submitted: usize,
    /// Number of records for which `append` has returned.
    acknowledged: usize,
    /// Records before this one may be missing, because their segments were released.
    released: usize,
    /// The segment that `append` returned for each acknowledged record.
    segments: Vec<SegmentNumber>,
}

/// Carries out `actions` until one fails.
fn run(files: &SimulatedDisk, options: &WalOptions, actions: &[Action]) -> (Promise, Result<(), WalError>) {
    let mut promise = Promise::default();
    let outcome = try_run(files, options, actions, &mut promise);
    assert_only_the_disk_failed(&outcome);
    (promise, outcome)
}

/// A power cut makes file operations fail. It never makes the log look damaged.
#[track_caller]
fn assert_only_the_disk_failed<T>(outcome: &Result<T, WalError>) {
    if let Err(error) = outcome {
        assert!(matches!(error, WalError::Io { .. } | WalError::Failed), "{error}");
    }
}

fn try_run(
    files: &SimulatedDisk,
    options: &WalOptions,
    actions: &[Action],
    promise: &mut Promise,
) -> Result<(), WalError> {
    let (mut wal, _) = open(files, options.clone())?;
    for action in actions {
        match action {
            Action::Append(count) => {
                let range = promise.submitted..promise.submitted + count;
                promise.submitted = range.end;
                let segment = wal.append(&records(range.clone()))?;
                promise.acknowledged = range.end;
                promise.segments.extend(range.map(|_| segment));
            }
            Action::Release => {
                let current = wal.current_segment();
                promise.released = promise.segments.partition_point(|&segment| segment < current);
                wal.release_before(current)?;
            }
            Action::Reopen | Action::Kill => {
                if matches!(action, Action::Reopen) {
                    wal.close()?;
                } else {
                    drop(wal);
                }
                let (reopened, replayed) = open(files, options.clone())?;
                check_replayed(promise, &replayed);
                wal = reopened;
            }
        }
    }
    wal.close()
}

fn check_replayed(promise: &Promise, replayed: &[(SegmentNumber, usize)]) {
    let first = replayed.first().map_or(0, |&(_, index)| index);
    let indices: Vec<usize> = replayed.iter().map(|&(_, index)| index).collect();
    assert_eq!(indices, (first..first + indices.len()).collect::<Vec<_>>(), "a hole in the middle; {promise:?}");
    if promise.acknowledged > promise.released {
        assert!(!replayed.is_empty() && first <= promise.released, "begins at {first}; {promise:?}");
    }
    if !replayed.is_empty() {
        let end = first + indices.len();
        assert!(promise.acknowledged <= end && end <= promise.submitted, "ends at {end}; {promise:?}");
    }
    for &(segment, index) in replayed {
        if let Some(&appended) = promise.segments.get(index) {
            assert!(appended <= segment, "record {index} is in segment {segment}, append said {appended}");
        }
    }
}

/// Starts again after a crash. The replay must keep the promise, and the log must work normally. Fails only if the
/// power is cut again.
fn start_again(files: &SimulatedDisk, options: &WalOptions, promise: &Promise) -> Result<(), WalError> {
    let (mut wal, replayed) = open(files, options.clone())?;
    check_replayed(promise, &replayed);
    let end = replayed.last().map_or(promise.acknowledged, |&(_, index)| index + 1);
    wal.append(&records(end..end + 2))?;
    wal.close()?;
    let (wal, again) = open(files, options.clone())?;
    assert!(wal.recovery().closed_cleanly);
    let expected: Vec<usize> = replayed.iter().map(|&(_, index)| index).chain([end, end + 1]).collect();
    // Opening completes a release that the crash interrupted, so the next start no longer replays those segments.
    let again: Vec<usize> = again.into_iter().map(|(_, index)| index).collect();
    assert!(
        expected.ends_with(&again) && again[0] <= promise.released.max(expected[0]),
        "{expected:?} became {again:?}"
    );
    Ok(())
}

const SURVIVALS: [Survival; 5] =
    [Survival::Nothing, Survival::Everything, Survival::Random(1), Survival::Random(2), Survival::Random(3)];

/// Appends of all sizes, rotations, releases, recycling, clean and unclean restarts.
fn script() -> Vec<Action> {
    let mut actions = Vec::new();
    for round in 0..45 {
        actions.push(Action::Append(1 + round % 4));
        match round % 15 {
            6 | 11 => actions.push(Action::Release),
            9 => actions.push(Action::Reopen),
            13 => actions.push(Action::Kill),
            _ => {}
        }
    }
    actions
}

/// Guards against any order of writes, syncs and renames in which a crash loses, tears or invents a record.
#[test]
fn a_crash_at_any_step_keeps_acknowledged_records() {
    let (options, actions) = (tiny(), script());
    let whole = SimulatedDisk::new();
    let (promise, outcome) = run(&whole, &options, &actions);
    outcome.unwrap();
    assert!(promise.released > 0 && promise.segments.last().unwrap().0 > 6, "the script should rotate and release");
    let spare_reused = whole.paths().len() < 7;
    assert!(spare_reused, "{:?}", whole.paths());
    for step in 0..whole.steps() {
        let files = SimulatedDisk::new();
        files.power_off_at(step);
        let (promise, outcome) = run(&files, &options, &actions);
        assert!(outcome.is_err() || step + 20 > whole.steps(), "step {step}: nothing noticed that the power was off");
        for survival in SURVIVALS {
            start_again(&files.restart(survival), &options, &promise)
                .unwrap_or_else(|error| panic!("step {step}, {survival:?}: {error}"));
        }
    }
}

/// Guards against a recovery that makes things worse when the power is cut a second time, at every step.
#[test]
fn a_second_crash_during_recovery_keeps_acknowledged_records() {
    let (options, actions) = (tiny(), script());
    let whole = SimulatedDisk::new();
    run(&whole, &options, &actions).1.unwrap();
    for step in (0..whole.steps()).step_by(3) {
        let files = SimulatedDisk::new();
        files.power_off_at(step);
        let (promise, _) = run(&files, &options, &actions);
        for first in [Survival::Everything, Survival::Random(step)] {
            for second_step in 0.. {
                let files = files.restart(first);
                files.power_off_at(second_step);
                let replayed = open(&files, options.clone());
                let survived_start = files.steps() <= second_step;
                assert_only_the_disk_failed(&replayed);
                match &replayed {
                    Ok((_, replayed)) => check_replayed(&promise, replayed),
                    Err(error) => assert!(!survived_start, "step {step}, {first:?}: the power was still on: {error}"),
                }
                drop(replayed);
                for second in [Survival::Nothing, Survival::Random(second_step)] {
                    start_again(&files.restart(second), &options, &promise).unwrap_or_else(|error| {
                        panic!("step {step}, {first:?}, then {second_step}, {second:?}: {error}")
                    });
                }
                if survived_start {
                    break;
                }
            }
        }
    }
}

/// Guards against trusting the page cache: a killed process leaves a frame in the cache, the next one acts on it, and
/// then the power is cut.
#[test]
fn replayed_records_survive_a_power_cut() {
    let (options, actions) = (tiny(), script());
    let whole = SimulatedDisk::new();
    run(&whole, &options, &actions).1.unwrap();
    for step in 0..whole.steps() {
        let files = SimulatedDisk::new();
        files.power_off_at(step);
        let (_promise, _died) = run(&files, &options, &actions);
        let killed = files.duplicate();
        let (mut wal, before) = open(&killed, options.clone()).unwrap_or_else(|error| panic!("step {step}: {error}"));
        // Continues in the segments that are ready. On a full disk, no later step makes earlier ones durable by
        // accident.
        killed.set_capacity(Some(0));
        let mut next = before.last().map_or(0, |&(_, index)| index + 1);
        while wal.append(&records(next..next + 1)).is_ok() {
            next += 1;
        }
        let released = wal.first_segment();
        drop(wal);
        let (_, after) = open(&killed.restart(Survival::Nothing), options.clone()).unwrap();
        let kept: Vec<usize> = after.iter().map(|&(_, index)| index).collect();
        let needed = before.iter().find(|&&(segment, _)| segment >= released).map_or(0, |&(_, index)| index);
        assert!(kept.ends_with(&(needed..next).collect::<Vec<_>>()), "step {step}: {needed} to {next} became {kept:?}");
    }
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        12 => (1usize..6).prop_map(Action::Append),
        2 => Just(Action::Release),
        1 => Just(Action::Reopen),
        1 => Just(Action::Kill),
    ]
}

proptest! {
    /// Guards against untested combinations: with and without the helper thread, over several runs with different
    /// sizes.
    #[test]
    fn any_crash_keeps_acknowledged_records(
        lives in prop::collection::vec((prop::collection::vec(action(), 1..40), 0u64..120, any::<u64>(), 1u64..6, any::<bool>()), 1..4),
    ) {
        let mut files = SimulatedDisk::new();
        for (actions, step, seed, pages, background) in lives {
            let options = WalOptions { segment_bytes: 4096 * pages, background, ..tiny() };
            let (wal, before) = open(&files, options.clone()).unwrap();
            // Opening completes a release that the previous run had made durable.
            let first_kept = before.iter().find(|&&(segment, _)| segment >= wal.first_segment());
            drop(wal);
            // Record numbers continue from the previous run, so that a mixture of the two would be noticed.
            let begin = before.last().map_or(0, |&(_, index)| index + 1);
            files.power_off_at(files.steps() + step);
            let mut promise = Promise {
                submitted: begin,
                acknowledged: begin,
                released: first_kept.map_or(begin, |&(_, index)| index),
                segments: vec![SegmentNumber(0); begin],
            };
            assert_only_the_disk_failed(&try_run(&files, &options, &actions, &mut promise));
            files = files.restart(Survival::Random(seed));
            let (_, replayed) = open(&files, options).unwrap();
            check_replayed(&promise, &replayed);
        }
    }
}

/// Guards against a format that only works on the simulated disk.
#[test]
fn a_log_on_real_files_comes_back() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("deep/log");
    let options = WalOptions { segment_bytes: 1 << 16, first_segment_bytes: 1 << 13, ..WalOptions::default() };
    let mut expected = Vec::new();
    // At most this many records may be missing.
    let mut released = 0;
    for life in 0..4 {
        let mut replayed = Vec::new();
        let mut wal = Wal::open(Arc::new(wal::RealFiles), &path, options.clone(), &mut |_, bytes| {
            replayed.push(bytes);
            Ok(())
        })
        .unwrap();
        assert_eq!((wal.recovery().created, wal.recovery().closed_cleanly), (life == 0, life % 2 == 1));
        assert!(expected.ends_with(&replayed), "life {life}");
        assert!(replayed.len() >= expected.len() - released, "life {life} has only {} records", replayed.len());
        if life > 1 {
            released = expected.len();
            wal.release_before(wal.current_segment()).unwrap();
        }
        for index in life * 100..life * 100 + 100 {
            wal.append(&records(index..index + 1)).unwrap();
            expected.push(record(index).into());
        }
        if life % 2 == 0 {
            wal.close().unwrap();
        }
    }
    assert!(std::fs::read_dir(&path).unwrap().count() < 12);
    assert_eq!(directory().file_name(), path.file_name());
}
