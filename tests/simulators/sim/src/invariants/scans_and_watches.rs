//! Scans and watches show exactly what is committed, and no key expires too early.

use super::committed_logs::CommittedLogs;
use super::site::Verdict;
use crate::event_queue::{BEYOND_THE_END, MS, Micros, WALL_CLOCK_MS};
use bytes::Bytes;
use replcore::{ChangedKey, CommittedChanges};
use std::collections::BTreeMap;
use types::{Batch, Change, Entry, Expiry, Lifetime, Page, PageItem, PartitionId, RangeQuery, RecordKind, Seq, Time};

/// The changes of an entry that users can see.
fn users(entry: &Entry) -> Vec<ChangedKey> {
    let batch = Batch::decode(&entry.payload).expect("what is committed decodes");
    let lifetimes = batch.changes.iter().filter(|change| change.key.kind == RecordKind::Expiry);
    let lifetimes = lifetimes.map(|change| (change.key.name.clone(), change.value.clone()));
    let lifetimes: BTreeMap<Bytes, Option<Bytes>> = lifetimes.collect();
    let users = batch.changes.into_iter().filter(|change| change.key.kind == RecordKind::User);
    let user = |change: Change| {
        let hidden = lifetimes.get(&change.key.name);
        let expired = change.value.is_none() && hidden == Some(&None);
        let lifetime =
            hidden.and_then(Option::as_ref).map(|stored| Expiry::decode(stored).expect("it decodes").lifetime);
        let expires_at_ms = if let Some(types::Lifetime::Until(time_ms)) = lifetime { Some(time_ms) } else { None };
        ChangedKey { seq: entry.id.seq, key: change.key.name, value: change.value, lifetime, expires_at_ms, expired }
    };
    users.map(user).collect()
}

/// Each key with its version, value and lifetime.
type Keys = BTreeMap<Bytes, (Seq, Bytes, Option<Lifetime>)>;

fn state_at(committed_logs: &CommittedLogs, partition: PartitionId, at: Seq) -> Result<Keys, String> {
    let mut state = Keys::new();
    for seq in 1..=at.0 {
        let entry = committed_logs
            .get(partition, Seq(seq))
            .ok_or_else(|| format!("a page shows version {at}, which is not committed"))?;
        for ChangedKey { seq, key, value, lifetime, .. } in users(entry) {
            match value {
                Some(value) => drop(state.insert(key, (seq, value, lifetime))),
                None => drop(state.remove(&key)),
            }
        }
    }
    Ok(state)
}

/// P101 (index of names): a part must have counted the keys at its version, and none whose TTL was over. Returns those keys.
pub(super) fn counted(
    committed_logs: &CommittedLogs,
    query: &RangeQuery,
    part: &types::RangePart,
    time: types::Time,
) -> Result<Vec<PageItem>, String> {
    let mut state = state_at(committed_logs, part.partition, part.page.at)?;
    state.retain(|key, _| query.range.contains(key) && part.page.resume.as_ref().is_none_or(|resume| key <= resume));
    let is_over = |lifetime| matches!(lifetime, Some(Lifetime::Until(end_ms)) if end_ms < time.earliest_ms);
    if state.len() as u64 != part.count || state.values().any(|(_, _, lifetime)| is_over(*lifetime)) {
        return Err(format!("a glance at {time:?} is {part:?}, but the state was {state:?}"));
    }
    Ok(state.into_iter().map(|(name, (seq, _, lifetime))| PageItem { name, seq, value: None, lifetime }).collect())
}

/// A page must equal the state at its version, and that version must not be too old. A page for a count may lack the keys whose
/// TTL was over at `counted_at`.
pub(super) fn scanned(
    committed_logs: &CommittedLogs,
    partition: PartitionId,
    query: &RangeQuery,
    page: &Page,
    (floor, early): (Seq, Seq),
    counted_at: Option<Micros>,
) -> Verdict {
    if page.at < floor {
        return Err(format!("a page shows version {}, but {floor} was acknowledged before the scan began", page.at));
    }
    // P103 (early answers): a page need not wait for those that leave its range alone.
    let later = (page.at.0 + 1..=early.0).filter_map(|seq| committed_logs.get(partition, Seq(seq)));
    if let Some(missed) = later.flat_map(users).find(|change| query.range.contains(&change.key)) {
        return Err(format!("a page shows version {}, but {missed:?} was acknowledged before the scan began", page.at));
    }
    let mut state = state_at(committed_logs, partition, page.at)?;
    if let Some(now) = counted_at {
        let is_over =
            |lifetime| matches!(lifetime, Some(Lifetime::Until(end_ms)) if end_ms <= WALL_CLOCK_MS + now / MS);
        state.retain(|key, (_, _, lifetime)| !is_over(*lifetime) || page.items.iter().any(|item| item.name == key));
    }
    let covered = |key: &Bytes| query.range.contains(key) && page.resume.as_ref().is_none_or(|resume| key <= resume);
    let expected = state.into_iter().filter(|(key, _)| covered(key)).map(|(name, (seq, value, lifetime))| {
        let shown = !query.names_only && value.len() <= query.bytes_max;
        PageItem { name, seq, value: shown.then_some(value), lifetime: lifetime.filter(|_| query.with_lifetimes) }
    });
    let expected: Vec<_> = expected.collect();
    if expected != page.items {
        return Err(format!("a page is {page:?}, but the state was {expected:?}"));
    }
    Ok(())
}

/// A watcher must receive every change once, in order.
pub(super) fn fed(
    committed_logs: &CommittedLogs,
    partition: PartitionId,
    after: Seq,
    fed: &CommittedChanges,
) -> Verdict {
    let mut expected = Vec::new();
    for seq in after.0 + 1..=fed.through.0 {
        let entry = committed_logs
            .get(partition, Seq(seq))
            .ok_or_else(|| format!("a watcher received s{seq}, which is not committed"))?;
        expected.extend(users(entry));
    }
    if expected != fed.changes {
        return Err(format!("after {after} a watcher received {fed:?}, but {expected:?} was committed"));
    }
    Ok(())
}

/// The committed keys that have a TTL.
#[derive(Debug, Default)]
pub(super) struct ExpiringKeys {
    values: BTreeMap<(PartitionId, Bytes), Value>,
}

#[derive(Debug)]
struct Value {
    version: Seq,
    /// The key must not expire before this time.
    lives_until: Option<Micros>,
    /// The time of day at which it must be gone, if it has one.
    end_ms: Option<u64>,
    committed_at: Micros,
}

impl ExpiringKeys {
    pub(super) fn committed(&mut self, now: Micros, partition: PartitionId, entry: &Entry) -> Verdict {
        let batch = Batch::decode(&entry.payload).map_err(|error| format!("{entry:?}: {error}"))?;
        let by_time = |key: &Bytes| {
            let hidden = |change: &&types::Change| change.key.kind == RecordKind::Expiry && change.key.name == *key;
            batch.request.is_none() && batch.changes.iter().any(|change| hidden(&change) && change.value.is_none())
        };
        for change in &batch.changes {
            let place = (partition, change.key.name.clone());
            match (change.key.kind, &change.value) {
                (RecordKind::User, Some(_)) => {
                    let value = Value { version: entry.id.seq, lives_until: None, end_ms: None, committed_at: now };
                    self.values.insert(place, value);
                }
                (RecordKind::User, None) => {
                    let gone = self.values.remove(&place);
                    if by_time(&change.key.name) {
                        let until = gone.and_then(|value| value.lives_until);
                        if until.is_none_or(|until| now < until) {
                            return Err(format!("{entry:?} expires a key at {now}, but its TTL ends at {until:?}"));
                        }
                    }
                }
                (RecordKind::Expiry, Some(stored)) => {
                    let expiry = Expiry::decode(stored).map_err(|error| format!("{entry:?}: {error}"))?;
                    match self.values.get_mut(&place) {
                        Some(value) if value.version == expiry.version => {
                            if let Lifetime::Until(time_ms) = expiry.lifetime {
                                value.end_ms = Some(time_ms);
                            }
                            value.lives_until = Some(match expiry.lifetime {
                                Lifetime::Milliseconds(ttl_ms) => value.committed_at + ttl_ms * MS,
                                Lifetime::Until(time_ms) => time_ms.saturating_sub(WALL_CLOCK_MS) * MS,
                                Lifetime::Lease(lease) => lease.0 * MS,
                            });
                        }
                        other => return Err(format!("{entry:?} gives a TTL to {other:?}")),
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// P31 (expired keys): no reader sees a key whose TTL is over, or may be over while the time is in doubt.
    pub(super) fn shown(&self, partition: PartitionId, key: Bytes, version: Seq, time: Time) -> Verdict {
        let now_ms = if time.is_settled { time.earliest_ms } else { time.latest_ms };
        match self.values.get(&(partition, key)).filter(|value| value.version == version) {
            Some(value) if value.end_ms.is_some_and(|end_ms| end_ms < now_ms) => {
                Err(format!("{value:?} is shown at {time:?}"))
            }
            _ => Ok(()),
        }
    }

    /// A partition that has a key whose lifetime ends within the run.
    pub(super) fn any(&self) -> Option<PartitionId> {
        let ends = |value: &Value| value.lives_until.is_some_and(|until| until < BEYOND_THE_END);
        self.values.iter().find(|(_, value)| ends(value)).map(|((partition, _), _)| *partition)
    }
}
