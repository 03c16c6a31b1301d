//! The inputs and outputs of a [`Leader`](super::Leader).

use crate::command::Command;
use crate::heartbeats::Heartbeat;
use std::collections::{BTreeMap, BTreeSet};
use types::{Epoch, Incarnation, NodeId, PartitionId, ProtocolLevel, Term};

/// Something that a leader reacts to.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all events are heartbeats")]
pub enum Event {
    /// Time has passed. Must be sent about every 50 ms.
    Tick,
    /// The last proposal was applied, refused or lost.
    Settled,
    /// The replicated state has changed.
    Changed,
    /// P83 (protocol level): all members of the group by their IDs, each with its level if it is heard now. Must be sent first, and
    /// before each tick.
    ViewleaderLevels(BTreeMap<u64, Option<ProtocolLevel>>),
    /// P83 (protocol level): the level that a node's process has announced. Must be sent before [`Event::Registered`].
    NodeLevel { node: NodeId, incarnation: Incarnation, level: ProtocolLevel },
    /// A node registered, and its session with this leader is open.
    Registered {
        node: NodeId,
        /// Whether this is a new process of a node that was known before.
        restarted: bool,
    },
    /// The node that has just registered reports that its previous process crashed.
    Crashed(NodeId),
    /// A node's session ended.
    SessionEnded(NodeId),
    /// A node sent a heartbeat.
    Heartbeat(NodeId, Heartbeat),
    /// Another node suspects that this one is dead.
    Suspect(NodeId),
    /// A probe has ended.
    Probed {
        node: NodeId,
        /// Whether the connection was refused, so nothing listens there. Every other result proves nothing.
        refused: bool,
    },
    /// P20 (node registration): a node was refused because it has seen a later epoch than the group's.
    SawLaterEpoch { node: NodeId, seen: Epoch },
    /// An operator says that this node is gone. That is evidence, unless the node was heard within the timeout.
    Vouched(NodeId),
    /// P19 (failover): a primary can't commit, can't finish its takeover, or lost its memory of the term.
    Stuck {
        /// The primary.
        node: NodeId,
        partition: PartitionId,
        /// The term in which it is stuck.
        term: Term,
        /// Members that it can't reach.
        unreachable: BTreeSet<NodeId>,
        /// The member that has entries which the primary lacks and can't get any more.
        holder: Option<NodeId>,
        /// For how long it has made no progress. `None` if waiting doesn't help.
        waited_ms: Option<u64>,
    },
}

/// An action that the leader's caller must carry out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Write this command to the log. Then send [`Event::Settled`], whatever the result.
    Propose(Command),
    /// Try to connect to the node. Then send [`Event::Probed`].
    Probe {
        node: NodeId,
        /// Its address, `host:port`.
        address: String,
    },
}
