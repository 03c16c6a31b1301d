//! Tells the primaries that a snapshot is still needed, which part of it, and when it is over.

use crate::error::Error;
use crate::keys::pager::Pager;
use crate::keys::ranges::RangeReader;
use bytes::Bytes;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use types::{KeyRange, RangePurpose, RangeQuery, RangeSnapshotId, Seq};

/// A primary ends a snapshot after 30 seconds of silence.
const RENEW_EVERY: Duration = Duration::from_secs(5);
/// Between two messages about a scan's progress: at least this long, and this many times as long as the last one took.
const GAP_MIN: Duration = Duration::from_millis(50);
const GAP_TIMES: u32 = 10;
/// How long to try to tell the end.
const CLOSING_MAX: Duration = Duration::from_secs(1);

/// The snapshot ends when this is dropped.
#[derive(Debug)]
pub(in crate::keys) struct Registration {
    pub(super) id: RangeSnapshotId,
    /// `None` once it is closed.
    needed: watch::Sender<Option<KeyRange>>,
    is_left_open: Arc<AtomicBool>,
}

impl Registration {
    /// Made before the first request, so that an attempt which is cancelled leaves nothing behind.
    pub(super) fn new(reader: &RangeReader, range: &KeyRange) -> Result<Registration, Error> {
        let random =
            getrandom::u64().map_err(|error| Error::Usage(format!("the system has no random numbers: {error}")))?;
        let (id, (needed, receiver)) = (RangeSnapshotId(random.max(1)), watch::channel(Some(range.clone())));
        let is_left_open = Arc::<AtomicBool>::default();
        let keeper = Keeper { reader: reader.clone(), id, is_left_open: is_left_open.clone() };
        tokio::spawn(keeper.run(range.clone(), receiver));
        Ok(Registration { id, needed, is_left_open })
    }

    /// Ends the renewals, but not the snapshot.
    pub(super) fn leave_open(self) {
        self.is_left_open.store(true, Ordering::Release);
    }

    /// The keys before this one will not be read again, so their old values may go.
    pub(in crate::keys) fn pass_to(&self, key: &Bytes) {
        self.needed.send_modify(|needed| needed.iter_mut().for_each(|range| range.start = key.clone()));
    }

    pub(in crate::keys) async fn close(&self) {
        self.needed.send_replace(None);
        self.needed.closed().await;
    }
}

struct Keeper {
    reader: RangeReader,
    id: RangeSnapshotId,
    is_left_open: Arc<AtomicBool>,
}

impl Keeper {
    async fn run(self, whole: KeyRange, mut needed: watch::Receiver<Option<KeyRange>>) {
        let renewals = self.renew(needed.clone());
        tokio::select! {
            biased;
            // Also if the sender is dropped.
            () = async { needed.wait_for(Option::is_none).await.map(drop).unwrap_or_default() } => {}
            _never = renewals => {}
        }
        if !self.is_left_open.load(Ordering::Acquire) {
            let _late = timeout(CLOSING_MAX, keep(&self.reader, self.id, whole.before(Bytes::new()))).await;
        }
    }

    async fn renew(&self, mut needed: watch::Receiver<Option<KeyRange>>) -> Infallible {
        loop {
            let _unchanged = timeout(RENEW_EVERY, needed.changed()).await;
            let (range, began) = (needed.borrow_and_update().clone(), Instant::now());
            if let Some(range) = range {
                keep(&self.reader, self.id, range).await;
            }
            sleep((GAP_TIMES * began.elapsed()).clamp(GAP_MIN, RENEW_EVERY)).await;
        }
    }
}

/// Says that this part of a snapshot is still needed. An empty one ends it. If this fails too often, the reader finds out with its next read.
pub(super) async fn keep(reader: &RangeReader, id: RangeSnapshotId, range: KeyRange) {
    let partitions = reader.partitions_of(&range).into_iter().map(|id| (id, Seq(0)));
    let query = RangeQuery { snapshot: Some(id), ..RangeQuery::new(range, RangePurpose::Keep) };
    if let Err(error) = Pager::asking(reader, &query, partitions).round().await {
        tracing::debug!(%error, "a snapshot was not renewed");
    }
}
