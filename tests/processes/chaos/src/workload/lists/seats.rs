//! A semaphore under one hash tag. A transaction lists the holders, and adds a new key with a TTL if there is room.
//!
//! Lists sample the number of holders. The followers see every number that there has been while they watch.

use super::findings::{Findings, Judged};
use super::follower::Followed;
use super::pace::Pace;
use crate::waits::Needs;
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome;
use crate::workload::timed_request::{ask, timed};
use crate::workload::workload_client::Competition;
use client::{Cursor, Listing, Tx};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{Condition, Seq};

const SEATS: usize = 3;
const TTL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(800));
/// The other holders leave their keys to expire.
const RELEASING_PERCENT: u64 = 60;
/// A key that was written while all clocks were ahead stays for hours, so a refused client sometimes deletes a holder's key.
const EVICTING_PERCENT: u64 = 10;
const COUNTERS: usize = 3;

pub(super) struct Seats {
    prefix: String,
    /// Keys elsewhere, which half of the transactions increment. The range then stays locked while other partitions vote.
    counters: [String; COUNTERS],
    tickets: AtomicU64,
    /// The newest version in any list.
    newest: AtomicU64,
    pub(super) findings: Findings,
}

pub(super) struct Holders {
    keys: BTreeSet<Vec<u8>>,
    /// Of the last change, or of the list.
    position: Seq,
}

fn within_limit(holders: usize) -> Result<(), String> {
    if holders <= SEATS { Ok(()) } else { Err(format!("{holders} holders have one of {SEATS} seats")) }
}

impl Seats {
    pub(super) fn new(prefix: &str) -> Seats {
        Seats {
            prefix: format!("{prefix}{{seats}}/"),
            counters: std::array::from_fn(|number| format!("{prefix}guests-{number}")),
            tickets: AtomicU64::new(0),
            newest: AtomicU64::new(0),
            findings: Findings::new("semaphore"),
        }
    }

    fn needs(&self, worker: &WorkloadClient, counter: Option<&String>) -> Needs {
        let keys: Vec<&String> = counter.into_iter().chain([&self.prefix]).collect();
        Needs { of_lock_holders: worker.partitions_of(&self.counters), agreed_time: true, ..worker.needs(&keys) }
    }

    /// Takes seats until the load ends.
    pub(super) async fn take(&self, mut worker: WorkloadClient) {
        let mut pace = Pace::new();
        while pace.next(&mut worker).await {
            let seat = &format!("{}{}", self.prefix, self.tickets.fetch_add(1, Ordering::Relaxed));
            let (ttl, counter) =
                (worker.random.between(TTL.0, TTL.1), self.counters.get(worker.random.below(2 * COUNTERS)));
            let take = |tx: Tx| async move {
                let holders = tx.list(self.prefix.clone()).await?;
                if holders.len() < SEATS {
                    tx.put_with_ttl(seat.clone(), "", ttl)?;
                    counter.map_or(Ok(()), |counter| tx.increment(counter.clone(), 1))?;
                }
                Ok(holders)
            };
            let taking = Box::pin(worker.client.run_transaction(take));
            let taken = ask(&worker, self.needs(&worker, counter), taking, Competition::ForKeys).await;
            let RequestOutcome::Done(holders) = taken.outcome else { continue };
            let is_admitted = holders.len() < SEATS;
            let what = if is_admitted { Judged::Transaction } else { Judged::List };
            self.findings.note(what, worker.number, taken.called_us..taken.answered_us, within_limit(holders.len()));
            let leaving = if is_admitted {
                self.load(&worker).await;
                worker.random.percent(RELEASING_PERCENT).then(|| seat.clone().into())
            } else {
                let holder = worker.random.choose(&holders).map(|holder| holder.key.clone());
                holder.filter(|_| worker.random.percent(EVICTING_PERCENT))
            };
            if let Some(key) = leaving {
                timed(&worker, self.needs(&worker, None), Box::pin(worker.client.delete(key, Condition::None))).await;
            }
        }
    }
}

impl Followed for Seats {
    type Cache = Holders;
    type Progress = Seq;

    fn prefix(&self) -> &str {
        &self.prefix
    }

    fn findings(&self) -> &Findings {
        &self.findings
    }

    async fn load(&self, worker: &WorkloadClient) -> Option<(Holders, Cursor)> {
        let listed = timed(worker, self.needs(worker, None), Box::pin(worker.client.list(self.prefix.clone()))).await;
        let RequestOutcome::Done(Listing { items, cursor, .. }) = listed.outcome else { return None };
        let during_us = listed.called_us..listed.answered_us;
        self.findings.note(Judged::List, worker.number, during_us, within_limit(items.len()));
        self.newest.fetch_max(items.iter().map(|item| item.version.0).max().unwrap_or(0), Ordering::Relaxed);
        let keys = items.iter().map(|item| item.key.to_vec()).collect();
        Some((Holders { keys, position: *cursor.positions.values().next()? }, cursor))
    }

    fn apply(holders: &mut Holders, key: &[u8], value: Option<&[u8]>, version: Seq) -> Result<(), String> {
        holders.position = version;
        match value {
            Some(_) if !holders.keys.insert(key.to_vec()) => Err("the key is written only once".to_owned()),
            None if !holders.keys.remove(key) => Err("the key did not exist".to_owned()),
            _ => within_limit(holders.keys.len()).map_err(|why| format!("then {why}")),
        }
    }

    fn known(&self) -> Seq {
        Seq(self.newest.load(Ordering::Relaxed))
    }

    fn missing(holders: &Holders, known: &Seq) -> Option<String> {
        (holders.position < *known).then(|| format!("version {known}"))
    }
}
