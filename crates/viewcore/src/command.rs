//! The commands in the group's log, and the result of applying one.
//!
//! The encoding names variants and fields by their position: append new ones at the end, never reorder or remove any.
//! P83 (protocol level): propose a new command only at a level that has it, and never change what an existing one means.

use crate::coordination;
use crate::security_order::SecurityOrder;
use serde::{Deserialize, Serialize};
use types::access::Users;
use types::placement::GroupSize;
use types::{
    BootNonce, ClusterId, DirectoryKey, Epoch, ErrorCode, Incarnation, NodeId, Operation, PartitionCount, PartitionId,
    ProtocolLevel, Term,
};

/// One entry of the group's log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Creates the cluster. If several are committed, the first one counts.
    Bootstrap(Bootstrap),
    /// Registers a storage node's process.
    Register(Registration),
    /// Changes the view as the leader planned it.
    Change(Change),
    /// [`Command::Activate`] for a single partition. No leader proposes it, but it keeps the positions of the later variants.
    ActivateOne {
        partition: PartitionId,
        /// The term of the configuration to activate.
        term: Term,
    },
    /// P3 (damage): takes a damaged replica out of service.
    NoteDamage {
        /// The node whose replica is damaged. It reports this itself.
        node: NodeId,
        /// The replica's partition.
        partition: PartitionId,
        /// The partition's term in the newest view that the node knows. A report from an earlier term may be about a
        /// replica that has been replaced since.
        term: Term,
    },
    /// Carries out an operator's order.
    Operate(Operation),
    /// P16 (starting a term): activates configurations, because their primaries hold everything that the prior members
    /// committed. Together they make one change of the view.
    Activate(Vec<(PartitionId, Term)>),
    /// Carries out clients' requests for leases and locks, in this order: see [`Coordination`](crate::Coordination).
    Coordinate(Vec<coordination::Request>),
    /// Registers a storage node's process, and proves that it knows its data directory. [`Command::Register`] is the
    /// same without proof.
    RegisterWithKey(Registration, DirectoryKey),
    /// P20 (node registration): stops all further changes, because the group has lost some. The reason is for
    /// operators.
    Halt(String),
    /// Changes the certificate authorities, the join tokens or the revocations, or requires encryption.
    Secure(SecurityOrder),
    /// For a restore: raises [`ClusterState::version_offset`](crate::ClusterState::version_offset).
    OffsetVersions(u64),
    /// For a restore: adds the users whose names are free. If they were added one at a time, the first user would lock the operator out.
    AddUsers(Users),
    /// P65 (groups): sets the group size.
    SetGroupSize(GroupSize),
    /// P83 (protocol level): all servers have announced this level.
    RaiseLevel {
        /// The epoch of the view whose nodes have announced it. If the view has changed since, the command is refused.
        planned_on: Epoch,
        level: ProtocolLevel,
    },
    /// [`Command::RegisterWithKey`] with the level that the node announces. The commands without a level announce 0.7.
    RegisterAtLevel(Registration, DirectoryKey, ProtocolLevel),
}

/// The settings with which a cluster is created.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bootstrap {
    /// A random ID, drawn by the member that proposes the command.
    pub cluster: ClusterId,
    /// The number of partitions. It never changes.
    pub partition_count: PartitionCount,
    /// Replicas per partition, 1 to [`types::limits::REPLICATION_MAX`].
    pub replication: u8,
    /// The number of storage nodes that must be alive before the first partition map is planned; at least 1.
    pub expected_nodes: u32,
}

/// What a storage node's process says about itself when it starts. P20 (node registration).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Registration {
    /// The cluster that the data directory belongs to; [`ClusterId::NONE`] for a new directory.
    pub cluster: ClusterId,
    /// The node ID in the data directory; `None` asks for a new one.
    pub node: Option<NodeId>,
    /// How often a process has been started on this data directory, counted from 1.
    pub incarnation: Incarnation,
    /// A random number, drawn at this start.
    pub nonce: BootNonce,
    /// The `host:port` of its gRPC server.
    pub address: String,
    /// The `host:port` of its HTTP gateway, or empty.
    pub http_address: String,
    /// Its failure domain. Empty is a zone like any other.
    pub zone: String,
    /// Its share of the partitions relative to other nodes, at least 1.
    pub weight: u32,
    /// The highest epoch that this directory has seen.
    pub highest_epoch: Epoch,
    /// The highest term that any of its replicas has promised.
    pub highest_promised: Term,
}

/// A change of the view. The leader plans it; applying it checks the plan again. All of it takes effect at one epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// The epoch of the view that it was planned for. If the view has changed since, the change is refused.
    pub planned_on: Epoch,
    /// The reason, for the log.
    pub cause: Cause,
    /// Nodes to mark dead.
    pub dead: Vec<NodeId>,
    /// Nodes to mark alive.
    pub alive: Vec<NodeId>,
    /// The replicas of partitions, the primary first, in ascending order of partitions. The first map names all
    /// partitions. Later, only the order of a partition's replicas may change. Naming the present order gives the
    /// primary a new term.
    pub placements: Vec<(PartitionId, Vec<NodeId>)>,
    /// Partitions whose members change, in ascending order. None of them is in `placements`.
    pub steps: Vec<(PartitionId, Step)>,
    /// Drained and removed nodes that hold nothing any more, to delete from the view.
    pub forgotten: Vec<NodeId>,
}

impl Change {
    /// An empty change, to be filled in.
    pub fn new(planned_on: Epoch, cause: Cause) -> Change {
        Change {
            planned_on,
            cause,
            dead: Vec::new(),
            alive: Vec::new(),
            placements: Vec::new(),
            steps: Vec::new(),
            forgotten: Vec::new(),
        }
    }

    /// The change, or `None` if it is empty.
    pub fn if_any(self) -> Option<Change> {
        let lists = [&self.dead, &self.alive, &self.forgotten];
        let any = lists.iter().any(|nodes| !nodes.is_empty()) || !self.placements.is_empty() || !self.steps.is_empty();
        any.then_some(self)
    }
}

/// One step towards new members of a partition. P21 (replacing a member): fill a learner, then make it a member, then
/// activate the new members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Adds a learner: the primary fills it, and it does not vote.
    Fill {
        /// The learner.
        joins: NodeId,
        /// The replica that it will replace; `None` if the partition has too few replicas.
        leaves: Option<NodeId>,
    },
    /// Sets the members, the primary first. The learner becomes one of them or is dropped.
    Members(Vec<NodeId>),
    /// Drops the learner.
    GiveUp,
}

/// Why a view changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// Enough storage nodes have registered to place the partitions.
    FirstMap,
    /// Nodes died or returned, or a primary is stuck.
    Failover,
    /// Nodes lead more or fewer partitions than their share.
    Balance,
    /// Replicas move because nodes joined, left, were lost, or changed their weight.
    Rebalance,
}

/// The result of applying a command. It is the same on every member.
pub type Outcome = Result<Done, Refusal>;

/// A command took effect, now or when it was applied before.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Done {
    /// The cluster exists and has this ID, from this command or an earlier one.
    Bootstrapped(ClusterId),
    /// The node is registered.
    Registered {
        node: NodeId,
        /// The epoch at which this start of the node was first accepted. P11 (one content per term and seq).
        accepted_at: Epoch,
    },
    /// The view now has this epoch.
    Changed(Epoch),
    /// For each activation, in the same order: whether its term is current, and so its configuration is activated.
    Activated(Vec<bool>),
    /// The damage is recorded with this epoch. P3 (damage).
    DamageNoted(Epoch),
    /// The operation took effect, and the view has this epoch.
    Operated(Epoch),
    /// The result of each request, in the same order.
    Coordinated(Vec<coordination::Outcome>),
    /// The order took effect, and the cluster's [`Trust`](types::Trust) has this generation.
    Secured(u64),
}

/// Why a command changed nothing: one line for an operator, with what to do next.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// [`Command::Bootstrap`] has to come first.
    #[error("the cluster is still being created; try again in a moment")]
    NotBootstrapped,
    /// Settings of a new cluster are outside their limits.
    #[error("{0}")]
    Settings(String),
    /// The data directory belongs to another cluster.
    #[error(
        "the data directory belongs to cluster {theirs}, but this is cluster {ours}; \
         keep the directory, which may hold the only copy of its keys, and point --leaders at its own viewleaders; \
         if they have all lost their disks, found new ones with `dhtctl recover --new-viewleader`"
    )]
    WrongCluster {
        ours: ClusterId,
        /// The directory's cluster.
        theirs: ClusterId,
    },
    /// The data directory has a node ID that this cluster never issued.
    #[error(
        "node {0} was never registered with this cluster; \
         if the viewleaders were restored from an old backup, restore their newest data directories"
    )]
    UnknownNode(NodeId),
    /// The data directory is an old copy, or there are two copies. P20 (node registration).
    #[error(
        "the data directory of node {node} is a stale copy: its start count is {}, but start {} has already registered; \
         use the newest directory, or start with an empty --data-dir to join as a new node",
        presented.0,
        used.0
    )]
    StaleDirectory {
        node: NodeId,
        /// The start count of the refused directory.
        presented: Incarnation,
        /// The latest start count that was accepted.
        used: Incarnation,
    },
    /// The registration is malformed or contradicts itself.
    #[error("{0}")]
    Registration(String),
    /// The group has stopped all changes because it lost some. P20 (node registration).
    #[error("{0}")]
    Halted(String),
    /// The view has changed since the change was planned.
    #[error("the plan was made for view {planned_on}, but the view is at {at}; look at the new state and try again")]
    StalePlan {
        /// The epoch that the plan was made for.
        planned_on: Epoch,
        /// The view's epoch.
        at: Epoch,
    },
    /// The plan breaks a rule: a bug in the planner.
    #[error("the plan breaks a rule (please report this as a bug): {0}")]
    BadPlan(String),
    /// The report is about an earlier term of the partition.
    #[error("{partition} is at term {current}, the report is about {presented}")]
    StaleTerm {
        partition: PartitionId,
        /// Its present term.
        current: Term,
        /// The report's term.
        presented: Term,
    },
    /// An operator's order can't succeed.
    #[error("{0}")]
    Operation(String),
    /// The node was removed from the cluster.
    #[error("node {0} was removed from the cluster; start with an empty --data-dir to join as a new node")]
    Forgotten(NodeId),
    /// The cluster has no such partition, or no partition map yet.
    #[error("there is no partition {0}")]
    NoSuchPartition(PartitionId),
    /// The node has seen an epoch that this group has not reached. P20 (node registration).
    #[error(
        "{node} has seen epoch {}, but the viewleaders are at {}: either they have lost changes, or the node's \
         data directory is damaged; `dhtctl status` tells whether other nodes agree",
        seen.0, ours.0
    )]
    SawLaterEpoch {
        node: NodeId,
        seen: Epoch,
        /// The group's epoch.
        ours: Epoch,
    },
    /// An order about certificates or tokens can't be carried out.
    #[error("{0}")]
    Security(String),
    /// P83 (protocol level): the server may not understand what the others send and store.
    #[error(
        "the cluster has protocol level {level}, but this server announces {announced}; \
         start it with version {level} or later, and without --hold-protocol-level"
    )]
    LevelTooLow { level: ProtocolLevel, announced: ProtocolLevel },
}

impl Refusal {
    /// The error code that clients and storage nodes receive.
    pub fn code(&self) -> ErrorCode {
        match self {
            Refusal::NotBootstrapped => ErrorCode::NotBootstrapped,
            Refusal::WrongCluster { .. } => ErrorCode::WrongCluster,
            Refusal::Settings(_) | Refusal::Registration(_) | Refusal::NoSuchPartition(_) => ErrorCode::Invalid,
            Refusal::BadPlan(_) => ErrorCode::Internal,
            // Storage nodes retry until the viewleaders are restored, and continue to serve meanwhile.
            Refusal::Halted(_) | Refusal::SawLaterEpoch { .. } => ErrorCode::Unavailable,
            Refusal::UnknownNode(_)
            | Refusal::StaleDirectory { .. }
            | Refusal::Operation(_)
            | Refusal::Forgotten(_)
            | Refusal::Security(_)
            | Refusal::LevelTooLow { .. }
            | Refusal::StalePlan { .. }
            | Refusal::StaleTerm { .. } => ErrorCode::Refused,
        }
    }
}
