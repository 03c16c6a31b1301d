//! Messages between the replicas of one partition.
//!
//! P6 (addressed messages): the driver checks cluster, partition, sender and receiver before it passes a message on.

use crate::answer::Answer;
use crate::transaction_message::TransactionMessage;
use types::{Entry, EntryId, Incarnation, Record, RecordKey, Seq, Term};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Message {
    /// The term of the primary that sends the message, or that it answers.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a message. `docs/internals/protocol.md` explains the exchange.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Body {
    /// From the primary: append these entries, which follow `prev`.
    Append {
        /// The entry before the first one sent.
        prev: EntryId,
        /// The entries, without gaps. There may be none if only the numbers below are news.
        entries: Vec<Entry>,
        /// P10 (commit index): the last entry that the primary knows to be committed.
        committed: Seq,
        /// Every replica has the log on disk up to here, so it may be trimmed.
        held_by_all: Seq,
    },
    /// The answer: my log on disk equals yours up to `seq`.
    Appended {
        /// The last entry that is equal.
        seq: Seq,
    },
    /// P103 (early answers), from the primary: my disk has the log up to `seq`. Pass this on if you have voted for that too.
    Early {
        /// An entry of the message's term.
        seq: Seq,
        content: Box<Early>,
    },
    /// The answer if `prev` is missing.
    Mismatch {
        /// The end of my log.
        last: EntryId,
        /// My last committed entry. Up to here, my log equals yours.
        committed: Seq,
    },
    /// The answer to a message of an outdated term.
    StaleTerm {
        /// The term that I have promised.
        promised: Term,
    },
    /// P4 (removed replicas): the answer of a node that does not store the partition.
    NotMember,
    /// P13 (sealing), from a new primary: promise my term and tell me where your log ends.
    Seal,
    /// The answer: I have promised your term.
    Sealed {
        /// The end of my log, which is on disk.
        last: EntryId,
        /// My last committed entry.
        committed: Seq,
    },
    /// P15 (adopting the log), from a new primary: send me your entries after `after`.
    Fetch {
        /// The last entry that our logs are known to share.
        after: Seq,
        /// The end of your log when you sealed it.
        last: EntryId,
    },
    /// The answer: some of these entries. Ask again for the rest.
    Fetched {
        /// The entry before the first one sent.
        prev: EntryId,
        /// The entries, without gaps.
        entries: Vec<Entry>,
        /// Repeated from the question.
        last: EntryId,
    },
    /// P23 (snapshots), from the primary: a part of a snapshot.
    Chunk(Box<Chunk>),
    /// The answer: how much of the snapshot has arrived.
    ChunkTaken {
        snapshot: SnapshotId,
        /// The next chunk that the state needs. 0: I know nothing of this snapshot.
        next: u64,
        /// Every chunk before this one has arrived, though the state may not contain it yet.
        arrived: u64,
        /// The highest [`Chunk::asked`] that I have seen.
        asked: u64,
    },
    /// P17 (confirmed reads), from the primary: have you promised a later term than mine?
    Confirm {
        /// Identifies the round of reads. It grows within a term.
        nonce: u64,
    },
    /// The answer: I have not.
    Confirmed {
        /// Repeated from the question.
        nonce: u64,
        /// The count of the node that answers. Its driver fills it in.
        promises: PromiseCount,
    },
    /// P17 (confirmed reads), from one node to another: what is your count? Drivers answer it, not replicas.
    CountPromises {
        /// Numbers the questions to this node.
        round: u64,
    },
    /// The answer, for [`NodeRounds`](crate::NodeRounds).
    PromisesCounted {
        /// Repeated from the question.
        round: u64,
        promises: PromiseCount,
    },
}

/// P103 (early answers): what a primary will say once an entry is committed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Early {
    /// To the client of a request that the follower's node has forwarded.
    Answer(Ticket, Answer),
    /// To the home of a transaction, whose primary is on the follower's node.
    Vote(TransactionMessage),
}

/// Identifies a request among all that a node has forwarded, also in its earlier starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// How often the replicas of a node have changed what they would answer to [`Body::Confirm`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct PromiseCount(pub u64);

impl PromiseCount {
    /// Where a node begins to count. No two starts of a node ever have the same count.
    pub fn at_start(incarnation: Incarnation) -> PromiseCount {
        PromiseCount(incarnation.0 << 32)
    }
}

/// Identifies a snapshot among those that one node sends for one partition until it restarts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct SnapshotId(pub u64);

/// A part of a snapshot.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Chunk {
    /// The snapshot that it belongs to.
    pub snapshot: SnapshotId,
    /// Counts the snapshot's chunks from 0.
    pub number: u64,
    /// The log continues after this committed entry. A later chunk may name a later one.
    pub start: EntryId,
    /// The records, in the order of their keys. They replace those of earlier chunks.
    pub records: Vec<(RecordKey, Record)>,
    /// Records that were deleted since earlier chunks.
    pub deleted: Vec<RecordKey>,
    /// Set in the last chunk: the state is exact once the log is replayed up to here.
    pub settled: Option<Seq>,
    /// How often the sender had repeated a chunk when it sent this one. Late answers can be recognized by it.
    pub asked: u64,
}

impl Chunk {
    /// The size of all names and values.
    pub fn bytes(&self) -> usize {
        let records = self.records.iter().map(|(key, record)| key.name.len() + record.value.len());
        records.chain(self.deleted.iter().map(|key| key.name.len())).sum()
    }
}

impl Body {
    /// Whether a primary sends it to the other replicas. Everything else is an answer.
    pub fn is_question(&self) -> bool {
        matches!(
            self,
            Body::Append { .. }
                | Body::Early { .. }
                | Body::Seal
                | Body::Fetch { .. }
                | Body::Confirm { .. }
                | Body::Chunk(_)
        )
    }

    /// A short name for traces and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Body::Append { .. } => "append",
            Body::Appended { .. } => "appended",
            Body::Early { .. } => "early",
            Body::Mismatch { .. } => "mismatch",
            Body::StaleTerm { .. } => "stale-term",
            Body::NotMember => "not-member",
            Body::Seal => "seal",
            Body::Sealed { .. } => "sealed",
            Body::Fetch { .. } => "fetch",
            Body::Fetched { .. } => "fetched",
            Body::Chunk(_) => "chunk",
            Body::ChunkTaken { .. } => "chunk-taken",
            Body::Confirm { .. } => "confirm",
            Body::Confirmed { .. } => "confirmed",
            Body::CountPromises { .. } => "count-promises",
            Body::PromisesCounted { .. } => "promises-counted",
        }
    }
}
