//! The applied state of one partition, as its replica reads it in the middle of a step.

use crate::messaging::reports::round_trips::RoundTrips;
use crate::shard::expiry_timers::SlotTimers;
use crate::shard::pending_requests::PendingRequests;
use bytes::Bytes;
use engine::{Engine, EngineError, Keyspace};
use replcore::{Forwarder, RequestHandle, State, StateDamaged};
use std::cell::{Cell, RefCell};
use types::{Generation, LeaseId, NodeId, PartitionId, Record, RecordKey, RecordKind, Seq, Time, View};

/// Page sizes for reading hidden records when a term begins. The shard serves nothing else meanwhile.
const PAGE_RECORDS: usize = 1024;
const PAGE_BYTES: usize = 1 << 20;

/// P3 (damage): the replica handles damage of its partition. Any other failure concerns the whole engine. The replica gets
/// [`StateDamaged`] then too, because its reads have no other error, and the shard drops the step's effects and ends the node.
pub(crate) struct PartitionState<'a> {
    engine: &'a dyn Engine,
    partition: PartitionId,
    /// The requests that wait for answers.
    pending: &'a PendingRequests,
    timers: SlotTimers<'a>,
    /// Where other partitions are, and how far away.
    cluster: Option<(&'a View, &'a RoundTrips)>,
    /// Bytes of values that this step has read. Its answers have not reached their clients' queues yet.
    read_bytes: Cell<usize>,
    failure: RefCell<Option<EngineError>>,
}

impl<'a> PartitionState<'a> {
    pub(crate) fn new(
        engine: &'a dyn Engine,
        partition: PartitionId,
        pending: &'a PendingRequests,
        timers: SlotTimers<'a>,
    ) -> PartitionState<'a> {
        PartitionState {
            engine,
            partition,
            pending,
            timers,
            cluster: None,
            read_bytes: Cell::new(0),
            failure: RefCell::new(None),
        }
    }

    pub(crate) fn in_cluster(self, view: &'a View, round_trips: &'a RoundTrips) -> PartitionState<'a> {
        PartitionState { cluster: Some((view, round_trips)), ..self }
    }

    /// The failure of the whole engine, if a read met one.
    pub(crate) fn into_failure(self) -> Option<EngineError> {
        self.failure.into_inner()
    }

    fn failed(&self, error: EngineError) -> StateDamaged {
        if matches!(error, EngineError::Corrupt { keyspace: Some(_), .. }) {
            tracing::error!(%error, "the engine's data of a partition is damaged");
        } else {
            *self.failure.borrow_mut() = Some(error);
        }
        StateDamaged
    }
}

impl State for PartitionState<'_> {
    fn get(&self, generation: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        let keyspace = Keyspace { partition: self.partition, generation };
        let record = self.engine.get(keyspace, key).map_err(|error| self.failed(error))?;
        self.read_bytes.update(|bytes| bytes + record.as_ref().map_or(0, |record| record.value.len()));
        Ok(record)
    }

    fn version(&self, generation: Generation, key: &RecordKey) -> Result<Option<Seq>, StateDamaged> {
        let keyspace = Keyspace { partition: self.partition, generation };
        self.engine.version(keyspace, key).map_err(|error| self.failed(error))
    }

    fn has_room_for_answer(&self, handle: RequestHandle) -> bool {
        let Some(request) = self.pending.get(handle) else { return true };
        let has_room = request.reply_to.has_room(self.read_bytes.get());
        request.no_room.set(!has_room);
        has_room
    }

    fn forwarder(&self, request: RequestHandle) -> Option<Forwarder> {
        self.pending.get(request)?.forwarder
    }

    fn distant_primary(&self, partition: PartitionId) -> Option<NodeId> {
        let (view, round_trips) = self.cluster?;
        view.configuration(partition)?.primary().filter(|primary| round_trips.is_distant(*primary))
    }

    fn time(&self) -> Time {
        self.timers.time()
    }

    fn may_have_expired(&self, key: &Bytes) -> bool {
        self.timers.may_have_expired(key)
    }

    fn may_have_timer(&self, key: &Bytes) -> bool {
        self.timers.may_have_timer(key)
    }

    fn keys_of_lease(&self, lease: LeaseId) -> Box<dyn Iterator<Item = Bytes> + '_> {
        Box::new(self.timers.keys_of_lease(lease))
    }

    fn list(&self, generation: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        let keyspace = Keyspace { partition: self.partition, generation };
        let mut listed: Vec<(Bytes, Record)> = Vec::new();
        loop {
            let after = listed.last().map(|(name, _)| name.clone());
            let page = self.engine.scan(keyspace, kind, after.as_deref(), PAGE_RECORDS, PAGE_BYTES);
            let page = page.map_err(|error| self.failed(error))?;
            if page.is_empty() {
                return Ok(listed);
            }
            listed.extend(page);
        }
    }
}
