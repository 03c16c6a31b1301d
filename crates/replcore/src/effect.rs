//! Effects: everything that a replica asks its driver to do.

use crate::answer::Answer;
use crate::message::{Message, SnapshotId, Ticket};
use crate::transaction_message::TransactionMessage;
use crate::wal_record::PersistRecord;
use bytes::Bytes;
use types::{
    AttemptId, EntryId, Expiry, Generation, GrantQuestion, LeaseId, NodeId, PartitionId, RangeQuery, Record, RecordKey,
    RecordKind, Seq, Term,
};

/// Identifies a client's request until it is answered. The driver chooses the handles; two open requests never share
/// one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestHandle(pub u64);

impl RequestHandle {
    /// The handle under which a primary scans its own records of this kind. Drivers count from 0 and never reach it.
    pub(crate) fn own(term: Term, kind: RecordKind) -> RequestHandle {
        RequestHandle(u64::MAX - (term.0 << 8 | kind as u64))
    }
}

/// Counts the records that a replica has asked to persist since its start: 1, 2, 3, …
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct PersistIndex(pub u64);

/// A task for the driver. Tasks must be begun in the order given.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Effect {
    /// Append a record to the write-ahead log. Answer with [`Event::Persisted`](crate::Event::Persisted) once it is
    /// fsynced.
    Persist {
        /// The record's number.
        index: PersistIndex,
        record: PersistRecord,
    },
    /// Send a message to another replica of the partition. Everything that it promises is on disk.
    Send { to: NodeId, message: Message },
    /// Send a message to the primary of another partition, as the newest view names it. That may be this node. The
    /// message may be lost.
    SendToPartition { partition: PartitionId, message: TransactionMessage },
    /// Answer a client.
    Reply {
        /// The client's request.
        handle: RequestHandle,
        answer: Answer,
    },
    /// P103 (early answers): answer a request that this node has forwarded, unless the ordinary answer was faster. The log is
    /// committed through `seq`.
    PassOn { ticket: Ticket, seq: Seq, answer: Answer },
    /// P16 (starting a term): tell the viewleaders that a majority of the new replicas has the log, so that they can
    /// commit the activation. Repeated until [`Event::ActivationAnswered`](crate::Event::ActivationAnswered).
    ReportActivated {
        /// The term to activate.
        term: Term,
    },
    /// P19 (failover): tell the viewleaders that this primary makes no progress. Repeated as long as that is so.
    ReportStuck {
        /// The primary's term.
        term: Term,
        /// Replicas that do not answer.
        unreachable: Vec<NodeId>,
        /// A replica whose log contains entries that this node needs and can no longer get. It should become the
        /// primary.
        holder: Option<NodeId>,
        /// P55 (slow disks): for how long there has been no progress. 0 if waiting doesn't help.
        waited_ticks: u32,
    },
    /// P3 (damage): tell the viewleaders that this replica is damaged. Repeated until
    /// [`Event::DamageNoted`](crate::Event::DamageNoted).
    ReportDamaged,
    /// Fetch the newest view: another replica has promised a later term.
    WantView,
    /// Ask the viewleaders which grants of locks have ended. Answer with
    /// [`Event::GrantsEnded`](crate::Event::GrantsEnded), however long it takes.
    WantEndedGrants,
    /// P86 (exact fences): ask the leading viewleader, with a message that leaves after this effect. Answer with
    /// [`Event::GrantsChecked`](crate::Event::GrantsChecked), and soon: readers wait meanwhile. See
    /// [`GrantQuestions`](crate::GrantQuestions).
    CheckGrants {
        /// To be repeated in the answer. Its home is this partition.
        check: AttemptId,
        question: GrantQuestion,
    },
    /// P89 (keys of leases): tell the viewleaders that the partition has no keys of this lease, and will never have any.
    ReportKeysGone { lease: LeaseId },
    /// The replica has begun or stopped to serve clients.
    Serving {
        /// The term in which it serves, or `None`.
        term: Option<Term>,
    },
    /// P23 (snapshots): read the next records of the state, ordered by kind and name, without those of
    /// [`types::RecordKind::Requests`]. Answer with [`Event::StateRead`](crate::Event::StateRead).
    ReadState {
        /// The receiver of the snapshot; to be repeated in the answer.
        to: NodeId,
        /// The snapshot; to be repeated in the answer.
        snapshot: SnapshotId,
        /// The generation to read.
        generation: Generation,
        /// The last record of the previous page, or `None` for the first page.
        after: Option<RecordKey>,
        /// The approximate size of the page. A page has at least one record, unless there are no more.
        bytes_max: usize,
        /// The page must not wait for the limit on the rate: see [`SnapshotQueue`](crate::SnapshotQueue).
        is_urgent: bool,
    },
    /// P59 (known cures): if a page for this receiver still waits to be read, it is urgent now.
    HurryRead { to: NodeId },
    /// P109 (refills): data for a follower that is behind waits for an [`Event::Turn`](crate::Event::Turn). Pass this to
    /// [`Refills::want`](crate::Refills::want). The primary asks again after [`Event::PeerUp`](crate::Event::PeerUp).
    WantTurn { to: NodeId, wish: crate::Wish },
    /// Read the records that match a query, all at one instant that is not before this effect. Answer with
    /// [`Event::Scanned`](crate::Event::Scanned). Include values that are too long for the page. Hidden names may be
    /// among them.
    ScanState {
        /// To be repeated in the answer.
        handle: RequestHandle,
        /// The generation to read.
        generation: Generation,
        /// Which records.
        query: RangeQuery,
    },
    /// Start a timer for a key. When it runs out, send [`Event::KeysExpired`](crate::Event::KeysExpired).
    ///
    /// A primary asks once in its term for each committed version with a lifetime. If the key already has a timer, the
    /// greater version replaces the smaller one. All timers of the partition end when the replica stops serving.
    StartKeyTimer {
        /// The client's key.
        key: Bytes,
        /// The key's version and its lifetime from now on.
        expiry: Expiry,
    },
    /// Stop the timers of these versions.
    StopKeyTimers {
        /// Keys with their versions.
        keys: Vec<(Bytes, Seq)>,
    },
    /// P23 (snapshots): add records to a generation that is being filled. Answer with
    /// [`Event::Installed`](crate::Event::Installed), in order.
    Install {
        /// The generation being filled; never the current one.
        generation: Generation,
        /// The number of the chunk.
        number: u64,
        /// The records, with the seqs of the entries that wrote them.
        records: Vec<(RecordKey, Record)>,
        /// Records of earlier chunks to delete. None of them is among `records`.
        deleted: Vec<RecordKey>,
        /// Set in the last chunk: the entry that the generation then counts as applied. Answer this chunk only when the
        /// whole generation is on disk.
        start: Option<EntryId>,
    },
    /// Delete a generation's data. Repeated after a restart.
    DeleteData {
        /// The generation to delete.
        generation: Generation,
    },
}

/// Committed changes for the state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Apply {
    /// The generation to change.
    pub generation: Generation,
    /// The last entry of these changes. The state must store it in the same atomic write.
    pub through: EntryId,
    /// The new value of each record, or `None` to delete it, with the seq of the entry that wrote it. Ordered by
    /// record; only the last change of each record is included.
    pub changes: Vec<(RecordKey, Option<Bytes>, Seq)>,
}
