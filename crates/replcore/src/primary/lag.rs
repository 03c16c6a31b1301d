//! P56 (all right): tells a position that trails by a moment from one that trails by long.
//!
//! Under load, commits always trail the end of the log, and followers trail the commits. Progress alone proves nothing: behind
//! a long queue, there is progress too, and every entry waits for seconds.

use types::Seq;

/// Measures how long one position takes to get to where another one was.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub(super) struct Lag {
    /// Where the leading position was when the present measurement began, and the time since.
    awaited: Seq,
    ticks: u32,
    /// The present measurement, or the last one, has reached the limit.
    is_long: bool,
}

impl Lag {
    pub(super) fn tick(&mut self, trailing: Seq, leading: Seq, ticks_max: u32) {
        if trailing >= leading {
            *self = Lag::default();
        } else if trailing >= self.awaited {
            *self = Lag { awaited: leading, ticks: 1, is_long: self.ticks >= ticks_max };
        } else {
            self.ticks = ticks_max.min(self.ticks + 1);
            self.is_long |= self.ticks >= ticks_max;
        }
    }

    pub(super) fn is_long(self, trailing: Seq, leading: Seq) -> bool {
        self.is_long && trailing < leading
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a queue that is hidden by its steady progress, and against an alarm that outlasts the queue.
    #[test]
    fn a_lag_is_long_for_as_long_as_entries_wait_long() {
        let mut lag = Lag::default();
        let mut is_long = |now: u64, behind: u64| {
            lag.tick(Seq(now - behind), Seq(now), 5);
            lag.is_long(Seq(now - behind), Seq(now))
        };
        assert!((100..200).all(|now| !is_long(now, 3)));
        assert!((200..300).all(|now| is_long(now, 20) || now < 210));
        assert!((300..400).all(|now| !is_long(now, 3) || now < 320));
    }
}
