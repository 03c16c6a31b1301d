//! Rounds of messages to the other members, each of which serves a batch of requests.
//!
//! Between near members, a round waits for the one before, and its batch grows meanwhile. Between distant members, that wait would cost each
//! request up to another round trip. So it ends after [`SLOW_AFTER`], and the rounds overlap.

use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// A round or a round trip that takes longer than this is not worth waiting for.
pub(crate) const SLOW_AFTER: Duration = Duration::from_millis(2);
/// The most rounds at a time.
const RUNNING_MAX: usize = 64;

/// Dropping it cancels the rounds.
#[derive(Default)]
pub(crate) struct Rounds {
    running: JoinSet<()>,
    last_began: Option<Instant>,
}

impl Rounds {
    /// Waits until the next round may begin.
    pub(crate) async fn ready(&mut self) {
        let Some(last_began) = self.last_began else { return };
        while !self.running.is_empty() {
            let has_room = self.running.len() < RUNNING_MAX;
            tokio::select! {
                biased;
                _ = self.running.join_next() => {}
                () = sleep_until(last_began + SLOW_AFTER), if has_room => return,
            }
        }
    }

    pub(crate) fn begin(&mut self, round: impl Future<Output = ()> + Send + 'static) {
        self.last_began = Some(Instant::now());
        self.running.spawn(round);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When each of `count` rounds begins, in milliseconds.
    async fn beginnings(count: usize, lasts_ms: u64) -> Vec<u128> {
        let (mut rounds, start, mut beginnings) = (Rounds::default(), Instant::now(), Vec::new());
        for _ in 0..count {
            rounds.ready().await;
            beginnings.push(start.elapsed().as_millis());
            rounds.begin(tokio::time::sleep(Duration::from_millis(lasts_ms)));
        }
        beginnings
    }

    /// Guards against losing the batches between near members, and against rounds that pile up without a majority.
    #[tokio::test(start_paused = true)]
    async fn only_slow_rounds_overlap() {
        assert_eq!(beginnings(3, 1).await, [0, 1, 2]);
        assert_eq!(beginnings(3, 100).await, [0, 2, 4]);
        assert_eq!(beginnings(RUNNING_MAX + 1, 5000).await[RUNNING_MAX], 5000);
    }
}
