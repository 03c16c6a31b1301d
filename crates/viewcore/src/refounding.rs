//! P33 (a new group): the state of new viewleaders, made of what the stopped storage nodes have on disk.
//!
//! A node acts on a view only when it is on its disk (P5). So later views than the newest one on any disk have changed nothing, with
//! one exception: a primary may learn of an activation before any node has the view that contains it. The replicas' logs show whether
//! that may have happened.

use crate::cluster_state::EPOCHS_LOST_MAX;
use crate::cluster_state::{ClusterState, NODES_MAX};
use crate::coordination::{Coordination, Request};
use crate::view_change::begin_term;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::access::Users;
use types::limits::numbers_unused_at;
use types::{Configuration, DirectoryKey, Duty, EntryId, Epoch, FencingToken, Incarnation, NodeId, PartitionId, View};

/// An upper bound on the lease IDs and fencing tokens that a cluster issues before the number derived from the wall clock reaches the
/// cluster's first number.
const NUMBERS_ISSUED_MAX: u64 = 1 << 32;

/// The facts about the cluster that were read from the disk of a stopped storage node. Summaries are passed around as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeSummary {
    pub node: NodeId,
    /// The number of the node's last start.
    pub incarnation: Incarnation,
    pub key: DirectoryKey,
    pub view: View,
    pub users: Users,
    pub version_offset: u64,
    pub tokens_retired: FencingToken,
    pub replicas: BTreeMap<PartitionId, ReplicaSummary>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaSummary {
    /// The end of its log.
    pub last: EntryId,
    /// P3 (damage): whether it is out of service, and the epoch at which the viewleaders have noted that.
    pub is_damaged: bool,
    pub damage_noted: Option<Epoch>,
}

/// The initial state of a new group of viewleaders, and the nodes and writes that may be missing from it.
#[derive(Clone, Debug)]
pub struct Refounding {
    pub state: ClusterState,
    pub coordination: Coordination,
    /// The epoch of the newest view that was found.
    pub found: Epoch,
    /// Nodes of that view without a summary.
    pub missing: Vec<NodeId>,
    /// Partitions that may have acknowledged writes which only the missing nodes have.
    pub at_risk: Vec<PartitionId>,
}

type Summaries<'a> = BTreeMap<NodeId, &'a NodeSummary>;

impl Refounding {
    /// `now_ms` is the time of day, which lets lease IDs and fencing tokens jump ahead.
    ///
    /// # Errors
    /// One line that says why the summaries don't fit together.
    pub fn new(summaries: &[NodeSummary], now_ms: u64) -> Result<Refounding, String> {
        let newest = summaries.iter().map(|summary| &summary.view).max_by_key(|view| view.epoch);
        let newest = newest.ok_or("no storage node was named")?;
        let by_node = by_node(summaries, newest)?;
        let mut state = ClusterState { view: Some(Arc::new(newest.clone())), ..ClusterState::default() };
        let highest_id = newest.nodes.keys().chain(by_node.keys()).map(|node| node.0).max().unwrap_or_default();
        state.nodes_minted = highest_id.saturating_add(NODES_MAX as u64);
        state.check().map_err(|what| format!("the newest view is damaged: {what}"))?;
        state.expected_nodes = u32::from(newest.replication);
        let known =
            summaries.iter().filter(|it| it.key != DirectoryKey::default() && newest.nodes.contains_key(&it.node));
        state.directory_keys = known.map(|summary| (summary.node, summary.key)).collect();
        let users = summaries.iter().map(|summary| &summary.users).max_by_key(|users| users.changed_at());
        state.users = Arc::new(users.cloned().unwrap_or_default());
        state.version_offset = summaries.iter().map(|summary| summary.version_offset).max().unwrap_or_default();

        let mut at_risk = Vec::new();
        state.skip_lost_epochs();
        state.next_epoch(|view, term| {
            for (partition, configuration) in view.partition_count.ids().zip(view.configurations.iter_mut()) {
                let replica =
                    |node: NodeId| Some(by_node.get(&node)?.replicas.get(&partition).copied().unwrap_or_default());
                at_risk.extend(continue_partition(Arc::make_mut(configuration), replica).then_some(partition));
                begin_term(configuration, term, None);
            }
        });
        // Even an empty list of users must replace the older lists that nodes may have.
        if state.users.changed_at() > Epoch(0) {
            let epoch = state.epoch();
            Arc::make_mut(&mut state.users).set_changed_at(epoch);
        }
        for summary in summaries {
            let noted = summary.replicas.iter().filter_map(|(id, it)| Some(((*id, summary.node), it.damage_noted?)));
            state.out_of_service.extend(noted);
        }
        state.forget_damage();

        let is_needed =
            |node: NodeId, duty| duty != Duty::Removed || newest.configurations.iter().any(|it| it.names(node));
        let missing =
            newest.nodes.values().filter(|info| !by_node.contains_key(&info.id) && is_needed(info.id, info.duty));
        let missing = missing.map(|info| info.id).collect();
        let coordination = coordination(summaries, now_ms)?;
        Ok(Refounding { state, coordination, found: newest.epoch, missing, at_risk })
    }

    /// How often the epochs have jumped ahead, this time included.
    pub fn jumps(&self) -> u64 {
        self.state.epoch().0 / EPOCHS_LOST_MAX
    }
}

fn by_node<'a>(summaries: &'a [NodeSummary], newest: &View) -> Result<Summaries<'a>, String> {
    let mut by_node = Summaries::new();
    for summary in summaries {
        let NodeSummary { node, incarnation, view, .. } = summary;
        if view.cluster != newest.cluster {
            return Err(format!("{node} belongs to cluster {}, and others to {}", view.cluster, newest.cluster));
        }
        if newest.nodes.get(node).is_some_and(|known| known.incarnation > *incarnation) {
            return Err(format!("{node} is a stale copy, because it has run since; name its newest directory"));
        }
        if by_node.insert(*node, summary).is_some() {
            return Err(format!("{node} was named twice; name only its newest directory"));
        }
    }
    Ok(by_node)
}

/// Ends the moves of a partition where they are. `replica` is `None` for a missing node. Returns whether writes may be lost.
fn continue_partition(configuration: &mut Configuration, replica: impl Fn(NodeId) -> Option<ReplicaSummary>) -> bool {
    let Configuration { term, replicas, learner, prior } = configuration;
    *learner = None;
    let is_majority = |members: &[NodeId], counts: &dyn Fn(Option<ReplicaSummary>) -> bool| {
        members.iter().filter(|node| counts(replica(**node))).count() >= Configuration::majority_of(members)
    };
    // P16 (starting a term): this is all that an activation needs, so the lost group may have committed one.
    if is_majority(replicas, &|it| it.is_some_and(|it| it.last.term >= *term)) {
        prior.clear();
    }
    let may_be_activated = !prior.is_empty() && is_majority(replicas, &|it| it.is_none_or(|it| it.last.term >= *term));
    if may_be_activated {
        // A primary keeps its own log if that is the most advanced one.
        replicas.sort_by_key(|node| std::cmp::Reverse(replica(*node).filter(|it| !it.is_damaged).map(|it| it.last)));
    }
    let is_there = |members: &[NodeId]| members.is_empty() || is_majority(members, &|it| it.is_some());
    may_be_activated || !is_there(replicas) || !is_there(prior)
}

/// A state without leases and locks. It issues only lease IDs and fencing tokens that the lost group can't have issued.
fn coordination(summaries: &[NodeSummary], now_ms: u64) -> Result<Coordination, String> {
    let began_at = summaries.iter().map(|it| it.tokens_retired.0.max(it.version_offset)).max().unwrap_or_default();
    let unused = numbers_unused_at(now_ms).max(began_at.saturating_add(NUMBERS_ISSUED_MAX));
    let mut coordination = Coordination::default();
    for request in [Request::RetireTokens(FencingToken(unused)), Request::RetireLeases(unused)] {
        let retired = coordination.apply(&request, &mut BTreeSet::new());
        retired.map_err(|refusal| format!("{refusal}; check the clock of this machine"))?;
    }
    Ok(coordination)
}
