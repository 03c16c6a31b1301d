//! Combines all results of a run into one verdict.

use super::inject_faults::InjectedFaults;
use crate::load_meter::SecondSummary;
use crate::progress_display::ProgressDisplay;
use crate::workload::{WORKLOADS, Workload};
use check::report::{Verdict, WorkloadResult};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A workload without any operation during this many successive faults has stopped.
const IDLE_FAULTS_MAX: usize = 3;

/// Checks the history of each workload.
pub(super) async fn workloads(
    workloads: &[(usize, Arc<dyn Workload>)],
    display: &ProgressDisplay,
) -> Vec<WorkloadResult> {
    let mut results = Vec::new();
    for (which, workload) in workloads {
        let (name, judging) = (WORKLOADS[*which].0, workload.clone());
        // A panic ends the process, so there is always a result.
        let Ok(mut judged) = tokio::task::spawn_blocking(move || judging.verdict(name)).await else { continue };
        if judged.verdict == Verdict::Held && workload.effects() == 0 {
            judged.verdict = Verdict::LoadTooLow;
            judged.sentence = "no operation had an effect".to_owned();
        }
        display.say(&format!("checked {name}: {} operations", judged.operations));
        results.push(judged);
    }
    results
}

/// The throughput in the seconds without a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LoadFloor {
    wanted: u64,
    /// How many whole seconds there were without a fault.
    seconds: usize,
    /// The second with the lowest throughput, and the number of operations in it.
    least: Option<(usize, u64)>,
}

/// Examines the whole seconds in which the cluster was healthy, except for the first second of the run.
pub(super) fn floor(
    seconds: &[SecondSummary],
    injected: &InjectedFaults,
    load_ended: Duration,
    wanted: u64,
) -> LoadFloor {
    let quiet = |at: &usize| {
        let (from, to) = (Duration::from_secs(*at as u64), Duration::from_secs(*at as u64 + 1));
        to <= load_ended && injected.disturbed.iter().all(|(began, ended)| to <= *began || *ended <= from)
    };
    let quiet: Vec<usize> = (1..seconds.len()).filter(quiet).collect();
    let least = quiet.iter().map(|at| (*at, seconds[*at].done)).min_by_key(|(_, done)| *done);
    LoadFloor { wanted, seconds: quiet.len(), least }
}

impl LoadFloor {
    fn failure(&self) -> Option<String> {
        match self.least {
            None => Some("there was no whole second without a fault to measure the load; run longer".to_owned()),
            Some((at, done)) if done < self.wanted => {
                Some(format!("only {done} operations succeeded in second {at}, without any fault"))
            }
            Some(_) => None,
        }
    }
}

/// Finds a workload without operations during all faults of one kind, or during several successive faults. A single
/// fault may be too short for a slow workload.
fn untested(injected: &InjectedFaults) -> Option<String> {
    let mut asked: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut idle: BTreeMap<&str, usize> = BTreeMap::new();
    for span in &injected.spans {
        for (workload, operations) in &span.operations {
            *asked.entry((workload, &span.kind)).or_default() += operations.total();
            let idle = idle.entry(workload).or_default();
            *idle = if operations.total() == 0 { *idle + 1 } else { 0 };
            if *idle == IDLE_FAULTS_MAX {
                return Some(format!(
                    "{workload} did nothing during {IDLE_FAULTS_MAX} successive faults, the last one being {} of {}",
                    span.kind, span.target
                ));
            }
        }
    }
    let never = asked.into_iter().find(|(_, operations)| *operations == 0);
    never.map(|((workload, kind), _)| format!("{workload} did nothing during the fault {kind}"))
}

/// The most severe result decides.
pub(super) fn verdict(
    workloads: &[WorkloadResult],
    injected: &InjectedFaults,
    failure: Option<String>,
    floor: LoadFloor,
) -> (Verdict, String) {
    let first = |wanted| workloads.iter().find(|result| result.verdict == wanted);
    if let Some(violated) = first(Verdict::Violated) {
        return (Verdict::Violated, format!("{}: {}", violated.name, violated.sentence));
    }
    if let Some(failure) = failure {
        return (Verdict::Violated, failure);
    }
    if let Some(undecided) = first(Verdict::Undecided) {
        return (Verdict::Undecided, format!("{}: {}", undecided.name, undecided.sentence));
    }
    if let Some(missed) = injected.missed.first() {
        return (Verdict::FaultsDidNotLand, missed.clone());
    }
    if injected.spans.is_empty() && !injected.left_out.is_empty() {
        return (Verdict::FaultsDidNotLand, "there was no time for any fault; run longer".to_owned());
    }
    if let Some(idle) = first(Verdict::LoadTooLow) {
        return (Verdict::LoadTooLow, format!("{}: {}", idle.name, idle.sentence));
    }
    if let Some(sentence) = untested(injected) {
        return (Verdict::LoadTooLow, sentence);
    }
    if let Some(failure) = floor.failure() {
        return (Verdict::LoadTooLow, failure);
    }
    let operations: u64 = workloads.iter().map(|result| result.operations).sum();
    let (faults, least) = (counted(injected.spans.len(), "fault"), floor.least.map_or(0, |(_, done)| done));
    let mut sentence = format!(
        "{operations} operations during {faults} are consistent; at least {least} operations in each of {} without a fault",
        counted(floor.seconds, "second")
    );
    if !injected.left_out.is_empty() {
        sentence.push_str(&format!("; there was no time for {}", injected.left_out.join(", ")));
    }
    (Verdict::Held, sentence)
}

/// Formats a count like `1 fault` or `2 faults`.
pub(super) fn counted(count: usize, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use check::report::{FaultSpan, Operations};

    fn second(done: u64) -> SecondSummary {
        SecondSummary { done, ..SecondSummary::default() }
    }

    /// Guards against a good verdict although the load had stopped.
    #[test]
    fn every_second_without_a_fault_needs_enough_load() {
        let seconds = [second(0), second(100), second(3), second(90), second(0)];
        let disturbed = vec![(Duration::from_millis(2_100), Duration::from_millis(2_900))];
        let injected = InjectedFaults { disturbed, ..InjectedFaults::default() };
        let held = floor(&seconds, &injected, Duration::from_millis(4_500), 90);
        assert_eq!(held, LoadFloor { wanted: 90, seconds: 2, least: Some((3, 90)) });
        assert_eq!(verdict(&[], &injected, None, held).0, Verdict::Held);
        let low = floor(&seconds, &injected, Duration::from_millis(4_500), 91);
        assert_eq!(verdict(&[], &injected, None, low).0, Verdict::LoadTooLow);
        let none = floor(&seconds[..2], &injected, Duration::from_millis(1_500), 1);
        assert_eq!(verdict(&[], &injected, None, none).0, Verdict::LoadTooLow);
    }

    /// Guards against counting a fault as tested with a workload that was idle.
    #[test]
    fn a_workload_that_is_idle_during_a_fault_fails_the_run() {
        let did = |done| Operations { done, ..Operations::default() };
        let span = |kind: &str, locks| FaultSpan {
            kind: kind.to_owned(),
            target: "s1".to_owned(),
            began_ms: 0,
            ended_ms: 1,
            landed: Some("gone".to_owned()),
            recovery_ms: Some(1),
            operations: [("sets".to_owned(), did(3)), ("locks".to_owned(), did(locks))].into(),
        };
        let good = floor(&[second(0), second(9)], &InjectedFaults::default(), Duration::from_secs(2), 1);
        let of = |faults: &[(&str, u64)]| {
            let spans = faults.iter().map(|(kind, locks)| span(kind, *locks)).collect();
            verdict(&[], &InjectedFaults { spans, ..InjectedFaults::default() }, None, good)
        };
        assert_eq!(of(&[("kill", 0), ("cut", 1), ("kill", 1), ("cut", 0)]).0, Verdict::Held);
        let low = |sentence: &str| (Verdict::LoadTooLow, sentence.to_owned());
        assert_eq!(of(&[("cut", 1), ("kill", 0), ("cut", 1)]), low("locks did nothing during the fault kill"));
        let stands = [("kill", 1), ("cut", 1), ("kill", 0), ("cut", 0), ("kill", 0), ("kill", 1)];
        let sentence = "locks did nothing during 3 successive faults, the last one being kill of s1";
        assert_eq!(of(&stands), low(sentence));
    }

    /// Guards against a violation hidden behind a less severe result.
    #[test]
    fn the_most_severe_result_decides() {
        let result = |verdict| WorkloadResult {
            name: "w".into(),
            operations: 1,
            verdict,
            sentence: String::new(),
            violation: None,
        };
        let injected = InjectedFaults { missed: vec!["x".into()], ..InjectedFaults::default() };
        let good = floor(&[second(0), second(9)], &injected, Duration::from_secs(2), 1);
        let of = |results: &[WorkloadResult], failure: Option<&str>| {
            verdict(results, &injected, failure.map(str::to_owned), good).0
        };
        assert_eq!(of(&[result(Verdict::Held)], None), Verdict::FaultsDidNotLand);
        assert_eq!(of(&[result(Verdict::Undecided)], None), Verdict::Undecided);
        assert_eq!(of(&[result(Verdict::Undecided)], Some("it ended")), Verdict::Violated);
        assert_eq!(of(&[result(Verdict::Undecided), result(Verdict::Violated)], None), Verdict::Violated);
    }
}
