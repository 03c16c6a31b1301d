//! Liveness: when the time of faults is over, the cluster must settle down. Every partition is served, its replicas are
//! equal, and no client is waiting.

use crate::disk::{Disk, PartitionData};
use crate::node::Node;
use replcore::RoleSummary;
use std::collections::BTreeMap;
use std::fmt;
use types::{NodeId, PartitionId, Record, RecordKey, RecordKind, View};

/// Why the cluster has not settled yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Unsettled {
    NoView,
    Down(usize),
    Unserved(PartitionId),
    Behind { partition: PartitionId, node: NodeId, what: String },
    Differs { partition: PartitionId, node: NodeId, from: NodeId },
    Waiting { client: usize },
    Watching { partition: PartitionId },
    Expiring(PartitionId),
    Moving(PartitionId),
    ToMove(types::rebalance::Move),
    Surplus { partition: PartitionId, node: NodeId },
    InDoubt { partition: PartitionId, what: String },
    Remains(String),
}

impl fmt::Display for Unsettled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unsettled::NoView => write!(f, "there is no partition map"),
            Unsettled::Down(node) => write!(f, "node {node} is not running"),
            Unsettled::Unserved(partition) => write!(f, "{partition} is not served"),
            Unsettled::Behind { partition, node, what } => {
                write!(f, "the replica of {partition} on {node} is behind: {what}")
            }
            Unsettled::Differs { partition, node, from } => {
                write!(f, "{partition} differs between {node} and {from}")
            }
            Unsettled::Moving(partition) => write!(f, "the replicas of {partition} are still changing"),
            Unsettled::ToMove(planned) => write!(f, "the viewleaders still plan to move a replica: {planned:?}"),
            Unsettled::Surplus { partition, node } => write!(f, "{node} still has data of {partition}"),
            Unsettled::InDoubt { partition, what } => {
                write!(f, "{partition} has unfinished transactions: {what}")
            }
            Unsettled::Remains(what) => write!(f, "{what} remains"),
            Unsettled::Watching { partition } => write!(f, "a watcher of {partition} has not seen all changes"),
            Unsettled::Expiring(partition) => write!(f, "a key of {partition} has not expired yet"),
            Unsettled::Waiting { client } => write!(f, "client {client} is waiting for an answer"),
        }
    }
}

pub(crate) fn check_nodes(
    view: &View,
    nodes: &[Node],
    disks: &[Disk],
    machine_of: &BTreeMap<NodeId, usize>,
) -> Result<(), Unsettled> {
    if let Some(down) = nodes.iter().position(|node| !node.is_accepted()) {
        return Err(Unsettled::Down(down));
    }
    for (partition, configuration) in view.partition_count.ids().zip(&view.configurations) {
        if !configuration.is_activated() || configuration.learner.is_some() {
            return Err(Unsettled::Moving(partition));
        }
        let primary = configuration.primary().unwrap_or_default();
        let replica = |id: NodeId| machine_of.get(&id).and_then(|at| nodes[*at].replica(partition));
        let leads = replica(primary).ok_or(Unsettled::Unserved(partition))?;
        if leads.role() != RoleSummary::Serving(configuration.term) {
            return Err(Unsettled::Unserved(partition));
        }
        if let Some(doubt) = leads.in_doubt().first() {
            return Err(Unsettled::InDoubt { partition, what: format!("{doubt:?}") });
        }
        let mut first: Option<(NodeId, Vec<(&RecordKey, &Record)>)> = None;
        for id in &configuration.replicas {
            let behind = |what: String| Unsettled::Behind { partition, node: *id, what };
            let disk = machine_of.get(id).map(|at| &disks[*at]).ok_or_else(|| behind("unknown".into()))?;
            let replica = replica(*id).ok_or_else(|| behind("no replica".into()))?;
            let (end, committed, applied) = (replica.last(), replica.meta().committed, replica.applied());
            if end != leads.last() || committed != end.seq || applied != end {
                let own = leads.last();
                return Err(behind(format!(
                    "its log ends at {end:?} and not at {own:?}, committed {committed}, applied {applied:?}"
                )));
            }
            let hidden = |key: &&RecordKey| matches!(key.kind, RecordKind::Prepared | RecordKind::Decision);
            if let Some(key) = disk.live_now(partition).and_then(|kept| kept.records.keys().find(hidden)) {
                return Err(Unsettled::InDoubt { partition, what: format!("{id} still has {key:?}") });
            }
            let state = user_records(disk.live_now(partition));
            match &first {
                None => first = Some((*id, state)),
                Some((from, theirs)) if *theirs != state => {
                    return Err(Unsettled::Differs { partition, node: *id, from: *from });
                }
                Some(_) => {}
            }
        }
    }
    for disk in disks {
        let node = disk.id.unwrap_or_default();
        let is_named = |partition| view.configuration(partition).is_some_and(|configuration| configuration.names(node));
        if let Some(partition) = disk.surplus(is_named) {
            return Err(Unsettled::Surplus { partition, node });
        }
    }
    Ok(())
}

/// The data that users see. Replicas may have trimmed their internal records differently.
fn user_records(kept: Option<&PartitionData>) -> Vec<(&RecordKey, &Record)> {
    kept.iter().flat_map(|kept| &kept.records).filter(|(key, _)| key.kind == RecordKind::User).collect()
}
