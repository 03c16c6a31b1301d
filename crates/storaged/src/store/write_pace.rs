//! Decides how fast writes may fill the memory while the log is being trimmed.
//!
//! A write takes memory until a trim ends, and a trim waits for the engine. If the engine is slower than the clients, they would
//! fill the memory at full speed, and then be refused for seconds. Instead, the memory that is free when a trim begins is spread
//! over the time that the trim will probably take. With an engine that keeps up, writes never reach that limit.

use std::time::{Duration, Instant};

/// The share of the free memory that writes may take when a trim begins, and the share that they may have taken at its expected end.
const SHARE_AT_FIRST: f64 = 0.125;
const SHARE_WHEN_DUE: f64 = 0.75;
/// The expected duration of the first trim. Later trims are estimated from the one before.
const FIRST_TRIM_TAKES: Duration = Duration::from_millis(500);
/// A trim with much more to do than the last one is expected to take at most this many times as long.
const GROWTH_MAX: f64 = 4.0;

#[derive(Debug, Default)]
pub(crate) struct WritePace {
    present: Option<Trim>,
    /// How long the last trim took, and how much of the log it had to work through.
    last: Option<(Duration, usize)>,
}

/// A trim in progress. `log` and `free` are bytes of memory at the moment when it began.
#[derive(Debug)]
struct Trim {
    began: Instant,
    expected: Duration,
    log: usize,
    free: usize,
}

impl WritePace {
    pub(crate) fn trim_begins(&mut self, now: Instant, log: usize, free: usize) {
        let expected = self.last.map_or(FIRST_TRIM_TAKES, |(took, last_log)| {
            took.mul_f64((log as f64 / last_log.max(1) as f64).min(GROWTH_MAX))
        });
        self.present = Some(Trim { began: now, expected: expected.max(Duration::from_millis(1)), log, free });
    }

    pub(crate) fn trim_ends(&mut self, now: Instant) {
        self.last = self.present.take().map(|trim| (now - trim.began, trim.log));
    }

    pub(crate) fn is_trimming(&self) -> bool {
        self.present.is_some()
    }

    /// Whether new writes should wait, given that `free` bytes of memory are left.
    pub(crate) fn is_too_fast(&self, now: Instant, free: usize) -> bool {
        let Some(trim) = &self.present else { return false };
        let progress = (now - trim.began).div_duration_f64(trim.expected);
        let share = if progress < 1.0 {
            SHARE_AT_FIRST + (SHARE_WHEN_DUE - SHARE_AT_FIRST) * progress
        } else {
            // However late the trim is, some memory stays free.
            1.0 - (1.0 - SHARE_WHEN_DUE) / progress
        };
        trim.free.saturating_sub(free) as f64 > trim.free as f64 * share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: usize = 128 << 20;
    const TRIMS_AT: usize = MEMORY / 5;

    /// Simulates clients and an engine with these speeds, in KiB per millisecond. Returns the write rate in the same unit, and
    /// the longest time without a write in milliseconds. The first trims are a warm-up, and are not measured.
    fn simulate(clients: usize, engine: usize) -> (usize, u64) {
        const LEARNING_MS: u64 = 200_000;
        const MEASURED_MS: u64 = 400_000;
        let (start, mut pace) = (Instant::now(), WritePace::default());
        let (mut log, mut kept, mut trim) = (0, 0, None);
        let (mut written, mut last_write, mut longest) = (0, 0, 0);
        for ms in 0..LEARNING_MS + MEASURED_MS {
            let now = start + Duration::from_millis(ms);
            if let Some((_, bytes)) = trim.take_if(|(ends, _)| *ends <= ms) {
                log -= bytes;
                kept = log;
                pace.trim_ends(now);
            }
            if trim.is_none() && (log >= kept + TRIMS_AT || log > MEMORY / 5 * 4) {
                trim = Some((ms + (log / (engine << 10)) as u64, log));
                pace.trim_begins(now, log, MEMORY.saturating_sub(log));
            }
            if log < MEMORY && !pace.is_too_fast(now, MEMORY - log) {
                log += clients << 10;
                if ms >= LEARNING_MS {
                    written += clients;
                    longest = longest.max(ms - last_write);
                }
                last_write = ms;
            }
        }
        (written / MEASURED_MS as usize, longest)
    }

    /// Guards against writes that are refused for seconds while the engine catches up, and against an engine that is left idle.
    #[test]
    fn a_slow_engine_slows_writes_down_evenly() {
        for engine in [3, 10, 25] {
            let (speed, longest_wait) = simulate(30, engine);
            assert!(longest_wait < 100, "{longest_wait} ms with an engine of {engine}");
            assert!(speed >= engine * 2 / 3, "{speed} with an engine of {engine}");
        }
    }

    /// Guards against writes that wait although the memory would have lasted easily.
    #[test]
    fn a_fast_engine_delays_nothing() {
        assert_eq!(simulate(30, 70), (30, 1));
    }
}
