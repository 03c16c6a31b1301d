//! The crash matrix: kills a process right before and right after every kind of output, in every role that can make it.
//!
//! After the crash the simulation continues as usual, so everything must still hold. A point that no seed reaches
//! counts as a failure.
//!
//! Until the process dies, a run with a trap is the same as a run without one. So each seed first runs once without a
//! trap, which shows the points that it reaches.

use crate::crash_trap::{CrashPoint, CrashTrap, Moment, Output, RoleName};
use crate::world::run_trapped;
use crate::{Scenario, TraceDetail, Violation};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use Output::{Sends, Tells, Writes};
use RoleName::{Follower, None as Nothing, OutOfService, Serving, Starting, TakingOver};

/// The outputs, and the roles in which replicas make them. A test checks that no common one is missing.
const OUTPUTS: &[(Output, &[RoleName])] = &[
    (Writes("append"), &[Follower, TakingOver, Starting, Serving]),
    (Writes("meta"), &[Nothing, OutOfService, Follower, TakingOver, Starting, Serving]),
    (Writes("promise"), &[Nothing, Follower, TakingOver]),
    (Writes("reset"), &[Nothing, Follower]),
    (Sends("chunk"), &[Starting, Serving]),
    (Sends("chunk-taken"), &[Follower]),
    (Sends("confirm"), &[Serving]),
    (Sends("confirmed"), &[Follower]),
    (Sends("stale-term"), &[Follower, TakingOver, Starting, Serving]),
    (Sends("fetch"), &[TakingOver]),
    (Sends("fetched"), &[Follower]),
    (Sends("mismatch"), &[Follower, TakingOver]),
    (Sends("not-member"), &[Nothing]),
    (Sends("append"), &[Starting, Serving]),
    (Sends("appended"), &[OutOfService, Follower, TakingOver, Starting]),
    (Sends("early"), &[Serving]),
    (Sends("seal"), &[TakingOver]),
    (Sends("sealed"), &[Follower, TakingOver, Starting]),
    (Tells("abort"), &[Serving]),
    (Tells("ask"), &[Serving]),
    (Tells("commit"), &[Serving]),
    (Tells("done"), &[Serving]),
    (Tells("fenced"), &[Serving]),
    (Tells("no"), &[Serving]),
    (Tells("prepare"), &[Serving]),
    (Tells("yes"), &[Serving, Follower]),
];

/// How many seeds to try until each point was reached often enough.
const SEEDS_MAX: u64 = 3_000;
/// How many seeds to look at before running the points that they reach.
const BATCH: u64 = 30;

/// The result of the matrix.
#[derive(Clone, Debug)]
pub struct MatrixReport {
    /// How many seeds each point should have.
    seeds: usize,
    points: BTreeMap<CrashPoint, Vec<(u64, Option<Violation>)>>,
    /// Outputs that occurred and are missing in [`OUTPUTS`].
    unlisted: BTreeSet<Output>,
}

fn points() -> impl Iterator<Item = CrashPoint> {
    let roles = OUTPUTS.iter().flat_map(|(output, roles)| roles.iter().map(|role| (*output, *role)));
    roles.flat_map(|(output, role)| [Moment::Before, Moment::After].map(|moment| CrashPoint { output, role, moment }))
}

/// The scenario that reaches the point soonest.
fn scenario(point: CrashPoint) -> Scenario {
    match (point.output, point.role) {
        (_, OutOfService) => Scenario::Damage,
        _ => Scenario::Storm,
    }
}

/// How often to pass the point first. Later occurrences find the cluster busier.
fn passes(seed: u64) -> u64 {
    if seed % 4 == 3 { 4 } else { 0 }
}

/// Crashes a node at every point, each with so many seeds.
pub fn run(seeds: usize, threads: u64) -> MatrixReport {
    let mut points: BTreeMap<_, Vec<_>> = points().map(|point| (point, Vec::new())).collect();
    let mut unlisted = BTreeSet::new();
    for first in (0..SEEDS_MAX).step_by(BATCH as usize) {
        let is_open = |point: &CrashPoint| points[point].len() < seeds;
        let open: Vec<CrashPoint> = points.keys().copied().filter(is_open).collect();
        let scenarios = [Scenario::Storm, Scenario::Damage];
        let wanted = scenarios.into_iter().filter(|wanted| open.iter().any(|point| scenario(*point) == *wanted));
        let looks: Vec<_> = wanted.flat_map(|wanted| (first..first + BATCH).map(move |seed| (wanted, seed))).collect();
        if looks.is_empty() {
            break;
        }
        let reached = in_parallel(&looks, threads, |(scenario, seed)| {
            run_trapped(*seed, Some(*scenario), TraceDetail::Nothing, CrashTrap::default()).1.outputs
        });
        let mut crashes = Vec::new();
        for point in open {
            let reaches = |((of, seed), outputs): &(&(Scenario, u64), &BTreeMap<_, u64>)| {
                *of == scenario(point) && outputs.get(&(point.output, point.role)) > Some(&passes(*seed))
            };
            let found = looks.iter().zip(&reached).filter(reaches).map(|((_, seed), _)| (point, *seed));
            crashes.extend(found.take(seeds - points[&point].len()));
        }
        let results = in_parallel(&crashes, threads, |(point, seed)| {
            let trap = CrashTrap::new(*point, passes(*seed));
            let (report, trap) = run_trapped(*seed, Some(scenario(*point)), TraceDetail::Nothing, trap);
            assert!(trap.has_triggered(), "seed {seed} reached {point:?} without the trap, but not with it");
            report.violation
        });
        for ((point, seed), violation) in crashes.into_iter().zip(results) {
            points.entry(point).or_default().push((seed, violation));
        }
        let outputs = reached.iter().flat_map(BTreeMap::keys).map(|(output, _)| *output);
        unlisted.extend(outputs.filter(|output| !OUTPUTS.iter().any(|(listed, _)| listed == output)));
    }
    MatrixReport { seeds, points, unlisted }
}

impl MatrixReport {
    /// Whether enough seeds reached every point, without a violation.
    pub fn holds(&self) -> bool {
        self.unlisted.is_empty() && self.points.values().all(|results| self.point_holds(results))
    }

    fn point_holds(&self, results: &[(u64, Option<Violation>)]) -> bool {
        results.len() == self.seeds && results.iter().all(|(_, violation)| violation.is_none())
    }
}

/// One line for each output and role.
impl fmt::Display for MatrixReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<20} {:<14} {:>12} {:>12}", "output", "role", "crash before", "crash after")?;
        for (output, roles) in OUTPUTS {
            for role in *roles {
                let [before, after] = [Moment::Before, Moment::After].map(|moment| {
                    let results = &self.points[&CrashPoint { output: *output, role: *role, moment }];
                    match results.iter().any(|(_, violation)| violation.is_some()) {
                        true => "FAILED",
                        false if results.len() < self.seeds => "not reached",
                        false => "held",
                    }
                });
                let (output, role) = (output.to_string(), format!("{role:?}"));
                writeln!(f, "{output:<20} {role:<14} {before:>12} {after:>12}")?;
            }
        }
        for (point, results) in &self.points {
            for (seed, violation) in results {
                if let Some(violation) = violation {
                    writeln!(f, "{point:?}, seed {seed}: violated {violation}")?;
                }
            }
        }
        for output in &self.unlisted {
            writeln!(f, "add this output to the matrix: {output}")?;
        }
        let held = self.points.values().filter(|results| self.point_holds(results)).count();
        writeln!(f, "{held} of {} crash points held; seeds for each: {}", self.points.len(), self.seeds)
    }
}

/// Calls `work` for each item. The results are in the order of the items.
fn in_parallel<T: Sync, R: Send>(items: &[T], threads: u64, work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(number) else { return };
                    let result = work(item);
                    results.lock().push((number, result));
                }
            });
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}
