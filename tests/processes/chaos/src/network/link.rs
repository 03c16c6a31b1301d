//! One direction of the connection between two servers, with the faults that can be applied to it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum LinkState {
    /// Delivers everything.
    #[default]
    Open,
    /// Holds everything back until the link is open again, like a network whose senders retransmit.
    Cut,
    /// Delays each piece by this time, up to twice as long at random.
    Slow(Duration),
    /// Retransmits this percentage of the pieces. Some of the losses break the connection.
    Lossy(u64),
    /// As [`LinkState::Cut`] for pieces that don't fit into one packet, like a link with a wrong MTU.
    SmallOnly,
}

const SMALL_BYTES_MAX: u64 = 1_400;
/// How long a sender takes to notice a loss and retransmit.
pub(crate) const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
/// One loss in this many breaks the connection.
const BREAKS_ONE_IN: u64 = 20;

#[derive(Debug, Default)]
pub(crate) struct Link {
    state: watch::Sender<LinkState>,
    /// Bytes held back, delayed or lost. Only grows.
    affected: AtomicU64,
    /// What each piece takes in any state. This is no fault.
    latency: Duration,
}

/// The loss has broken the connection.
pub(super) struct Broken;

impl Link {
    pub(super) fn new(latency: Duration) -> Link {
        Link { latency, ..Link::default() }
    }

    pub(crate) fn set(&self, state: LinkState) {
        self.state.send_replace(state);
    }

    pub(crate) fn affected(&self) -> u64 {
        self.affected.load(Ordering::Relaxed)
    }

    /// Waits until `bytes` bytes may be delivered. `random` provides random numbers.
    ///
    /// # Errors
    /// [`Broken`] if the connection should break.
    pub(super) async fn pass(&self, bytes: u64, mut random: impl FnMut() -> u64) -> Result<(), Broken> {
        if !self.latency.is_zero() {
            tokio::time::sleep(self.latency).await;
        }
        let mut state = self.state.subscribe();
        let affect = || self.affected.fetch_add(bytes, Ordering::Relaxed);
        let now = *state.borrow_and_update();
        match now {
            LinkState::Open => Ok(()),
            LinkState::SmallOnly if bytes <= SMALL_BYTES_MAX => Ok(()),
            LinkState::Cut | LinkState::SmallOnly => {
                affect();
                // Fails when the link itself is dropped; nothing is waiting then.
                let _gone = state.wait_for(|state| *state != now).await;
                Ok(())
            }
            LinkState::Slow(delay) => {
                affect();
                tokio::time::sleep(delay + delay * (random() % 100) as u32 / 100).await;
                Ok(())
            }
            LinkState::Lossy(percent) if random() % 100 < percent => {
                affect();
                if random().is_multiple_of(BREAKS_ONE_IN) {
                    return Err(Broken);
                }
                tokio::time::sleep(RETRANSMIT_AFTER).await;
                Ok(())
            }
            LinkState::Lossy(_) => Ok(()),
        }
    }
}
