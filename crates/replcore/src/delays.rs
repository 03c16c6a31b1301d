//! P78 (slow is not dead): how much longer a replica waits for peers whose lines are slow.
//!
//! A driver measures how long messages take on each line, and keeps that in a [`RecentDelay`]. If any line is slow, it sends
//! [`Event::DelayedTick`](crate::Event::DelayedTick) in the place of a tick.

use crate::settings::Settings;
use std::sync::Arc;
use types::NodeId;

/// A shorter delay ends long before any timer.
const DELAY_MIN_MS: u64 = 40;
const DELAY_MAX_MS: u64 = 5_000;
/// An answer may be late by this many delays: the queue can grow while the question waits in it.
const MARGIN: u32 = 2;
/// A line is *very slow* if its delay is this many times [`Settings::stuck_ticks`].
const VERY_SLOW_TIMES: u32 = 2;

/// The delay of one line. Each measurement counts for as long as its message and the answer may be on their way, unless a later one
/// outlasts it.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecentDelay {
    ms: u64,
    until_ms: u64,
}

impl RecentDelay {
    /// A message and its answer take at least this long at the moment. Times are milliseconds of any clock.
    pub fn note(&mut self, now_ms: u64, delay_ms: u64) {
        let ms = delay_ms.min(DELAY_MAX_MS);
        let until_ms = now_ms + u64::from(MARGIN) * ms + 2 * DELAY_MIN_MS;
        if ms >= DELAY_MIN_MS && until_ms >= self.until_ms {
            *self = RecentDelay { ms, until_ms };
        }
    }

    /// 0 if the line is quick.
    pub fn ms(self, now_ms: u64) -> u64 {
        if now_ms < self.until_ms { self.ms } else { 0 }
    }
}

/// The peers whose lines are slow but moving, each with its delay in ticks. A silent peer has no delay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Delays(Arc<[(NodeId, u32)]>);

impl Delays {
    /// For a driver that ticks every `tick_ms`.
    pub fn new(delays_ms: impl IntoIterator<Item = (NodeId, u64)>, tick_ms: u64) -> Delays {
        let in_ticks = |(peer, ms): (NodeId, u64)| (peer, ms.min(DELAY_MAX_MS).div_ceil(tick_ms) as u32);
        Delays(delays_ms.into_iter().filter(|(_, ms)| *ms > 0).map(in_ticks).collect())
    }

    /// How many ticks an answer of this peer may be late.
    pub(crate) fn grace(&self, peer: NodeId) -> u32 {
        self.0.iter().find(|(slow, _)| *slow == peer).map_or(0, |(_, ticks)| MARGIN * ticks)
    }

    /// The same for another partition, whose primary may be any peer, and has to ask its own followers.
    pub(crate) fn grace_for_a_vote(&self) -> u32 {
        2 * MARGIN * self.0.iter().map(|(_, ticks)| *ticks).max().unwrap_or(0)
    }

    /// P56 (all right): how long a commit may take before its partition counts as blocked. It is longer only if the lines to all voters
    /// are slow, and none is very slow. Otherwise some replica is in trouble, and clients may have waited for it before.
    pub(crate) fn commit_ticks_max(&self, voters: impl Iterator<Item = NodeId>, settings: &Settings) -> u32 {
        let grace = |peer| Some(self.grace(peer)).filter(|grace| *grace < MARGIN * very_slow_ticks(settings));
        settings.stuck_ticks + voters.map(grace).min().flatten().unwrap_or(0).min(settings.stuck_ticks)
    }
}

fn very_slow_ticks(settings: &Settings) -> u32 {
    VERY_SLOW_TIMES * settings.stuck_ticks
}

/// P19 (failover): decides when a replica that waits for its peers reports that it is stuck.
///
/// Slow lines excuse the wait. A very slow line does so only for a while. That is enough for one long value, but not for a node whose
/// own line is always too thin.
#[derive(Clone, Copy, Hash, Debug, Default)]
pub(crate) struct Patience {
    /// For how long some line has been very slow.
    strained_ticks: u32,
}

impl Patience {
    /// Must be called at each tick. Returns whether a replica that has waited so long for these peers reports it now.
    pub(crate) fn is_over(
        &mut self,
        waited_ticks: u32,
        peers: impl Iterator<Item = NodeId>,
        delays: &Delays,
        settings: &Settings,
    ) -> bool {
        let very_slow = very_slow_ticks(settings);
        let is_strained = delays.0.iter().any(|(_, ticks)| *ticks >= very_slow);
        self.strained_ticks = if is_strained { very_slow.min(self.strained_ticks + 1) } else { 0 };
        let excuses = |grace: &u32| *grace < MARGIN * very_slow || self.strained_ticks < very_slow;
        let excuse = peers.map(|peer| delays.grace(peer)).filter(excuses).max().unwrap_or(0);
        waited_ticks.is_multiple_of(settings.stuck_ticks) && waited_ticks >= settings.stuck_ticks + excuse
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a repetition just as the queue has drained, and against patience that outlasts the queue.
    #[test]
    fn a_delay_counts_while_its_messages_may_be_travelling() {
        let mut delay = RecentDelay::default();
        delay.note(0, 30);
        assert_eq!(delay.ms(0), 0);
        (0..=600).step_by(20).for_each(|now_ms| delay.note(now_ms, 600 - now_ms));
        assert_eq!([600, 1_200, 1_300].map(|now_ms| delay.ms(now_ms)), [600, 600, 0]);
        delay.note(1_250, 300);
        assert_eq!(delay.ms(1_500), 300, "a shorter delay is not lost behind a longer one");
        delay.note(2_000, u64::MAX);
        assert_eq!(delay.ms(2_000), DELAY_MAX_MS);
    }

    /// Guards against a status that says that users notice nothing, while one replica is dead and each write waits for another's line.
    #[test]
    fn a_commit_may_take_longer_only_if_all_lines_are_slow() {
        let settings = Settings { stuck_ticks: 25, ..Settings::default() };
        let ticks_max = |delays: [u64; 2]| {
            let voters = [NodeId(2), NodeId(3)];
            Delays::new(voters.into_iter().zip(delays), 1).commit_ticks_max(voters.into_iter(), &settings)
        };
        assert_eq!([[0, 0], [0, 30], [5, 30], [30, 30], [30, 50]].map(ticks_max), [25, 25, 35, 50, 25]);
    }
}
