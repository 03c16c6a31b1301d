//! One run of a transaction's function: what it has read, and what it wants to write.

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
use types::{
    Condition, Edit, EditError, Fence, LeaseId, Lifetime, ListedRange, NewLifetime, Seq, Transaction,
    TransactionOperation,
};

/// What the function of [`Client::run_transaction`] gets. Its reads see its own writes, which are made when the function returns.
/// Clones belong to the same run.
#[derive(Clone, Debug)]
pub struct Tx {
    client: Client,
    ticket: Arc<Ticket>,
    run: Arc<Mutex<Run>>,
}

#[derive(Debug, Default)]
pub(super) struct Run {
    /// The first read of a key counts.
    reads: BTreeMap<Bytes, Option<Read>>,
    pub(super) ranges: Vec<ListedRange>,
    writes: BTreeMap<Bytes, Write>,
    /// The key that was read first, and the one that was written first. They choose the transaction's home.
    first_read: Option<Bytes>,
    first_written: Option<Bytes>,
    pub(super) fence: Option<Fence>,
    /// At how many different instants it has read.
    instants: usize,
    is_over: bool,
}

#[derive(Debug)]
struct Read {
    version: Seq,
    /// `None` if a list has left it out.
    value: Option<Bytes>,
}

#[derive(Clone, Debug)]
enum Write {
    Put(Bytes, Option<Lifetime>),
    Delete,
    Add(i64),
}

/// As a primary adds.
fn sum(value: Option<&Bytes>, by: i64) -> Result<Bytes, Error> {
    let exactly = |value: &Bytes| str::from_utf8(value).ok()?.parse().ok().filter(|it: &i64| it.to_string() == *value);
    let number = value.map_or(Some(0), exactly).ok_or_else(|| Error::Invalid(EditError::NotAnInteger.to_string()))?;
    Ok(number.checked_add(by).ok_or_else(overflow)?.to_string().into())
}

fn overflow() -> Error {
    Error::Invalid(EditError::Overflow.to_string())
}

impl Run {
    fn must_read(&self, key: &Bytes) -> bool {
        let is_known = self.reads.get(key).is_some_and(|read| read.as_ref().is_none_or(|read| read.value.is_some()));
        !is_known && matches!(self.writes.get(key), None | Some(Write::Add(_)))
    }

    /// If an earlier read has found another version, the commit will fail.
    fn note(&mut self, key: Bytes, read: Option<Read>) {
        self.first_read.get_or_insert_with(|| key.clone());
        let Some(Some(earlier)) = self.reads.get_mut(&key) else {
            self.reads.entry(key).or_insert(read);
            return;
        };
        if earlier.value.is_none() {
            earlier.value = read.map_or(Some(Bytes::new()), |read| read.value);
        }
    }

    /// The key's value after this run's writes.
    fn value(&self, key: &Bytes) -> Result<Option<Bytes>, Error> {
        let stored = self.reads.get(key).and_then(|read| read.as_ref()?.value.as_ref());
        Ok(match self.writes.get(key) {
            None => stored.cloned(),
            Some(Write::Put(value, _)) => Some(value.clone()),
            Some(Write::Delete) => None,
            Some(Write::Add(by)) => Some(sum(stored, *by)?),
        })
    }

    /// Whether all that it has read was so at one instant, and there is nothing else to do.
    pub(super) fn needs_no_commit(&self) -> bool {
        self.writes.is_empty() && self.instants <= usize::from(self.fence.is_none())
    }

    pub(super) fn drop_writes(&mut self) {
        (self.writes, self.first_written, self.fence) = (BTreeMap::new(), None, None);
    }

    /// The conditions on keys, and the writes. P76 (ranges in transactions): a range's prefix comes first, and so chooses the home.
    pub(super) fn transaction(&self) -> Transaction {
        let unchanged = |(key, read): (&Bytes, &Option<Read>)| {
            (key.clone(), read.as_ref().map_or(Condition::Absent, |read| Condition::Version(read.version)))
        };
        let mut conditions: Vec<_> = self.reads.iter().map(unchanged).collect();
        conditions.sort_by_key(|(key, _)| Some(key) != self.first_read.as_ref());
        conditions.splice(..0, self.ranges.first().map(|listed| (listed.range.prefix.clone(), Condition::None)));
        let step = |(key, write): (&Bytes, &Write)| {
            let (key, condition) = (key.clone(), Condition::None);
            match write.clone() {
                Write::Put(value, None) => TransactionOperation::Put { key, value },
                Write::Put(value, Some(lifetime)) => {
                    let edit = Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) };
                    TransactionOperation::Edit { key, condition, edit }
                }
                Write::Delete => TransactionOperation::Delete { key },
                Write::Add(by) => TransactionOperation::Edit { key, condition, edit: Edit::Add(by) },
            }
        };
        let mut then: Vec<_> = self.writes.iter().map(step).collect();
        then.sort_by_key(|step| Some(step.key()) != self.first_written.as_ref());
        Transaction { conditions, then, otherwise: Vec::new(), fence: self.fence.clone() }
    }
}

impl Tx {
    pub(super) fn new(mut client: Client, ticket: Arc<Ticket>) -> Tx {
        client.belongs_to_tx = true;
        Tx { client, ticket, run: Arc::default() }
    }

    /// Any later use of a clone fails, because its writes would be lost.
    pub(super) fn end(&self) -> Result<Run, Error> {
        Ok(std::mem::replace(&mut *self.run()?, Run { is_over: true, ..Run::default() }))
    }

    fn run(&self) -> Result<MutexGuard<'_, Run>, Error> {
        let run = self.run.lock().unwrap_or_else(PoisonError::into_inner);
        if run.is_over {
            Err(Error::Usage("the transaction is over; use it only in its function".to_owned()))
        } else {
            Ok(run)
        }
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
            self.run().map(|run| keys.iter().filter(|key| run.must_read(key)).cloned().collect())?;
        if !unread.is_empty() {
            self.wait_to_read(&unread).await;
            let (found, count) = (self.client.read_each(&unread).await?, self.client.view().partition_count);
            let mut run = self.run()?;
            run.instants += unread.iter().map(|key| count.partition_of(key)).collect::<BTreeSet<_>>().len();
            for (key, found) in unread.into_iter().zip(found) {
                run.note(key, found.map(|Found { value, version }| Read { version, value: Some(value) }));
            }
        }
        let run = self.run()?;
        keys.iter().map(|key| run.value(key)).collect()
    }

    /// As [`Client::list`]. The function also runs again if a key is inserted that the list would have had. The transaction's own
    /// writes have the version 0.
    ///
    /// # Errors
    /// As there; [`Error::Invalid`] unless the prefix contains a hash tag, the same one in all lists of the transaction.
    pub async fn list(&self, options: impl Into<ListOptions>) -> Result<Vec<ScanItem>, Error> {
        let (options, count) = (options.into(), self.client.view().partition_count);
        let (query, limit) = (options.query(&self.client), options.limit.unwrap_or(usize::MAX));
        let is_listed = |(key, _): &(&Bytes, &Write)| query.range.contains(key);
        self.check_tag(&*self.run()?, &query.range.prefix)?;
        if limit == 0 {
            return Ok(Vec::new());
        }
        // Writes that other tasks make meanwhile come after this list.
        let own: BTreeMap<_, _> =
            self.run()?.writes.iter().filter(is_listed).map(|(key, write)| (key.clone(), write.clone())).collect();
        let deleted = own.values().filter(|write| matches!(write, Write::Delete)).count();
        self.wait_to_read(std::slice::from_ref(&query.range.prefix)).await;
        let keys_only = options.keys_only;
        let stored = self.client.list(options.limit(limit.saturating_add(deleted))).await?;

        let mut values: BTreeMap<_, _> =
            stored.items.iter().map(|it| (&it.key, (Some(&it.value), it.version))).collect();
        for (key, write) in &own {
            match write {
                Write::Delete => drop(values.remove(key)),
                Write::Put(..) | Write::Add(_) => values.entry(key).or_default().1 = Seq(0),
            }
        }
        let item = |(key, (stored, version)): (&Bytes, (Option<&Bytes>, Seq))| {
            let value = match own.get(key) {
                _ if keys_only => Bytes::new(),
                Some(Write::Put(value, _)) => value.clone(),
                Some(Write::Add(by)) => sum(stored, *by)?,
                Some(Write::Delete) | None => stored.cloned().unwrap_or_default(),
            };
            Ok(ScanItem { key: key.clone(), value, version, lifetime: None })
        };
        let items: Vec<ScanItem> = match query.descending {
            false => values.into_iter().take(limit).map(item).collect::<Result<_, Error>>()?,
            true => values.into_iter().rev().take(limit).map(item).collect::<Result<_, Error>>()?,
        };

        let range = deciding_range(&query, items.last().map(|item| &item.key), items.len() == limit);
        let mut run = self.run()?;
        self.check_tag(&run, &range.prefix)?;
        // P31 (expired keys): the log doesn't show that a TTL is over, but a condition on the key does.
        for ScanItem { key, value, version, .. } in stored.items.into_iter().filter(|item| range.contains(&item.key)) {
            run.note(key, Some(Read { version, value: (!keys_only).then_some(value) }));
        }
        let at = stored.cursor.positions[&count.partition_of(&range.prefix)];
        run.ranges.push(ListedRange::new(range, at));
        run.instants += 1;
        Ok(items)
    }

    /// Only tags decide, and never keys that happen to share a partition.
    fn check_tag(&self, run: &Run, prefix: &[u8]) -> Result<(), Error> {
        let (count, text) = (self.client.view().partition_count, String::from_utf8_lossy);
        let earlier = run.ranges.first().and_then(|listed| count.tag_of_prefix(&listed.range.prefix));
        Err(Error::Invalid(match (count.tag_of_prefix(prefix), earlier) {
            _ if !count.has_hash_tags() => {
                "a transaction can't list keys here: clusters that version 0.1 has founded have no hash tags".to_owned()
            }
            (None, _) => format!(
                "a transaction can't list {:?}, because its keys are in all partitions; give them one hash tag, as in \"{{jobs}}/\"",
                text(prefix)
            ),
            (Some(tag), Some(earlier)) if tag != earlier => format!(
                "a transaction can list the keys of only one hash tag, not of {{{}}} and {{{}}}; give them the same",
                text(earlier),
                text(tag)
            ),
            _ if run.ranges.len() == TRANSACTION_RANGES_MAX => {
                format!("a transaction has at most {TRANSACTION_RANGES_MAX} lists; list a shorter prefix once")
            }
            _ => return Ok(()),
        }))
    }

    fn write(&self, key: Bytes, write: impl FnOnce(Option<&Write>) -> Result<Write, Error>) -> Result<(), Error> {
        let mut run = self.run()?;
        let write = write(run.writes.get(&key))?;
        run.first_written.get_or_insert_with(|| key.clone());
        run.writes.insert(key, write);
        Ok(())
    }

    /// Writes a key.
    ///
    /// # Errors
    /// [`Error::Usage`] after the function has returned.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), Error> {
        self.write(key.into(), |_| Ok(Write::Put(value.into(), None)))
    }

    /// Writes a key that is deleted after `ttl`.
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn put_with_ttl(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, ttl: Duration) -> Result<(), Error> {
        self.write(key.into(), |_| Ok(Write::Put(value.into(), Some(ttl.into()))))
    }

    /// Writes a key that is deleted when the lease ends. If it has ended already, the commit fails with [`Error::LeaseGone`].
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn put_with_lease(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: LeaseId) -> Result<(), Error> {
        self.write(key.into(), |_| Ok(Write::Put(value.into(), Some(Lifetime::Lease(lease)))))
    }

    /// Deletes a key.
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        self.write(key.into(), |_| Ok(Write::Delete))
    }

    /// Adds to a decimal integer without reading it, so this never conflicts. A key without a value counts as 0.
    ///
    /// # Errors
    /// As [`Tx::put`]; [`Error::Invalid`], now or at the commit, if the value is not an integer or the sum is out of range.
    pub fn increment(&self, key: impl Into<Bytes>, by: i64) -> Result<(), Error> {
        self.write(key.into(), |earlier| match earlier {
            None => Ok(Write::Add(by)),
            Some(Write::Add(earlier)) => earlier.checked_add(by).map(Write::Add).ok_or_else(overflow),
            Some(Write::Put(value, lifetime)) => Ok(Write::Put(sum(Some(value), by)?, *lifetime)),
            Some(Write::Delete) => Ok(Write::Put(sum(None, by)?, None)),
        })
    }

    /// Commits on behalf of a lock holder; see [`Client::put_fenced`]. If it is called several times, all count.
    ///
    /// # Errors
    /// As [`Tx::put`].
    pub fn fence(&self, fence: Fence) -> Result<(), Error> {
        let mut run = self.run()?;
        run.fence = Some(both(fence, run.fence.as_ref()));
        Ok(())
    }
}
