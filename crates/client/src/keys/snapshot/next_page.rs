//! The pages of one snapshot, for a caller that keeps no connection. Each page says where the next one is, and any process can read that.
//!
//! Nothing renews the snapshot between two pages. It ends with its last page, or after the primaries' 30 seconds.

use super::registration::keep;
use super::source::Location;
use crate::error::Error;
use crate::keys::first_keys::FirstKeys;
use crate::keys::list::{LONG_VALUES_AT_ONCE, ListOptions, Listing, lacks_own_key};
use crate::keys::ranges::RangeReader;
use crate::keys::scan::ScanItem;
use crate::keys::watch::{Cursor, WatchTarget};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use types::limits::{LIST_BYTES_MAX, LIST_KEYS_MAX};
use types::{PageItem, RangeQuery, RangeSnapshotId};

/// The keys of a page without a limit.
const KEYS_DEFAULT: usize = 1_000;
/// A page ends with the key that exceeds this.
const BYTES_MAX: usize = LIST_BYTES_MAX / 2;

/// Where a page begins. Its text fits into a URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NextPage {
    snapshot: RangeSnapshotId,
    last_key: Bytes,
    cursor: Cursor,
}

impl RangeReader {
    /// The first page of a new snapshot, or a later page with the same options. Also returns the next one, unless this is the last.
    ///
    /// # Errors
    /// As [`Snapshot::list`](super::Snapshot::list).
    pub async fn page_of_snapshot(
        &self,
        options: &ListOptions,
        page: Option<NextPage>,
    ) -> Result<(Listing, Option<NextPage>), Error> {
        super::check_has_snapshots(&self.source.view(), "a snapshot")?;
        let (view, mut query) = (self.source.view(), options.query(self.hides_namespaces));
        let limit = options.limit.unwrap_or(KEYS_DEFAULT);
        if !(1..=LIST_KEYS_MAX).contains(&limit) {
            return Err(Error::Invalid(format!("the `limit` of a page is a number from 1 to {LIST_KEYS_MAX}")));
        }
        let target = WatchTarget::Prefix(query.range.prefix.clone());
        let (location, registration) = match page {
            None => Box::pin(self.open_snapshot(&query.range)).await.map(|it| (it.location, Some(it.registration)))?,
            Some(NextPage { snapshot, last_key, cursor }) => {
                let other_keys = |_| Error::Invalid("`page` belongs to another prefix or cluster".to_owned());
                let cursor = cursor.fitted(view.cluster, view.partition_count, &target).map_err(other_keys)?;
                let positions = cursor.positions.keys().filter_map(|id| Some((*id, cursor.position(*id)?))).collect();
                query = query.continued(&last_key);
                // This page can still be repeated, while the old values of earlier ones may go.
                if !query.range.is_empty() {
                    keep(self, snapshot, query.range.clone()).await;
                }
                (Arc::new(Location { id: snapshot, range: query.range.clone(), positions }), None)
            }
        };
        let (items, has_more) = self.in_snapshot(&location).first_items(&query, limit).await?;
        if let Some(registration) = registration {
            registration.leave_open();
        }
        let mut cursor = Cursor::new(view.cluster, &target);
        cursor.extend(location.positions.clone());
        let last = items.last().filter(|_| has_more);
        let next =
            last.map(|last| NextPage { snapshot: location.id, last_key: last.name.clone(), cursor: cursor.clone() });
        if next.is_none() {
            keep(self, location.id, query.range.before(Bytes::new())).await;
        }
        Ok((Listing { items: items.into_iter().map(ScanItem::of).collect(), cursor }, next))
    }

    /// As many as fit, and whether more follow.
    async fn first_items(&self, query: &RangeQuery, limit: usize) -> Result<(Vec<PageItem>, bool), Error> {
        let mut keys = FirstKeys::read(self, query.clone(), limit + 1, BYTES_MAX).await?;
        let has_more = keys.is_full();
        keys.items.truncate(keys.items.len() - usize::from(has_more));
        let completed: Vec<_> = keys.items.into_iter().map(|item| self.with_value(item, query.names_only)).collect();
        let mut completed = stream::iter(completed).buffered(LONG_VALUES_AT_ONCE);
        let (mut items, mut bytes) = (Vec::new(), 0);
        while let Some(item) = completed.try_next().await? {
            if bytes > BYTES_MAX {
                return Ok((items, true));
            }
            bytes += item.bytes();
            items.push(item);
        }
        Ok((items, has_more))
    }

    async fn with_value(&self, mut item: PageItem, names_only: bool) -> Result<PageItem, Error> {
        if item.value.is_none() && !names_only {
            item.value = Some(self.long_value(&item).await?.ok_or_else(lacks_own_key)?);
        }
        Ok(item)
    }
}

impl fmt::Display for NextPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.snapshot.0, URL_SAFE_NO_PAD.encode(&self.last_key), self.cursor)
    }
}

impl FromStr for NextPage {
    type Err = Error;

    fn from_str(text: &str) -> Result<NextPage, Error> {
        let mut parts = text.splitn(3, '.');
        let mut parse = || {
            let snapshot = RangeSnapshotId(parts.next()?.parse().ok().filter(|id| *id != 0)?);
            let last_key = URL_SAFE_NO_PAD.decode(parts.next()?).ok()?.into();
            Some(NextPage { snapshot, last_key, cursor: parts.next()?.parse().ok()? })
        };
        parse()
            .ok_or_else(|| Error::Invalid("`page` is neither `first` nor the `next` of an earlier answer".to_owned()))
    }
}
