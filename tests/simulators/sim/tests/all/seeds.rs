//! A few seeds, and whether the simulator keeps its own promises.

use sim::{Counts, Scenario, TraceDetail};

/// Guards against a violation that shows up within a few seeds. `cargo run --release -p sim` runs more.
#[test]
fn two_hundred_seeds_violate_nothing() {
    // In the last two, a new viewleader group is lost before any node has stored its view.
    for seed in (0..200).chain([1118, 4492, 25_203, 91_293]) {
        let report = sim::run(seed, None, TraceDetail::Tail(40));
        if let Some(violation) = report.violation {
            panic!(
                "seed {seed} violated {violation}\n{}\nrepeat with: cargo run --release -p sim -- --seeds {seed} --trace",
                report.trace.join("\n")
            );
        }
    }
}

/// Guards against clients that wait without a cause, moves that never end, and a `status` that misleads.
#[test]
fn twenty_seeds_keep_the_promises_of_availability() {
    let mut all = Counts::default();
    // In the last one, primaries take turns while a replica needs a snapshot.
    for seed in (0..20).chain([654]) {
        let report = sim::run(seed, Some(Scenario::Availability), TraceDetail::Nothing);
        if let Some(violation) = report.violation {
            panic!(
                "seed {seed} violated {violation}\n\
                 repeat with: cargo run --release -p sim -- --seeds {seed} --scenario availability --trace"
            );
        }
        all = all.plus(report.counts);
    }
    assert!(all.crashes > 20 && all.snapshots > 40 && all.moved > 40 && all.transactions > 5_000, "{all:?}");
}

/// Guards against half a transaction in a list, against phantoms, and against lists and ranges that never succeed.
#[test]
fn a_hundred_seeds_keep_the_rules_of_ranges() {
    let mut all = Counts::default();
    // In 423, a fenced delete finds nothing to delete because of an entry that is not committed (P86, exact fences).
    for seed in (0..99).chain([423]) {
        let report = sim::run(seed, Some(Scenario::Ranges), TraceDetail::Nothing);
        if let Some(violation) = report.violation {
            panic!(
                "seed {seed} violated {violation}\n\
                 repeat with: cargo run --release -p sim -- --seeds {seed} --scenario ranges --trace"
            );
        }
        all = all.plus(report.counts);
    }
    assert!(all.lists > 1_000 && all.checked_lists > 400 && all.range_transactions > 300, "{all:?}");
    assert!(all.snapshot_lists > 200 && all.paused_lists > 100 && all.lost_snapshots > 10, "{all:?}");
    assert!(all.glances > 500 && all.indexed_glances > 100 && all.drafts > 50 && all.repeated > 100, "{all:?}");
}

/// Guards against a source of randomness other than the seed: a clock, an address, the order of a hash table.
#[test]
fn the_same_seed_gives_the_same_trace() {
    for scenario in Scenario::ALL {
        for seed in 0..if scenario == Scenario::Availability { 1 } else { 8 } {
            let first = sim::run(seed, Some(scenario), TraceDetail::Everything);
            let second = sim::run(seed, Some(scenario), TraceDetail::Everything);
            assert!(first.trace == second.trace, "{scenario} {seed}: two runs of the same seed differ");
            assert_eq!(first.hash, second.hash, "{scenario} {seed}");
            let without_trace = sim::run(seed, Some(scenario), TraceDetail::Nothing);
            assert_eq!(first.hash, without_trace.hash, "{scenario} {seed}: keeping the trace changes what happens");
        }
    }
    let other = |seed| sim::run(seed, None, TraceDetail::Nothing).hash;
    assert_ne!(other(1), other(2));
}

/// Guards against simulations in which too little happens to find anything.
#[test]
fn simulations_are_eventful() {
    let counts = (0..60).map(|seed| sim::run(seed, Some(Scenario::Storm), TraceDetail::Nothing).counts);
    let all = counts.fold(Counts::default(), Counts::plus);
    assert!(all.answered > 60 * 30 && all.unknown > 10, "{all:?}");
    assert!(all.crashes > 60 && all.records_lost > 30 && all.terms_served > 60 * 2, "{all:?}");
    assert!(all.early_rises > 20 && all.late_rises > 10, "{all:?}");
    assert!(all.early_answers > 30 && all.early_votes > 5, "{all:?}");
    assert!(all.exactly_fenced > 60 && all.leases_cleared > 20, "{all:?}");
    let calm = sim::run(0, Some(Scenario::Calm), TraceDetail::Nothing).counts;
    assert!(calm.crashes == 0 && calm.unknown == 0 && calm.answered == calm.operations, "{calm:?}");
}
