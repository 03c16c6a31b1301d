//! The two clocks of a node. The steady clock only moves forward, and is used for deadlines. The agreed time may jump, and is
//! used for TTLs and the timestamps of requests: P30 (agreed time).

use daemon::{AgreedClock, Environment};
use std::time::Instant;
use types::Time;

/// How often a shard checks deadlines, and gives a tick to the replicas that ask for one.
pub(crate) const TICK_MS: u64 = 20;

/// Milliseconds since the node started.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Moment(pub(crate) u64);

impl Moment {
    pub(crate) fn after_ms(self, milliseconds: u64) -> Moment {
        Moment(self.0.saturating_add(milliseconds))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Clock {
    started: Instant,
    agreed_clock: AgreedClock,
}

impl Clock {
    pub(crate) fn start(environment: &Environment) -> Clock {
        Clock { started: Instant::now(), agreed_clock: environment.agreed_clock() }
    }

    /// Never moves backwards.
    pub(crate) fn now(&self) -> Moment {
        Moment(self.started.elapsed().as_millis() as u64)
    }

    /// The time of day on which most hosts agree. It may jump.
    pub(crate) fn time(&self) -> Time {
        self.agreed_clock.time()
    }

    /// The best guess of [`Clock::time`], in milliseconds since 1970.
    pub(crate) fn agreed_ms(&self) -> u64 {
        self.agreed_clock.now_ms()
    }
}
