//! A storage node: a disk, and a replica while the process runs.

use crate::fingerprint::hash_of;
use bytes::Bytes;
use replcore::{
    Forwarder, MalformedRecord, NodeRounds, PersistIndex, PersistRecord, PromiseCount, Recovery, Replica,
    RequestHandle, Settings, State, StateDamaged, Ticket,
};
use std::sync::Arc;
use types::{EntryId, Epoch, Generation, Incarnation, NodeId, PartitionId, Record, RecordKey, RecordKind, Term, View};

#[derive(Clone, Debug)]
pub struct Node {
    pub id: NodeId,
    pub partition: PartitionId,
    pub incarnation: Incarnation,
    /// `None` while the process is down.
    pub replica: Option<Replica>,
    /// P17 (confirmed reads): what this process asks others, and what it answers them.
    pub(crate) rounds: NodeRounds,
    pub(crate) promises: PromiseCount,
    /// The records that are on disk.
    pub durable: Recovery,
    /// The records that are written but not synced.
    pub pending: Vec<(PersistIndex, PersistRecord)>,
    /// The newest view on disk.
    pub view: Option<Arc<View>>,
    /// The highest term that the node has promised to others.
    pub promised_to_others: Term,
    pub(crate) hash: u64,
}

/// The engine is empty forever. The replica finds everything in memory.
#[derive(Default)]
pub(crate) struct EmptyState {
    /// P103 (early answers): the node that has forwarded all requests. Their tickets are their handles.
    pub(crate) forwarder: Option<NodeId>,
}

impl State for EmptyState {
    fn get(&self, _: Generation, _: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        Ok(None)
    }

    fn may_have_expired(&self, _: &Bytes) -> bool {
        false
    }

    fn forwarder(&self, request: RequestHandle) -> Option<Forwarder> {
        Some(Forwarder { node: self.forwarder?, ticket: Ticket(request.0) })
    }

    fn list(&self, _: Generation, _: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        Ok(Vec::new())
    }
}

impl Node {
    /// A node that has just registered for the first time.
    pub(crate) fn new(id: NodeId, partition: PartitionId, accepted_at: Epoch) -> Node {
        let mut node = Node {
            id,
            partition,
            incarnation: Incarnation(1),
            replica: None,
            rounds: NodeRounds::default(),
            promises: PromiseCount::default(),
            durable: Recovery::default(),
            pending: Vec::new(),
            view: None,
            promised_to_others: Term(0),
            hash: 0,
        };
        node.start(accepted_at).expect("an empty disk can be read");
        node
    }

    /// Starts a process with what is on disk.
    pub(crate) fn start(&mut self, accepted_at: Epoch) -> Result<(), MalformedRecord> {
        // The default limits are never reached here. So the protocol alone decides what can happen.
        let recovered = self.durable.clone().finish(EntryId::ZERO, Vec::new())?;
        self.rounds = NodeRounds::default();
        self.promises = PromiseCount::at_start(self.incarnation);
        self.replica = Some(Replica::new(self.id, self.partition, accepted_at, Settings::default(), recovered)?);
        Ok(())
    }

    /// The process dies. The first `kept` of the records that were not synced survive.
    pub(crate) fn crash(&mut self, kept: usize) -> Result<(), MalformedRecord> {
        self.replica = None;
        self.sync(kept)?;
        self.pending.clear();
        Ok(())
    }

    /// Syncs the first `count` records, and returns the index of the last one.
    pub(crate) fn sync(&mut self, count: usize) -> Result<Option<PersistIndex>, MalformedRecord> {
        let mut last = None;
        for (index, record) in self.pending.drain(..count) {
            self.durable.replay(record)?;
            last = Some(index);
        }
        Ok(last)
    }

    /// The incarnation of `peer` that this node sends to.
    pub(crate) fn known_incarnation(&self, peer: NodeId) -> Option<Incarnation> {
        Some(self.view.as_ref()?.nodes.get(&peer)?.incarnation)
    }

    /// The fingerprint at the last [`Node::rehash`].
    pub(crate) fn fingerprint(&self) -> u64 {
        self.hash
    }

    pub(crate) fn rehash(&mut self) {
        let view = self.view.as_ref().map(|view| {
            let incarnations: Vec<Incarnation> = view.nodes.values().map(|info| info.incarnation).collect();
            (view.epoch, incarnations)
        });
        let pending: Vec<&PersistRecord> = self.pending.iter().map(|(_, record)| record).collect();
        let rounds = (&self.rounds, self.promises);
        self.hash =
            hash_of(&(self.incarnation, &self.replica, rounds, &self.durable, pending, view, self.promised_to_others));
    }
}
