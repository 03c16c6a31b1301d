//! Puts most operations of a key in order before the search, by their versions.
//!
//! * Answers that name a version can only have happened in the order of the versions: each write comes before the reads
//!   that saw it, and these before the next write.
//! * If only one request wrote a value, and the value was read at a version, then the request wrote that version, even
//!   if it was never answered.
//! * The remaining unanswered requests had no visible effect. Two of them are equivalent if they request the same, or
//!   if they write values that were never read. Equivalent requests form a *class*, and only their number matters. So
//!   hundreds of them cost as little as a few.
//!
//! Answers that say that the key has no value name no version. The search finds their place.

use super::model::Register;
use super::{Action, Operation, Response};
use bytes::Bytes;
use rustc_hash::{FxHashMap, FxHashSet};
use std::collections::BTreeMap;
use types::{Condition, MutationKind};

/// An operation with a fixed place in the order.
pub(super) struct Placed {
    pub(super) index: usize,
    /// The version that it wrote or saw.
    pub(super) version: u64,
    /// Whether the request was never answered, and is only known from reads.
    pub(super) is_found_out: bool,
}

/// Equivalent unanswered requests.
pub(super) struct Class {
    /// One of them.
    pub(super) index: usize,
    /// The time of each call, in order.
    pub(super) called_at: Vec<u64>,
    pub(super) is_conditional: bool,
    /// Whether they write a value that was never read. The effect is the same for all such classes.
    is_unseen: bool,
}

/// The operations of a key, prepared for the search.
#[derive(Default)]
pub(super) struct VersionOrder {
    /// Operations with a known version, in their only possible order.
    pub(super) places: Vec<Placed>,
    /// For each position in `places`, and after the last: the first answer from there on, and its operation.
    pub(super) first_answer: Vec<(u64, usize)>,
    /// Answers that the key has no value, by call.
    pub(super) lookers: Vec<usize>,
    pub(super) classes: Vec<Class>,
    /// The write that represents all those whose value was never read.
    unseen: Option<usize>,
    /// Classes without a condition on a version or value.
    general: Vec<usize>,
    /// Classes with a condition on a version or value.
    by_version: BTreeMap<u64, Vec<usize>>,
    by_value: FxHashMap<Bytes, Vec<usize>>,
}

#[derive(PartialEq, Eq, Hash)]
enum Asks<'a> {
    Delete,
    Put(&'a Bytes),
    /// A write of a value that was never read.
    PutUnseen,
}

impl VersionOrder {
    pub(super) fn new(operations: &[&Operation]) -> VersionOrder {
        let found_out = found_out(operations);
        let mut order = VersionOrder::default();
        let mut open = Vec::new();
        for (index, operation) in operations.iter().enumerate() {
            let settled = match (&operation.response, found_out.get(&index)) {
                (Response::Written(outcome), _) => Some((outcome.version.0, false)),
                (Response::Found(record), _) => Some((record.seq.0, false)),
                (Response::ConditionFailed(Some(version)), _) => Some((version.0, false)),
                (Response::Unknown, Some(version)) => Some((*version, true)),
                (Response::Unknown, None) => None,
                // Transactions are searched by `multi_key`.
                (Response::Transacted(_), _) => continue,
                (Response::NotFound | Response::ConditionFailed(None), _) => {
                    order.lookers.push(index);
                    continue;
                }
            };
            match settled {
                Some((version, is_found_out)) => order.places.push(Placed { index, version, is_found_out }),
                None => open.push(index),
            }
        }
        order.lookers.sort_by_key(|index| operations[*index].called_at);
        let sees = |response: &Response| matches!(response, Response::Found(_) | Response::ConditionFailed(_));
        order.places.sort_by_key(|placed| {
            let operation = operations[placed.index];
            (placed.version, sees(&operation.response), operation.called_at, placed.index)
        });
        order.first_answer = vec![(u64::MAX, usize::MAX); order.places.len() + 1];
        for (at, placed) in order.places.iter().enumerate().rev() {
            let answer = operations[placed.index].answer().unwrap_or(u64::MAX);
            order.first_answer[at] = order.first_answer[at + 1].min((answer, placed.index));
        }
        order.sort_into_classes(operations, open);
        order
    }

    fn sort_into_classes(&mut self, operations: &[&Operation], mut open: Vec<usize>) {
        // Values that any answer or condition mentions.
        let mut seen: FxHashSet<&Bytes> = FxHashSet::default();
        for operation in operations {
            if let Response::Found(record) = &operation.response {
                seen.insert(&record.value);
            }
            if let Action::Mutate { condition: Condition::Value(value), .. } = &operation.action {
                seen.insert(value);
            }
        }
        open.sort_by_key(|index| operations[*index].called_at);
        let mut known: FxHashMap<(Asks<'_>, String), usize> = FxHashMap::default();
        for index in open {
            // A read without an answer proves nothing.
            let Action::Mutate { kind, condition } = &operations[index].action else { continue };
            let asks = match kind.value() {
                None => Asks::Delete,
                Some(value) if seen.contains(value) => Asks::Put(value),
                Some(_) => Asks::PutUnseen,
            };
            let class = *known.entry((asks, format!("{condition:?}"))).or_insert(self.classes.len());
            if class == self.classes.len() {
                match condition {
                    Condition::Version(version) => self.by_version.entry(version.0).or_default().push(class),
                    Condition::Value(value) => self.by_value.entry(value.clone()).or_default().push(class),
                    Condition::None | Condition::Absent | Condition::Present => self.general.push(class),
                }
                let is_conditional = *condition != Condition::None;
                let is_unseen = kind.value().is_some_and(|value| !seen.contains(value));
                if is_unseen {
                    self.unseen.get_or_insert(index);
                }
                self.classes.push(Class { index, called_at: Vec::new(), is_conditional, is_unseen });
            }
            self.classes[class].called_at.push(operations[index].called_at);
        }
        self.general.sort_by_key(|class| !self.classes[*class].is_conditional);
    }

    /// The state after one request of this class; `None` if it has no effect here.
    pub(super) fn after(&self, class: usize, register: Register, operations: &[&Operation]) -> Option<Register> {
        let class = &self.classes[class];
        let after = register.after(operations, class.index)?;
        Some(self.unseen.filter(|_| class.is_unseen).map_or(after, |index| after.written_by(index)))
    }

    /// The classes whose condition may hold in this state. Those that rarely fit come first.
    pub(super) fn classes_for(&self, register: &Register, operations: &[&Operation], at: usize) -> Vec<usize> {
        let mut classes = Vec::new();
        if let Some(value) = register.value(operations) {
            classes.extend(self.by_value.get(value).into_iter().flatten());
            let versions = register.versions();
            let last = self.places.get(at).map_or(u64::MAX, |next| next.version).min(*versions.end());
            if *versions.start() <= last {
                classes.extend(self.by_version.range(*versions.start()..=last).flat_map(|(_, classes)| classes));
            }
        }
        classes.extend(&self.general);
        classes
    }
}

/// Unanswered writes whose value was read, by index, with the version at which it was read. No other request may have
/// written the same value.
fn found_out(operations: &[&Operation]) -> FxHashMap<usize, u64> {
    let mut version_of: FxHashMap<&Bytes, u64> = FxHashMap::default();
    for operation in operations {
        if let (Action::Get, Response::Found(record)) = (&operation.action, &operation.response) {
            version_of.entry(&record.value).or_insert(record.seq.0);
        }
    }
    let mut writers: FxHashMap<&Bytes, (usize, usize)> = FxHashMap::default();
    for (index, operation) in operations.iter().enumerate() {
        if let (Action::Mutate { kind: MutationKind::Put(value), .. }, Response::Unknown | Response::Written(_)) =
            (&operation.action, &operation.response)
        {
            writers.entry(value).and_modify(|(_, count)| *count += 1).or_insert((index, 1));
        }
    }
    let only = writers
        .into_iter()
        .filter(|(_, (index, count))| *count == 1 && operations[*index].response == Response::Unknown);
    only.filter_map(|(value, (index, _))| Some((index, *version_of.get(value)?))).collect()
}
