//! Waits until data has moved.

use crate::error::Error;
use crate::transport::leaders::Leaders;
use std::time::{Duration, Instant};
use types::Epoch;
use types::rebalance::Moves;

/// How often the viewleaders are asked.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Leaders {
    /// Waits until all data is where a view of at least this epoch wants it: then the result is
    /// [`complete`](Moves::complete). The wait also ends if moves are paused, because then nothing happens until an operator
    /// resumes them.
    ///
    /// `observe` gets every answer. The viewleaders may be unavailable for up to `patience`.
    ///
    /// # Errors
    /// As [`Leaders::moves`].
    pub async fn await_moves(
        &self,
        since: Epoch,
        patience: Duration,
        mut observe: impl FnMut(&Moves),
    ) -> Result<Moves, Error> {
        let mut answered = Instant::now();
        loop {
            match self.moves(None).await {
                Ok(moves) => {
                    answered = Instant::now();
                    observe(&moves);
                    if moves.epoch >= since && (moves.complete || moves.paused) {
                        return Ok(moves);
                    }
                }
                Err(error) if answered.elapsed() >= patience => return Err(error),
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
