//! P76 (ranges in transactions): a transaction that depends on lists, for a caller that has kept only their cursors.

use crate::error::Error;
use crate::keys::list::{ListOptions, deciding_range};
use crate::keys::ranges::RangeReader;
use crate::keys::watch::{Cursor, WatchTarget};
use types::{Condition, ListedRange, Seq, Transaction};

/// The condition that a list would still give the same result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unchanged {
    /// Those of the list. Its prefix has a hash tag.
    pub options: ListOptions,
    /// That of the list.
    pub cursor: Cursor,
}

impl RangeReader {
    /// Makes the transaction depend on these lists. Send it with the ranges that this returns.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless all lists have the same hash tag, and their own cursors; as [`RangeReader::list`].
    pub async fn depend_on(
        &self,
        transaction: &mut Transaction,
        lists: &[Unchanged],
    ) -> Result<Vec<ListedRange>, Error> {
        let (view, mut ranges) = (self.source.view(), Vec::new());
        let Some(first_prefix) = lists.first().map(|list| &list.options.range.prefix) else { return Ok(ranges) };
        let (count, home) = (view.partition_count, view.partition_of(first_prefix));
        for Unchanged { options, cursor } in lists {
            let prefix = &options.range.prefix;
            if count.tag_of_prefix(prefix).is_none_or(|tag| Some(tag) != count.tag_of_prefix(first_prefix)) {
                let why = "`unchanged` needs a prefix with a hash tag, as in \"{jobs}/\", and the same tag in each";
                return Err(Error::Invalid(why.to_owned()));
            }
            let fitted = cursor.fitted(view.cluster, count, &WatchTarget::Prefix(prefix.clone()));
            let listed_at = fitted.ok().and_then(|cursor| cursor.position(home)).ok_or_else(|| {
                Error::Invalid(
                    "`cursor` is not that of a list of this prefix in this cluster; list it again".to_owned(),
                )
            })?;
            // The log doesn't show that a TTL is over, so each key gets a condition. If the range is unchanged, these are the caller's keys.
            let now = self.list(&options.clone().keys_only()).await?;
            let is_full = options.limit == Some(now.items.len());
            let query = options.query(self.hides_namespaces);
            let range = deciding_range(&query, now.items.last().map(|item| &item.key), is_full);
            // P84 (cursors know their history): no log reaches the greatest position.
            let is_same_history = now.cursor.position(home).is_some_and(|now| now.boot == listed_at.boot);
            ranges.push(ListedRange::new(range, if is_same_history { listed_at.seq } else { Seq(u64::MAX) }));
            transaction
                .conditions
                .extend(now.items.into_iter().map(|item| (item.key, Condition::Version(item.version))));
        }
        // The first key chooses the home.
        transaction.conditions.insert(0, (first_prefix.clone(), Condition::None));
        Ok(ranges)
    }
}
