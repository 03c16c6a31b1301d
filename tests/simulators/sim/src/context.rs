//! What all parts of a simulated cluster share: time, randomness, the network, all disks and the invariants.

use crate::crash_trap::CrashTrap;
use crate::disk::Disk;
use crate::disk_space::DiskSpace;
use crate::event_queue::{EventQueue, Micros};
use crate::events::{FromViewleaders, NodeInput, ProcessEvent, WorldEvent};
use crate::invariants::Invariants;
use crate::network::{Endpoint, Network};
use crate::plan::Plan;
use crate::random::Random;
use crate::trace::Trace;
use std::collections::{BTreeMap, BTreeSet};
use types::{LeaseId, NodeId, PartitionId};

/// What happened in a run. Shows whether it was eventful enough to prove anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    pub events: u64,
    pub operations: u64,
    pub answered: u64,
    /// Operations whose outcome the client never learned.
    pub unknown: u64,
    /// Messages delivered between replicas.
    pub messages: u64,
    /// How often a primary began to serve.
    pub terms_served: u64,
    pub crashes: u64,
    /// Log records that were lost in crashes.
    pub records_lost: u64,
    /// Committed entries.
    pub entries: u64,
    pub snapshots: u64,
    /// Changes of a partition's replicas.
    pub moved: u64,
    /// Disks lost for good.
    pub wiped: u64,
    pub transactions: u64,
    /// Pages returned to scans.
    pub pages: u64,
    /// Parts of ranges that were read at a glance, and those of them that needed the index of names.
    pub glances: u64,
    pub indexed_glances: u64,
    /// P103 (early answers): answers and votes that followers have passed on.
    pub early_answers: u64,
    pub early_votes: u64,
    /// Lists that were answered.
    pub lists: u64,
    /// Those of them that needed a second round.
    pub checked_lists: u64,
    /// Those of them that were read in a snapshot, and those of these that had paused the writers.
    pub snapshot_lists: u64,
    pub paused_lists: u64,
    /// Snapshots that ended before their last page.
    pub lost_snapshots: u64,
    /// Transactions that depended on a range, and succeeded.
    pub range_transactions: u64,
    /// Those of them whose list was a draft.
    pub drafts: u64,
    /// Requests that were repeated with their idempotency key, and got the stored outcome.
    pub repeated: u64,
    /// Changes sent to watches.
    pub fed: u64,
    /// How often a watch had to start over because the log was trimmed.
    pub compacted: u64,
    /// Keys that expired.
    pub expired: u64,
    /// Fenced writes that must have happened while their grant lasted.
    pub exactly_fenced: u64,
    /// Reports that a lease's keys are gone.
    pub leases_cleared: u64,
    /// How often the protocol level rose before the first partition map, and after it.
    pub early_rises: u64,
    pub late_rises: u64,
}

impl Counts {
    #[must_use]
    pub fn plus(self, other: Counts) -> Counts {
        Counts {
            events: self.events + other.events,
            operations: self.operations + other.operations,
            answered: self.answered + other.answered,
            unknown: self.unknown + other.unknown,
            messages: self.messages + other.messages,
            terms_served: self.terms_served + other.terms_served,
            crashes: self.crashes + other.crashes,
            records_lost: self.records_lost + other.records_lost,
            entries: self.entries + other.entries,
            snapshots: self.snapshots + other.snapshots,
            moved: self.moved + other.moved,
            wiped: self.wiped + other.wiped,
            transactions: self.transactions + other.transactions,
            pages: self.pages + other.pages,
            glances: self.glances + other.glances,
            indexed_glances: self.indexed_glances + other.indexed_glances,
            early_answers: self.early_answers + other.early_answers,
            early_votes: self.early_votes + other.early_votes,
            lists: self.lists + other.lists,
            checked_lists: self.checked_lists + other.checked_lists,
            snapshot_lists: self.snapshot_lists + other.snapshot_lists,
            paused_lists: self.paused_lists + other.paused_lists,
            lost_snapshots: self.lost_snapshots + other.lost_snapshots,
            range_transactions: self.range_transactions + other.range_transactions,
            drafts: self.drafts + other.drafts,
            repeated: self.repeated + other.repeated,
            fed: self.fed + other.fed,
            compacted: self.compacted + other.compacted,
            expired: self.expired + other.expired,
            exactly_fenced: self.exactly_fenced + other.exactly_fenced,
            leases_cleared: self.leases_cleared + other.leases_cleared,
            early_rises: self.early_rises + other.early_rises,
            late_rises: self.late_rises + other.late_rises,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) now: Micros,
    pub(crate) random: Random,
    pub(crate) plan: Plan,
    queue: EventQueue<WorldEvent>,
    pub(crate) network: Network,
    pub(crate) disks: Vec<Disk>,
    /// Disks that were lost for good. What was on them still counts as having been there.
    pub(crate) lost: BTreeMap<NodeId, Disk>,
    /// By machine: whether a process runs there.
    pub(crate) up: Vec<bool>,
    /// By machine: the number of its latest start.
    pub(crate) starts: Vec<u64>,
    /// Where each node runs.
    pub(crate) machine_of: BTreeMap<NodeId, usize>,
    /// P89 (keys of leases): the partitions that the leader has let bind keys to a lease, until they report those gone.
    pub(crate) key_places: BTreeSet<(LeaseId, PartitionId)>,
    pub(crate) invariants: Invariants,
    pub(crate) trace: Trace,
    pub(crate) counts: Counts,
    /// The time of faults is over.
    pub(crate) healed: bool,
    /// Where a process must die, if anywhere.
    pub(crate) trap: CrashTrap,
}

impl Context {
    /// P103 (early answers): the machine of a follower, if a client sends this request through it.
    pub(crate) fn near_follower(&mut self, view: Option<&types::View>, partition: PartitionId) -> Option<usize> {
        let followers = view?.configuration(partition)?.replicas.get(1..)?;
        let is_chosen = self.plan.has_distances && !followers.is_empty() && self.random.chance(600);
        self.machine_of.get(&followers[is_chosen.then(|| self.random.index(followers.len()))?]).copied()
    }

    pub(crate) fn new(random: Random, plan: Plan, trace: Trace) -> Context {
        Context {
            now: 0,
            random,
            queue: EventQueue::new(),
            network: Network::new(plan.link),
            disks: (0..plan.nodes).map(|_| Disk::new(plan.partitions)).collect(),
            lost: BTreeMap::new(),
            up: vec![false; plan.nodes],
            starts: vec![0; plan.nodes],
            machine_of: BTreeMap::new(),
            key_places: BTreeSet::new(),
            invariants: Invariants::new(plan.nodes, plan.partitions),
            trace,
            counts: Counts::default(),
            healed: false,
            trap: CrashTrap::default(),
            plan,
        }
    }

    /// Moves time on to the next event.
    pub(crate) fn next(&mut self) -> Option<WorldEvent> {
        let (at, event) = self.queue.take()?;
        self.now = at;
        self.counts.events += 1;
        Some(event)
    }

    /// Schedules an event.
    pub(crate) fn after(&mut self, delay: Micros, event: WorldEvent) {
        self.queue.put(self.now + delay, event);
    }

    pub(crate) fn process(&mut self, delay: Micros, node: usize, start: u64, what: ProcessEvent) {
        self.after(delay, WorldEvent::Process { node, start, what });
    }

    /// Sends over the network, which may lose, delay or duplicate the message.
    pub(crate) fn send(&mut self, from: Endpoint, to: Endpoint, event: WorldEvent) {
        if let (Some(bandwidth), Endpoint::Node(_), Endpoint::Node(_)) = (self.plan.bandwidth, from, to) {
            if let Some(delay) = self.network.transmit(self.now, (from, to), event.data_bytes(), bandwidth) {
                self.after(delay, event);
            }
            return;
        }
        let [first, second] = self.network.delays(&mut self.random, from, to);
        // A node forwards a request on a client's kind of stream, which delivers nothing twice. Only a retry repeats a write (P29).
        let is_request = matches!(event, WorldEvent::Request { .. });
        match [first, second.filter(|_| !is_request)] {
            [Some(delay), Some(again)] => {
                self.after(delay, event.clone());
                self.after(again, event);
            }
            [Some(delay), None] => self.after(delay, event),
            [None, _] => {}
        }
    }

    /// Sends a message of the viewleaders to a node's process.
    pub(crate) fn tell(&mut self, node: usize, start: u64, what: FromViewleaders) {
        let what = ProcessEvent::Input(NodeInput::Viewleaders(what));
        self.send(Endpoint::Viewleaders, Endpoint::Node(node), WorldEvent::Process { node, start, what });
    }

    /// Whether the node's disk is so full that it takes no new values.
    pub(crate) fn is_low(&self, node: NodeId) -> bool {
        self.machine_of.get(&node).and_then(|at| self.disks[*at].space.as_ref()).is_some_and(DiskSpace::is_low)
    }

    pub(crate) fn between(&mut self, low: Micros, high: Micros) -> Micros {
        self.random.between(low, high)
    }
}
