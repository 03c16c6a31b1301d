//! Long waits and their causes, as text and as a part of the page.
//!
//! One fault usually holds up many clients. Waits that overlap and have the same main cause share a row.

use super::text::{clock, duration, escaped};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A client has waited for more than three seconds. Times are milliseconds since the start of the run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Wait {
    /// A partition such as `p7`, `viewleaders`, or a workload with the partitions of its request: `bank (p1 p4)`.
    pub subject: String,
    pub began_ms: u64,
    pub waited_ms: u64,
    /// What kept the cluster from answering, by start time.
    pub causes: Vec<WaitCause>,
    /// The longest time for which the wait had no cause, if that is more than three seconds.
    pub unexplained_ms: Option<u64>,
    /// If the wait is unexplained: the faults, views, verdicts of `status` and lines of the servers' logs around it.
    pub evidence: Vec<String>,
}

/// The cause of a part of a wait.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitCause {
    pub what: String,
    pub began_ms: u64,
    pub ended_ms: u64,
}

impl WaitCause {
    fn lasted_ms(&self) -> u64 {
        self.ended_ms.saturating_sub(self.began_ms)
    }
}

impl Wait {
    /// The cause that has lasted longest. `None` if the wait is unexplained.
    fn main_cause(&self) -> Option<&str> {
        let longest = self.causes.iter().max_by_key(|cause| cause.lasted_ms());
        longest.filter(|_| self.unexplained_ms.is_none()).map(|cause| cause.what.as_str())
    }
}

struct Row<'a> {
    subjects: BTreeSet<&'a str>,
    /// The wait with the longest unexplained time, or else the longest wait.
    worst: &'a Wait,
}

impl Row<'_> {
    fn subjects(&self) -> String {
        let mut subjects = Vec::from_iter(self.subjects.iter().copied());
        // So p9 comes before p10.
        subjects.sort_by_key(|subject| subject.len());
        subjects.join(" ")
    }

    /// One line for the unexplained time, and one for each cause.
    fn causes(&self) -> Vec<String> {
        let unexplained = self.worst.unexplained_ms.map(|ms| format!("UNEXPLAINED for {}", milliseconds(ms)));
        let causes = self.worst.causes.iter().map(|it| format!("for {}, {}", milliseconds(it.lasted_ms()), it.what));
        unexplained.into_iter().chain(causes).collect()
    }
}

fn rows(waits: &[Wait]) -> Vec<Row<'_>> {
    let mut rows: Vec<Row<'_>> = Vec::new();
    for wait in waits {
        let fits = |row: &&mut Row<'_>| {
            let overlaps = wait.began_ms < row.worst.began_ms.saturating_add(row.worst.waited_ms);
            overlaps && row.worst.main_cause() == wait.main_cause()
        };
        match rows.iter_mut().rfind(fits) {
            Some(row) => {
                row.subjects.insert(&wait.subject);
                row.worst = std::cmp::max_by_key(row.worst, wait, |it| (it.unexplained_ms, it.waited_ms));
            }
            None => rows.push(Row { subjects: [wait.subject.as_str()].into(), worst: wait }),
        }
    }
    rows
}

fn milliseconds(ms: u64) -> String {
    duration(ms.saturating_mul(1000))
}

fn summary(waits: &[Wait]) -> String {
    let Some(longest_ms) = waits.iter().map(|wait| wait.waited_ms).max() else {
        return "No client waited for more than 3 s.".to_owned();
    };
    let unexplained = waits.iter().filter(|wait| wait.unexplained_ms.is_some()).count();
    format!(
        "Waits of more than 3 s: {}. Unexplained: {unexplained}. The longest: {}.",
        waits.len(),
        milliseconds(longest_ms)
    )
}

/// The long waits for a terminal, with the evidence for those that are unexplained.
pub fn wait_list(waits: &[Wait]) -> String {
    let mut text = format!("  {}\n", summary(waits));
    for row in rows(waits) {
        let Wait { began_ms, waited_ms, evidence, .. } = row.worst;
        text += &format!("  at {}, up to {}: {}\n", clock(began_ms / 1000), milliseconds(*waited_ms), row.subjects());
        text.extend(row.causes().iter().map(|cause| format!("      {cause}\n")));
        text.extend(evidence.iter().map(|line| format!("        {line}\n")));
    }
    text
}

/// The same for the page.
pub(super) fn section(waits: &[Wait]) -> String {
    let mut page = format!("<section>\n<h2>Long waits, and their causes</h2>\n<p>{}</p>\n", summary(waits));
    if waits.is_empty() {
        return page + "</section>\n";
    }
    page += "<table>\n<thead><tr><th scope=\"col\">at</th><th scope=\"col\" class=\"number\">up to</th>\
             <th scope=\"col\">clients of</th><th scope=\"col\">cause</th></tr></thead>\n<tbody>\n";
    for row in rows(waits) {
        let Wait { began_ms, waited_ms, evidence, unexplained_ms, .. } = row.worst;
        let mut cause = row.causes().iter().map(|cause| escaped(cause)).collect::<Vec<_>>().join("<br>");
        if !evidence.is_empty() {
            cause +=
                &format!("<details><summary>Evidence</summary><pre>{}</pre></details>", escaped(&evidence.join("\n")));
        }
        page += &format!(
            "<tr><th scope=\"row\">{}</th><td class=\"number{}\">{}</td><td>{}</td><td>{cause}</td></tr>\n",
            clock(began_ms / 1000),
            if unexplained_ms.is_some() { " doubt" } else { "" },
            milliseconds(*waited_ms),
            escaped(&row.subjects())
        );
    }
    page + "</tbody>\n</table>\n</section>\n"
}
