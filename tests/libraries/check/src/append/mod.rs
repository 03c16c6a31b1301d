//! Checks transactions that append to lists and read them, against strict serializability. The method is that of Elle
//! (Kingsbury and Alvaro, 2020), and the anomalies are named after Adya (1999).
//!
//! Elements are unique. So a list shows which transactions wrote it, and in which order. That and the times of calls
//! and answers say which transaction must come before which:
//!
//! * **ww**: if one element follows another in a list, its transaction comes later.
//! * **wr**: a transaction that read a list comes after the one that appended its last element.
//! * **rw**: a transaction that read a list comes before the one that appended the next element.
//! * **time**: a transaction that was called after another was answered comes after it.
//!
//! If these form a cycle, no order is possible. The kinds of edges in the cycle determine the name of the anomaly. Some
//! anomalies show without a graph and are checked first.
//!
//! A transaction with an unknown outcome counts as soon as any of its elements was read. Lists that were never read
//! prove nothing, so they are left out.

mod cycles;
mod graph;
mod lists;

use crate::Anomaly;

/// Checks that the transactions are strictly serializable, as far as the lists show it. Takes linear time if they are.
/// Returns at most a few dozen anomalies.
pub fn check(history: &[Transaction]) -> Vec<Anomaly<AnomalyKind>> {
    let mut anomalies = Vec::new();
    let lists = lists::Lists::new(history, &mut anomalies);
    // If the lists contradict each other, there is no order in which to look for cycles.
    let has_order =
        !anomalies.iter().any(|found| matches!(found.kind, AnomalyKind::IncompatibleOrder | AnomalyKind::Duplicate));
    if has_order {
        let graph = graph::Graph::new(history, &lists);
        cycles::find(history, &graph, &mut anomalies);
    }
    anomalies
}

mod history;
#[cfg(test)]
mod tests;

pub use history::{AnomalyKind, Step, Transaction};
