//! The first seeds. `tests/run/long.sh service-sim` runs many more.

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

#[test]
#[ignore = "slow"]
fn random_seeds_keep_all_promises() {
    assert_no_violation(Subject::Backup, &(16..60));
}

/// A standby reads the archive just before a moved cluster's first point. A restore is repeated after its misdated point has expired.
/// A write of a pack ends during a refresh that has not found it, while listings are late.
#[test]
#[ignore = "slow"]
fn rare_orders_of_events_keep_all_promises() {
    for seed in [2_000_045, 1_000_083, 566] {
        assert_no_violation(Subject::Backup, &(seed..seed + 1));
    }
}

#[test]
#[ignore = "slow"]
fn random_seeds_of_fronts_keep_all_promises() {
    assert_no_violation(Subject::Fronts, &(8..40));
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
