//! A promise never falls, even after a crash. P18 (terms and members): each view has the next epoch, and a partition's
//! term grows with every change of its replicas.

use super::Site;
use super::acknowledged_on_majority::Members;
use super::site::Verdict;
use crate::disk::Disk;
use std::collections::BTreeMap;
use types::{Epoch, NodeId, PartitionId, Term, View};

#[derive(Debug)]
pub(super) struct Terms {
    /// By node and partition.
    promised: Vec<Vec<Term>>,
    epoch: Epoch,
    /// By partition: its current term and replicas.
    present: Vec<(Term, Vec<NodeId>)>,
    /// By partition: the replicas of each term.
    members: Vec<Members>,
    /// By partition: the replicas that were activated last.
    activated: Vec<Vec<NodeId>>,
    primaries: BTreeMap<(PartitionId, Term), NodeId>,
}

impl Terms {
    pub(super) fn new(nodes: usize, partitions: u32) -> Terms {
        Terms {
            promised: vec![vec![Term(0); partitions as usize]; nodes],
            epoch: Epoch(0),
            present: vec![(Term(0), Vec::new()); partitions as usize],
            members: vec![Members::new(); partitions as usize],
            activated: vec![Vec::new(); partitions as usize],
            primaries: BTreeMap::new(),
        }
    }

    pub(super) fn members(&self, partition: PartitionId) -> &Members {
        &self.members[partition.0 as usize]
    }

    pub(super) fn primary(&self, partition: PartitionId, term: Term) -> Option<NodeId> {
        self.primaries.get(&(partition, term)).copied()
    }

    pub(super) fn promised(&mut self, site: Site<'_>, term: Term) -> Verdict {
        let before = &mut self.promised[site.node][site.partition.0 as usize];
        if term < *before {
            return Err(format!("the promise falls from {before} to {term}"));
        }
        *before = term;
        let written = site.logs().written.promised;
        if written != term {
            return Err(format!("promises {term}, but has written {written}"));
        }
        Ok(())
    }

    pub(super) fn crashed(&mut self, node: usize, disk: &Disk) {
        for (partition, promised) in (0..).zip(&mut self.promised[node]) {
            *promised = disk.logs(PartitionId(partition)).durable.promised;
        }
    }

    /// P33 (a new group): its first view need not follow from the last one of the lost group.
    pub(super) fn refounded(&mut self, view: &View) {
        self.epoch.0 = view.epoch.0 - 1;
        // A term that no node has promised has had no effect, so it may come again.
        for (partition, (term, _)) in self.present.iter_mut().enumerate() {
            *term = self.promised.iter().map(|promised| promised[partition]).max().unwrap_or(*term).min(*term);
        }
        for (activated, configuration) in self.activated.iter_mut().zip(&view.configurations) {
            activated.clone_from(if configuration.is_activated() {
                &configuration.replicas
            } else {
                &configuration.prior
            });
            activated.sort_unstable();
        }
    }

    pub(super) fn published(&mut self, view: &View) -> Verdict {
        if view.epoch != self.epoch.next() {
            return Err(format!("the epoch jumps from {} to {}", self.epoch, view.epoch));
        }
        self.epoch = view.epoch;
        for ((partition, configuration), (term, members)) in (0..).zip(&view.configurations).zip(&mut self.present) {
            let partition = PartitionId(partition);
            let unchanged = configuration.term == *term && configuration.replicas == *members;
            if !unchanged && configuration.term <= *term {
                return Err(format!(
                    "{partition} has new replicas at {}, which is not above {term}",
                    configuration.term
                ));
            }
            if let Some(primary) = configuration.primary() {
                self.primaries.insert((partition, configuration.term), primary);
            }
            // P18 (terms and members): the last activated replicas stay in the view until the new ones are activated.
            let activated = &mut self.activated[partition.0 as usize];
            let sorted = |nodes: &[NodeId]| {
                let mut nodes = nodes.to_vec();
                nodes.sort_unstable();
                nodes
            };
            let (now, prior) = (sorted(&configuration.replicas), sorted(&configuration.prior));
            if prior.is_empty() {
                let known = activated.is_empty() || now == *activated || configuration.term == *term;
                if !known {
                    return Err(format!(
                        "{partition} drops its prior members at {}, but the new replicas were not activated",
                        configuration.term
                    ));
                }
                *activated = now;
            } else if prior != *activated {
                return Err(format!("{partition} has prior members {prior:?}, but {activated:?} were activated last"));
            }
            self.members[partition.0 as usize].insert(configuration.term, configuration.replicas.clone());
            *term = configuration.term;
            members.clone_from(&configuration.replicas);
        }
        Ok(())
    }
}
