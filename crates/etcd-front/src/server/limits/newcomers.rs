//! Places for connections that belong to no namespace yet. When all are taken, the oldest connection is evicted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// A newcomer keeps its place for at least this long.
const STAY_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct Newcomers {
    /// The oldest first.
    places: VecDeque<Occupant>,
    places_max: usize,
}

struct Occupant {
    since: Instant,
    is_pinned: Arc<AtomicBool>,
    /// Dropping it evicts the connection.
    kept: oneshot::Sender<()>,
}

pub(crate) struct Place {
    is_pinned: Arc<AtomicBool>,
    lost: oneshot::Receiver<()>,
}

impl Newcomers {
    pub(crate) fn new(places_max: usize) -> Newcomers {
        Newcomers { places: VecDeque::new(), places_max }
    }

    pub(crate) async fn make_room(&mut self) {
        loop {
            self.places.retain(|occupant| !occupant.kept.is_closed());
            if self.places.len() < self.places_max {
                return;
            }
            let can_evict =
                |occupant: &Occupant| !occupant.is_pinned.load(Relaxed) && occupant.since.elapsed() >= STAY_MIN;
            match self.places.iter().position(can_evict) {
                Some(oldest) => drop(self.places.remove(oldest)),
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    pub(crate) fn enter(&mut self) -> Place {
        let (kept, lost) = oneshot::channel();
        let is_pinned = Arc::<AtomicBool>::default();
        self.places.push_back(Occupant { since: Instant::now(), is_pinned: is_pinned.clone(), kept });
        Place { is_pinned, lost }
    }
}

impl Place {
    /// For work that waits for the client. `None` if the place was lost meanwhile.
    pub(crate) async fn keep_for<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            _lost = &mut self.lost => None,
        }
    }

    /// P53 (recovery): for work that waits for the store. Evicting the client would only make it begin again, and add load.
    pub(crate) async fn pin_during<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_pinned.store(true, Relaxed);
        let done = work.await;
        self.is_pinned.store(false, Relaxed);
        done
    }
}
