//! Everything that can happen in a simulated cluster, and the messages between its parts.

use crate::event_queue::Micros;
use crate::network::Endpoint;
use bytes::Bytes;
use replcore::{
    Answer, Apply, Body, ChangesError, CommittedChanges, Forwarder, Message, RequestHandle, SnapshotId,
    TransactionMessage,
};
use std::sync::Arc;
use types::{
    Epoch, Generation, Incarnation, ListedRange, Mutation, NodeId, Operation, PartitionId, RangeQuery, Record,
    RecordKey, RequestId, Seq, Stamp, Term, Transaction, View,
};
use viewcore::{Command, Heartbeat, Refusal, Registration};

#[derive(Clone, Debug)]
pub(crate) enum WorldEvent {
    /// Something within a node's process. It is void if that process has ended: `start` counts a machine's processes.
    Process {
        node: usize,
        start: u64,
        what: ProcessEvent,
    },
    /// A message between replicas arrives.
    Peer(Envelope),
    /// A message from another partition's primary arrives.
    Partition {
        to: usize,
        incarnation: Incarnation,
        partition: PartitionId,
        message: TransactionMessage,
    },
    /// The viewleaders receive something.
    ToViewleaders(ToViewleaders),
    /// Something within the viewleader group.
    Viewleaders(ViewleaderEvent),
    /// A client's request arrives at a node.
    Request {
        node: usize,
        request: Request,
    },
    /// A client's batch arrives at a node, which answers with a receipt.
    AskForReceipt {
        node: usize,
        client: usize,
        batch: u64,
    },
    Receipt {
        client: usize,
        receipt: types::receipt::Receipt,
    },
    /// A client receives an answer.
    Answered {
        client: usize,
        number: u64,
        attempt: u32,
        answer: Answer,
    },
    /// A client asks a node for the changes of a partition.
    Subscribe {
        node: usize,
        subscription: Subscription,
    },
    /// A client receives changes, or an error.
    Fed {
        watcher: usize,
        partition: PartitionId,
        number: u64,
        after: Seq,
        fed: Result<(CommittedChanges, types::BootId), ChangesError>,
    },
    Reader(usize),
    Client {
        client: usize,
        what: ClientTimer,
    },
    /// The next fault is due.
    NextFault,
    /// A fault begins or ends.
    Fault(Fault),
    /// The time of faults is over: repair everything.
    Heal,
    /// Check whether the cluster has settled.
    Look,
}

impl WorldEvent {
    /// The size of the entries and records in a message. All else is too small to matter.
    pub(crate) fn data_bytes(&self) -> usize {
        let WorldEvent::Peer(envelope) = self else { return 0 };
        match &envelope.message.body {
            Body::Append { entries, .. } | Body::Fetched { entries, .. } => {
                entries.iter().map(|entry| entry.payload.len()).sum()
            }
            Body::Chunk(chunk) => chunk.bytes(),
            _ => 0,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub(crate) from: NodeId,
    pub(crate) to: usize,
    pub(crate) incarnation: Incarnation,
    pub(crate) partition: PartitionId,
    pub(crate) message: Message,
}

#[derive(Clone, Debug)]
pub(crate) enum ProcessEvent {
    /// There is work in the inbox.
    Wake,
    /// Ask the viewleaders to accept this node, until they do.
    Register,
    Tick,
    Heartbeat,
    /// The log is on disk up to this position.
    Synced {
        end: u64,
    },
    /// The engine has finished a job.
    State(StateJob),
    /// Time to ask which page of a snapshot is next.
    NextPage,
    ViewOnDisk(Arc<View>),
    /// Time to save the engine's state.
    Checkpoint,
    /// The oldest `count` changes are saved.
    Saved {
        count: usize,
    },
    /// Try to reach a peer whose connection is down.
    Reconnect(NodeId),
    Input(NodeInput),
}

/// What arrives in a node's inbox.
#[derive(Clone, Debug)]
pub(crate) enum NodeInput {
    Peer {
        from: NodeId,
        partition: PartitionId,
        message: Message,
    },
    Partition {
        partition: PartitionId,
        message: TransactionMessage,
    },
    Persisted {
        partition: PartitionId,
        through: replcore::PersistIndex,
    },
    Applied {
        partition: PartitionId,
        generation: Generation,
        through: types::EntryId,
    },
    Installed {
        partition: PartitionId,
        generation: Generation,
        number: u64,
    },
    StateRead {
        partition: PartitionId,
        to: NodeId,
        snapshot: SnapshotId,
        applied: Seq,
        records: Vec<(RecordKey, Record)>,
    },
    View(Arc<View>),
    Viewleaders(FromViewleaders),
    Request(Request),
    Expire {
        partition: PartitionId,
        handle: RequestHandle,
    },
    /// The process `start` on the machine `from` asks for the time.
    ClockQuestion {
        from: usize,
        start: u64,
        question: u64,
    },
    ClockAnswer {
        question: u64,
        reading: types::clocks::ClockReading,
    },
    Tick,
    Forget,
    Saved,
    /// P109 (refills): the next round may be possible. The peer has everything up to the mark `arrived`.
    Round {
        peer: NodeId,
        arrived: u64,
    },
    PeerUp(NodeId),
    PeerDown(NodeId),
    Damaged(PartitionId),
    GrantsEnded(PartitionId),
    /// The node's question about grants has reached the leader.
    AtLeader(u64, types::GrantQuestion),
    FromLeader(u64, Option<types::GrantAnswer>),
    Scanned {
        partition: PartitionId,
        handle: RequestHandle,
        applied: Seq,
        records: Vec<(Bytes, Record)>,
        ended: bool,
    },
    Subscribe(Subscription),
    /// A key's TTL is over, unless the key was written again.
    KeyExpired {
        partition: PartitionId,
        key: Bytes,
        version: Seq,
    },
}

/// Work for the engine, done in order.
#[derive(Clone, Debug)]
pub(crate) enum StateJob {
    /// Apply committed changes.
    Apply {
        partition: PartitionId,
        apply: Apply,
    },
    /// Write a part of a snapshot. With the last one, everything is saved.
    Install {
        partition: PartitionId,
        number: u64,
        last: bool,
        apply: Apply,
    },
    /// Read a page for a snapshot.
    Read {
        partition: PartitionId,
        to: NodeId,
        snapshot: SnapshotId,
        generation: Generation,
        after: Option<RecordKey>,
        bytes_max: usize,
    },
    /// Read a page for a scan.
    Scan {
        partition: PartitionId,
        handle: RequestHandle,
        generation: Generation,
        query: RangeQuery,
    },
    Delete {
        partition: PartitionId,
        generation: Generation,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) client: usize,
    pub(crate) number: u64,
    pub(crate) attempt: u32,
    pub(crate) partition: PartitionId,
    pub(crate) body: RequestBody,
    /// How long the node may take.
    pub(crate) timeout: u64,
    /// P17 (confirmed reads): the term for which a follower vouches. It has forwarded the request, or the client waits for its receipt.
    pub(crate) vouched: Option<Term>,
    /// P103 (early answers).
    pub(crate) forwarder: Option<Forwarder>,
}

impl Request {
    pub(crate) fn new(client: usize, number: u64, partition: PartitionId, body: RequestBody, timeout: u64) -> Request {
        Request { client, number, attempt: 0, partition, body, timeout, vouched: None, forwarder: None }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum RequestBody {
    Get(Bytes),
    /// A page of a range, or the check whether its range has changed since this position.
    Range(RangeQuery, Seq),
    Mutate {
        id: RequestId,
        stamp: Stamp,
        mutation: Mutation,
    },
    Transact {
        id: RequestId,
        stamp: Stamp,
        transaction: Transaction,
        ranges: Vec<ListedRange>,
    },
    Collect(Vec<Bytes>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientTimer {
    /// Start the next operation.
    Next,
    /// This attempt was not answered in time.
    TimedOut { number: u64, attempt: u32 },
    /// Try again.
    Retry { number: u64, attempt: u32 },
}

#[derive(Clone, Debug)]
pub(crate) enum ToViewleaders {
    Register {
        node: usize,
        start: u64,
        registration: Registration,
    },
    Heartbeat {
        node: usize,
        start: u64,
        id: NodeId,
        heartbeat: Box<Heartbeat>,
    },
    Stuck {
        node: NodeId,
        partition: PartitionId,
        term: Term,
        unreachable: Vec<NodeId>,
        holder: Option<NodeId>,
        waited_ms: Option<u64>,
    },
    Activated {
        node: usize,
        start: u64,
        partition: PartitionId,
        term: Term,
    },
    Damaged {
        node: usize,
        start: u64,
        id: NodeId,
        partition: PartitionId,
        term: Term,
    },
    WantView {
        node: usize,
        start: u64,
        epoch: Epoch,
    },
    Suspect(NodeId),
    /// An operator confirms that a node is gone.
    Vouch(NodeId),
    /// A command of an operator.
    Operate(Operation),
}

#[derive(Clone, Debug)]
pub(crate) enum FromViewleaders {
    Accepted {
        id: NodeId,
        accepted_at: Epoch,
        view: Arc<View>,
    },
    Refused(Refusal),
    View(Arc<View>),
    /// The leader has no session with this node.
    NoSession,
    ActivationAnswered {
        partition: PartitionId,
        term: Term,
        accepted: bool,
    },
    DamageNoted {
        partition: PartitionId,
        epoch: Epoch,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum ViewleaderEvent {
    Tick {
        leadership: u64,
    },
    /// A command is committed.
    Commit {
        leadership: u64,
        command: Command,
        proposer: Proposer,
    },
    SessionEnded {
        node: NodeId,
        start: u64,
    },
    Probed {
        leadership: u64,
        node: NodeId,
    },
    NewLeader,
}

/// Who proposed a command, and so learns its outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proposer {
    Leader,
    Registering { node: usize, start: u64 },
    Activating { node: usize, start: u64, partition: PartitionId, term: Term },
    Damaged { node: usize, start: u64, partition: PartitionId },
    Operator,
}

/// What a fault does, or undoes.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    Crash(usize),
    Restart(usize),
    Pause(usize),
    Resume(usize),
    Cut(Vec<(Endpoint, Endpoint)>),
    Mend(Vec<(Endpoint, Endpoint)>),
    Lag(Vec<(Endpoint, Endpoint)>, Micros),
    SlowDisk(usize, Micros),
    LoseLeader,
    /// All viewleaders lose their disks, and an operator founds a new group.
    LoseViewleaders,
    Damage(usize, PartitionId),
    Operate(Operation),
    Wipe(usize),
    /// The wall clock of a machine is ahead by so many milliseconds.
    Clock(usize, i64),
}

/// A client's request for the changes of a partition after a position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subscription {
    pub(crate) watcher: usize,
    pub(crate) number: u64,
    pub(crate) partition: PartitionId,
    pub(crate) after: Seq,
    pub(crate) boot: types::BootId,
}
