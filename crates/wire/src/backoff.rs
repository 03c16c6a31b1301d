//! Exponential backoff for retry loops. The caller sleeps, and adds jitter if it needs any.

use std::time::Duration;

/// The pauses between attempts. Each is twice as long as the one before, up to a limit.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    next: Duration,
}

impl Backoff {
    /// `first` must not be longer than `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, next: first }
    }

    /// Returns the pause before the next attempt, and doubles the one after it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = pause.saturating_mul(2).min(self.longest);
        pause
    }

    /// Starts again from the first pause.
    pub fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_start_again_after_a_reset() {
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(50));
        for _ in 0..2 {
            let pauses_ms: Vec<u128> = (0..5).map(|_| backoff.next_pause().as_millis()).collect();
            assert_eq!(pauses_ms, [10, 20, 40, 50, 50]);
            backoff.reset();
        }
    }
}
