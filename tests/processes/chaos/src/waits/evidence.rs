//! Collects what is needed to debug an unexplained wait.

use super::facts::{Facts, Members};
use super::long_wait::{LongWait, Subject};
use super::needs::Needs;
use std::time::{Duration, Instant, SystemTime};

/// The evidence begins this long before the wait.
const LEAD_TIME: Duration = Duration::from_secs(1);
/// So many of a server's first lines are shown, and as many of its last ones.
const LINES_AT_EACH_END: usize = 5;
const LINE_CHARACTERS_MAX: usize = 300;
/// The replicas are shown for at most so many partitions of a request.
const PLACEMENTS_MAX: usize = 12;

/// The lines of each server's log, with their times.
pub(super) struct Logs(Vec<Vec<(Instant, String)>>);

impl Logs {
    /// A log that can't be read counts as empty.
    pub(super) fn read(facts: &Facts) -> Logs {
        let (now, wall_clock) = (Instant::now(), SystemTime::now());
        let timed = |line: &str| {
            let written = humantime::parse_rfc3339(line.split(' ').next()?).ok()?;
            let time = now.checked_sub(wall_clock.duration_since(written).unwrap_or_default())?;
            Some((time, line.chars().take(LINE_CHARACTERS_MAX).collect()))
        };
        let logs = facts.servers.iter().map(|server| std::fs::read(&server.log).unwrap_or_default());
        Logs(logs.map(|log| String::from_utf8_lossy(&log).lines().filter_map(timed).collect()).collect())
    }
}

/// One line for each event around the wait, in their order. Times count from `zero`.
pub(super) fn collect(facts: &Facts, logs: &Logs, wait: &LongWait, zero: Instant) -> Vec<String> {
    let (from, to) = (wait.began.checked_sub(LEAD_TIME).unwrap_or(wait.began), wait.ended);
    let (request, partitions) = match &wait.subject {
        Subject::Partition(partition, key) => (format!("a write of {key} in {partition}"), vec![*partition]),
        Subject::Viewleaders => ("the grant of a lease".to_owned(), Vec::new()),
        Subject::Workload { needs, .. } => (
            format!("a request of the workload {}", wait.subject.name()),
            needs.partitions.union(&needs.of_lock_holders).copied().collect(),
        ),
    };
    let mut events =
        vec![(wait.began, format!("client: begins {request}")), (to, "client: waits no longer".to_owned())];
    for (time, now) in facts.conditions.during(from, to) {
        let servers: Members =
            (0..facts.servers.len()).filter(|slot| facts.servers[*slot].log.exists()).map(Some).collect();
        let troubles = Some(facts.troubles(now, &servers)).filter(|troubles| !troubles.is_empty());
        events.push((*time, format!("harness: {}", troubles.as_deref().unwrap_or("no fault"))));
    }
    events.extend(facts.verdicts.during(from, to).iter().map(|(time, said)| (*time, format!("status: {said}"))));
    if let Subject::Workload { needs: Needs { front: Some(front), .. }, .. } = &wait.subject {
        let states = front.during(from, to).iter();
        events.extend(states.map(|(time, state)| (*time, format!("harness: {}", state.describe()))));
    }
    for partition in partitions.iter().take(PLACEMENTS_MAX) {
        let placements = facts.placements.during(from, to).iter();
        let mut placements: Vec<_> =
            placements.filter_map(|(time, all)| Some((*time, all.get(partition.0 as usize)?))).collect();
        placements.dedup_by_key(|(_, placement)| *placement);
        for (time, it) in placements {
            let prior =
                if it.prior.is_empty() { String::new() } else { format!(", before on {}", facts.names(&it.prior)) };
            events.push((time, format!("view: {partition} is in {} on {}{prior}", it.term, facts.names(&it.replicas))));
        }
    }
    let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
    for (server, log) in facts.servers.iter().zip(&logs.0) {
        let is_wanted = |(time, line): &&(Instant, String)| (from..=to).contains(time) && concerns(line, &partitions);
        let mut lines: Vec<_> = log.iter().filter(is_wanted).collect();
        if lines.len() > 2 * LINES_AT_EACH_END {
            let left_out = LINES_AT_EACH_END..lines.len() - LINES_AT_EACH_END;
            events.push((lines[left_out.start].0, format!("{}: ({} lines are left out)", server.name, left_out.len())));
            lines.drain(left_out);
        }
        events.extend(lines.into_iter().map(|(time, line)| (*time, format!("{}: {line}", server.name))));
    }
    events.sort_by_key(|(time, _)| *time);
    let line =
        |(time, what): (Instant, String)| format!("{:.2} s {what}", time.saturating_duration_since(zero).as_secs_f64());
    events.into_iter().map(line).collect()
}

/// Whether a line of a log may concern the partitions: it names one of them, or no partition at all.
fn concerns(line: &str, partitions: &[String]) -> bool {
    let named = line.split_once("partition=").and_then(|(_, rest)| rest.split(' ').next());
    partitions.is_empty() || named.is_none_or(|named| partitions.iter().any(|partition| partition == named))
}
