//! The first seeds. `tests/long.sh service-sim` runs many more.

use service_sim::{Subject, run};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

fn assert_no_violation(subject: Subject, seeds: &Range<u64>) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let has_failed = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                for seed in
                    seeds.clone().skip(thread).step_by(threads).take_while(|_| !has_failed.load(Ordering::Relaxed))
                {
                    let violations = run(subject, seed).violations;
                    has_failed.fetch_or(!violations.is_empty(), Ordering::Relaxed);
                    assert!(
                        violations.is_empty(),
                        "{violations:#?}\ncargo run -p service-sim -- {} --seeds {seed} --trace",
                        format!("{subject:?}").to_lowercase()
                    );
                }
            });
        }
    });
}

/// The gate has time for a third of the seeds. The catalogue asks for all.
fn end_of(all_seeds: u64) -> u64 {
    if std::env::var_os("ALL_SERVICE_SEEDS").is_some() { all_seeds } else { all_seeds / 3 }
}

#[test]
fn a_few_seeds_keep_all_promises() {
    assert_no_violation(Subject::Backup, &(0..16));
    assert_no_violation(Subject::Fronts, &(0..8));
}

/// Two restores at once, and a target that is full before the first upkeep.
#[test]
fn the_short_stories_keep_all_promises() {
    assert_no_violation(Subject::BackupShort, &(0..60));
}

/// In the first, a clone's upkeep ends the original's sessions. In the second, late listings hide short chains from each other.
#[test]
fn seeds_with_rare_orders_keep_all_promises() {
    assert_no_violation(Subject::Backup, &(548..549));
    assert_no_violation(Subject::Backup, &(561..562));
}

/// `--at` names a point whose pack is damaged or unreadable, in some of them after a jump of the clock.
#[test]
fn no_older_point_stands_in_for_a_lost_one() {
    for seed in [1257, 2328, 2421, 2822] {
        assert_no_violation(Subject::Backup, &(seed..seed + 1));
    }
}

/// After a cold copy is put back, a short history never sees the last packs of the one before, whose clock was ahead.
#[test]
fn short_histories_keep_their_order() {
    assert_no_violation(Subject::Backup, &(1356..1357));
}

/// The same, after merges have erased which packs the short history has seen.
#[test]
fn merged_histories_keep_their_order() {
    assert_no_violation(Subject::Backup, &(1766..1767));
}

/// The clock is set back, and corrected in part while no archiver runs.
#[test]
fn an_outage_does_not_pass_for_a_corrected_clock() {
    assert_no_violation(Subject::Backup, &(1648..1649));
}

/// Two sessions don't see each other's points, and the clock of one of them is ahead.
#[test]
fn a_late_listing_does_not_pass_for_a_clock_that_fell_behind() {
    for seed in [126, 1125, 1255] {
        assert_no_violation(Subject::Backup, &(seed..seed + 1));
    }
}

/// A clock that was ahead is corrected. The next sessions don't see its points, and write others with the same dates.
#[test]
fn alternating_stamps_hide_no_clock_that_was_set_back() {
    assert_no_violation(Subject::Backup, &(2706..2707));
}

/// A recovery loses a revocation, and the next head gets the version that the revocation had.
#[test]
fn credentials_that_come_back_work() {
    for seed in [715, 1151] {
        assert_no_violation(Subject::Fronts, &(seed..seed + 1));
    }
}

/// The catalogue relies on this one.
#[test]
#[ignore = "slow"]
fn random_seeds_keep_all_promises() {
    assert_no_violation(Subject::Backup, &(16..end_of(300)));
}

/// And on this one.
#[test]
#[ignore = "slow"]
fn random_seeds_of_fronts_keep_all_promises() {
    assert_no_violation(Subject::Fronts, &(8..end_of(200)));
}

/// Guards against a clock, a random number or a thread that the simulator doesn't control.
#[test]
fn the_same_seed_gives_the_same_trace() {
    for (subject, seed) in (0..3).flat_map(|seed| [(Subject::Backup, seed), (Subject::Fronts, seed)]) {
        let (first, second) = (run(subject, seed), run(subject, seed));
        let difference = first.trace.lines().zip(second.trace.lines()).find(|(first, second)| first != second);
        assert!(first == second, "{subject:?}, seed {seed}: {difference:?}");
    }
}
