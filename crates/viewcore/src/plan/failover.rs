//! Giving partitions another primary because theirs died, is damaged, or makes no progress. The members stay the same.

use super::partition_index::PartitionIndex;
use super::primary_choice::{PrimaryChooser, with_primary_first};
use crate::cluster_state::{self, ClusterState};
use crate::command::{Cause, Change, Step};
use crate::heartbeats::Heartbeats;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, PartitionId};

/// What the leader has found out about nodes. No node may be both dead and alive.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    pub dead: BTreeSet<NodeId>,
    pub alive: BTreeSet<NodeId>,
    /// Nodes that stay alive although they don't seem to work: too many are silent at once, or a partition needs a sick one.
    /// P59 (known cures): a partition that has a majority without these nodes gets another primary at once.
    pub doubtful: BTreeSet<NodeId>,
    /// Nodes that were stuck as the primaries of these partitions a short time ago.
    pub stuck_lately: BTreeSet<(PartitionId, NodeId)>,
}

/// Marks nodes dead and alive, and replaces every primary that is dead, doubtful, damaged or to be avoided. All of that is one
/// change of the view, however many partitions it affects.
///
/// The new primary must be usable: alive, not doubtful, and its replica not damaged. Replicas that are behind or were stuck lately,
/// and nodes that are catching up or to be avoided, are the last choice.
/// Otherwise the node that leads the fewest partitions for its weight is chosen.
///
/// - A primary that is only to be avoided is replaced once it serves. Before that, the leader can't know which replicas
///   are up to date.
/// - A partition without a usable majority keeps its primary, because no other replica could finish a takeover either.
///   P14 (sealing a majority). This matters when the nodes of a whole cluster return one by one.
///
/// `index` describes the state's view.
pub fn failover(
    state: &ClusterState,
    index: &PartitionIndex,
    heartbeats: &Heartbeats,
    Findings { dead, alive, doubtful, stuck_lately }: &Findings,
    avoid: &BTreeSet<NodeId>,
) -> Option<Change> {
    let view = state.view()?;
    let dead: Vec<NodeId> = dead.iter().copied().filter(|node| state.is_alive(*node)).collect();
    let alive: Vec<NodeId> =
        alive.iter().copied().filter(|n| view.nodes.contains_key(n) && !state.is_alive(*n)).collect();
    let is_alive = |node: NodeId| (state.is_alive(node) || alive.contains(&node)) && !dead.contains(&node);
    let is_usable = |partition, node: NodeId| {
        is_alive(node) && !doubtful.contains(&node) && !state.out_of_service.contains_key(&(partition, node))
    };
    let mut chooser = PrimaryChooser::new(state, index);
    // P109 (refills): the reports of a dead primary are gone, but those of the others show who is behind.
    let catching_up = LazyCell::new(|| heartbeats.catching_up(state));
    let mut placements = Vec::new();
    let not_alive = state.nodes().filter(|info| !info.alive && !alive.contains(&info.id)).map(|info| info.id);
    // All others keep their primaries.
    for partition in index.led_by(not_alive.chain(dead.iter().chain(doubtful).chain(avoid).copied()), state) {
        let Some(configuration) = view.configuration(partition) else { continue };
        let Some(primary) = configuration.primary() else { continue };
        let usable = |node: NodeId| is_usable(partition, node);
        let behind = heartbeats.behind(partition, primary, configuration.term);
        let up_to_date = |node: NodeId| usable(node) && !behind.is_some_and(|behind| behind.contains(&node));
        let preferred = |node: NodeId| {
            let has_drawback = avoid.contains(&node) || stuck_lately.contains(&(partition, node));
            up_to_date(node) && !has_drawback && !catching_up.contains(&node)
        };
        let replicas = &configuration.replicas;
        let chosen = if !cluster_state::can_serve(configuration, usable) {
            None
        } else if usable(primary) {
            let serves = behind.is_some();
            (serves && avoid.contains(&primary)).then(|| chooser.choose(replicas, preferred)).flatten()
        } else {
            chooser
                .choose(replicas, preferred)
                .or_else(|| chooser.choose(replicas, up_to_date))
                .or_else(|| chooser.choose(replicas, usable))
        };
        if let Some(chosen) = chosen {
            chooser.moved(primary, chosen);
            placements.push((partition, with_primary_first(replicas, chosen, usable)));
        }
    }
    Change { dead, alive, placements, ..Change::new(view.epoch, Cause::Failover) }.if_any()
}

/// What a stuck primary reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StuckReport {
    /// Members that the primary can't reach.
    pub unreachable: BTreeSet<NodeId>,
    /// The member that has entries which the primary lacks and can't get any more.
    pub holder: Option<NodeId>,
}

/// P19 (failover): replaces primaries that reported themselves stuck.
///
/// - If a member has entries that the primary lacks, that member becomes the primary.
/// - Otherwise another usable replica becomes the primary. The last choice is a replica that was stuck lately itself, then one that the
///   old primary couldn't reach, then a node to be avoided. `answers` says which nodes the leader has heard from lately.
/// - If only a prior member has the missing entries, and the new members are not activated yet, the prior members come
///   back.
/// - If no other replica is left and the primary can reach all members, it keeps the partition in a new term. P11 (one
///   content per term and seq): this is how a primary continues after it lost its memory of a term.
///
/// `index` describes the state's view.
pub fn replace_stuck(
    state: &ClusterState,
    index: &PartitionIndex,
    stuck: &BTreeMap<PartitionId, &StuckReport>,
    stuck_lately: &BTreeSet<(PartitionId, NodeId)>,
    avoid: &BTreeSet<NodeId>,
    answers: impl Fn(NodeId) -> bool,
) -> Option<Change> {
    if stuck.is_empty() {
        return None;
    }
    let view = state.view()?;
    let mut chooser = PrimaryChooser::new(state, index);
    let (mut placements, mut steps) = (Vec::new(), Vec::new());
    for (partition, StuckReport { unreachable, holder }) in stuck {
        let Some(configuration) = view.configuration(*partition) else { continue };
        let Some(primary) = configuration.primary() else { continue };
        let (replicas, prior) = (&configuration.replicas, &configuration.prior);
        let usable = |node: NodeId| state.is_usable(*partition, node);
        let acceptable = |node: NodeId| node != primary && usable(node) && answers(node);
        let drawbacks = |node: NodeId| {
            (stuck_lately.contains(&(*partition, node)), unreachable.contains(&node), avoid.contains(&node))
        };
        let fewest = replicas.iter().copied().filter(|node| acceptable(*node)).map(drawbacks).min();
        let holder = holder.filter(|holder| acceptable(*holder));
        let chosen = match holder {
            Some(holder) if replicas.contains(&holder) => Some(holder),
            Some(_) if !configuration.is_activated() => None,
            // No other replica could commit either.
            _ if !state.has_majority(*partition, replicas) => None,
            _ => chooser.choose(replicas, |node| acceptable(node) && Some(drawbacks(node)) == fewest),
        };
        match chosen {
            Some(chosen) => {
                chooser.moved(primary, chosen);
                let order = with_primary_first(replicas, chosen, |node| usable(node) && node != primary);
                placements.push((*partition, order));
            }
            None if !configuration.is_activated() && state.has_majority(*partition, prior) => {
                let has_entries = |node: NodeId| acceptable(node) && holder.is_none_or(|holder| holder == node);
                if let Some(chosen) = chooser.choose(prior, has_entries) {
                    chooser.moved(primary, chosen);
                    steps.push((*partition, Step::Members(with_primary_first(prior, chosen, usable))));
                }
            }
            None if unreachable.is_empty() => placements.push((*partition, replicas.clone())),
            None => {}
        }
    }
    Change { placements, steps, ..Change::new(view.epoch, Cause::Failover) }.if_any()
}
