//! The values that something has had during a run.

use std::time::Instant;

/// Each value with the time from which it held, the oldest first.
#[derive(Clone, Debug)]
pub(crate) struct History<T>(Vec<(Instant, T)>);

impl<T> Default for History<T> {
    fn default() -> History<T> {
        History(Vec::new())
    }
}

impl<T: PartialEq> History<T> {
    /// Notes the value from `now` on, unless it is the same as before.
    pub(crate) fn note(&mut self, now: Instant, value: T) {
        if self.last() != Some(&value) {
            self.0.push((now, value));
        }
    }

    pub(crate) fn last(&self) -> Option<&T> {
        self.0.last().map(|(_, value)| value)
    }

    /// The value at this time. Before the first value, that is the first one.
    pub(crate) fn at(&self, time: Instant) -> Option<&T> {
        self.during(time, time).last().map(|(_, value)| value)
    }

    /// A copy without the values that had ended before `from`.
    pub(crate) fn since(&self, from: Instant) -> History<T>
    where
        T: Clone,
    {
        History(self.during(from, Instant::now()).to_vec())
    }

    /// The value at `from` and all later ones through `to`, each with its beginning.
    pub(crate) fn during(&self, from: Instant, to: Instant) -> &[(Instant, T)] {
        let begun = |time| self.0.partition_point(|(since, _)| *since <= time).max(1).min(self.0.len());
        &self.0[begun(from).saturating_sub(1)..begun(to)]
    }
}
