//! Places for connections that belong to no namespace yet. When all are taken, the oldest stranger loses its own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// A newcomer keeps its place for at least this long.
const PRESSED_STAY_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Newcomers {
    /// The oldest first. One that is dropped here is lost.
    places: VecDeque<(Instant, Arc<AtomicBool>, oneshot::Sender<()>)>,
    places_max: usize,
}

pub(crate) struct Place {
    is_sure: Arc<AtomicBool>,
    lost: oneshot::Receiver<()>,
}

impl Newcomers {
    pub(crate) fn new(places_max: usize) -> Newcomers {
        Newcomers { places: VecDeque::new(), places_max }
    }

    pub(crate) async fn make_room(&mut self) {
        loop {
            self.places.retain(|(.., kept)| !kept.is_closed());
            if self.places.len() < self.places_max {
                return;
            }
            match self
                .places
                .iter()
                .position(|(since, is_sure, _)| !is_sure.load(Relaxed) && since.elapsed() >= PRESSED_STAY_MAX)
            {
                Some(oldest) => drop(self.places.remove(oldest)),
                None => sleep(Duration::from_millis(5)).await,
            }
        }
    }

    pub(crate) fn enter(&mut self) -> Place {
        let ((kept, lost), is_sure) = (oneshot::channel(), Arc::<AtomicBool>::default());
        self.places.push_back((Instant::now(), is_sure.clone(), kept));
        Place { is_sure, lost }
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

    /// P53 (recovery): for work that waits for the store. Pushing this client out would only make it begin again, and add to the load.
    pub(crate) async fn keep_surely<T>(&self, work: impl Future<Output = T>) -> T {
        self.is_sure.store(true, Relaxed);
        let done = work.await;
        self.is_sure.store(false, Relaxed);
        done
    }
}
