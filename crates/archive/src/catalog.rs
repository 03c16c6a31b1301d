//! The packs of an archive, with their indexes.

use crate::error::Error;
use crate::pack::{Origin, Pack, SUFFIX};
use crate::target::Target;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const READS_AT_ONCE: usize = 16;
const LISTINGS_MAX: usize = 6;

#[derive(Clone, Default)]
pub(crate) struct Catalog {
    /// By name, and so by time.
    pub(crate) packs: BTreeMap<String, Arc<Pack>>,
    /// The names of the packs that are left out, because they can't be read.
    pub(crate) damaged: BTreeSet<String>,
    /// An object that is no pack.
    pub(crate) stranger: Option<String>,
}

impl Catalog {
    /// Reads the indexes that are new.
    pub(crate) async fn refresh(&mut self, target: &Target) -> Result<(), Error> {
        let mut listed = target.list().await?;
        for _ in 0..LISTINGS_MAX {
            self.take(target, &listed).await?;
            // A listing during a merge can miss both the old packs and the new one.
            let (last, again) = (listed.keys().next_back().cloned().unwrap_or_default(), target.list().await?);
            if again.range(..=last).eq(&listed) {
                break;
            }
            listed = again;
        }
        Ok(())
    }

    async fn take(&mut self, target: &Target, listed: &BTreeMap<String, u64>) -> Result<(), Error> {
        self.packs.retain(|name, pack| listed.get(name) == Some(&pack.bytes));
        self.damaged.retain(|name| listed.contains_key(name));
        self.stranger = listed.keys().find(|name| !name.ends_with(SUFFIX) && !name.starts_with('.')).cloned();
        let is_new =
            |name: &String| name.ends_with(SUFFIX) && !self.packs.contains_key(name) && !self.damaged.contains(name);
        let new: Vec<(String, u64)> =
            listed.iter().filter(|(name, _)| is_new(name)).map(|(name, it)| (name.clone(), *it)).collect();
        let open = |(name, bytes): (String, u64)| async move { target.open(&name, bytes).await };
        let mut opened = stream::iter(new).map(open).buffer_unordered(READS_AT_ONCE);
        while let Some(pack) = opened.next().await {
            match pack {
                Ok(pack) => drop(self.packs.insert(pack.name().to_owned(), Arc::new(pack))),
                Err(Error::Missing(_)) => {}
                Err(Error::Damaged(name)) => drop(self.damaged.insert(name)),
                Err(error) => return Err(error),
            }
        }
        let clusters: BTreeSet<_> = self.packs.values().map(|pack| pack.label.origin.cluster).collect();
        if clusters.len() > 1 { Err(Error::Foreign("more than one cluster".to_owned())) } else { Ok(()) }
    }

    /// Two followers that begin together choose different IDs. The smallest counts.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.packs.values().map(|pack| pack.label.origin).min_by_key(|origin| origin.archive)
    }

    pub(crate) fn horizon_ms(&self) -> u64 {
        self.packs.values().map(|pack| pack.label.horizon_ms).max().unwrap_or_default()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.packs.values().map(|pack| pack.bytes).sum()
    }

    /// The packs that were written from this time on, and that no other has replaced.
    pub(crate) fn missing(&self, from_ms: u64) -> BTreeSet<String> {
        let spans: BTreeMap<u64, u64> =
            self.packs.values().map(|pack| (pack.label.span_ms.1, pack.label.span_ms.0)).collect();
        let is_there = |time_ms: u64| spans.range(time_ms..).any(|(_, first_ms)| *first_ms <= time_ms);
        let is_damaged = |name: &str| self.damaged.iter().any(|it| it.starts_with(name.trim_end_matches(SUFFIX)));
        let earlier = self.packs.values().flat_map(|pack| &pack.label.follows);
        let missing = earlier
            .filter(|(time_ms, name)| *time_ms >= from_ms && !self.packs.contains_key(name) && !is_there(*time_ms));
        missing.map(|(_, name)| name.clone()).filter(|name| !is_damaged(name)).collect()
    }
}
