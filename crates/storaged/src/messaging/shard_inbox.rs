//! What reaches a shard, and the handles that others use to reach it.

use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::outbox::client::ClientOutbox;
use crate::messaging::outbox::watcher::{Subscription, WatcherOutbox};
use dispatcher::ResponseSlot;
use engine::Keyspace;
use replcore::{Event, Message, PersistIndex, TransactionMessage};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use types::{EndedGrants, EntryId, Generation, LeaseId, NodeId, PartitionId, Seq, Term, View};
use wal::SegmentNumber;

/// How many inputs a shard's queue holds before senders have to wait. An input is a whole batch.
const QUEUE_LENGTH: usize = 256;

/// The last entry that the engine holds of each partition.
pub(crate) type AppliedPositions = BTreeMap<PartitionId, (Generation, Seq)>;

/// What other tasks send to a shard.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the queue is short, and a box would cost each call an allocation")]
pub(crate) enum ShardInput {
    /// One client's batch, with the numbers that the client chose.
    ClientRequests { outbox: Arc<ClientOutbox>, requests: Vec<(u64, ClientRequest)> },
    /// A single call.
    ClientRequest(ResponseSlot, ClientRequest),
    /// One peer's batch, in the order in which the peer sent it.
    PeerMessages { from: NodeId, messages: Vec<(PartitionId, Message)> },
    /// For the primaries of these partitions, from primaries of others.
    TransactionMessages(Vec<(PartitionId, TransactionMessage)>),
    /// The stream to this peer was opened, closed, or has lost messages.
    PeerStreamChanged(NodeId),
    /// A newer view, which is on disk.
    View(Arc<View>),
    /// An event for one replica, such as the viewleader's answer to a report.
    ForReplica(PartitionId, Box<Event>),
    /// Keys that are bound to these leases expire now.
    LeasesEnded(Arc<[LeaseId]>),
    /// Partitions that asked may forget the fencing tokens of these grants.
    GrantsEnded(Arc<EndedGrants>),
    /// The viewleaders have issued more fencing tokens. Writes may wait for that.
    FencingTokensIssued,
    /// Hand the entries that these partitions have committed so far to the engine, and answer when the engine has them.
    ApplyCommitted(ApplyScope, oneshot::Sender<AppliedPositions>),
    /// Everything up to `checkpointed` is durable in the engine: trim the logs in memory and write the replicas' metadata
    /// again. Answered, once those are on disk, with the oldest segment of the write-ahead log that the shard still needs.
    TrimLog {
        checkpointed: AppliedPositions,
        /// The write-ahead log is too long: keep nothing in the segments before this one for other nodes.
        room_before: SegmentNumber,
        done: oneshot::Sender<Option<SegmentNumber>>,
    },
    /// A backup wants all writes to wait for a moment, or to continue, and asks how far each partition is.
    HoldWrites { hold: u64, release: bool, answer: oneshot::Sender<HeldWrites> },
    /// Asks for the transactions whose writes readers are waiting for.
    HidingAttempts(oneshot::Sender<Vec<types::AttemptId>>),
    /// A client's new subscriptions.
    Watch { watcher: Arc<WatcherOutbox>, subscriptions: Vec<Subscription> },
    /// A watcher whose queue was full has room again.
    WatcherHasRoom(Arc<WatcherOutbox>),
    /// Tell a watcher how far it is, or forget it if its client has gone.
    ReportWatchProgress(Arc<WatcherOutbox>),
    /// Answer the pending requests, then end.
    Stop,
}

/// A shard's answer to a backup.
#[derive(Debug)]
pub(crate) struct HeldWrites {
    /// Writes have been waiting for this backup since it last asked.
    pub(crate) held_since: bool,
    pub(crate) partitions: Vec<HeldPartition>,
}

/// How far a partition is that the shard serves.
#[derive(Debug)]
pub(crate) struct HeldPartition {
    pub(crate) partition: PartitionId,
    pub(crate) term: Term,
    pub(crate) through: Seq,
    pub(crate) in_transaction: bool,
}

/// What a shard asked for and is done, and what the shard sends to itself.
#[derive(Debug)]
pub(crate) enum Completion {
    /// A submission to the write-ahead log is on disk.
    Persisted {
        /// The segment with its first record.
        segment: SegmentNumber,
        records: Vec<PersistedRecords>,
        /// Since the submission.
        took: Duration,
    },
    /// Messages between primaries that are both on this shard.
    TransactionMessages(Vec<(PartitionId, TransactionMessage)>),
    /// The engine holds what it was given.
    Applied(Vec<(Keyspace, EntryId)>),
    /// The engine answers what a replica asked for, or found its data damaged.
    ForReplica(PartitionId, Box<Event>),
    /// The records for some waiting requests are in memory.
    Prefetched,
    /// Some watchers were given a piece of the log, and there is more for them.
    CatchUpWatchers,
}

/// One partition's part of a submission to the write-ahead log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PersistedRecords {
    pub(crate) partition: PartitionId,
    pub(crate) through: PersistIndex,
    /// The highest log entry among them, if there is one.
    pub(crate) highest: Option<Seq>,
    /// They begin a new generation: entries written earlier are not needed any more.
    pub(crate) reset: bool,
}

/// Sends inputs to one shard.
#[derive(Clone, Debug)]
pub(crate) struct ShardHandle {
    inputs: mpsc::Sender<ShardInput>,
    has_caught_up: Arc<AtomicBool>,
}

impl ShardHandle {
    pub(crate) fn channel() -> (ShardHandle, mpsc::Receiver<ShardInput>) {
        let (inputs, receiver) = mpsc::channel(QUEUE_LENGTH);
        (ShardHandle { inputs, has_caught_up: Arc::default() }, receiver)
    }

    pub(crate) fn set_caught_up(&self) {
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Sends transaction messages if there is room. Their senders repeat what is lost.
    pub(crate) fn offer(&self, messages: Vec<(PartitionId, TransactionMessage)>) {
        if !self.try_send(ShardInput::TransactionMessages(messages)) {
            metrics::counter!("storaged_transaction_messages_dropped_total").increment(1);
            metrics::counter!("storaged_partition_messages_dropped_total").increment(1);
        }
    }

    /// Sends an input if there is room, and returns whether there was.
    #[must_use]
    pub(crate) fn try_send(&self, input: ShardInput) -> bool {
        self.inputs.try_send(input).is_ok()
    }

    /// Sends an input, and waits while the queue is full.
    pub(crate) async fn send(&self, input: ShardInput) {
        // A shard ends only when the node ends.
        let _ended = self.inputs.send(input).await;
    }
}

/// The shards of a node: partition p belongs to shard p mod their number.
#[derive(Clone, Debug)]
pub(crate) struct Shards(Arc<[ShardHandle]>);

impl Shards {
    pub(crate) fn new(handles: Vec<ShardHandle>) -> Shards {
        assert!(!handles.is_empty(), "a node has at least one shard");
        Shards(handles.into())
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether all replicas have caught up since the node's start. It stays true.
    pub(crate) fn have_caught_up(&self) -> bool {
        self.0.iter().all(|shard| shard.has_caught_up.load(Ordering::Acquire))
    }

    pub(crate) fn index_of(&self, partition: PartitionId) -> usize {
        partition.0 as usize % self.0.len()
    }

    pub(crate) fn at(&self, index: usize) -> &ShardHandle {
        &self.0[index]
    }

    /// The shard that owns this partition.
    pub(crate) fn of(&self, partition: PartitionId) -> &ShardHandle {
        self.at(self.index_of(partition))
    }

    pub(crate) async fn broadcast(&self, input: impl Fn() -> ShardInput) {
        for shard in self.0.iter() {
            shard.send(input()).await;
        }
    }

    /// Asks every shard the same question. `None` if a shard has ended, and the node with it.
    pub(crate) async fn ask_all<T>(&self, question: impl Fn(oneshot::Sender<T>) -> ShardInput) -> Option<Vec<T>> {
        let mut answers = Vec::new();
        for shard in self.0.iter() {
            let (ask, answer) = oneshot::channel();
            shard.send(question(ask)).await;
            answers.push(answer);
        }
        futures::future::try_join_all(answers).await.ok()
    }

    /// Hands the entries that these partitions have committed so far to the engine, and waits until the engine has them. Returns
    /// the positions of all partitions, or `None` if the node ends.
    pub(crate) async fn apply_committed(&self, scope: ApplyScope) -> Option<AppliedPositions> {
        let positions = self.ask_all(|done| ShardInput::ApplyCommitted(scope, done)).await?;
        Some(positions.into_iter().flatten().collect())
    }
}
