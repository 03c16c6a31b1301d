//! The first seeds. `tests/long.sh service-sim` runs many more.

use service_sim::run;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

fn assert_no_violation(seeds: &Range<u64>) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let has_failed = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        for thread in 0..threads {
            scope.spawn(move || {
                for seed in
                    seeds.clone().skip(thread).step_by(threads).take_while(|_| !has_failed.load(Ordering::Relaxed))
                {
                    let violations = run(seed).violations;
                    has_failed.fetch_or(!violations.is_empty(), Ordering::Relaxed);
                    assert!(
                        violations.is_empty(),
                        "{violations:#?}\ncargo run -p service-sim -- --seeds {seed} --trace"
                    );
                }
            });
        }
    });
}

#[test]
fn a_few_seeds_keep_all_promises() {
    assert_no_violation(&(0..16));
}

/// The catalogue relies on this one.
#[test]
#[ignore = "slow"]
fn random_seeds_keep_all_promises() {
    assert_no_violation(&(16..300));
}

/// Guards against a clock, a random number or a thread that the simulator doesn't control.
#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..3 {
        let (first, second) = (run(seed), run(seed));
        let difference = first.trace.lines().zip(second.trace.lines()).find(|(first, second)| first != second);
        assert!(first == second, "seed {seed}: {difference:?}");
    }
}
