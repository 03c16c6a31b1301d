//! Sets: at the end, every acknowledged element must be there, and no others than those that clients added.
//!
//! Earlier reads are not checked. An element that is there at the end was never lost.

use crate::report::ExcerptOperation;
use crate::{Anomaly, Outcome};
use bytes::Bytes;
use std::collections::BTreeMap;

/// An element added to a set. All times are microseconds of the same clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Add {
    pub client: u64,
    pub key: Bytes,
    /// If an element was added several times, one success is enough for it to be there.
    pub element: u64,
    pub called_at: u64,
    /// `None` if there was no answer.
    pub answered_at: Option<u64>,
    pub outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AnomalyKind {
    /// Acknowledged, but missing.
    Lost,
    /// There, although it was refused.
    NotDoneButThere,
    /// There, although no client added it.
    Invented,
    /// There more than once.
    Twice,
}

/// Compares the requests with the content of each set after all operations have ended. Returns at most one anomaly per
/// element.
pub fn check(history: &[Add], at_end: &BTreeMap<Bytes, Vec<u64>>) -> Vec<Anomaly<AnomalyKind>> {
    // By element: who added it, and how often it was found.
    let mut elements: BTreeMap<(&Bytes, u64), (Vec<&Add>, usize)> = BTreeMap::new();
    for add in history {
        elements.entry((&add.key, add.element)).or_default().0.push(add);
    }
    for (key, found) in at_end {
        for element in found {
            elements.entry((key, *element)).or_default().1 += 1;
        }
    }
    elements.into_iter().filter_map(|((key, element), (asked, there))| judge(key, element, &asked, there)).collect()
}

fn judge(key: &Bytes, element: u64, asked: &[&Add], there: usize) -> Option<Anomaly<AnomalyKind>> {
    let set = key.escape_ascii();
    let any = |outcome| asked.iter().any(|add| add.outcome == outcome);
    let (kind, sentence) = if there == 0 {
        any(Outcome::Done).then_some(())?;
        (AnomalyKind::Lost, format!("element {element} of set {set} was acknowledged, but is missing"))
    } else if asked.is_empty() {
        (AnomalyKind::Invented, format!("element {element} of set {set} is there, but no client added it"))
    } else if !any(Outcome::Done) && !any(Outcome::Unknown) {
        (AnomalyKind::NotDoneButThere, format!("element {element} of set {set} is there, although it was refused"))
    } else if there > 1 {
        (AnomalyKind::Twice, format!("element {element} of set {set} is there {there} times"))
    } else {
        return None;
    };
    Some(Anomaly::new(kind, sentence, asked.iter().map(|add| drawn(add))))
}

fn drawn(add: &Add) -> ExcerptOperation {
    ExcerptOperation {
        client: add.client,
        began_us: add.called_at,
        ended_us: add.answered_at,
        text: format!("add {} to {} → {}", add.element, add.key.escape_ascii(), add.outcome.word()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(element: u64, outcome: Outcome) -> Add {
        let answered_at = (outcome != Outcome::Unknown).then_some(element * 10 + 5);
        Add { client: 1, key: Bytes::from_static(b"s"), element, called_at: element * 10, answered_at, outcome }
    }

    fn kinds(history: &[Add], there: &[u64]) -> Vec<AnomalyKind> {
        let at_end = BTreeMap::from([(Bytes::from_static(b"s"), there.to_vec())]);
        check(history, &at_end).into_iter().map(|anomaly| anomaly.kind).collect()
    }

    /// Guards against unknown outcomes being treated as failures or successes.
    #[test]
    fn an_unknown_addition_may_or_may_not_be_there() {
        let history = [add(1, Outcome::Done), add(2, Outcome::NotDone), add(3, Outcome::Unknown)];
        assert_eq!(kinds(&history, &[1]), []);
        assert_eq!(kinds(&history, &[3, 1]), []);
        assert_eq!(kinds(&[add(1, Outcome::Unknown), add(1, Outcome::Done)], &[1]), []);
    }

    /// Guards against an anomaly being missed.
    #[test]
    fn each_anomaly_is_found() {
        let history = [add(1, Outcome::Done), add(2, Outcome::NotDone), add(3, Outcome::Unknown)];
        assert_eq!(kinds(&history, &[]), [AnomalyKind::Lost]);
        assert_eq!(kinds(&history, &[1, 2]), [AnomalyKind::NotDoneButThere]);
        assert_eq!(kinds(&history, &[1, 9]), [AnomalyKind::Invented]);
        assert_eq!(kinds(&history, &[1, 3, 3]), [AnomalyKind::Twice]);
        assert_eq!(kinds(&[add(1, Outcome::Done), add(1, Outcome::NotDone)], &[]), [AnomalyKind::Lost]);
        assert_eq!(check(&history, &BTreeMap::new()).len(), 1, "a set that is not there at all has lost everything");
    }

    /// Guards against an anomaly that does not name the element and its operations.
    #[test]
    fn an_anomaly_names_the_element_and_shows_its_operations() {
        let found = check(&[add(7, Outcome::Done)], &BTreeMap::new());
        assert_eq!(found[0].sentence, "element 7 of set s was acknowledged, but is missing");
        assert_eq!(found[0].excerpt.operations[0].text, "add 7 to s → done");
    }
}
