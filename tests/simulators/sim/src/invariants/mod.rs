//! What must hold at every moment. Each file is one invariant.
//!
//! The invariants look at a replica's records, messages and answers, and at the disks. They never rely on what the
//! replica itself believes. The first violation ends the run.

mod acknowledged_on_majority;
mod committed_kept;
mod committed_logs;
mod durable_before_answered;
mod fencing;
mod lease_keys;
mod lists;
mod one_primary;
mod only_committed_applied;
mod requests_once;
mod scans_and_watches;
mod site;
mod stale_copies;
mod terms_and_promises;

pub(crate) use lists::{Listed, Write};
pub(crate) use site::Site;

use crate::disk::Disk;
use crate::event_queue::Micros;
use bytes::Bytes;
use replcore::{Apply, CommittedChanges, Message, PersistRecord, Replica};
use site::Verdict;
use std::fmt;
use types::{Fence, LeaseId, NodeId, Page, PartitionId, RangeQuery, RequestId, Seq, Term, Time, View};

/// The invariant that was violated, and how.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub invariant: &'static str,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

/// All invariants, and what they have to remember.
#[derive(Debug)]
pub(crate) struct Invariants {
    violation: Option<Violation>,
    committed_logs: committed_logs::CommittedLogs,
    fencing: fencing::Fences,
    lease_keys: lease_keys::LeaseKeys,
    requests_once: requests_once::RequestsOnce,
    one_primary: one_primary::OnePrimary,
    terms: terms_and_promises::Terms,
    expiring_keys: scans_and_watches::ExpiringKeys,
    lists: lists::Lists,
    /// By machine.
    copies: Vec<stale_copies::Copies>,
    /// By partition.
    acknowledged: Vec<Acknowledged>,
}

/// The last entries that a partition has acknowledged.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Acknowledged {
    by_primary: Seq,
    /// P103 (early answers).
    early: Seq,
}

impl Invariants {
    pub(crate) fn new(nodes: usize, partitions: u32) -> Invariants {
        Invariants {
            violation: None,
            committed_logs: committed_logs::CommittedLogs::new(nodes, partitions),
            fencing: fencing::Fences::default(),
            lease_keys: lease_keys::LeaseKeys::default(),
            requests_once: requests_once::RequestsOnce::new(partitions),
            one_primary: one_primary::OnePrimary::default(),
            terms: terms_and_promises::Terms::new(nodes, partitions),
            expiring_keys: scans_and_watches::ExpiringKeys::default(),
            lists: lists::Lists::new(),
            copies: vec![stale_copies::Copies::default(); nodes],
            acknowledged: vec![Acknowledged::default(); partitions as usize],
        }
    }

    pub(crate) fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    pub(crate) fn violated(&mut self, invariant: &'static str, what: String) {
        self.violation.get_or_insert(Violation { invariant, what });
    }

    fn note(&mut self, invariant: &'static str, site: Site<'_>, verdict: Verdict) {
        if let Err(what) = verdict {
            let node = site.disks[site.node].id.unwrap_or_default();
            self.violated(invariant, format!("{node} {}: {what}", site.partition));
        }
    }

    /// A client sends a write with a fencing token.
    pub(crate) fn fenced(&mut self, request: RequestId, fence: &Fence, now: Micros) {
        self.fencing.asked(request, fence, now);
    }

    /// A client sends a write with a lease.
    pub(crate) fn leased(&mut self, request: RequestId, lease: LeaseId, now: Micros) {
        self.lease_keys.asked(request, lease, now);
    }

    /// A node that asks the leader about no grant or lease has got this request.
    pub(crate) fn arrived_at_level_0_7(&mut self, request: RequestId) {
        self.fencing.arrived_at_level_0_7(request);
        self.lease_keys.arrived_at_level_0_7(request);
    }

    /// P86 (exact fences): the time before which this request has to take effect.
    pub(crate) fn end_of_grant(&self, request: RequestId) -> Option<Micros> {
        self.fencing.end_of_grant(request)
    }

    /// A primary reports that it has no keys of this lease.
    pub(crate) fn keys_gone(&mut self, site: Site<'_>, lease: LeaseId) {
        let verdict = self.lease_keys.keys_gone(site.partition, lease);
        self.note("keys of leases", site, verdict);
    }

    /// A replica is about to write a record.
    pub(crate) fn writing(&mut self, site: Site<'_>, record: &PersistRecord) {
        if matches!(record, PersistRecord::Reset(_)) {
            self.committed_logs.begins_anew(site);
        }
        let verdict = committed_kept::check(&self.committed_logs, site, record);
        self.note("committed entries are kept", site, verdict);
    }

    /// A replica has handled an event and its effects were carried out.
    pub(crate) fn stepped(&mut self, now: Micros, site: Site<'_>, replica: &Replica) {
        let meta = replica.meta();
        let verdict = self.terms.promised(site, meta.promised);
        self.note("terms", site, verdict);
        self.committed_through(now, site, meta.committed);
    }

    /// P103 (early answers): a follower passes on an answer or a vote. It has to be right, like a primary that commits this entry.
    pub(crate) fn passing_on(&mut self, now: Micros, site: Site<'_>, seq: Seq) {
        let highest = &mut self.acknowledged[site.partition.0 as usize].early;
        *highest = seq.max(*highest);
        self.committed_through(now, site, seq);
    }

    fn committed_through(&mut self, now: Micros, site: Site<'_>, committed: Seq) {
        loop {
            match self.committed_logs.next(site, committed) {
                Ok(None) => return,
                Ok(Some(entry)) => {
                    let verdict =
                        acknowledged_on_majority::committed(site, self.terms.members(site.partition), entry.id);
                    self.note("acknowledged on a majority", site, verdict);
                    let verdict = self.requests_once.committed(site.partition, &entry);
                    self.note("requests take effect once", site, verdict);
                    let verdict = self.expiring_keys.committed(now, site.partition, &entry);
                    self.note("expiry", site, verdict);
                    let verdict = self.fencing.committed(site.partition, &entry);
                    self.note("fencing", site, verdict);
                    let verdict = self.lease_keys.committed(site.partition, &entry);
                    self.note("keys of leases", site, verdict);
                    let verdict = self.lists.committed(&entry);
                    self.note("no phantoms", site, verdict);
                }
                Err(what) => return self.note("equal logs", site, Err(what)),
            }
        }
    }

    /// A replica sends a message.
    pub(crate) fn sending(&mut self, site: Site<'_>, message: &Message) {
        let primary = self.terms.primary(site.partition, message.term);
        let verdict = durable_before_answered::check(site, message, primary);
        self.note("durable before answered", site, verdict);
        let verdict = self.copies[site.node].sending(site, message);
        self.note("stale copies", site, verdict);
    }

    /// A process starts on this disk.
    pub(crate) fn started(&mut self, node: usize, disk: &Disk) {
        if let Err(what) = self.copies[node].started(disk) {
            self.violated("stale copies", format!("node {node}: {what}"));
        }
    }

    /// An operator takes a snapshot of a running machine.
    pub(crate) fn copied(&mut self, node: usize, disk: &Disk) {
        self.copies[node].copied(disk, self.acknowledged.len() as u32);
    }

    /// A replica has shown this version of a key to a reader.
    pub(crate) fn shown(&mut self, site: Site<'_>, key: Bytes, version: Seq, time: Time) {
        let verdict = self.expiring_keys.shown(site.partition, key, version, time);
        self.note("expiry", site, verdict);
    }

    /// A replica acknowledges a write.
    pub(crate) fn acknowledging(&mut self, site: Site<'_>, replica: &Replica, version: types::Seq, durable_on: u32) {
        let highest = &mut self.acknowledged[site.partition.0 as usize].by_primary;
        *highest = version.max(*highest);
        let members = self.terms.members(site.partition);
        let verdict = acknowledged_on_majority::check(site, replica, members, version, durable_on);
        self.note("acknowledged on a majority", site, verdict);
    }

    /// A replica passes committed changes to the engine.
    pub(crate) fn applying(&mut self, site: Site<'_>, replica: &Replica, apply: &Apply) {
        let verdict = only_committed_applied::check(&self.committed_logs, site, replica, apply);
        self.note("only committed entries applied", site, verdict);
    }

    /// A node begins to serve a partition.
    pub(crate) fn serving(&mut self, site: Site<'_>, id: NodeId, term: Term) {
        let verdict = self.one_primary.begins(site.partition, term, id, site.start);
        self.note("one primary per term", site, verdict);
        if self.terms.primary(site.partition, term).is_some_and(|primary| primary != id) {
            self.note("one primary per term", site, Err(format!("serves {term}, but another node is its primary")));
        }
    }

    /// The viewleaders have committed a view.
    pub(crate) fn published(&mut self, view: &View) {
        if let Err(what) = self.terms.published(view) {
            self.violated("terms", what);
        }
    }

    /// A new group of viewleaders begins with this view.
    pub(crate) fn refounded(&mut self, view: &View) {
        self.terms.refounded(view);
        self.published(view);
    }

    /// A process died and has forgotten everything that is not on its disk.
    pub(crate) fn crashed(&mut self, node: usize, disk: &Disk) {
        self.committed_logs.crashed(node);
        self.terms.crashed(node, disk);
    }

    /// Whether any partition has committed this request.
    pub(crate) fn was_done(&self, request: RequestId) -> bool {
        self.requests_once.was_done(request)
    }

    pub(crate) fn acknowledged(&self, partition: PartitionId) -> Acknowledged {
        self.acknowledged[partition.0 as usize]
    }

    /// The last committed entry of a partition.
    pub(crate) fn end(&self, partition: PartitionId) -> Seq {
        self.committed_logs.end(partition)
    }

    /// A partition that has a key with a TTL.
    pub(crate) fn expiring(&self) -> Option<PartitionId> {
        self.expiring_keys.any()
    }

    /// A client received a page of a scan, or at `counted_at` one for a count.
    pub(crate) fn scanned(
        &mut self,
        partition: PartitionId,
        query: &RangeQuery,
        page: &Page,
        floor: Acknowledged,
        counted_at: Option<Micros>,
    ) {
        let (logs, floors) = (&self.committed_logs, (floor.by_primary, floor.early));
        if let Err(what) = scans_and_watches::scanned(logs, partition, query, page, floors, counted_at) {
            self.violated("scans", format!("{partition}: {what}"));
        }
    }

    /// A node has counted keys from memory. Returns those keys.
    pub(crate) fn counted(
        &mut self,
        query: &RangeQuery,
        part: &types::RangePart,
        time: types::Time,
    ) -> Vec<types::PageItem> {
        scans_and_watches::counted(&self.committed_logs, query, part, time).unwrap_or_else(|what| {
            self.violated("scans", what);
            Vec::new()
        })
    }

    /// The present instant, for [`Listed`].
    pub(crate) fn instant(&self) -> usize {
        self.lists.instant()
    }

    /// A client sends a value for the keys of lists that has a TTL.
    pub(crate) fn expiring_value(&mut self, value: Bytes, end_ms: u64) {
        self.lists.expiring(value, end_ms);
    }

    /// A client has opened the snapshot in which it will read this list.
    pub(crate) fn opened(&self, listed: &mut Listed, now_ms: u64) {
        self.lists.opened(listed, now_ms);
    }

    /// A client has completed a list.
    pub(crate) fn listed(&mut self, listed: &mut Listed) {
        if let Err(what) = self.lists.listed(listed) {
            self.violated("lists", what);
        }
    }

    /// A client sends a transaction on the keys of lists.
    pub(crate) fn transacting(&mut self, request: RequestId, writes: Vec<Write>, listed: Option<Listed>) {
        self.lists.transacting(request, writes, listed);
    }

    /// A transaction that began at this instant has succeeded. If it changed nothing, no entry shows that.
    pub(crate) fn range_held(&mut self, listed: &Listed, began: usize) {
        let verdict = match listed.query.is_draft {
            true => self.lists.listed(&mut Listed { instant: began, ..listed.clone() }),
            false => self.lists.held(listed, began),
        };
        if let Err(what) = verdict {
            self.violated("no phantoms", what);
        }
    }

    /// A watcher received changes.
    pub(crate) fn fed(&mut self, partition: PartitionId, after: Seq, fed: &CommittedChanges) {
        if let Err(what) = scans_and_watches::fed(&self.committed_logs, partition, after, fed) {
            self.violated("watches", format!("{partition}: {what}"));
        }
    }

    /// The number of committed entries.
    pub(crate) fn entries(&self) -> u64 {
        self.committed_logs.count()
    }
}
