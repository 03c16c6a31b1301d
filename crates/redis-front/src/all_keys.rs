//! Commands that concern all keys: `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY` and `FLUSHALL`.
//!
//! # How a scan misses nothing
//!
//! A client's cursor is a number, and any node must be able to continue from it. So a scan goes through the partitions, and
//! through each of them in the order of the keys' hashes: the cursor is the partition with 37 bits of the last hash. A key that
//! exists throughout the scan has the same hash throughout, and is returned exactly once, whatever else is written.
//!
//! Partitions are stored in the order of their keys, so each page reads the names of the whole partition. Pages are therefore
//! larger than clients ask for, and one page has all keys of most partitions. A pattern that begins with a hash tag
//! needs only the tag's partition.

use crate::arguments::{Arguments, Refusal, SYNTAX};
use crate::commands::AllKeys;
use crate::gateway::Gateway;
use crate::glob;
use crate::plan::{edit, read_header, type_of};
use crate::reply::{ErrorKind, Reply};
use bytes::Bytes;
use dispatcher::Database;
use futures::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use types::limits::SMALL_TRANSACTION_KEYS_MAX;
use types::{Edit, PartitionCount, PartitionId, Position};

/// Partitions read at the same time.
const PARTITIONS_AT_ONCE: u32 = 32;
/// Fewer keys are not worth a page.
const PAGE_KEYS_MIN: usize = 512;
/// Most keys on a page.
const PAGE_KEYS_MAX: usize = 10_000;
/// Most bytes of keys in an answer to `KEYS`.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// The bits of a cursor that are a place within a partition. With the 16 of the partition, it fits into JavaScript's numbers.
const PLACE_BITS: u32 = 37;

/// Carries out one of these commands.
pub(crate) async fn run(gateway: &Gateway, task: AllKeys, arguments: Arguments) -> Reply {
    let database = arguments.database;
    let result = match task {
        AllKeys::Scan => scan(gateway, arguments).await,
        AllKeys::Match => matching(gateway, arguments).await,
        AllKeys::Count => count(gateway, database).await,
        AllKeys::Random => random(gateway, database).await,
        AllKeys::DeleteDatabase => delete(gateway, Some(database)).await,
        AllKeys::DeleteAll => delete(gateway, None).await,
    };
    result.unwrap_or_else(|error| error)
}

/// What all keys that the command can return or count begin with, as they are stored.
///
/// # Errors
/// If an argument is invalid.
pub(crate) fn listed_prefix(task: AllKeys, mut arguments: Arguments) -> Result<Bytes, Refusal> {
    let pattern = match task {
        AllKeys::Scan => {
            arguments.cursor()?;
            wanted(&mut arguments)?.pattern
        }
        AllKeys::Match => arguments.pattern()?,
        AllKeys::Count | AllKeys::Random | AllKeys::DeleteDatabase | AllKeys::DeleteAll => Bytes::new(),
    };
    Ok(stored_prefix(arguments.database, &pattern))
}

/// Where a key is in its partition, from 1 on.
fn place(key: &[u8], count: PartitionCount) -> u64 {
    let [a, b, c, d, e, f, g, h, i, j, ..] = Position::of_key(key).0;
    let top = u128::from(u64::from_be_bytes([a, b, c, d, e, f, g, h])) << 16 | u128::from(u16::from_be_bytes([i, j]));
    // 80 bits, without those that choose the partition.
    let within = top << (48 + count.bits()) >> (128 - PLACE_BITS);
    (within as u64).max(1)
}

/// The name that a key has in this database, if it belongs to it.
fn name_in(database: Database, key: &Bytes) -> Option<Bytes> {
    let (found_in, name) = Database::split(key);
    (found_in == database).then(|| key.slice_ref(name))
}

/// What the stored keys begin with whose names fit the pattern.
fn stored_prefix(database: Database, pattern: &[u8]) -> Bytes {
    database.key(Bytes::copy_from_slice(glob::prefix(pattern)))
}

/// Passes the names in one partition and database that fit the pattern to `take`.
async fn each_name(
    gateway: &Gateway,
    partition: u32,
    database: Database,
    pattern: &[u8],
    mut take: impl FnMut(Bytes),
) -> Result<(), Reply> {
    let mut search = gateway.search(stored_prefix(database, pattern), Some(PartitionId(partition)))?;
    while let Some(found) = gateway.next_keys(&mut search).await? {
        let names = found.iter().flatten().filter_map(|key| name_in(database, key));
        names.filter(|name| glob::fits(pattern, name)).for_each(&mut take);
    }
    Ok(())
}

/// The options of `SCAN`.
struct Wanted {
    database: Database,
    pattern: Bytes,
    count: usize,
    /// The name of a type, in any case.
    kind: Option<Bytes>,
}

fn wanted(arguments: &mut Arguments) -> Result<Wanted, Refusal> {
    let mut wanted = Wanted { database: arguments.database, pattern: "*".into(), count: PAGE_KEYS_MIN, kind: None };
    while let Some(option) = arguments.option() {
        match option.as_str() {
            "MATCH" => wanted.pattern = arguments.pattern()?,
            "COUNT" => match usize::try_from(arguments.integer()?) {
                Ok(count) if count > 0 => wanted.count = count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX),
                _ => return Err(SYNTAX.into()),
            },
            "TYPE" => wanted.kind = Some(arguments.word()?),
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(wanted)
}

/// `SCAN cursor [MATCH pattern] [COUNT n] [TYPE kind]`
async fn scan(gateway: &Gateway, mut arguments: Arguments) -> Result<Reply, Reply> {
    let cursor = arguments.cursor()?;
    let wanted = wanted(&mut arguments)?;
    let partitions = gateway.partition_count()?;
    let (mut partition, mut after) = ((cursor >> PLACE_BITS) as u32, cursor & ((1 << PLACE_BITS) - 1));
    if partition >= partitions.get() {
        return Err(Reply::error("ERR invalid cursor; begin the scan again with 0"));
    }
    let prefix = stored_prefix(wanted.database, &wanted.pattern);
    let mut beyond = partitions.get();
    if partitions.tag_of_prefix(&prefix).is_some() {
        let PartitionId(only) = partitions.partition_of(&prefix);
        if partition < only {
            (partition, after) = (only, 0);
        }
        beyond = only + 1;
    }
    let mut keys: Vec<Bytes> = Vec::new();
    let mut at_once = 1;
    while partition < beyond {
        let end = beyond.min(partition + at_once);
        let pages = (partition..end).map(|number| {
            let after = if number == partition { after } else { 0 };
            first_by_place(gateway, partitions, number, after, &wanted)
        });
        let pages: Vec<Page> = stream::iter(pages).buffered(PARTITIONS_AT_ONCE as usize).try_collect().await?;
        for page in pages {
            keys.extend(page.keys);
            if let Some(after) = page.resume {
                return Ok(scanned(u64::from(partition) << PLACE_BITS | after, keys));
            }
            (partition, after) = (partition + 1, 0);
            if keys.len() >= wanted.count && partition < beyond {
                return Ok(scanned(u64::from(partition) << PLACE_BITS, keys));
            }
        }
        at_once = (2 * at_once).min(PARTITIONS_AT_ONCE);
    }
    Ok(scanned(0, keys))
}

fn scanned(cursor: u64, keys: Vec<Bytes>) -> Reply {
    Reply::List(vec![Reply::text(cursor.to_string()), Reply::List(keys.into_iter().map(Reply::Bytes).collect())])
}

struct Page {
    keys: Vec<Bytes>,
    /// The place of the last key, if there are more.
    resume: Option<u64>,
}

/// The first keys of a partition that are behind a place, in the order of their places.
async fn first_by_place(
    gateway: &Gateway,
    partitions: PartitionCount,
    partition: u32,
    after: u64,
    wanted: &Wanted,
) -> Result<Page, Reply> {
    let mut first: BTreeMap<u64, Vec<Bytes>> = BTreeMap::new();
    let (mut count, mut resume) = (0, None);
    each_name(gateway, partition, wanted.database, &wanted.pattern, |key| {
        let place = place(&key, partitions);
        if place <= after || resume.is_some_and(|resume| place > resume) {
            return;
        }
        // A copy, because a key would keep the whole message that it arrived in.
        first.entry(place).or_default().push(Bytes::copy_from_slice(&key));
        count += 1;
        // Keys at the same place stay together.
        while let Some(last) = first.last_entry()
            && count - last.get().len() >= wanted.count
        {
            count -= last.remove().len();
            resume = first.last_key_value().map(|(place, _)| *place);
        }
    })
    .await?;
    let mut keys: Vec<Bytes> = first.into_values().flatten().collect();
    if let Some(kind) = &wanted.kind {
        keys = of_type(gateway, wanted.database, &keys, kind).await?;
    }
    Ok(Page { keys, resume })
}

/// The keys whose values have this type. All keys must be in the same partition.
async fn of_type(gateway: &Gateway, database: Database, keys: &[Bytes], kind: &[u8]) -> Result<Vec<Bytes>, Reply> {
    let mut found = Vec::new();
    for keys in keys.chunks(SMALL_TRANSACTION_KEYS_MAX) {
        let steps = keys.iter().map(|name| read_header(database.key(name.clone())));
        let (headers, _memory) = gateway.carry_out(steps.collect()).await?;
        for (key, header) in keys.iter().zip(&headers) {
            if kind.eq_ignore_ascii_case(type_of(header).as_bytes()) {
                found.push(key.clone());
            }
        }
    }
    Ok(found)
}

/// `KEYS pattern`: shows one instant.
async fn matching(gateway: &Gateway, mut arguments: Arguments) -> Result<Reply, Reply> {
    let (database, pattern) = (arguments.database, arguments.pattern()?);
    let choose = |key: &Bytes| name_in(database, key).filter(|name| glob::fits(&pattern, name));
    let names = gateway.choose_keys(stored_prefix(database, &pattern), choose, ANSWER_BYTES_MAX).await?;
    let names = names.ok_or_else(|| Reply::error("ERR too many keys for one answer; use SCAN"))?;
    Ok(Reply::List(names.into_iter().map(Reply::Bytes).collect()))
}

/// `DBSIZE`: has every write that was acknowledged before.
async fn count(gateway: &Gateway, database: Database) -> Result<Reply, Reply> {
    gateway.check_user()?;
    Ok(Reply::Integer(i64::try_from(gateway.count_keys().await?.by_database[database.number()]).unwrap_or(i64::MAX)))
}

/// `RANDOMKEY`: any key can be the answer, but not all are equally likely.
async fn random(gateway: &Gateway, database: Database) -> Result<Reply, Reply> {
    let number =
        getrandom::u64().map_err(|error| Reply::error(format!("ERR the system has no random numbers: {error}")))?;
    let partitions = gateway.partition_count()?;
    let (first, begin) = (number as u32, number >> (u64::BITS - PLACE_BITS));
    for step in 0..partitions.get() {
        let partition = first.wrapping_add(step) % partitions.get();
        let mut nearest: Option<(u64, Bytes)> = None;
        each_name(gateway, partition, database, b"*", |key| {
            let distance = place(&key, partitions).wrapping_sub(begin);
            if nearest.as_ref().is_none_or(|(nearest, _)| distance < *nearest) {
                nearest = Some((distance, Bytes::copy_from_slice(&key)));
            }
        })
        .await?;
        if let Some((_, key)) = nearest {
            return Ok(Reply::Bytes(key));
        }
    }
    Ok(Reply::Null)
}

/// `FLUSHDB`, or `FLUSHALL` without a database: deletes every key that exists when it begins. Not atomic.
async fn delete(gateway: &Gateway, database: Option<Database>) -> Result<Reply, Reply> {
    if !gateway.settings.may_delete_all {
        return Err(Reply::error("NOPERM deleting all keys is switched off; start the nodes with --redis-flushall"));
    }
    let search = gateway.search(database.unwrap_or_default().key(Bytes::new()), None)?;
    let delete_in_partition = |mut keys: Vec<Bytes>| async move {
        keys.retain(|key| database.is_none_or(|database| Database::split(key).0 == database));
        for keys in keys.chunks(SMALL_TRANSACTION_KEYS_MAX) {
            gateway.change(keys.iter().map(|key| edit(Bytes::copy_from_slice(key), Edit::Delete)).collect()).await?;
        }
        Ok::<_, Reply>(())
    };
    let answers = stream::try_unfold(search, move |mut search| async move {
        let found = gateway.next_keys(&mut search).await?;
        Ok::<_, Reply>(found.map(|found| (found, search)))
    });
    let pages = answers.map_ok(|found| stream::iter(found).map(Ok)).try_flatten().boxed();
    match pages.try_for_each_concurrent(PARTITIONS_AT_ONCE as usize, delete_in_partition).boxed().await {
        // P29 (honest outcomes).
        Err(Reply::Error(why)) if ErrorKind::of(&why) == ErrorKind::Unavailable => {
            Err(Reply::error(format!("UNKNOWN some keys may be deleted; for the others: {why}")))
        }
        deleted => deleted.map(|()| Reply::OK),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a cursor that skips keys: all places of a partition must differ and fit into a cursor.
    #[test]
    fn every_key_has_a_place_in_its_partition() {
        for bits in [0, 8, 16] {
            let count = PartitionCount::new(1 << bits).unwrap();
            let places: std::collections::BTreeSet<u64> =
                (0..1_000).map(|key| place(&[key as u8, (key >> 8) as u8], count)).collect();
            assert_eq!(places.len(), 1_000);
            assert!(places.iter().all(|place| (1..1 << PLACE_BITS).contains(place)));
            assert!(places.last().unwrap() >> (PLACE_BITS - 4) > 0, "the highest bits are used, too");
        }
    }
}
