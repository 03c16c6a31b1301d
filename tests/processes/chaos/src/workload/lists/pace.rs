//! How long the tasks of a client pause.

use crate::workload::WorkloadClient;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Many tasks of each client run at once, so each pauses longer than the clients of other workloads.
const REST: (Duration, Duration) = (Duration::ZERO, Duration::from_millis(120));
const SLOWDOWN_MAX: Duration = Duration::from_secs(1);

/// A task also pauses for twice the time of its last operation. Otherwise, on a slow machine, all transactions would race all the
/// time.
pub(super) struct Pace {
    operation_began: Instant,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace { operation_began: Instant::now() }
    }

    /// Returns false when the load should end.
    pub(super) async fn next(&mut self, worker: &mut WorkloadClient) -> bool {
        if !worker.load.has_ended() {
            let slowdown = (2 * self.operation_began.elapsed()).min(SLOWDOWN_MAX);
            sleep(worker.random.between(REST.0, REST.1) + slowdown).await;
        }
        let goes_on = worker.next().await;
        self.operation_began = Instant::now();
        goes_on
    }
}
