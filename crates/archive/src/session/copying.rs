//! Reads the changes and the values of all partitions into the recording.

use super::state::{RETRY_PAUSE, Session};
use crate::block::{self, Base, Expiry, Record};
use crate::error::Error;
use crate::progress::Activity;
use bytes::Bytes;
use client::WatchEvent;
use futures::{StreamExt, TryStreamExt, stream};
use std::convert::Infallible;
use tokio::time::{Instant, sleep};
use types::{Lifetime, PartitionId};

const BASES_AT_ONCE: usize = 4;

fn record_of(event: WatchEvent, now_ms: u64) -> Option<Record> {
    let (key, value, version, lifetime) = match event {
        WatchEvent::Present { key, value, version, lifetime } => (key, Some(value), version, lifetime),
        WatchEvent::Changed { key, value, version, lifetime, .. } => (key, value, version, lifetime),
        WatchEvent::Watching | WatchEvent::Restarted { .. } => return None,
    };
    let expiry = match lifetime {
        None => Expiry::Never,
        Some(Lifetime::Milliseconds(left_ms)) => Expiry::At(now_ms.saturating_add(left_ms)),
        Some(Lifetime::Until(time_ms)) => Expiry::At(time_ms),
        Some(Lifetime::Lease(lease)) => Expiry::WithLease(lease.0),
    };
    Some(Record { key, value, version: version.0, expiry })
}

impl Session<'_> {
    fn records_of(&self, events: Vec<WatchEvent>) -> impl Iterator<Item = Record> + use<> {
        let now_ms = self.state().agreed_time.time_ms(Instant::now());
        events.into_iter().filter_map(move |event| record_of(event, now_ms))
    }

    pub(super) async fn copy_changes(&self) -> Result<Infallible, Error> {
        let cursor = self.state().recording.cursor();
        let mut watch = self.context.store.watch_for_backup(cursor);
        while let Some((partition, events, through)) = watch.try_next().await? {
            if let Some(through) = through {
                let records = self.records_of(events);
                self.change(|state| state.recording.add_changes(partition, records, through.0));
            } else if events.contains(&WatchEvent::Restarted { partition }) {
                self.change(|state| state.recording.note_gap(partition));
            }
            self.until_there_is_room().await;
        }
        Err(Error::Interrupted("the watch has ended".to_owned()))
    }

    pub(super) async fn copy_bases(&self) -> Result<Infallible, Error> {
        loop {
            let has_all_bases = self.state().recording.has_all_bases();
            let stale_age_ms = self.state().retention.keep_ms / 2;
            let lacking = self.state().recording.lacking_bases(stale_age_ms);
            let copy = |partition| async move {
                let outcome = self.copy_base(partition).await;
                self.note_outcome(Activity::Reading, outcome).map(drop)
            };
            // While a partition has no base, no point can be made. So the archiver hurries then.
            let at_once = if has_all_bases { 1 } else { BASES_AT_ONCE };
            stream::iter(lacking).map(copy).buffer_unordered(at_once).try_collect::<()>().await?;
            let pause = if has_all_bases { RETRY_PAUSE } else { RETRY_PAUSE / 10 };
            sleep(pause).await;
        }
    }

    async fn copy_base(&self, partition: PartitionId) -> Result<(), Error> {
        let store = self.context.store;
        let block_bytes = self.context.reader.target().block_bytes();
        let after = store.position_of(partition).await?.0;
        let mut base = Base { after, through: after, since: 0, id: store.random(), parts: 0, bytes: 0 };
        let mut next_key = Some(Bytes::new());
        let mut bytes = Vec::new();
        while let Some(key) = next_key {
            self.until_there_is_room().await;
            let began = Instant::now();
            let (events, resume) = store.values_of(partition, key).await?;
            next_key = resume;
            for record in self.records_of(events) {
                block::append(&record, &mut bytes);
            }
            if bytes.len() >= block_bytes || (next_key.is_none() && !bytes.is_empty()) {
                let part = std::mem::take(&mut bytes);
                self.change(|state| state.recording.add_values(partition, &mut base, part));
            }
            // Unless points have to wait for this base, the archiver pauses, and leaves most of the time to the cluster's clients.
            if self.state().recording.has_all_bases() {
                sleep((3 * began.elapsed()).min(RETRY_PAUSE)).await;
            }
        }
        base.through = store.position_of(partition).await?.0;
        self.change(|state| state.recording.add_base(partition, base));
        Ok(())
    }
}
