//! P97 (pauses): how long a list asks writers to wait, beside transactions that hold their locks for a long or a short time.

use bytes::Bytes;
use client::ranges::{RangeReader, Source};
use client::{Error, Found, ListOptions};
use futures::future::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use types::limits::PRIMARY_TICK;
use types::{ClusterId, Page, PartitionCount, ProtocolLevel, RangePart, RangePurpose, View};
use wire::ranges::RangeRead;

/// A range that stays unchanged only in a pause that outlasts its locks.
#[derive(Clone)]
struct BusyRange {
    lock_time: Duration,
    /// Those that the first partition was asked for.
    pauses: Arc<Mutex<Vec<Duration>>>,
}

impl Source for BusyRange {
    fn view(&self) -> Arc<View> {
        Arc::new(View { level: ProtocolLevel::V0_8, ..View::new(ClusterId(7), PartitionCount::new(2).unwrap(), 3) })
    }

    fn read_range(&self, RangeRead { query, partitions }: RangeRead) -> BoxFuture<'_, Result<Vec<RangePart>, Error>> {
        let pause = query.pause_ticks * PRIMARY_TICK;
        if !pause.is_zero() && partitions[0].0.0 == 0 {
            self.pauses.lock().unwrap().push(pause);
        }
        let has_changed = match query.purpose {
            RangePurpose::Open => pause < self.lock_time,
            RangePurpose::Check => query.snapshot.is_none(),
            _ => false,
        };
        Box::pin(async move {
            if query.purpose == RangePurpose::List && query.snapshot.is_none() {
                tokio::time::sleep(self.lock_time).await;
            }
            let part = |(partition, _)| RangePart { has_changed, ..RangePart::new(partition, Page::default()) };
            Ok(partitions.into_iter().map(part).collect())
        })
    }

    fn read_key(&self, _: Bytes) -> BoxFuture<'_, Result<Option<Found>, Error>> {
        Box::pin(async { Ok(None) })
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn random(&self) -> f64 {
        0.5
    }
}

/// How long a list takes, and the pauses that it asks for.
async fn list_beside_locks(lock_time: Duration) -> (Duration, Vec<Duration>) {
    let range = BusyRange { lock_time, pauses: Arc::default() };
    let began = tokio::time::Instant::now();
    RangeReader::new(range.clone()).list(&ListOptions::prefix("jobs/")).await.unwrap();
    (began.elapsed(), range.pauses.lock().unwrap().clone())
}

/// Guards against a list that uses up its timeout on attempts and pauses that are too short for slow disks.
#[tokio::test(start_paused = true)]
async fn a_list_that_has_waited_for_locks_pauses_once() {
    let lock_time = Duration::from_millis(1200);
    let (took, pauses) = list_beside_locks(lock_time).await;
    assert_eq!(pauses.len(), 1, "{pauses:?}");
    assert!(took < 2 * lock_time, "{took:?}");
}

/// Guards against long pauses on fast disks, where a reader that dies would stop the writers for seconds.
#[tokio::test(start_paused = true)]
async fn a_quick_list_asks_for_a_short_pause() {
    let (_, pauses) = list_beside_locks(Duration::from_millis(2)).await;
    assert_eq!(pauses, [Duration::from_millis(100)]);
}
