//! P79 (far nodes): how far the storage nodes are from each other.

use super::checks::{Check, note};
use std::collections::BTreeMap;
use std::time::Duration;
use types::NodeId;

/// A line is worth a remark if it takes this many times as long as the shortest one, and at least [`LONG_MIN`].
const LONG_TIMES: u32 = 3;
const LONG_MIN: Duration = Duration::from_millis(20);
const REMARKS_MAX: usize = 5;

/// A long line may be intended, so it is never wrong.
pub(super) fn check(round_trips: &BTreeMap<(NodeId, NodeId), Duration>) -> Check {
    let mut lines: Vec<_> = round_trips.iter().map(|(ends, time)| (*time, *ends)).collect();
    lines.sort_unstable();
    let describe = |(time, (a, b)): &(Duration, (NodeId, NodeId))| {
        format!("{:.1} ms between {a} and {b}", time.as_secs_f64() * 1000.0)
    };
    let summary = match &lines[..] {
        [] => "none measured so far".to_owned(),
        [only] => describe(only),
        [shortest, .., longest] => format!("from {} to {}", describe(shortest), describe(longest)),
    };
    let long_min = lines.first().map_or(LONG_MIN, |(shortest, _)| LONG_MIN.max(*shortest * LONG_TIMES));
    let long = lines.iter().rev().filter(|(time, _)| *time >= long_min).take(REMARKS_MAX);
    let remark = |line| {
        let advice = "unless they are meant to be far apart, check the network between them";
        note(format!("a round trip takes {}", describe(line)), advice)
    };
    Check { name: "round-trips", summary, findings: long.map(remark).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a slow line without a name, and against remarks about sites that are all equally far apart.
    #[test]
    fn only_a_line_that_stands_out_gets_a_remark() {
        let of = |times_ms: [u64; 3]| {
            let ends = [(1, 2), (1, 3), (2, 3)].map(|(a, b)| (NodeId(a), NodeId(b)));
            check(&ends.into_iter().zip(times_ms.map(Duration::from_millis)).collect())
        };
        let slow = of([2, 104, 3]);
        assert_eq!(slow.summary, "from 2.0 ms between n1 and n2 to 104.0 ms between n1 and n3");
        let remarks: Vec<_> = slow.findings.iter().map(|finding| &finding.what).collect();
        assert_eq!(remarks, ["a round trip takes 104.0 ms between n1 and n3"]);
        assert!(slow.is_passed() && of([40, 60, 80]).findings.is_empty() && of([1, 1, 9]).findings.is_empty());
    }
}
