//! What a replica reads of its state, which the storage engine keeps.

use crate::effect::RequestHandle;
use crate::message::Ticket;
use bytes::Bytes;
use types::{Generation, LeaseId, NodeId, PartitionId, Record, RecordKey, RecordKind, Seq, Time};

/// The records that result from the applied entries.
///
/// A replica reads them in the middle of a step, so their contents may depend only on the events before it.
pub trait State {
    /// The record of this name.
    ///
    /// # Errors
    /// [`StateDamaged`]: the replica goes out of service.
    fn get(&self, generation: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged>;

    /// The version of that record. A driver may find it without reading the value.
    ///
    /// # Errors
    /// [`StateDamaged`]: the replica goes out of service.
    fn version(&self, generation: Generation, key: &RecordKey) -> Result<Option<Seq>, StateDamaged> {
        Ok(self.get(generation, key)?.map(|record| record.seq))
    }

    /// Whether the client of this request can take a value now. If not, nothing is read for it, and it is answered as
    /// overloaded. So a driver can bound the memory of answers although it does not know the size of a value before.
    fn has_room_for_answer(&self, _token: RequestHandle) -> bool {
        true
    }

    /// P103 (early answers): the distant node that has forwarded this request, if it takes an early answer.
    fn forwarder(&self, _request: RequestHandle) -> Option<Forwarder> {
        None
    }

    /// P103 (early answers): the primary of another partition, if it is on a distant node.
    fn distant_primary(&self, _partition: PartitionId) -> Option<NodeId> {
        None
    }

    /// P30 (agreed time). A replica asks only when a request meets a key with a TTL. By default no TTL is ever over.
    fn time(&self) -> Time {
        Time::exactly(0)
    }

    /// Whether the key may have a [timer](crate::Effect::StartKeyTimer) whose time of day has come. A driver that knows
    /// its timers saves the replica a read for all other keys.
    fn may_have_expired(&self, _key: &Bytes) -> bool {
        true
    }

    /// Whether the key may have a [timer](crate::Effect::StartKeyTimer) at all. This too saves a read.
    fn may_have_timer(&self, _key: &Bytes) -> bool {
        true
    }

    /// The keys whose [timers](crate::Effect::StartKeyTimer) wait for the end of this lease, or have run out with it.
    fn keys_of_lease(&self, _lease: LeaseId) -> Box<dyn Iterator<Item = Bytes> + '_> {
        Box::new(std::iter::empty())
    }

    /// All records of one kind, in the order of their names. It is called at the start of a term, for kinds that have
    /// few records.
    ///
    /// # Errors
    /// [`StateDamaged`]: the replica goes out of service.
    fn list(&self, generation: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged>;
}

/// A node that has forwarded a request, and its name for that request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Forwarder {
    pub node: NodeId,
    pub ticket: Ticket,
}

/// P3 (damage): the state can't be read, or contains a record that no replica writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the partition's state is damaged")]
pub struct StateDamaged;
