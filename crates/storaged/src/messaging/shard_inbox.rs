//! The inputs of a shard, and the handles through which other tasks send them.

use crate::messaging::apply_scope::ApplyScope;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::outbox::client::ClientOutbox;
use crate::messaging::shard_read::ShardRead;
use crate::watches::WatchInput;
use dispatcher::ResponseSlot;
use engine::Keyspace;
use replcore::{Event, Message, PersistIndex, TransactionMessage, Unsettled};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use types::{AttemptId, EndedGrants, EntryId, Generation, GrantAnswer, LeaseId, NodeId, PartitionId, Seq, Term, View};
use wal::SegmentNumber;

/// How many inputs a shard's queue holds before senders have to wait. An input is a whole batch.
const QUEUE_LENGTH: usize = 256;

/// For each partition, the last entry that the engine has applied.
pub(crate) type AppliedPositions = BTreeMap<PartitionId, (Generation, Seq)>;

/// What other tasks send to a shard.
#[derive(Debug)]
pub(crate) enum ShardInput {
    /// One client's batch, with the numbers that the client chose.
    ClientRequests { outbox: Arc<ClientOutbox>, requests: Vec<(u64, ClientRequest)> },
    /// A single call.
    ClientRequest(ResponseSlot, ClientRequest),
    /// A request of the node itself. It goes to one replica, whose answer comes back as it is.
    OwnRequest(ResponseSlot, ClientRequest),
    /// This shard's partitions in a read of a range that another shard has received.
    RangeRead(Box<ShardRead>),
    /// One peer's batch, in the order in which the peer sent it.
    PeerMessages { from: NodeId, messages: Vec<(PartitionId, Message)> },
    /// Messages for the primaries of these partitions, from the primaries of other partitions.
    TransactionMessages(Vec<(PartitionId, TransactionMessage)>),
    /// The stream to this peer was opened, closed, or has lost messages.
    PeerStreamChanged(NodeId),
    /// P109 (refills): these partitions may each send so many bytes to this peer. The shard answers when the outbox has its messages.
    Turns { to: NodeId, turns: Arc<[(PartitionId, usize)]>, sent: oneshot::Sender<()> },
    /// A newer view, which is on disk.
    View(Arc<View>),
    /// An event for one replica, such as the viewleader's answer to a report.
    ForReplica(PartitionId, Box<Event>),
    /// Keys that are bound to these leases expire now.
    LeasesEnded(Arc<[LeaseId]>),
    /// The partitions that asked about ended grants may forget the fencing tokens of these grants.
    GrantsEnded(Arc<EndedGrants>),
    /// P86 (exact fences): the leader's answer for these checks, or `None` if there is none in time.
    GrantsChecked(Vec<AttemptId>, Option<Arc<GrantAnswer>>),
    /// The viewleaders have issued more fencing tokens. Some writes may be waiting for them.
    FencingTokensIssued,
    /// Hand the entries that these partitions have committed so far to the engine, and answer when the engine has them.
    ApplyCommitted(ApplyScope, oneshot::Sender<AppliedPositions>),
    /// Everything up to `checkpointed` is durable in the engine: trim the logs in memory and write the replicas' metadata again.
    /// Once the metadata is on disk, the shard answers with the oldest segment of the write-ahead log that it still needs.
    TrimLog {
        checkpointed: AppliedPositions,
        /// The segments before this one must be freed, so replicas keep no entries in them for followers that are behind.
        room_before: SegmentNumber,
        done: oneshot::Sender<Option<SegmentNumber>>,
    },
    /// A backup wants all writes to wait for a moment, or to continue, and asks for the last committed entry of each partition.
    HoldWrites { hold: u64, release: bool, answer: oneshot::Sender<HeldWrites> },
    /// Asks for the writes that readers are waiting for.
    Unsettled(oneshot::Sender<Vec<Unsettled>>),
    /// From a stream of watches.
    Watch(WatchInput),
    /// Answer the pending requests, then end.
    Stop,
}

/// A shard's answer to a backup.
#[derive(Debug)]
pub(crate) struct HeldWrites {
    /// The shard has held writes for this backup without a break since the backup last asked.
    pub(crate) held_since: bool,
    pub(crate) partitions: Vec<HeldPartition>,
}

/// The position of a partition that the shard serves as primary.
#[derive(Debug)]
pub(crate) struct HeldPartition {
    pub(crate) partition: PartitionId,
    pub(crate) term: Term,
    pub(crate) through: Seq,
    pub(crate) in_transaction: bool,
}

/// The result of work that a shard has started, or a message from the shard to itself.
#[derive(Debug)]
pub(crate) enum Completion {
    /// A submission to the write-ahead log is on disk.
    Persisted {
        /// The segment with its first record.
        segment: SegmentNumber,
        records: Vec<PersistedRecords>,
        /// The time from the submission until the records were on disk.
        took: Duration,
    },
    /// Messages between primaries that are both on this shard.
    TransactionMessages(Vec<(PartitionId, TransactionMessage)>),
    /// The engine has applied the changes that it was given.
    Applied(Vec<(Keyspace, EntryId)>),
    /// The engine has finished a replica's request, or has found the replica's data damaged.
    ForReplica(PartitionId, Box<Event>),
    /// The records for some waiting requests are in memory.
    Prefetched,
    /// Some watchers were given a piece of the log, and there is more for them.
    CatchUpWatches,
}

/// One partition's part of a submission to the write-ahead log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PersistedRecords {
    pub(crate) partition: PartitionId,
    pub(crate) through: PersistIndex,
    /// The highest log entry among the records, if there is one.
    pub(crate) highest: Option<Seq>,
    /// The records begin a new generation, so entries that were written earlier are not needed any more.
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

    /// Sends transaction messages, or drops them if the queue is full. Their senders repeat lost messages.
    pub(crate) fn offer(&self, messages: Vec<(PartitionId, TransactionMessage)>) {
        if !self.try_send(ShardInput::TransactionMessages(messages)) {
            metrics::counter!("storaged_transaction_messages_dropped_total").increment(1);
        }
    }

    /// Sends an input unless the queue is full. Returns whether the input was sent.
    #[must_use]
    pub(crate) fn try_send(&self, input: ShardInput) -> bool {
        self.inputs.try_send(input).is_ok()
    }

    /// Returns the read if the queue is full.
    pub(crate) fn offer_read(&self, read: ShardRead) -> Option<ShardRead> {
        let Ok(place) = self.inputs.try_reserve() else { return Some(read) };
        place.send(ShardInput::RangeRead(Box::new(read)));
        None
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

    /// Gives each shard its own subscriptions, and all shards any other input.
    pub(crate) async fn send_watch_input(&self, input: WatchInput) {
        let WatchInput::Subscribe(watch, subscriptions) = input else {
            return self.broadcast(|| ShardInput::Watch(input.clone())).await;
        };
        let mut by_shard: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        subscriptions.into_iter().for_each(|it| by_shard.entry(self.index_of(it.partition)).or_default().push(it));
        for (index, subscriptions) in by_shard {
            self.at(index).send(ShardInput::Watch(WatchInput::Subscribe(watch.clone(), subscriptions))).await;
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
