//! [`Tx`]: the calls of a transaction's function. Reads go to the cluster at once, and writes wait in the [`Run`].

use super::draft::Stored;
use super::run::{Read, Run, Write};
use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::fences::both;
use crate::keys::list::{ListOptions, deciding_range};
use crate::keys::outcome::Found;
use crate::keys::scan::ScanItem;
use crate::keys::turns::Ticket;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use types::limits::TRANSACTION_RANGES_MAX;
use types::{Fence, LeaseId, Lifetime, ListedRange, ProtocolLevel, RangeQuery, Seq};

/// What the function of [`Client::run_transaction`] gets. Its reads see its own writes, which are made when the function returns.
/// Clones belong to the same run.
#[derive(Clone, Debug)]
pub struct Tx {
    client: Client,
    ticket: Arc<Ticket>,
    /// An earlier run has failed.
    is_repeated: bool,
    /// `None` once the function has returned.
    run: Arc<Mutex<Option<Run>>>,
}

impl Tx {
    pub(super) fn new(mut client: Client, ticket: Arc<Ticket>, is_repeated: bool) -> Tx {
        client.belongs_to_tx = true;
        Tx { client, ticket, is_repeated, run: Arc::new(Mutex::new(Some(Run::default()))) }
    }

    /// Ends the run. Any later use of a clone fails, because its writes would be lost.
    pub(super) fn end(&self) -> Result<Run, Error> {
        self.lock().take().ok_or_else(over)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Run>> {
        self.run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_run<T>(&self, action: impl FnOnce(&mut Run) -> T) -> Result<T, Error> {
        self.lock().as_mut().map(action).ok_or_else(over)
    }

    /// A transaction that has its turn doesn't give it up for a further read. If that read is contended, it queues before its commit.
    async fn wait_to_read(&self, keys: &[Bytes]) {
        if !self.ticket.has_turn() {
            self.ticket.take_turn(keys.iter()).await;
        }
    }

    /// The value of a key.
    ///
    /// # Errors
    /// As [`Client::get`]; [`Error::Usage`] after the function has returned, as with all other calls.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, Error> {
        Ok(self.get_many(&[key.into()]).await?.pop().flatten())
    }

    /// The values of several keys, in the time of one read.
    ///
    /// # Errors
    /// As [`Tx::get`].
    pub async fn get_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let unread: Vec<Bytes> =
            self.with_run(|run| keys.iter().filter(|key| run.must_read(key)).cloned().collect())?;
        if !unread.is_empty() {
            self.read(unread).await?;
        }
        self.with_run(|run| keys.iter().map(|key| run.value(key)).collect())?
    }

    /// Reads keys from the cluster, and notes them in the run.
    async fn read(&self, keys: Vec<Bytes>) -> Result<(), Error> {
        self.wait_to_read(&keys).await;
        let found = self.client.read_each(&keys).await?;
        let count = self.client.view().partition_count;
        let partitions: BTreeSet<_> = keys.iter().map(|key| count.partition_of(key)).collect();
        self.with_run(|run| {
            // Each partition is read at an instant of its own.
            run.instants += partitions.len();
            for (key, found) in keys.into_iter().zip(found) {
                let read = found.map_or(Read::Absent, |Found { value, version }| Read::Value(version, value));
                run.note_read(key, read);
            }
        })
    }

    /// As [`Client::list`]. The function also runs again if a key is inserted that the list would have had. The transaction's own
    /// writes have the version 0.
    ///
    /// # Errors
    /// As there; [`Error::Invalid`] unless the prefix contains a hash tag, the same one in all lists of the transaction.
    pub async fn list(&self, options: impl Into<ListOptions>) -> Result<Vec<ScanItem>, Error> {
        let options = options.into();
        let query = options.query(self.client.hides_namespaces);
        let limit = options.limit.unwrap_or(usize::MAX);
        let keys_only = options.keys_only;
        self.with_run(|run| self.check_tag(run, &query.range.prefix))??;
        if limit == 0 {
            return Ok(Vec::new());
        }

        // Writes that other tasks make meanwhile come after this list.
        let own_writes = self.with_run(|run| run.writes_in(&query.range))?;
        // Each of the run's deletes may remove a stored key from the list, so that the next one moves up.
        let deletes = own_writes.values().filter(|write| matches!(write, Write::Delete)).count();
        self.wait_to_read(std::slice::from_ref(&query.range.prefix)).await;
        let stored = self.stored(options, &query, limit.saturating_add(deletes)).await?;

        let mut listed = merge(&stored.items, &own_writes);
        if query.descending {
            listed.reverse();
        }
        listed.truncate(limit);
        let items: Vec<ScanItem> = listed.iter().map(|key| key.to_item(keys_only)).collect::<Result<_, _>>()?;

        let range = deciding_range(&query, items.last().map(|item| &item.key), items.len() == limit);
        let listed_range = ListedRange { range, at: stored.at, draft_of: stored.draft_of };
        self.with_run(|run| {
            // Another task may have listed another tag meanwhile.
            self.check_tag(run, &listed_range.range.prefix)?;
            note_list(run, listed_range, stored.items, keys_only && stored.draft_of.is_none());
            Ok(items)
        })?
    }

    /// The first keys of a list, as the cluster has them.
    async fn stored(&self, options: ListOptions, query: &RangeQuery, limit: usize) -> Result<Stored, Error> {
        let is_contended = self.is_repeated || self.ticket.has_turn();
        if is_contended
            && self.client.view().level >= ProtocolLevel::V0_8
            && let Some(draft) = self.client.draft(query, limit).await?
        {
            return Ok(draft);
        }
        let listing = self.client.list(options.limit(limit)).await?;
        let partition = self.client.view().partition_of(&query.range.prefix);
        Ok(Stored { items: listing.items, at: listing.cursor.positions[&partition], draft_of: None })
    }

    /// Checks that the run may list this prefix. Only tags decide, and never keys that happen to share a partition.
    fn check_tag(&self, run: &Run, prefix: &[u8]) -> Result<(), Error> {
        let count = self.client.view().partition_count;
        if !count.has_hash_tags() {
            return Err(Error::invalid(
                "a transaction can't list keys here: this cluster was created without hash tags",
            ));
        }
        let Some(tag) = count.tag_of_prefix(prefix) else {
            return Err(Error::Invalid(format!(
                "a transaction can't list {:?}, because its keys are in all partitions; give them one hash tag, as in \"{{jobs}}/\"",
                String::from_utf8_lossy(prefix)
            )));
        };
        if let Some(first) = run.ranges.first()
            && let Some(earlier) = count.tag_of_prefix(&first.range.prefix)
            && earlier != tag
        {
            return Err(Error::Invalid(format!(
                "a transaction can list the keys of only one hash tag, not of {{{}}} and {{{}}}; give them the same",
                String::from_utf8_lossy(earlier),
                String::from_utf8_lossy(tag)
            )));
        }
        if run.ranges.len() == TRANSACTION_RANGES_MAX {
            let why = format!("a transaction has at most {TRANSACTION_RANGES_MAX} lists; list a shorter prefix once");
            return Err(Error::Invalid(why));
        }
        Ok(())
    }

    fn write(&self, key: Bytes, write: Write) -> Result<(), Error> {
        self.with_run(|run| run.write(key, write))
    }

    /// Writes a key.
    ///
    /// # Errors
    /// [`Error::Usage`] after the function has returned.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), Error> {
        self.write(key.into(), Write::Put(value.into(), None))
    }

    /// Writes a key that is deleted after `ttl`.
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn put_with_ttl(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, ttl: Duration) -> Result<(), Error> {
        self.write(key.into(), Write::Put(value.into(), Some(ttl.into())))
    }

    /// Writes a key that is deleted when the lease ends. If it has ended already, the commit fails with [`Error::LeaseGone`].
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn put_with_lease(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: LeaseId) -> Result<(), Error> {
        self.write(key.into(), Write::Put(value.into(), Some(Lifetime::Lease(lease))))
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        self.write(key.into(), Write::Delete)
    }

    /// Adds to a decimal integer without reading it, so this never conflicts. A key without a value counts as 0.
    ///
    /// # Errors
    /// As [`Tx::put`]; [`Error::Invalid`], now or at the commit, if the value is not an integer or the sum is out of range.
    pub fn increment(&self, key: impl Into<Bytes>, by: i64) -> Result<(), Error> {
        let key = key.into();
        self.with_run(|run| run.increment(key, by))?
    }

    /// Commits on behalf of a lock holder; see [`Client::put_fenced`]. If it is called several times, all count.
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn fence(&self, fence: Fence) -> Result<(), Error> {
        self.with_run(|run| run.fence = Some(both(fence, run.fence.as_ref())))
    }
}

fn over() -> Error {
    Error::Usage("the transaction is over; use it only in its function".to_owned())
}

/// A key in a list: the cluster has it, or the run has written it, or both.
struct ListedKey<'a> {
    key: &'a Bytes,
    stored: Option<&'a ScanItem>,
    write: Option<&'a Write>,
}

impl ListedKey<'_> {
    fn to_item(&self, keys_only: bool) -> Result<ScanItem, Error> {
        let stored_value = self.stored.map(|item| &item.value);
        let value = match self.write {
            _ if keys_only => None,
            Some(write) => write.applied_to(stored_value)?,
            None => stored_value.cloned(),
        };
        let version = match (self.stored, self.write) {
            (Some(stored), None) => stored.version,
            _ => Seq(0),
        };
        Ok(ScanItem { key: self.key.clone(), value: value.unwrap_or_default(), version, lifetime: None })
    }
}

/// The keys that exist after the writes, in ascending order.
fn merge<'a>(stored: &'a [ScanItem], writes: &'a BTreeMap<Bytes, Write>) -> Vec<ListedKey<'a>> {
    let mut keys = BTreeMap::new();
    for item in stored {
        keys.insert(&item.key, ListedKey { key: &item.key, stored: Some(item), write: None });
    }
    for (key, write) in writes {
        let stored = keys.remove(key).and_then(|listed| listed.stored);
        if !matches!(write, Write::Delete) {
            keys.insert(key, ListedKey { key, stored, write: Some(write) });
        }
    }
    keys.into_values().collect()
}

/// Lets the commit depend on a range, and on the stored keys in it.
fn note_list(run: &mut Run, listed: ListedRange, stored: Vec<ScanItem>, keys_only: bool) {
    // P31 (expired keys): the log doesn't show that a TTL is over, but a condition on the key does.
    for ScanItem { key, value, version, .. } in stored {
        if listed.range.contains(&key) {
            let read = if keys_only { Read::KeyOnly(version) } else { Read::Value(version, value) };
            run.note_read(key, read);
        }
    }
    run.ranges.push(listed);
    run.instants += 1;
}
