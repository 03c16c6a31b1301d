//! P95 (no work in vain): how many pages wait for the thread that reads ranges, and whether another read may join them.
//!
//! A read is admitted only if it would begin well before its deadline. So the queue stays short, and the reads in it end in time.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;
use types::RangeQuery;

/// A short read asks for at most this many records in all.
const SHORT_RECORDS_MAX: usize = 2048;
/// Clients repeat a request for a page after 2.4 s.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The time of a page is averaged over about this many.
const AVERAGED_PAGES: u64 = 64;

/// Short and long reads have a queue each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lane {
    Short,
    Long,
}

#[derive(Debug, Default)]
struct LaneLoad {
    pages: AtomicUsize,
    page_ns: AtomicU64,
}

/// The load of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadLoad([Arc<LaneLoad>; 2]);

/// One page's place in a lane. The page is wanted for as long as this lives.
#[derive(Debug)]
pub(crate) struct Place {
    pub(crate) lane: Lane,
    load: Arc<LaneLoad>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.load.pages.fetch_sub(1, Relaxed);
    }
}

impl ReadLoad {
    /// The lane for a read of so many partitions. `None` if it would wait too long for the time that it has `left`.
    pub(crate) fn admit(&self, query: &RangeQuery, partitions: usize, left: Duration) -> Option<Lane> {
        let lane = if query.records_max * partitions <= SHORT_RECORDS_MAX { Lane::Short } else { Lane::Long };
        let load = &self.0[lane as usize];
        let wait = Duration::from_nanos(load.page_ns.load(Relaxed).saturating_mul(load.pages.load(Relaxed) as u64));
        // New reads are refused first. If a later page is refused, the earlier ones may have been read in vain.
        let continues = if query.descending { query.range.end.is_some() } else { !query.range.start.is_empty() };
        let wait_max = (left / 2).min(WAIT_MAX) / if continues { 1 } else { 2 };
        (wait <= wait_max).then_some(lane)
    }

    pub(crate) fn take_place(&self, lane: Lane) -> Arc<Place> {
        let load = self.0[lane as usize].clone();
        load.pages.fetch_add(1, Relaxed);
        Arc::new(Place { lane, load })
    }

    /// Only the thread that reads calls this.
    pub(crate) fn note_page(&self, lane: Lane, took: Duration) {
        let page_ns = &self.0[lane as usize].page_ns;
        let before = page_ns.load(Relaxed);
        page_ns.store(before - before / AVERAGED_PAGES + took.as_nanos() as u64 / AVERAGED_PAGES, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{KeyRange, RangePurpose};

    /// Guards against a queue without a bound, against a flood of counts that refuses short lists or its own later pages, and
    /// against a node that refuses for good after one slow page.
    #[test]
    fn a_read_is_refused_if_it_would_wait_too_long() {
        let (load, left) = (ReadLoad::default(), Duration::from_secs(2));
        (0..1000).for_each(|_| load.note_page(Lane::Long, Duration::from_millis(1)));
        let count = RangeQuery::new(KeyRange::default(), RangePurpose::Count);
        let mut places = Vec::new();
        while let Some(lane) = load.admit(&count, 200, left) {
            places.extend((0..200).map(|_| load.take_place(lane)));
        }
        assert_eq!(places.len(), 600);
        assert_eq!(load.admit(&count, 200, 5 * left), Some(Lane::Long));
        assert_eq!(load.admit(&count.continued(&"k".into()), 1, left), Some(Lane::Long));
        assert_eq!(load.admit(&RangeQuery { records_max: 4, ..count.clone() }, 256, left), Some(Lane::Short));
        load.note_page(Lane::Long, Duration::from_secs(600));
        assert_eq!(load.admit(&count, 200, 5 * left), None);
        drop(places);
        assert_eq!(load.admit(&count, 200, left), Some(Lane::Long));
    }
}
