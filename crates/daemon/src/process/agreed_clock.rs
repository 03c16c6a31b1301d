//! P30 (agreed time): the time of day of a server. [`types::clocks`] decides; this reads the machine's clocks for it, and
//! turns its questions and answers into messages.

use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use types::clocks::{ClockReading, Clocks, LocalTime, Time};
use types::{NodeId, View};
use wire::v1;

/// The most clocks that one answer tells about.
const READINGS_MAX: usize = 16;

/// Reads the date and time of the machine. It may jump forwards and backwards.
pub type WallClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// What a process knows about the clocks of other servers. Clones share it.
#[derive(Clone, Debug)]
pub struct KnownClocks {
    began: Instant,
    clocks: Arc<Mutex<Clocks>>,
}

impl Default for KnownClocks {
    fn default() -> KnownClocks {
        KnownClocks { began: Instant::now(), clocks: Arc::default() }
    }
}

/// Made by [`Environment::agreed_clock`](crate::Environment::agreed_clock). All agreed clocks of a process show the same time.
#[derive(Clone)]
pub struct AgreedClock {
    pub(crate) wall_clock: WallClock,
    pub(crate) known: KnownClocks,
}

impl AgreedClock {
    fn with<T>(&self, work: impl FnOnce(&mut Clocks, LocalTime) -> T) -> T {
        // Nothing that runs under the lock leaves the clocks half-changed.
        let mut clocks = self.known.clocks.lock();
        let wall_clock_ms = (self.wall_clock)().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        work(
            &mut clocks,
            LocalTime { calendar_ms: wall_clock_ms, steady_ms: 1 + self.known.began.elapsed().as_millis() as u64 },
        )
    }

    /// The time on which most hosts agree, even if this machine's clock is wrong.
    pub fn time(&self) -> Time {
        self.with(Clocks::time)
    }

    /// The best guess of [`AgreedClock::time`], in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.time().now_ms
    }

    /// See [`Clocks::odd`].
    pub fn odd_clocks(&self) -> Vec<(String, i64)> {
        self.with(Clocks::odd)
    }

    /// See [`Clocks::is_cut_off`].
    pub fn is_cut_off(&self) -> bool {
        self.with(Clocks::is_cut_off)
    }

    /// See [`Clocks::expect`].
    pub fn expect<'a>(&self, own_address: &str, others: impl IntoIterator<Item = &'a str>) {
        self.with(|clocks, _| clocks.expect(own_address, others));
    }

    /// See [`Clocks::follow_view`].
    pub fn follow_view(&self, own: NodeId, view: &View) {
        self.with(|clocks, _| clocks.follow_view(own, view));
    }

    /// See [`Clocks::ask`].
    pub fn ask(&self) -> u64 {
        self.with(Clocks::ask)
    }

    /// A new question if it is time for one after `last`, which it replaces. Otherwise 0, which asks nothing.
    pub fn ask_again(&self, last: &mut u64) -> u64 {
        self.with(|clocks, local| clocks.ask_again(local, *last)).inspect(|question| *last = *question).unwrap_or(0)
    }

    /// Tells the time of this machine, and what the clocks of `others` show. `None` for the question 0.
    pub fn answer(&self, question: u64, others: &[String]) -> Option<v1::ClockAnswer> {
        (question != 0).then(|| {
            self.with(|clocks, local| {
                let others = others.iter().filter_map(|address| clocks.reading(local, address));
                let others = others.map(|ClockReading { address, time_ms, error_ms }| v1::ClockReading {
                    address,
                    time_ms,
                    error_ms,
                });
                v1::ClockAnswer { question, time_ms: local.calendar_ms, others: others.collect() }
            })
        })
    }

    /// Takes the answer of the server at this address about its own clock.
    pub fn hear(&self, address: &str, answer: &v1::ClockAnswer) {
        let reading = ClockReading { address: address.to_owned(), time_ms: answer.time_ms, error_ms: 0 };
        self.with(|clocks, local| clocks.hear(local, answer.question, reading));
    }

    /// Takes what an answer tells about the clocks of a list of servers.
    pub fn hear_of_others(&self, answer: v1::ClockAnswer) {
        self.with(|clocks, local| {
            for v1::ClockReading { address, time_ms, error_ms } in answer.others.into_iter().take(READINGS_MAX) {
                clocks.hear(local, answer.question, ClockReading { address, time_ms, error_ms });
            }
        });
    }
}

impl fmt::Debug for AgreedClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.known.fmt(f)
    }
}
