//! What a cluster knows and does, without delays. The rules for `dhtctl status` are the real ones.

use super::partition::{Entry, Keys, Partition, Writes};
use super::restore_locks::RestoreLocks;
use crate::world::{Shared, World};
use bytes::Bytes;
use client::{Cursor, Lineage, Transacted, WatchEvent};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Weak;
use store::Settings;
use tokio::sync::Notify;
use types::access::{User, Users};
use types::health::{Program, Task};
use types::{ClusterId, Condition, Edit, Epoch, Excerpt, Lifetime, NewLifetime, OperationResult, PartitionCount};
use types::{NodeId, PartitionId, Record, Seq, Term, Transaction, TransactionOperation};
use viewcore::tasks::{Programs, Roster};

/// What all data directories contain.
#[derive(Clone, Debug)]
pub(crate) struct Disks {
    pub(super) partitions: Vec<Partition>,
    epoch: u64,
    recovered_at: u64,
    pub(super) tokens_issued: u64,
    pub(super) settings: Settings,
    roster: Roster,
    pub(super) users: Users,
}

/// The keys at an instant that a program has asked for.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) true_ms: u64,
    pub(crate) agreed_ms: u64,
    /// How often the cluster had lost writes before.
    pub(crate) losses: u64,
    pub(crate) is_of_clone: bool,
    /// As [`Cluster::processes`].
    pub(crate) processes: Vec<u64>,
    pub(crate) partitions: Vec<Arc<Keys>>,
}

impl Snapshot {
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&Bytes, &Entry)> {
        self.partitions.iter().flat_map(|keys| keys.iter())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    world: World,
    pub(super) id: ClusterId,
    pub(super) count: PartitionCount,
    /// Of its viewleaders.
    pub(crate) address: &'static str,
    is_clone: bool,
    pub(crate) disks: Disks,
    /// The random number of each viewleader's process.
    pub(super) processes: Vec<u64>,
    programs: Programs,
    /// What a deposed viewleader still believes.
    pub(crate) stale_users: Option<Users>,
    /// By name: the holder, and when that has last renewed it.
    pub(super) locks: BTreeMap<String, (u64, u64)>,
    pub(crate) restore_locks: Shared<RestoreLocks>,
    /// How far the agreed time is ahead.
    pub(crate) clock_error_ms: i64,
    /// A cluster that is restored into keeps its keys, so that the judge can see them.
    pub(crate) expires_keys: bool,
    losses: u64,
    /// Each of these counts the faults that are under way.
    pub(crate) outages: u32,
    /// While there are any, the store refuses to store values.
    pub(crate) full_disks: u32,
    pub(crate) delays: u32,
    pub(crate) flakiness: u32,
    pub(crate) snapshots: Vec<Snapshot>,
    /// Wakes prompt watches.
    pub(super) watchers: Vec<Weak<Notify>>,
}

impl Cluster {
    pub(crate) fn new(world: &World, partitions: u32, viewleaders: usize) -> Cluster {
        let disks = Disks {
            partitions: vec![Partition::default(); partitions as usize],
            epoch: 1,
            recovered_at: 0,
            tokens_issued: 0,
            settings: Settings::default(),
            roster: Roster::default(),
            users: Users::default(),
        };
        Cluster {
            world: world.clone(),
            id: ClusterId(world.number().into()),
            count: PartitionCount::try_from(partitions).expect("a plan has a power of two").with_hash_tags(),
            address: "viewleader:39000",
            is_clone: false,
            disks,
            processes: (0..viewleaders).map(|_| world.number()).collect(),
            programs: Programs::default(),
            stale_users: None,
            locks: BTreeMap::new(),
            restore_locks: Shared::default(),
            clock_error_ms: 0,
            expires_keys: true,
            losses: 0,
            outages: 0,
            full_disks: 0,
            delays: 0,
            flakiness: 0,
            snapshots: Vec::new(),
            watchers: Vec::new(),
        }
    }

    /// A healthy cluster with the same keys.
    pub(crate) fn copy(&self) -> Cluster {
        let mut copy = Cluster::new(&self.world, self.count.get(), 1);
        copy.id = self.id;
        for (partition, original) in copy.disks.partitions.iter_mut().zip(&self.disks.partitions) {
            partition.keys = original.keys.clone();
            partition.begin_after(original.position());
        }
        copy
    }

    /// Another machine has started a copy of all disks, with the same addresses.
    pub(crate) fn clone_machine(&self) -> Cluster {
        let mut clone = Cluster { is_clone: true, locks: BTreeMap::new(), snapshots: Vec::new(), ..self.clone() };
        clone.restart_everything();
        clone
    }

    pub(crate) fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.count.partition_of(key)
    }

    pub(crate) fn agreed_ms(&self) -> u64 {
        self.world.now_ms().saturating_add_signed(self.clock_error_ms)
    }

    pub(super) fn partition(&self, id: PartitionId) -> &Partition {
        &self.disks.partitions[id.0 as usize]
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Entry> {
        self.partition(self.count.partition_of(key)).keys.get(key)
    }

    pub(crate) fn keys(&self) -> Keys {
        self.disks.partitions.iter().flat_map(|partition| Keys::clone(&partition.keys)).collect()
    }

    pub(crate) fn values_with(&self, prefix: &str) -> BTreeMap<Bytes, Bytes> {
        let keys = self.disks.partitions.iter().flat_map(|partition| partition.keys.iter());
        keys.filter(|(key, _)| key.starts_with(prefix.as_bytes()))
            .map(|(key, it)| (key.clone(), it.value.clone()))
            .collect()
    }

    pub(crate) fn users(&self) -> &Users {
        &self.disks.users
    }

    pub(crate) fn set_users(&mut self, users: Vec<User>) {
        self.disks.epoch += self.world.between(1, 20);
        self.disks.users = Users::new(Epoch(self.disks.epoch), users).expect("the names differ");
    }

    /// P31 (expired keys).
    pub(crate) fn expire(&mut self) {
        let now_ms = self.agreed_ms();
        for partition in self.disks.partitions.iter_mut().filter(|_| self.expires_keys) {
            let expired = partition.keys.iter().filter(|(_, entry)| entry.deadline_ms().is_some_and(|ms| ms <= now_ms));
            let deletions: Writes = expired.map(|(key, _)| (key.clone(), None)).collect();
            if !deletions.is_empty() {
                partition.append(deletions);
            }
        }
    }

    pub(super) fn holds(&self, key: &[u8], condition: &Condition) -> bool {
        let entry = self.get(key);
        match condition {
            Condition::None => true,
            Condition::Absent => entry.is_none(),
            Condition::Present => entry.is_some(),
            Condition::Version(version) => entry.is_some_and(|entry| entry.version == version.0),
            Condition::Value(value) => entry.is_some_and(|entry| entry.value == value),
        }
    }

    /// The value that the next entry of the key's partition would write.
    fn entry(&self, key: &[u8], value: Bytes, mut lifetime: Option<Lifetime>) -> Entry {
        let written_ms = self.agreed_ms();
        if let Some(lifetime) = &mut lifetime {
            lifetime.begin(written_ms);
        }
        Entry { value, version: self.partition(self.count.partition_of(key)).position() + 1, lifetime, written_ms }
    }

    /// It has the steps that the programs under test use.
    pub(crate) fn transact(&mut self, transaction: Transaction) -> Transacted {
        let succeeded = transaction.conditions.iter().all(|(key, condition)| self.holds(key, condition));
        let home = transaction.first_key().map(|key| self.count.partition_of(key));
        let mut written: BTreeMap<Bytes, Option<Entry>> = BTreeMap::new();
        let mut results = Vec::new();
        for step in if succeeded { transaction.then } else { transaction.otherwise } {
            let key = step.key().clone();
            let present = written.get(&key).cloned().unwrap_or_else(|| self.get(&key).cloned());
            let (result, write) = self.execute(step, present, home);
            results.push(result);
            written.extend(write.map(|entry| (key, entry)));
        }
        let mut by_partition: BTreeMap<PartitionId, Writes> = BTreeMap::new();
        for (key, entry) in written {
            by_partition.entry(self.count.partition_of(&key)).or_default().push((key, entry));
        }
        for (id, writes) in by_partition {
            self.disks.partitions[id.0 as usize].append(writes);
        }
        // Tokio's own broadcasts wake their receivers in a random order.
        self.watchers.retain(|watcher| watcher.upgrade().inspect(|watcher| watcher.notify_one()).is_some());
        Transacted { succeeded, results, durable_on: 1, term: Term(1), node: NodeId(1) }
    }

    /// Returns the step's result, and the key's new entry if it changes.
    fn execute(
        &self,
        step: TransactionOperation,
        present: Option<Entry>,
        home: Option<PartitionId>,
    ) -> (OperationResult, Option<Option<Entry>>) {
        let edited =
            |entry: Entry| (OperationResult::Edited { length: entry.value.len() as u64, sum: None }, Some(Some(entry)));
        match step {
            TransactionOperation::Put { key, value } => {
                let entry = self.entry(&key, value, None);
                let version = (home == Some(self.count.partition_of(&key))).then_some(Seq(entry.version));
                (OperationResult::Put { version, replaced: present.is_some() }, Some(Some(entry)))
            }
            TransactionOperation::Delete { .. } => {
                (OperationResult::Deleted { existed: present.is_some() }, present.map(|_| None))
            }
            TransactionOperation::Get { key } => {
                let found =
                    |it: &Entry| OperationResult::Found(Record { seq: Seq(it.version), value: it.value.clone() });
                (self.get(&key).map_or(OperationResult::NotFound, found), None)
            }
            TransactionOperation::Inspect { value: Excerpt::Nothing, .. } => {
                let found = |it: Entry| OperationResult::Inspected {
                    length: it.value.len() as u64,
                    value: None,
                    lifetime: it.lifetime,
                };
                (present.map_or(OperationResult::NotFound, found), None)
            }
            TransactionOperation::Edit { key, condition, .. } if !self.holds(&key, &condition) => {
                (OperationResult::Skipped, None)
            }
            TransactionOperation::Edit {
                key,
                edit: Edit::Set { value, lifetime: NewLifetime::Begins(lifetime) },
                ..
            } => edited(self.entry(&key, value, Some(lifetime))),
            TransactionOperation::Edit { key, edit: Edit::Expire { lifetime, .. }, .. } => match present {
                Some(present) => edited(self.entry(&key, present.value, Some(lifetime))),
                None => (OperationResult::Skipped, None),
            },
            other => panic!("the simulated store doesn't know {other:?}"),
        }
    }

    /// Moves a watch on. One that is ahead of a partition waits.
    pub(super) fn events_after(
        &self,
        positions: &mut BTreeMap<PartitionId, u64>,
        watched: impl Fn(&Bytes) -> bool,
    ) -> Vec<WatchEvent> {
        let mut events = Vec::new();
        for id in self.count.ids() {
            let partition = self.partition(id);
            if let Some((changes, through)) = positions.get(&id).and_then(|after| partition.changes(*after, usize::MAX))
            {
                events.extend(
                    changes.into_iter().filter(|it| matches!(it, WatchEvent::Changed { key, .. } if watched(key))),
                );
                positions.insert(id, through);
                continue;
            }
            events.extend(positions.insert(id, partition.position()).map(|_| WatchEvent::Restarted { partition: id }));
            events.extend(partition.keys.iter().filter(|(key, _)| watched(key)).map(|(key, entry)| {
                WatchEvent::Present {
                    key: key.clone(),
                    value: entry.value.clone(),
                    version: Seq(entry.version),
                    lifetime: None,
                }
            }));
        }
        events
    }

    pub(super) fn take_snapshot(&mut self) -> Cursor {
        let partitions = self.disks.partitions.iter().map(|partition| partition.keys.clone()).collect();
        let (true_ms, agreed_ms) = (self.world.now_ms(), self.agreed_ms());
        self.snapshots.push(Snapshot {
            true_ms,
            agreed_ms,
            losses: self.losses,
            is_of_clone: self.is_clone,
            processes: self.processes.clone(),
            partitions,
        });
        Cursor::at(self.count.ids().map(|id| (id, Seq(self.partition(id).position()))))
    }

    pub(super) fn lineage(&self) -> Lineage {
        let mut lineage = Lineage::default();
        lineage.cluster = self.id;
        lineage.epoch = Epoch(self.disks.epoch);
        lineage.recovered_at = Epoch(self.disks.recovered_at);
        lineage.viewleaders = vec![self.address.to_owned()];
        lineage.time_ms = self.agreed_ms();
        lineage
    }

    pub(crate) fn report(&mut self, program: Program) {
        let agreed_ms = self.agreed_ms();
        self.programs.report(program, &mut self.disks.roster, self.world.now_ms(), agreed_ms);
    }

    /// What `dhtctl status` shows.
    pub(crate) fn tasks(&self) -> Vec<Task> {
        self.programs.tasks(&self.disks.roster, (self.world.now_ms(), self.agreed_ms()), true)
    }

    /// A node restarts, or has had no memory for the history of its watchers.
    pub(crate) fn forget_changes(&mut self) {
        self.disks.epoch += 1;
        for partition in self.disks.partitions.iter_mut().filter(|_| self.world.chance(500)) {
            partition.forget_changes();
        }
    }

    /// `dhtctl recover`.
    pub(crate) fn lose_last_writes(&mut self) {
        self.lose_up_to(12);
    }

    pub(crate) fn lose_up_to(&mut self, writes: u64) {
        self.losses += 1;
        self.disks.epoch += 1;
        self.disks.recovered_at = self.disks.epoch;
        for partition in &mut self.disks.partitions {
            partition.lose(self.world.between(0, writes));
        }
    }

    pub(crate) fn restart_viewleader(&mut self) {
        let index = self.world.between(0, self.processes.len() as u64 - 1);
        self.processes[index as usize] = self.world.number();
    }

    pub(crate) fn restart_everything(&mut self) {
        self.processes.fill_with(|| self.world.number());
        (self.programs, self.stale_users) = (Programs::default(), None);
        self.disks.epoch += self.world.between(1, 6);
    }

    pub(crate) fn put_back(&mut self, copy: Disks) {
        self.losses += 1;
        self.disks = copy;
        self.restart_everything();
    }
}
