//! Where pages need not read the state, because committed entries have deleted or replaced all that it has there.
//!
//! The state lags behind by seconds, so the head of a busy queue consists of thousands of finished jobs. A page that has read past
//! them leaves a note, and the next page of the same range begins behind them:
//!
//! ```text
//! state     ░░░░░░░░░░░░░░░░░░░░░░░░░░████████████████      ░ deleted in the overlay
//!           ├──────── gap ──────────┤▲ the next page reads from here
//! ```
//!
//! A gap holds for one content of the state. Records that were written since are in the overlay, where a page looks anyway.

use bytes::Bytes;
use std::collections::VecDeque;
use types::{RangeQuery, Seq};

/// The oldest gap makes room for a new one.
const GAPS_MAX: usize = 64;

#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Gaps {
    /// The last entry of the state that they are about.
    applied: Seq,
    /// A query, and the last name of the gap with which its range begins.
    gaps: VecDeque<(RangeQuery, Bytes)>,
}

fn begin_alike(one: &RangeQuery, other: &RangeQuery) -> bool {
    (one.kind, &one.range, one.descending) == (other.kind, &other.range, other.descending)
}

impl Gaps {
    /// The state's last entry, and the last name of the gap with which the query's range begins in that state.
    pub(super) fn of(&self, query: &RangeQuery) -> Option<(Seq, &Bytes)> {
        self.gaps.iter().find(|(known, _)| begin_alike(known, query)).map(|(_, last)| (self.applied, last))
    }

    /// The state has reached this entry.
    pub(super) fn on_state(&mut self, applied: Seq) {
        if applied > self.applied {
            *self = Gaps { applied, gaps: VecDeque::new() };
        }
    }

    /// Up to `last`, the query has found nothing current in the state as of `applied`.
    pub(super) fn note(&mut self, applied: Seq, query: &RangeQuery, last: &Bytes) {
        if applied == self.applied {
            self.gaps.retain(|(known, _)| !begin_alike(known, query));
            if self.gaps.len() == GAPS_MAX {
                self.gaps.pop_front();
            }
            // A copy: the name may share the memory of a whole page.
            self.gaps.push_back((query.clone(), Bytes::copy_from_slice(last)));
        }
    }
}
