//! P83 (protocol level): when the level rises, and which servers hold it back.
//!
//! Each server announces a level. The leader keeps the announcements in memory, because the log may contain nothing new before the
//! level has risen. When all servers announce a higher level than the view has, the leader proposes [`Command::RaiseLevel`].
//!
//! An announcement counts only while its process is heard. A server that has stopped may come back with an earlier version.

use crate::cluster_state::ClusterState;
use crate::command::{Command, Done, Outcome, Refusal};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use types::{Duty, Epoch, Incarnation, NodeId, NodeInfo, ProtocolLevel, View};

/// A server whose level counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Server {
    /// The viewleader with this member ID.
    Viewleader(u64),
    Node(NodeId),
}

/// What the leader knows about the level of one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Announcement {
    pub server: Server,
    /// The level that the server last announced to this leader.
    pub level: Option<ProtocolLevel>,
    /// Whether the process that announced it is still heard.
    pub is_heard: bool,
}

impl Announcement {
    /// The highest level that the server allows. `None`: it sets no limit.
    fn allows(&self, view: &View) -> Option<ProtocolLevel> {
        // A new cluster begins without the servers that are late. They have no data, and are checked when they arrive.
        if self.is_heard || !view.has_map() { self.level } else { Some(view.level) }
    }
}

impl fmt::Display for Announcement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.server {
            Server::Viewleader(member) => write!(f, "viewleader {member}")?,
            Server::Node(node) => write!(f, "{node}")?,
        }
        match self.level.filter(|_| self.is_heard) {
            Some(level) => write!(f, " announces {level}"),
            None => f.write_str(" is down"),
        }
    }
}

/// What the servers have announced to this leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Announcements {
    viewleaders: Vec<Announcement>,
    nodes: BTreeMap<NodeId, (Incarnation, ProtocolLevel)>,
}

impl Announcements {
    /// `members` are all members of the group, each with its level if it is heard now.
    pub(crate) fn hear_viewleaders(&mut self, members: BTreeMap<u64, Option<ProtocolLevel>>) {
        let announcement = |(member, level): (u64, Option<ProtocolLevel>)| {
            let server = Server::Viewleader(member);
            let earlier = || self.viewleaders.iter().find(|known| known.server == server)?.level;
            Announcement { server, level: level.or_else(earlier), is_heard: level.is_some() }
        };
        self.viewleaders = members.into_iter().map(announcement).collect();
    }

    pub(crate) fn hear_node(&mut self, view: &View, node: NodeId, incarnation: Incarnation, level: ProtocolLevel) {
        self.nodes.retain(|node, _| view.nodes.contains_key(node));
        self.nodes.insert(node, (incarnation, level));
    }

    /// The command that raises the level, if all servers allow a higher one. `sessions` are the nodes with an open session.
    pub(crate) fn raise(&self, state: &ClusterState, sessions: &BTreeSet<NodeId>) -> Option<Command> {
        let view = state.view().filter(|view| view.level < ProtocolLevel::NEWEST)?;
        if self.viewleaders.is_empty() || !(view.has_map() || self.has_heard_first_nodes(state, sessions)) {
            return None;
        }
        let level = self.all(view, sessions).filter_map(|announcement| announcement.allows(view)).min()?;
        (level > view.level).then_some(Command::RaiseLevel { planned_on: view.epoch, level })
    }

    /// The servers that keep the level from rising. Empty at the newest level.
    pub(crate) fn holding_back(&self, view: &View, sessions: &BTreeSet<NodeId>) -> Vec<Announcement> {
        let holds_back = |announcement: &Announcement| {
            view.level < ProtocolLevel::NEWEST && announcement.allows(view).is_some_and(|level| level <= view.level)
        };
        self.all(view, sessions).filter(holds_back).collect()
    }

    fn all(&self, view: &View, sessions: &BTreeSet<NodeId>) -> impl Iterator<Item = Announcement> {
        // A removed node can't register again.
        let nodes = view.nodes.values().filter(move |info| info.duty != Duty::Removed || sessions.contains(&info.id));
        self.viewleaders.iter().copied().chain(nodes.map(move |info| self.of_node(info, sessions)))
    }

    fn of_node(&self, info: &NodeInfo, sessions: &BTreeSet<NodeId>) -> Announcement {
        let announced = self.nodes.get(&info.id).filter(|(incarnation, _)| *incarnation == info.incarnation);
        let level = announced.map(|(_, level)| *level);
        let is_heard = level.is_some() && info.alive && sessions.contains(&info.id);
        Announcement { server: Server::Node(info.id), level, is_heard }
    }

    /// Whether a new cluster has enough storage nodes for its first partition map. Until then, nodes of any level may join.
    fn has_heard_first_nodes(&self, state: &ClusterState, sessions: &BTreeSet<NodeId>) -> bool {
        let alive = || state.nodes().filter(|info| info.alive);
        alive().count() >= state.expected_nodes() as usize && alive().all(|info| self.of_node(info, sessions).is_heard)
    }
}

/// Checks that a server which announces a level may take part in a cluster that has `level`.
///
/// # Errors
/// [`Refusal::LevelTooLow`].
pub fn check_admits(level: ProtocolLevel, announced: ProtocolLevel) -> Result<(), Refusal> {
    if announced < level { Err(Refusal::LevelTooLow { level, announced }) } else { Ok(()) }
}

impl ClusterState {
    /// The view's protocol level; the lowest one until the cluster is created.
    pub fn level(&self) -> ProtocolLevel {
        self.view.as_ref().map_or(ProtocolLevel::V0_7, |view| view.level)
    }

    /// Puts the level back into a state that was decoded. A view's encoding lacks it.
    pub fn restore_level(&mut self, level: ProtocolLevel) {
        if let Some(view) = &mut self.view {
            Arc::make_mut(view).level = level;
        }
    }

    pub(crate) fn raise_level(&mut self, view: &View, planned_on: Epoch, level: ProtocolLevel) -> Outcome {
        // A node may have registered with an earlier version since the leader decided.
        if planned_on != view.epoch {
            return Err(Refusal::StalePlan { planned_on, at: view.epoch });
        }
        if level <= view.level {
            return Err(Refusal::BadPlan(format!("the protocol level can't go from {} to {level}", view.level)));
        }
        self.next_epoch(|view, _| view.level = level);
        Ok(Done::Changed(self.epoch()))
    }
}
