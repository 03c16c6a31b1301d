//! The progress of moves since `rebalance status --watch` was started.

use crate::terminal::output;
use client::Moves;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use types::NodeId;

/// The rate is an average over this many readings.
const RATE_READINGS: usize = 10;

/// Measures progress. The total is the most that was ever left to do, so it grows if more moves are added.
#[derive(Debug, Default)]
pub(super) struct ProgressMeter {
    partitions_max: usize,
    bytes_max: u64,
    /// What each node had sent at the last reading.
    filled: BTreeMap<NodeId, u64>,
    sent_bytes: u64,
    /// The time of each reading, and how much had been sent by then.
    readings: VecDeque<(Duration, u64)>,
}

/// The progress at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Progress {
    pub(super) partitions_done: usize,
    pub(super) partitions: usize,
    pub(super) bytes_done: u64,
    pub(super) bytes: u64,
    pub(super) bytes_per_second: u64,
    /// `None` until something was sent.
    pub(super) time_left: Option<Duration>,
}

/// How many replicas still have to move.
pub(crate) fn replicas_left(moves: &Moves) -> usize {
    moves.underway.len() + moves.planned.len()
}

/// How many bytes still have to be copied.
pub(super) fn bytes_left(moves: &Moves) -> u64 {
    let to_copy = moves.underway.iter().filter(|moving| moving.filling).chain(&moves.planned);
    to_copy.filter(|moving| moving.joins.is_some()).map(|moving| moving.bytes).sum()
}

impl ProgressMeter {
    /// `at` is the time since the command was started.
    pub(super) fn read(&mut self, at: Duration, moves: &Moves) -> Progress {
        for node in &moves.nodes {
            // What was sent before the first reading does not count. A node that restarted counts from 0.
            let before = self.filled.insert(node.node, node.filled_bytes).unwrap_or(node.filled_bytes);
            self.sent_bytes += node.filled_bytes.checked_sub(before).unwrap_or(node.filled_bytes);
        }
        self.readings.push_back((at, self.sent_bytes));
        if self.readings.len() > RATE_READINGS {
            self.readings.pop_front();
        }
        let (partitions_left, bytes_left) = (replicas_left(moves), bytes_left(moves));
        self.partitions_max = self.partitions_max.max(partitions_left);
        self.bytes_max = self.bytes_max.max(bytes_left);
        let bytes_per_second = self.bytes_per_second();
        let left_ms = bytes_left.saturating_mul(1000).checked_div(bytes_per_second);
        Progress {
            partitions_done: self.partitions_max - partitions_left,
            partitions: self.partitions_max,
            bytes_done: self.bytes_max - bytes_left,
            bytes: self.bytes_max,
            bytes_per_second,
            time_left: left_ms.map(Duration::from_millis),
        }
    }

    fn bytes_per_second(&self) -> u64 {
        let (Some((from, before)), Some((to, now))) = (self.readings.front(), self.readings.back()) else { return 0 };
        let elapsed_ms = to.saturating_sub(*from).as_millis() as u64;
        (now - before).saturating_mul(1000).checked_div(elapsed_ms).unwrap_or(0)
    }
}

impl Progress {
    pub(super) fn text(&self) -> String {
        let left = self.time_left.map_or_else(String::new, |left| format!("  {} left", output::whole_seconds(left)));
        format!(
            "{} of {}  {} of {} partitions  {}/s{left}",
            output::bytes(self.bytes_done),
            output::bytes(self.bytes),
            self.partitions_done,
            self.partitions,
            output::bytes(self.bytes_per_second),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::moving;
    use super::*;
    use client::NodeMoves;

    fn moves(planned: u32, filled: u64) -> Moves {
        Moves {
            planned: (0..planned).map(|p| moving(p, 4, 1, 1, 10 << 20)).collect(),
            nodes: vec![NodeMoves { node: NodeId(1), filled_bytes: filled, surplus: Some(0) }],
            ..Moves::default()
        }
    }

    /// Guards against a rate that includes what was sent before the command started.
    #[test]
    fn progress_counts_from_the_first_reading() {
        let mut meter = ProgressMeter::default();
        let first = meter.read(Duration::ZERO, &moves(4, 1 << 40));
        assert_eq!((first.partitions_done, first.partitions, first.bytes_per_second, first.time_left), (0, 4, 0, None));
        let second = meter.read(Duration::from_secs(2), &moves(3, (1 << 40) + (10 << 20)));
        assert_eq!(second.text(), "10.0 MiB of 40.0 MiB  1 of 4 partitions  5.0 MiB/s  6s left");
        let more = meter.read(Duration::from_secs(3), &moves(7, (1 << 40) + (10 << 20)));
        assert_eq!((more.partitions_done, more.partitions), (0, 7));
    }

    #[test]
    fn a_restarted_node_does_not_disturb_the_rate() {
        let mut meter = ProgressMeter::default();
        meter.read(Duration::ZERO, &moves(4, 50 << 20));
        let reading = meter.read(Duration::from_secs(1), &moves(4, 2 << 20));
        assert_eq!(reading.bytes_per_second, 2 << 20);
    }
}
