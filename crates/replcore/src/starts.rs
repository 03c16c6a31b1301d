//! P32 (stale copies): does this node's log contain everything that the node has confirmed to others?
//!
//! Other servers remember the newest [`LogMark`] that they have heard from a node. The node's present position is not enough
//! to judge such a mark: a copy that has run for a while has written other records in the places of the lost ones. So the
//! node remembers where its log ended each time it started.

use types::{Incarnation, LogMark};

/// Marks from before so many starts are compared with a later position, which may let a copy pass.
const STARTS_MAX: usize = 64;

/// The latest starts of one data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Starts {
    /// Where the log ended when each began, the oldest first.
    pub begun: Vec<LogMark>,
    /// An operator has accepted the loss of what earlier starts have confirmed.
    pub accepted_from: Incarnation,
}

impl Starts {
    /// A start begins with a log that ends at this mark.
    pub fn begin(&mut self, found: LogMark) {
        self.begun.pop_if(|last| last.position == found.position);
        self.begun.push(found);
        self.begun.drain(..self.begun.len().saturating_sub(STARTS_MAX));
    }

    /// Whether the log lacks something up to a mark that the node has confirmed. It is synced up to `position` now.
    pub fn lacks(&self, confirmed: LogMark, position: u64) -> bool {
        let next_start = self.begun.iter().find(|begun| begun.start > confirmed.start);
        confirmed.start >= self.accepted_from
            && confirmed.position > next_start.map_or(position, |begun| begun.position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(start: u64, position: u64) -> LogMark {
        LogMark { start: Incarnation(start), position }
    }

    #[test]
    fn a_copy_stays_stale_however_often_it_starts_and_whatever_it_writes() {
        let mut starts = Starts::default();
        starts.begin(mark(1, 0));
        // The copy was made at 10. The original went on to 20, and to 30 in its second start.
        for start in 2..200 {
            starts.begin(mark(start, 10));
            assert!(starts.lacks(mark(1, 20), 10) && starts.lacks(mark(2, 30), 10));
            assert!(!starts.lacks(mark(1, 10), 10));
        }
        starts.begin(mark(200, 50));
        assert!(starts.lacks(mark(1, 20), 60));
        assert!(!starts.lacks(mark(199, 50), 60) && !starts.lacks(mark(200, 60), 60));
    }

    #[test]
    fn an_operator_accepts_only_earlier_losses() {
        let starts = Starts { begun: vec![mark(5, 10), mark(6, 15)], accepted_from: Incarnation(5) };
        assert!(!starts.lacks(mark(4, 30), 15));
        assert!(starts.lacks(mark(5, 16), 15));
    }
}
