//! The result of a run: as data, as JSON, and as a web page.

mod charts;
mod matrix;
mod page;
mod picture;
mod text;
mod waits;

pub use matrix::table;
pub use page::html;
pub use waits::{Wait, WaitCause, wait_list};

use crate::Anomaly;
pub use crate::anomaly::{Excerpt, ExcerptOperation};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    pub verdict: Verdict,
    /// The result in one line.
    pub sentence: String,
    pub seed: u64,
    /// The command that repeats the run.
    pub command: String,
    /// The start time in RFC 3339.
    pub began: String,
    pub seconds: u64,
    /// The number of storage nodes.
    pub nodes: u32,
    /// The number of viewleaders.
    pub viewleaders: u32,
    /// By start time.
    pub faults: Vec<FaultSpan>,
    /// Each wait of more than three seconds, by start time.
    #[serde(default)]
    pub waits: Vec<Wait>,
    /// One entry per second.
    pub timeline: Vec<Second>,
    pub workloads: Vec<WorkloadResult>,
}

/// The result of a run or of one of its workloads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Everything was correct.
    Held,
    /// Something was wrong.
    Violated,
    /// A checker reached its limit. This counts as a failure.
    Undecided,
    /// A fault had no effect, so the run proves nothing. This counts as a failure.
    FaultsDidNotLand,
    /// There were too few operations to prove anything. This counts as a failure.
    LoadTooLow,
}

/// One fault. All times are milliseconds since the start of the run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FaultSpan {
    /// For example `kill`, `pause` or `cut`.
    pub kind: String,
    /// For example `node 3` or `node 1 -> node 4`.
    pub target: String,
    pub began_ms: u64,
    pub ended_ms: u64,
    /// How we know that it really broke something; `None` if we don't.
    pub landed: Option<String>,
    /// The time from its start until every partition was served again; `None` if that did not happen.
    pub recovery_ms: Option<u64>,
    /// By workload: the operations in progress during the fault.
    #[serde(default)]
    pub operations: BTreeMap<String, Operations>,
}

/// Numbers of operations, by outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Operations {
    pub done: u64,
    pub not_done: u64,
    pub unknown: u64,
}

impl Operations {
    pub fn total(self) -> u64 {
        self.done + self.not_done + self.unknown
    }
}

/// One second of the run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Second {
    /// Seconds since the start of the run.
    pub at_s: u32,
    /// Operations that took effect.
    pub done: u64,
    /// Operations that had no effect.
    pub not_done: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// Median latency in microseconds.
    pub p50_us: u64,
    /// 99th percentile of the latency in microseconds.
    pub p99_us: u64,
    /// Highest latency in microseconds.
    pub max_us: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WorkloadResult {
    /// For example `registers` or `sets`.
    pub name: String,
    /// The number of operations in its history.
    pub operations: u64,
    pub verdict: Verdict,
    /// The result in one line.
    pub sentence: String,
    /// The smallest part of the history that shows the violation.
    pub violation: Option<Excerpt>,
}

/// The text is not a report in JSON.
#[derive(Debug, thiserror::Error)]
#[error("not the report of a run: {0}; expected the report.json that a run has written")]
pub struct NotAReport(#[from] serde_json::Error);

impl Report {
    /// The report as indented JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string_pretty(self).expect("strings and numbers can always be written as JSON")
    }

    /// Reads what [`Report::to_json`] wrote.
    ///
    /// # Errors
    /// If the text is not a report.
    pub fn from_json(text: &str) -> Result<Report, NotAReport> {
        Ok(serde_json::from_str(text)?)
    }
}

impl WorkloadResult {
    /// The result for a workload with these anomalies. Its line describes the first one.
    pub fn judged<K>(name: &str, operations: u64, anomalies: &[Anomaly<K>]) -> WorkloadResult {
        let (verdict, sentence, violation) = match anomalies {
            [] => (Verdict::Held, format!("all {} operations are correct", text::grouped(operations)), None),
            [only] => (Verdict::Violated, only.sentence.clone(), Some(only.excerpt.clone())),
            [first, rest @ ..] => {
                let sentence = format!("{} (and {} more)", first.sentence, rest.len());
                (Verdict::Violated, sentence, Some(first.excerpt.clone()))
            }
        };
        WorkloadResult { name: name.to_owned(), operations, verdict, sentence, violation }
    }
}
