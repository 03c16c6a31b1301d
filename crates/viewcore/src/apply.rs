//! Applying commands. Each one checks its conditions, and then changes the view once or not at all.

use crate::Coordination;
use crate::cluster_state::{ClusterState, NODES_MAX};
use crate::command::{Bootstrap, Command, Done, Outcome, Refusal};
use crate::coordination;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::limits::REPLICATION_MAX;
use types::{ClusterId, DirectoryKey, Epoch, NodeId, Operation, PartitionId, ProtocolLevel, Term, View};

impl ClusterState {
    /// Applies one command. The only possible failure is a [`Refusal`]. Applying is deterministic: every member
    /// gets the same state and the same outcome.
    ///
    /// A refused command changes nothing.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        if let Some(alarm) = &self.halted
            && !matches!(command, Command::Operate(Operation::ContinueAfterLoss))
        {
            return Err(Refusal::Halted(alarm.clone()));
        }
        if let Command::Bootstrap(bootstrap) = command {
            return self.bootstrap(bootstrap);
        }
        let view = self.view.clone().ok_or(Refusal::NotBootstrapped)?;
        match command {
            Command::Bootstrap(_) => Ok(Done::Bootstrapped(view.cluster)),
            Command::Register(registration) => {
                self.register(&view, registration, DirectoryKey::default(), ProtocolLevel::V0_7)
            }
            Command::RegisterWithKey(registration, key) => {
                self.register(&view, registration, *key, ProtocolLevel::V0_7)
            }
            Command::RegisterAtLevel(registration, key, level) => self.register(&view, registration, *key, *level),
            Command::RaiseLevel { planned_on, level } => self.raise_level(&view, *planned_on, *level),
            Command::Halt(why) => {
                self.halted = Some(why.clone());
                Err(Refusal::Halted(why.clone()))
            }
            Command::Change(change) => self.change(&view, change),
            Command::ActivateOne { partition, term } => Ok(self.activate(&view, &[(*partition, *term)])),
            Command::Activate(activations) => Ok(self.activate(&view, activations)),
            Command::NoteDamage { node, partition, term } => self.note_damage(&view, *node, *partition, *term),
            Command::Operate(operation) => self.operate(&view, operation),
            Command::Secure(order) => self.security.apply(order),
            Command::OffsetVersions(offset) => self.offset_versions(*offset),
            Command::AddUsers(users) => self.add_users(users),
            Command::SetGroupSize(size) => self.set_group_size(&view, *size),
            Command::Coordinate(_) => {
                Err(Refusal::BadPlan("requests for leases and locks do not change the view".into()))
            }
        }
    }

    /// Applies clients' requests for leases and locks. The view does not change. The names of all locks that got
    /// another holder or queue are added to `touched`.
    ///
    /// # Errors
    /// [`Refusal::NotBootstrapped`], or [`Refusal::Halted`] if the group has stopped all changes. Then nothing was
    /// applied.
    pub fn coordinate(
        &self,
        coordination: &mut Coordination,
        requests: &[coordination::Request],
        touched: &mut BTreeSet<String>,
    ) -> Outcome {
        if let Some(alarm) = &self.halted {
            return Err(Refusal::Halted(alarm.clone()));
        }
        if self.view.is_none() {
            return Err(Refusal::NotBootstrapped);
        }
        Ok(Done::Coordinated(requests.iter().map(|request| coordination.apply(request, touched)).collect()))
    }

    fn bootstrap(&mut self, bootstrap: &Bootstrap) -> Outcome {
        if let Some(view) = &self.view {
            return Ok(Done::Bootstrapped(view.cluster));
        }
        if bootstrap.cluster == ClusterId::NONE {
            return Err(Refusal::Settings("the cluster ID must not be 0".into()));
        }
        if bootstrap.replication == 0 || bootstrap.replication > REPLICATION_MAX {
            return Err(Refusal::Settings(format!("--replication must be 1 to {REPLICATION_MAX}")));
        }
        if bootstrap.expected_nodes == 0 || bootstrap.expected_nodes as usize > NODES_MAX {
            return Err(Refusal::Settings(format!("--expect-nodes must be 1 to {NODES_MAX}")));
        }
        let mut view = View::new(bootstrap.cluster, bootstrap.partition_count, bootstrap.replication);
        view.epoch = Epoch(1);
        self.view = Some(Arc::new(view));
        self.expected_nodes = bootstrap.expected_nodes;
        Ok(Done::Bootstrapped(bootstrap.cluster))
    }

    // P16 (starting a term): an activation counts only while its term is current. Repeating it is harmless.
    fn activate(&mut self, view: &View, activations: &[(PartitionId, Term)]) -> Done {
        let is_current = |(partition, term): &(PartitionId, Term)| {
            view.configuration(*partition).is_some_and(|configuration| configuration.term == *term)
        };
        let accepted: Vec<bool> = activations.iter().map(is_current).collect();
        let is_waiting = |partition: PartitionId| view.configuration(partition).is_some_and(|now| !now.is_activated());
        let activated: Vec<PartitionId> = activations
            .iter()
            .zip(&accepted)
            .filter(|((partition, _), accepted)| **accepted && is_waiting(*partition))
            .map(|((partition, _), _)| *partition)
            .collect();
        if !activated.is_empty() {
            self.next_epoch(|view, _| {
                for partition in activated {
                    if let Some(configuration) = view.configurations.get_mut(partition.0 as usize) {
                        Arc::make_mut(configuration).prior.clear();
                    }
                }
            });
            self.forget_damage();
        }
        Done::Activated(accepted)
    }

    // P3 (damage). A repeated report is answered with the epoch of the first one: every later view is still after it. A
    // report from an earlier term is refused, because the replica may have been replaced since. If it is still damaged,
    // its node reports it again.
    fn note_damage(&mut self, view: &View, node: NodeId, partition: PartitionId, term: Term) -> Outcome {
        if !view.nodes.contains_key(&node) {
            return Err(Refusal::UnknownNode(node));
        }
        if partition.0 >= view.partition_count.get() {
            return Err(Refusal::NoSuchPartition(partition));
        }
        let current = view.configuration(partition).map_or(Term(0), |configuration| configuration.term);
        if term < current {
            return Err(Refusal::StaleTerm { partition, current, presented: term });
        }
        if !view.configuration(partition).is_some_and(|configuration| configuration.votes(node)) {
            // A damaged learner is dropped in a view of its own: only a view after the noted epoch that does not name
            // the node as a voter ends the damage.
            self.moves.retain(|moved, underway| *moved != partition || underway.joins != node);
            self.next_epoch(|view, _| {
                if let Some(configuration) = view.configurations.get_mut(partition.0 as usize)
                    && configuration.learner == Some(node)
                {
                    Arc::make_mut(configuration).learner = None;
                }
            });
            return Ok(Done::DamageNoted(view.epoch));
        }
        let epoch = *self.out_of_service.entry((partition, node)).or_insert(view.epoch);
        Ok(Done::DamageNoted(epoch))
    }

    /// Changes the view once. `edit` gets the view and the term that begins with this change.
    pub(crate) fn next_epoch(&mut self, edit: impl FnOnce(&mut View, Term)) {
        if let Some(view) = &mut self.view {
            let view = Arc::make_mut(view);
            view.epoch = view.epoch.next();
            edit(view, Term::begun_at(view.epoch));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Cause, Change, Registration};
    use types::{BootNonce, Configuration, Incarnation, PartitionCount};

    /// One partition whose new members, nodes 1 and 2, are not activated yet. The prior members are nodes 2 and 3.
    fn with_prior() -> ClusterState {
        let mut state = ClusterState::default();
        let bootstrap = Bootstrap {
            cluster: ClusterId(7),
            partition_count: PartitionCount::new(1).unwrap(),
            replication: 2,
            expected_nodes: 3,
        };
        state.apply(&Command::Bootstrap(bootstrap)).unwrap();
        for nonce in 1..=3 {
            state.apply(&Command::Register(registration(None, 1, nonce))).unwrap();
        }
        let view = Arc::make_mut(state.view.as_mut().unwrap());
        let replicas = vec![NodeId(1), NodeId(2)];
        let prior = vec![NodeId(2), NodeId(3)];
        view.configurations = vec![Arc::new(Configuration { term: Term(4), replicas, learner: None, prior })].into();
        state
    }

    fn registration(node: Option<NodeId>, incarnation: u64, nonce: u64) -> Registration {
        Registration {
            cluster: if node.is_some() { ClusterId(7) } else { ClusterId::NONE },
            node,
            incarnation: Incarnation(incarnation),
            nonce: BootNonce(nonce),
            address: "host:1".into(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            highest_epoch: Epoch(0),
            highest_promised: Term(0),
        }
    }

    fn configuration(state: &ClusterState) -> &Configuration {
        state.view().unwrap().configuration(PartitionId(0)).unwrap()
    }

    /// P18 (terms and members), scenario 15. Guards against losing the prior members when the order of the replicas
    /// changes, or when a restarted primary gets a new term.
    #[test]
    fn a_change_of_order_keeps_the_prior_members() {
        let mut state = with_prior();
        let change = Change {
            dead: vec![NodeId(1)],
            placements: vec![(PartitionId(0), vec![NodeId(2), NodeId(1)])],
            ..Change::new(state.epoch(), Cause::Failover)
        };
        state.apply(&Command::Change(change)).unwrap();
        assert_eq!(configuration(&state).replicas, [NodeId(2), NodeId(1)]);
        assert_eq!(configuration(&state).prior, [NodeId(2), NodeId(3)]);
        state.apply(&Command::Register(registration(Some(NodeId(2)), 2, 9))).unwrap();
        assert_eq!(configuration(&state).term, Term(state.epoch().0));
        assert_eq!(configuration(&state).prior, [NodeId(2), NodeId(3)]);
    }

    /// P16 (starting a term). Guards against an activation for an earlier term, and against refusing one because it was
    /// accepted before.
    #[test]
    fn an_activation_counts_only_for_the_current_term() {
        let mut state = with_prior();
        let activate = |term| Command::Activate(vec![(PartitionId(0), Term(term))]);
        assert_eq!(state.apply(&activate(3)), Ok(Done::Activated(vec![false])));
        assert!(!configuration(&state).is_activated());
        let before = state.epoch();
        for command in [Command::ActivateOne { partition: PartitionId(0), term: Term(4) }, activate(4)] {
            assert_eq!(state.apply(&command), Ok(Done::Activated(vec![true])));
            assert!(configuration(&state).is_activated());
            assert_eq!(configuration(&state).term, Term(4));
            assert_eq!(state.epoch(), before.next());
        }
    }

    /// Guards against applying a plan that was made for another view, and against a change of order that also changes
    /// the members.
    #[test]
    fn a_plan_is_checked_again_when_it_is_applied() {
        let mut state = with_prior();
        let change =
            |state: &ClusterState, placements| Change { placements, ..Change::new(state.epoch(), Cause::Failover) };
        let stale = Change { planned_on: Epoch(1), ..change(&state, vec![]) };
        assert!(matches!(state.apply(&Command::Change(stale)), Err(Refusal::StalePlan { .. })));
        for replicas in [vec![1, 3], vec![1], vec![1, 2, 3], vec![1, 1], vec![], vec![1, 9]] {
            let replicas = replicas.into_iter().map(NodeId).collect();
            let bad = change(&state, vec![(PartitionId(0), replicas)]);
            assert!(matches!(state.apply(&Command::Change(bad)), Err(Refusal::BadPlan(_))));
        }
        let elsewhere = change(&state, vec![(PartitionId(1), vec![NodeId(1)])]);
        assert!(matches!(state.apply(&Command::Change(elsewhere)), Err(Refusal::BadPlan(_))));
    }

    /// Guards against a second bootstrap that gives a running cluster another ID.
    #[test]
    fn the_first_bootstrap_wins() {
        let mut state = with_prior();
        let before = state.clone();
        let another = Bootstrap {
            cluster: ClusterId(8),
            partition_count: PartitionCount::new(2).unwrap(),
            replication: 3,
            expected_nodes: 1,
        };
        assert_eq!(state.apply(&Command::Bootstrap(another)), Ok(Done::Bootstrapped(ClusterId(7))));
        assert_eq!(state, before);
    }
}
