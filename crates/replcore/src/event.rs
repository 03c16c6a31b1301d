//! Events: everything that can happen to a replica.

use crate::delays::Delays;
use crate::effect::{PersistIndex, RequestHandle};
use crate::message::{Message, SnapshotId};
use crate::request_digest::RequestDigest;
use crate::transaction_message::TransactionMessage;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{
    AttemptId, Configuration, EndedGrants, EntryId, Epoch, Generation, GrantAnswer, LeaseId, ListedRange, Mutation,
    NodeId, OnFailure, PartitionId, RangePurpose, RangeQuery, RangeSnapshotId, Record, RecordKey, RequestId, Seq,
    Stamp, Term, TransactionPart, View,
};

/// A client's write.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Proposal {
    /// P28 (request IDs): a retry has the same ID.
    pub id: RequestId,
    /// A retry also has the same digest.
    pub digest: RequestDigest,
    /// The client's timestamp.
    pub stamp: Stamp,
    /// The change, with its conditions.
    pub mutation: Mutation,
    /// Requests with older timestamps may be forgotten: the driver's clock minus the time for which requests are
    /// remembered.
    pub forget_before: Stamp,
}

/// A client's transaction.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct TransactionProposal {
    /// P28 (request IDs): a retry has the same ID.
    pub id: RequestId,
    /// A retry also has the same digest.
    pub digest: RequestDigest,
    /// The client's timestamp.
    pub stamp: Stamp,
    /// The part of each partition. The first one belongs to the home.
    pub parts: Vec<(PartitionId, TransactionPart)>,
    /// P76 (ranges in transactions): ranges of the home that must be unchanged.
    pub ranges: Vec<ListedRange>,
    /// Only the home needs to know this.
    pub on_failure: OnFailure,
    /// P71 (settled retries): log the outcome even if nothing changes.
    pub logs_outcome: bool,
    /// As in [`Proposal::forget_before`].
    pub forget_before: Stamp,
}

/// Something that happens to a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The node has a new view on disk.
    View {
        /// The version of the view.
        epoch: Epoch,
        /// The partition's configuration in this view.
        configuration: Arc<Configuration>,
    },
    /// P59 (known cures): these partitions have begun a new term, and the driver now sends their messages to the new
    /// primaries. Needed only while [`Replica::needs_tick`](crate::Replica::needs_tick).
    NewPrimaries { partitions: Arc<BTreeSet<PartitionId>> },
    /// A message from another replica of the partition.
    Message { from: NodeId, message: Message },
    /// Everything that the replica asked to persist, up to this index, is on disk.
    Persisted {
        /// The highest index on disk.
        through: PersistIndex,
    },
    /// A client wants to write.
    Mutate {
        /// The request to answer.
        handle: RequestHandle,
        /// The write.
        proposal: Proposal,
    },
    /// A client wants a transaction whose home is this partition.
    Transact {
        /// The request to answer.
        handle: RequestHandle,
        proposal: Box<TransactionProposal>,
    },
    /// A client wants several keys as of one instant.
    ReadKeys {
        /// The request to answer.
        handle: RequestHandle,
        /// The clients' keys.
        keys: Vec<Bytes>,
    },
    /// A message from another partition about a transaction.
    FromPartition { message: TransactionMessage },
    /// A client wants the value of a key.
    Read {
        /// The request to answer.
        handle: RequestHandle,
        /// The client's key.
        key: Bytes,
    },
    /// A read whose sender makes sure that this term is still the newest; see [`VouchingNode`](crate::VouchingNode).
    VouchedRead { handle: RequestHandle, key: Bytes, term: Term },
    /// The same for any other request. It counts only for an answer that this partition can give at once.
    Vouched { term: Term, request: Box<Event> },
    /// A client wants a page of the partition's records.
    ReadPage {
        /// The request to answer.
        handle: RequestHandle,
        /// Which records.
        query: RangeQuery,
    },
    /// P75 (lists): a client asks whether a range has changed. The answer is an empty page if not, and otherwise
    /// [`Answer::ConditionFailed`](crate::Answer::ConditionFailed).
    CheckRange { handle: RequestHandle, listed: ListedRange },
    /// P96 (snapshots of ranges): a client opens a snapshot, checks it, reads a page of it, or keeps it.
    InSnapshot {
        /// The request to answer.
        handle: RequestHandle,
        id: RangeSnapshotId,
        query: Box<RangeQuery>,
        /// As in [`Event::read_range`].
        at: Seq,
    },
    /// Five seconds have passed. Needed only while the replica [keeps something for readers](crate::Replica::keeps_for_readers),
    /// which ends if they stay away.
    Age,
    /// P101 (index of names): the node has no memory for this replica's index.
    DropNames,
    /// The node has no memory for the old values of this snapshot.
    EndSnapshot { id: RangeSnapshotId },
    /// The answer to [`Effect::ScanState`](crate::Effect::ScanState).
    Scanned {
        /// The handle of that effect.
        handle: RequestHandle,
        /// The last applied entry when the records were read.
        applied: Seq,
        /// The records that match the query, in its direction. All were read at the same instant.
        records: Vec<(Bytes, Record)>,
        /// Whether no more records match.
        ended: bool,
    },
    /// The timers of these keys have run out. Repeated until [`Effect::StopKeyTimers`](crate::Effect::StopKeyTimers).
    KeysExpired {
        /// Each key with the version whose timer has run out.
        keys: Vec<(Bytes, Seq)>,
    },
    /// The viewleaders say which grants of locks have ended. Replicas that did not ask ignore it.
    GrantsEnded {
        /// Their statement.
        ended: Arc<EndedGrants>,
    },
    /// The answer to [`Effect::CheckGrants`](crate::Effect::CheckGrants).
    GrantsChecked {
        check: AttemptId,
        /// `None` if no leader has answered in time.
        answer: Option<Arc<GrantAnswer>>,
    },
    /// P89 (keys of leases): the lease has ended, and the viewleaders wait for
    /// [`Effect::ReportKeysGone`](crate::Effect::ReportKeysGone). They repeat this until then.
    DeleteKeysOf { lease: LeaseId },
    /// The clients of these requests wait no longer. Each request that is still open gets its last answer.
    RequestsTimedOut {
        /// The requests' handles. Handles of finished requests are ignored.
        handles: Vec<RequestHandle>,
    },
    /// No more events are at hand. What has gathered since the last flush now leaves together, in few messages and one
    /// log record. Every replica gets a flush after its events, if [`Replica::needs_flush`](crate::Replica::needs_flush)
    /// says so.
    Flush,
    /// A tick of the driver's coarse timer. Needed only while [`Replica::needs_tick`](crate::Replica::needs_tick).
    Tick,
    /// P78 (slow is not dead): a tick while the lines to some peers are slow.
    DelayedTick { delays: Delays },
    /// P109 (refills): the primary may send about so many bytes to a follower that is behind.
    Turn { to: NodeId, bytes: usize },
    /// There is a new stream to this peer. Messages sent earlier may be lost.
    PeerUp { peer: NodeId },
    /// The stream to this peer is broken. Messages sent now would be lost.
    PeerDown { peer: NodeId },
    /// The state contains the changes that [`Replica::take_apply`](crate::Replica::take_apply) returned. They need not
    /// be on disk yet.
    Applied {
        /// The generation of those changes. An event of an older generation is ignored.
        generation: Generation,
        /// The last entry of those changes.
        through: EntryId,
    },
    /// The state is on disk up to this entry, so the log may be trimmed.
    Checkpointed {
        /// The generation of the state. An event of an older generation is ignored.
        generation: Generation,
        /// The last entry that the state on disk contains.
        through: Seq,
        /// Whether the node needs the log's disk space: then nothing is kept for followers that are behind.
        make_room: bool,
    },
    /// The answer to [`Effect::ReadState`](crate::Effect::ReadState).
    StateRead {
        /// The receiver of the snapshot.
        to: NodeId,
        snapshot: SnapshotId,
        /// The state contained at least this entry when the reading began.
        applied: Seq,
        /// The next records in order. No records: the state ends here.
        records: Vec<(RecordKey, Record)>,
    },
    /// The answer to [`Effect::Install`](crate::Effect::Install).
    Installed {
        /// The generation being filled.
        generation: Generation,
        /// The number of the chunk.
        number: u64,
    },
    /// Write the replica's metadata to the log again, so that old segments of the write-ahead log can be deleted.
    WriteMeta,
    /// The viewleaders' answer to [`Effect::ReportActivated`](crate::Effect::ReportActivated).
    ActivationAnswered {
        /// The term of the report.
        term: Term,
        /// Whether the activation is committed. If not, the term is over.
        accepted: bool,
    },
    /// Forget requests with older timestamps, even if there are no writes.
    Forget {
        /// The new limit.
        before: Stamp,
    },
    /// The partition's state is damaged.
    Damaged,
    /// The viewleaders have noted the damage.
    DamageNoted {
        /// The epoch of that note. A later view may end the damage.
        epoch: Epoch,
    },
}

impl Event {
    /// The [`Event::NewPrimaries`] for a change of the view. `None` if no partition has begun a new term.
    pub fn new_primaries(before: &View, now: &View) -> Option<Event> {
        let new_terms =
            now.changes_since(before).filter(|it| it.before.is_none_or(|before| before.term != it.now.term));
        let partitions: BTreeSet<_> = new_terms.map(|change| change.partition).collect();
        (!partitions.is_empty()).then(|| Event::NewPrimaries { partitions: Arc::new(partitions) })
    }

    /// The event for this partition's part in a read of a range. `at` is the position from which a check looks, or at which the
    /// query's snapshot was opened.
    pub fn read_range(handle: RequestHandle, query: RangeQuery, at: Seq) -> Event {
        match (query.snapshot, query.purpose) {
            (Some(id), _) => Event::InSnapshot { handle, id, query: Box::new(query), at },
            (None, RangePurpose::Check) => Event::CheckRange { handle, listed: ListedRange::new(query.range, at) },
            (None, _) => Event::ReadPage { handle, query },
        }
    }

    /// The client's request that begins with this event, if it is one.
    pub(crate) fn request(&self) -> Option<RequestHandle> {
        match self {
            Event::Mutate { handle, .. }
            | Event::Transact { handle, .. }
            | Event::Read { handle, .. }
            | Event::VouchedRead { handle, .. }
            | Event::ReadKeys { handle, .. }
            | Event::ReadPage { handle, .. }
            | Event::InSnapshot { handle, .. }
            | Event::CheckRange { handle, .. } => Some(*handle),
            Event::Vouched { request, .. } => request.request(),
            _ => None,
        }
    }
}
