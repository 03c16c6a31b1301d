//! P99 (claims): keeps younger functions from changing what an older one has read, until that has had its turn.
//!
//! Claims only decide who goes first. Conditions still decide what is written, so a claim may end at any time.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::limits::CLAIM_TICKS_MAX;
use types::{KeyRange, ListedRange, Rank, Stamp, TransactionPart};

/// Beyond this, the youngest claims are dropped. Their functions claim again with their next run.
const CLAIMS_MAX: usize = 64;

/// The claims of one partition, the oldest first.
#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Claims(BTreeMap<(Stamp, u64), Claim>);

#[derive(Clone, Hash, Debug)]
struct Claim {
    keys: BTreeSet<Bytes>,
    ranges: Vec<KeyRange>,
    ticks_left: u32,
}

impl Claim {
    fn covers(&self, key: &Bytes) -> bool {
        self.keys.contains(key) || self.ranges.iter().any(|range| range.contains(key))
    }
}

fn place(rank: Rank) -> (Stamp, u64) {
    (rank.began, rank.number)
}

impl Claims {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A part has arrived. It replaces its function's earlier claim.
    pub(super) fn note(&mut self, part: &TransactionPart, ranges: &[ListedRange]) {
        self.end(part);
        let Some(rank) = part.rank.filter(|rank| rank.claim_ticks > 0 && !part.conditions.is_empty()) else { return };
        let claim = Claim {
            keys: part.conditions.iter().map(|(key, _)| key.clone()).collect(),
            ranges: ranges.iter().map(|listed| listed.range.clone()).collect(),
            ticks_left: rank.claim_ticks.min(CLAIM_TICKS_MAX),
        };
        self.0.insert(place(rank), claim);
        if self.0.len() > CLAIMS_MAX {
            self.0.pop_last();
        }
    }

    /// The part's function needs its claim no longer.
    pub(super) fn end(&mut self, part: &TransactionPart) {
        if let Some(rank) = part.rank {
            self.0.remove(&place(rank));
        }
    }

    /// Whether the part would write something that an older function has claimed.
    pub(super) fn are_in_the_way_of(&self, part: &TransactionPart) -> bool {
        let mut older = part.rank.into_iter().flat_map(|rank| self.0.range(..place(rank)));
        older.any(|(_, claim)| part.then.iter().any(|(_, step)| step.writes() && claim.covers(step.key())))
    }

    pub(super) fn tick(&mut self) {
        self.0.retain(|_, claim| {
            claim.ticks_left -= 1;
            claim.ticks_left > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Condition, Seq, TransactionOperation};

    fn part(began: u64, claim_ticks: u32, read: &'static str, written: &'static str) -> TransactionPart {
        TransactionPart {
            conditions: vec![(read.into(), Condition::Absent)],
            then: vec![(0, TransactionOperation::Delete { key: written.into() })],
            rank: Some(Rank { began: Stamp(began), number: 1, claim_ticks }),
            ..TransactionPart::default()
        }
    }

    /// Guards against two functions that hold each other up, and against a claim that concerns other writers.
    #[test]
    fn a_claim_holds_up_only_younger_functions_that_write_what_it_has_read() {
        let mut claims = Claims::default();
        claims.note(&part(5, 3, "a", "b"), &[ListedRange::new(KeyRange::of_prefix("r/".into()), Seq(1))]);
        let is_held_up = |began, written| claims.are_in_the_way_of(&part(began, 0, "a", written));
        assert!(is_held_up(6, "a") && is_held_up(6, "r/new"));
        assert!(!is_held_up(6, "b") && !is_held_up(5, "a") && !is_held_up(4, "a"));
        assert!(!claims.are_in_the_way_of(&TransactionPart { rank: None, ..part(6, 0, "a", "a") }));
    }

    /// Guards against keys that stay claimed for a client that has finished, or died.
    #[test]
    fn a_claim_ends_when_it_is_given_back_or_its_time_is_up() {
        let mut claims = Claims::default();
        claims.note(&part(5, 3, "a", "a"), &[]);
        claims.note(&part(5, 0, "a", "a"), &[]);
        assert!(claims.is_empty());
        claims.note(&part(5, u32::MAX, "a", "a"), &[]);
        (1..CLAIM_TICKS_MAX).for_each(|_| claims.tick());
        assert!(!claims.is_empty());
        claims.tick();
        assert!(claims.is_empty());
    }
}
