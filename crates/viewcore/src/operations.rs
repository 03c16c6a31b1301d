//! Applying operators' orders. An order that can't succeed is refused at once, with the reason and what to do instead.

use crate::cluster_state::{ClusterState, EPOCHS_LOST_MAX, NODES_MAX, RECOVERIES_MAX, Recovery};
use crate::command::{Command, Done, Outcome, Refusal};
use crate::view_change::begin_term;
use std::sync::Arc;
use types::limits::REPLICATION_MAX;
use types::placement::GroupSize;
use types::{Configure, Duty, Epoch, NodeId, Operation, PartitionId, ProtocolLevel, View};

/// Allows any useful ratio, and keeps the sum of all weights far from overflow.
const WEIGHT_MAX: u32 = 1_000_000;
/// The highest limit for the moves that a node takes part in at the same time.
const MOVES_PER_NODE_MAX: u32 = 256;
/// Keeps versions below 2^53, the limit for exact integers in 64-bit floats, with a margin for more writes than a partition ever gets.
const VERSION_OFFSET_MAX: u64 = (1 << 53) - (1 << 46);

impl ClusterState {
    pub(crate) fn operate(&mut self, view: &View, operation: &Operation) -> Outcome {
        match operation {
            Operation::SetDuty { node, duty } => self.set_duty(view, *node, *duty)?,
            Operation::SetWeight { node, weight } => self.set_weight(view, *node, *weight)?,
            Operation::Configure(configure) => self.configure(view, configure)?,
            Operation::PauseMoves => self.policy.paused = true,
            Operation::ResumeMoves => self.policy.paused = false,
            Operation::AbortMoves => self.abort_moves(),
            Operation::Recover { planned_on, survivors } => self.recover(view, *planned_on, survivors)?,
            Operation::ContinueAfterLoss => self.continue_after_loss()?,
            Operation::ChangeUser(change) => self.change_user(change)?,
        }
        Ok(Done::Operated(self.epoch()))
    }

    /// The commands that give several nodes a duty. For a drain, all nodes stop receiving replicas before the first node is drained, so
    /// that no replica moves twice. Members of all versions understand these commands.
    pub fn commands_for_duty(&self, nodes: &[NodeId], duty: Duty) -> Vec<Command> {
        let set = |node: &NodeId, duty| Command::Operate(Operation::SetDuty { node: *node, duty });
        let receives = |node: &&NodeId| self.node(**node).is_some_and(|info| info.alive && info.duty == Duty::Active);
        let cordons = nodes.iter().skip(1).filter(receives).filter(|_| duty == Duty::Draining);
        cordons.map(|node| set(node, Duty::Cordoned)).chain(nodes.iter().map(|node| set(node, duty))).collect()
    }

    pub(crate) fn set_group_size(&mut self, view: &View, size: GroupSize) -> Outcome {
        let (replication, least, most) = (view.replication, u32::from(view.replication) + 1, NODES_MAX as u32 / 2);
        if matches!(size, GroupSize::Nodes(nodes) if !(least..=most).contains(&nodes)) {
            return refuse(format!(
                "group-size must be {least} to {most}, auto or unlimited: a group holds all {replication} replicas of its \
                 partitions, and needs one more node to rebuild on"
            ));
        }
        self.chosen_group_size = Some(size);
        Ok(Done::Operated(self.epoch()))
    }

    fn set_duty(&mut self, view: &View, node: NodeId, duty: Duty) -> Result<(), Refusal> {
        let info = known(view, node)?;
        if info.duty == duty {
            return Ok(());
        }
        let holds = view.configurations.iter().any(|configuration| configuration.names(node));
        if duty == Duty::Removed && info.alive && holds {
            return refuse(format!(
                "{node} is alive and holds replicas: drain it first (dhtctl node drain {node}), or stop it"
            ));
        }
        if duty.leaves() && holds {
            self.check_others_suffice(view, node)?;
        }
        self.next_epoch(|view, _| {
            if let Some(info) = view.nodes.get_mut(&node) {
                info.duty = duty;
            }
        });
        Ok(())
    }

    /// Checks that the other nodes can take over all replicas of this one.
    fn check_others_suffice(&self, view: &View, node: NodeId) -> Result<(), Refusal> {
        let others = view.nodes.values().filter(|info| info.id != node && info.duty == Duty::Active && info.alive);
        let (others, wanted) = (others.count(), usize::from(view.replication));
        if others < wanted {
            return refuse(format!(
                "{node} can't leave: {wanted} replicas need {wanted} other nodes, but there are {others}; start another \
                 storage node, or reduce the replication first (dhtctl cluster set replication {})",
                others.max(1)
            ));
        }
        let stuck: Vec<PartitionId> = self
            .configurations()
            .filter(|(partition, configuration)| {
                configuration.names(node) && !self.can_serve(*partition, configuration)
            })
            .map(|(partition, _)| partition)
            .collect();
        if !stuck.is_empty() {
            return refuse(format!(
                "{node} can't leave: {} of its partitions have lost their majority ({}); start their nodes again, or \
                 give up the data that only those nodes have (dhtctl recover)",
                stuck.len(),
                first_few(&stuck)
            ));
        }
        Ok(())
    }

    fn set_weight(&mut self, view: &View, node: NodeId, weight: u32) -> Result<(), Refusal> {
        let info = known(view, node)?;
        if weight == 0 || weight > WEIGHT_MAX {
            return refuse(format!(
                "the weight must be 1 to {WEIGHT_MAX}; to move everything off a node, drain it (dhtctl node drain {node})"
            ));
        }
        self.weights.insert(node, weight);
        if info.weight != weight {
            self.next_epoch(|view, _| {
                if let Some(info) = view.nodes.get_mut(&node) {
                    info.weight = weight;
                }
            });
        }
        Ok(())
    }

    fn configure(&mut self, view: &View, configure: &Configure) -> Result<(), Refusal> {
        let Configure { replication, replace_after_ms, fill_bytes_per_second, moves_per_node } = *configure;
        if let Some(replication) = replication {
            let nodes = view.nodes.values().filter(|info| info.duty == Duty::Active).count();
            if replication == 0 || replication > REPLICATION_MAX {
                return refuse(format!("the replication must be 1 to {REPLICATION_MAX}"));
            }
            if usize::from(replication) > nodes && replication > view.replication {
                return refuse(format!(
                    "{replication} replicas need {replication} storage nodes, but there are {nodes}; start more first"
                ));
            }
        }
        if replace_after_ms.is_some_and(|after_ms| after_ms < 1_000) {
            return refuse("replace-after must be at least 1s, or every restart of a node would move its data".into());
        }
        if moves_per_node.is_some_and(|moves| moves == 0 || moves > MOVES_PER_NODE_MAX) {
            return refuse(format!(
                "moves-per-node must be 1 to {MOVES_PER_NODE_MAX}; to stop all moves, use dhtctl rebalance pause"
            ));
        }
        self.policy.replace_after_ms = replace_after_ms.or(self.policy.replace_after_ms);
        self.policy.moves_per_node = moves_per_node.unwrap_or(self.policy.moves_per_node);
        // P83 (protocol level): the snapshots of a lower level can't contain this.
        self.is_replication_chosen |= replication.is_some() && view.level >= ProtocolLevel::V0_8;
        let replication = replication.unwrap_or(view.replication);
        let fill_bytes_per_second = fill_bytes_per_second.unwrap_or(view.fill_bytes_per_second);
        if (replication, fill_bytes_per_second) != (view.replication, view.fill_bytes_per_second) {
            self.next_epoch(|view, _| {
                view.replication = replication;
                view.fill_bytes_per_second = fill_bytes_per_second;
            });
        }
        Ok(())
    }

    fn abort_moves(&mut self) {
        self.policy.paused = true;
        let aborted = std::mem::take(&mut self.moves);
        if !aborted.is_empty() {
            self.next_epoch(|view, _| {
                for partition in aborted.keys() {
                    if let Some(configuration) = view.configurations.get_mut(partition.0 as usize) {
                        Arc::make_mut(configuration).learner = None;
                    }
                }
            });
        }
    }

    fn recover(
        &mut self,
        view: &View,
        planned_on: Epoch,
        survivors: &[(PartitionId, Vec<NodeId>)],
    ) -> Result<(), Refusal> {
        if planned_on != view.epoch {
            return Err(Refusal::StalePlan { planned_on, at: view.epoch });
        }
        if survivors.is_empty() || !survivors.is_sorted_by(|(a, _), (b, _)| a < b) {
            return refuse("the recovery must name partitions, each once, in ascending order".into());
        }
        let mut recovered = Vec::new();
        for (partition, members) in survivors {
            let configuration = view.configuration(*partition).ok_or(Refusal::NoSuchPartition(*partition))?;
            if self.can_serve(*partition, configuration) {
                return refuse(format!("{partition} has a majority, so there is nothing to recover"));
            }
            if let Some(node) = members.iter().find(|node| !self.is_usable(*partition, **node)) {
                return refuse(format!(
                    "{partition} can't continue on {node}: the node is dead, or its replica is damaged"
                ));
            }
            let twice = members.iter().enumerate().any(|(place, node)| members[..place].contains(node));
            if members.is_empty() || twice || members.len() > usize::from(REPLICATION_MAX) {
                return refuse(format!("{partition} must continue on 1 to {REPLICATION_MAX} different nodes"));
            }
            recovered.push((*partition, configuration.replicas.clone(), members.clone()));
        }
        self.moves.retain(|partition, _| !survivors.iter().any(|(recovered, _)| recovered == partition));
        self.next_epoch(|view, term| {
            for (partition, members) in survivors {
                if let Some(configuration) = view.configurations.get_mut(partition.0 as usize) {
                    begin_term(configuration, term, Some(members));
                    let configuration = Arc::make_mut(configuration);
                    (configuration.learner, configuration.prior) = (None, Vec::new());
                }
            }
        });
        self.forget_damage();
        self.recoveries.push(Recovery { epoch: self.epoch(), partitions: recovered });
        let surplus = self.recoveries.len().saturating_sub(RECOVERIES_MAX);
        self.recoveries.drain(..surplus);
        Ok(())
    }

    /// Skips all epochs that may have been lost, and gives every partition a new term. So no term is used twice, and
    /// every storage node accepts the new view.
    fn continue_after_loss(&mut self) -> Result<(), Refusal> {
        if self.halted.take().is_none() {
            return refuse("the viewleaders have lost no changes, so there is nothing to recover from".into());
        }
        self.skip_lost_epochs();
        self.next_epoch(|view, term| {
            view.configurations.iter_mut().for_each(|configuration| begin_term(configuration, term, None));
        });
        self.renew_users();
        Ok(())
    }

    pub(crate) fn skip_lost_epochs(&mut self) {
        if let Some(view) = &mut self.view {
            Arc::make_mut(view).epoch.0 += EPOCHS_LOST_MAX;
        }
    }

    /// P34 (versions after a restore). The new epoch lets storage nodes show that they know the offset.
    pub(crate) fn offset_versions(&mut self, offset: u64) -> Outcome {
        if offset > VERSION_OFFSET_MAX {
            return refuse(format!("versions after {offset} could exceed 2^53; check the clock of your machine"));
        }
        if offset > self.version_offset {
            self.version_offset = offset;
            self.next_epoch(|_, _| {});
        }
        Ok(Done::Operated(self.epoch()))
    }
}

fn known(view: &View, node: NodeId) -> Result<&types::NodeInfo, Refusal> {
    view.nodes.get(&node).ok_or_else(|| Refusal::Operation(format!("there is no node {node}; dhtctl nodes lists them")))
}

fn refuse<T>(why: String) -> Result<T, Refusal> {
    Err(Refusal::Operation(why))
}

fn first_few(partitions: &[PartitionId]) -> String {
    let shown: Vec<String> = partitions.iter().take(5).map(PartitionId::to_string).collect();
    let more = if partitions.len() > shown.len() { ", …" } else { "" };
    format!("{}{more}", shown.join(", "))
}
