//! What has to change so that exactly the named storage nodes are members, and whether it has happened.

use client::{ClusterStatus, Configure, Operation};
use serde_json::{Value, json};
use types::limits::REPLICATION_MAX;
use types::{Duty, NodeId, NodeInfo};

/// A message names at most this many addresses.
const LISTED_MAX: usize = 12;

/// A request that fits the cluster.
#[derive(Debug)]
pub(super) struct MemberChange {
    /// The members in the order of the request, each with the address that it has there.
    members: Vec<(String, NodeId)>,
    /// Nodes that hand over all data.
    leaving: Vec<NodeId>,
    replication: u32,
    /// In this order, each is possible when the one before is done.
    pub(super) operations: Vec<Operation>,
}

/// How far a change has got.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// The members, each with its number of keys.
    Done(Vec<Value>),
    Moving,
    /// Somebody has asked for something else since.
    Replaced,
}

/// Whether people call this node `name`. Its HTTP address has a number where they may write `localhost`.
fn is_called(node: &NodeInfo, name: &str) -> bool {
    let on_this_machine = name.strip_prefix("localhost:").is_some_and(|port| {
        ["127.0.0.1", "[::1]"].iter().any(|host| node.http_address.strip_prefix(host) == Some(&format!(":{port}")))
    });
    node.http_address == name || on_this_machine
}

/// Compares the request with the cluster. `replication` stays as it is if it is missing.
///
/// # Errors
/// Why it is impossible, and what to do, in one line.
pub(super) fn plan(status: &ClusterStatus, names: &[String], replication: Option<u8>) -> Result<MemberChange, String> {
    if !status.has_map {
        let (registered, expected) = (status.nodes.len(), status.expected_nodes);
        return Err(format!("only {registered} of {expected} storage nodes have registered; start the others"));
    }
    if !status.without_quorum.is_empty() {
        let count = status.without_quorum.len();
        return Err(format!(
            "{count} partitions have lost their majority, so their data can't move; see dhtctl status"
        ));
    }
    let nodes: Vec<&NodeInfo> =
        status.nodes.iter().map(|node| &node.info).filter(|info| info.duty != Duty::Removed).collect();
    let mut members: Vec<(String, NodeId)> = Vec::new();
    for name in names {
        let node = find(&nodes, name)?;
        if members.iter().any(|(_, member)| *member == node) {
            return Err(format!("{name} is named twice"));
        }
        members.push((name.clone(), node));
    }
    if replication.is_some_and(|replication| !(1..=REPLICATION_MAX).contains(&replication)) {
        return Err(format!("\"repl-factor\" must be a number from 1 to {REPLICATION_MAX}"));
    }
    let wanted = replication.map_or(status.replication, u32::from);
    if members.len() < wanted as usize {
        let count = members.len();
        return Err(format!(
            "{count} storage nodes can't hold {wanted} replicas of each key; name more, or add \"repl-factor\": {count}"
        ));
    }
    let is_member = |node: &&&NodeInfo| members.iter().any(|(_, member)| *member == node.id);
    let set_duty = |duty| move |node: &&NodeInfo| Operation::SetDuty { node: node.id, duty };
    let joining = nodes.iter().filter(is_member).filter(|node| node.duty != Duty::Active).map(set_duty(Duty::Active));
    let configure = (wanted != status.replication).then_some(Configure { replication, ..Configure::default() });
    let others: Vec<&NodeInfo> = nodes.iter().filter(|node| !is_member(node)).copied().collect();
    let draining = others.iter().filter(|node| !node.duty.leaves()).map(set_duty(Duty::Draining));
    let operations = joining.chain(configure.map(Operation::Configure)).chain(draining).collect();
    let leaving = others.iter().map(|node| node.id).collect();
    Ok(MemberChange { members, leaving, replication: wanted, operations })
}

fn find(nodes: &[&NodeInfo], name: &str) -> Result<NodeId, String> {
    let called: Vec<&NodeInfo> = nodes.iter().filter(|node| is_called(node, name)).copied().collect();
    // A node that has lost its data directory may have left a dead one behind, at the same address.
    let alive: Vec<&NodeInfo> = called.iter().filter(|node| node.alive).copied().collect();
    match alive[..] {
        [node] => Ok(node.id),
        [] if called.is_empty() => {
            let mut known: Vec<&str> = nodes.iter().map(|node| node.http_address.as_str()).take(LISTED_MAX).collect();
            if nodes.len() > LISTED_MAX {
                known.push("…");
            }
            Err(format!("no storage node has the HTTP address {name}; there are {}", known.join(", ")))
        }
        [] => Err(format!("the storage node at {name} is dead; start it again, or leave it out")),
        [first, second, ..] => {
            let (first, second) = (first.id, second.id);
            Err(format!("both {first} and {second} call themselves {name}; start them with --advertise"))
        }
    }
}

impl MemberChange {
    /// `status` is from a time when no data was moving.
    pub(super) fn progress(&self, status: &ClusterStatus) -> Progress {
        let find = |id: &NodeId| status.nodes.iter().find(|node| node.info.id == *id);
        let left = |id: &NodeId| find(id).is_none_or(|node| node.info.duty.leaves());
        let mut shards = Vec::new();
        for (name, id) in &self.members {
            match find(id).filter(|node| node.info.duty == Duty::Active) {
                Some(node) => shards.push(json!({ "address": name, "key-count": node.keys })),
                None => return Progress::Replaced,
            }
        }
        if status.replication != self.replication || !self.leaving.iter().all(left) {
            return Progress::Replaced;
        }
        // While a member is dead, another node may have to keep its replicas.
        let is_empty = |id: &NodeId| find(id).is_none_or(|node| node.partitions == 0);
        if self.leaving.iter().all(is_empty) { Progress::Done(shards) } else { Progress::Moving }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::NodeStatus;
    use types::{ClusterId, Epoch, Incarnation, PartitionId};

    /// Nodes 1, 2, … at the ports 1, 2, …
    fn cluster(replication: u32, nodes: &[(bool, Duty)]) -> ClusterStatus {
        let node = |(id, (alive, duty)): (u64, &(bool, Duty))| NodeStatus {
            info: NodeInfo {
                id: NodeId(id),
                address: format!("127.0.0.1:{}", 100 + id),
                http_address: format!("127.0.0.1:{id}"),
                zone: String::new(),
                weight: 100,
                incarnation: Incarnation(1),
                accepted_at: Epoch(1),
                alive: *alive,
                duty: *duty,
            },
            heartbeat_age_ms: None,
            partitions: u32::from(*duty == Duty::Active),
            primaries: 0,
            keys: 10 * id,
            bytes: 0,
            epoch: Epoch(9),
            requests: 0,
            sickness: None,
            group: None,
            verified_at_ms: None,
        };
        ClusterStatus {
            cluster: ClusterId(1),
            epoch: Epoch(9),
            nodes: (1..).zip(nodes).map(node).collect(),
            partition_count: 4,
            replication,
            expected_nodes: 3,
            has_map: true,
            ..ClusterStatus::default()
        }
    }

    const HERE: (bool, Duty) = (true, Duty::Active);
    const DRAINED: (bool, Duty) = (true, Duty::Draining);
    const DEAD: (bool, Duty) = (false, Duty::Active);

    fn names(ports: &[&str]) -> Vec<String> {
        ports
            .iter()
            .map(|port| if port.contains(':') { port.to_string() } else { format!("127.0.0.1:{port}") })
            .collect()
    }

    fn duty(node: u64, duty: Duty) -> Operation {
        Operation::SetDuty { node: NodeId(node), duty }
    }

    /// Guards against orders that are impossible in their order: with fewer nodes than replicas, for example.
    #[test]
    fn the_orders_lead_from_what_is_to_what_is_wanted() {
        let replicas = |count| Operation::Configure(Configure { replication: Some(count), ..Configure::default() });
        for (nodes, wanted, replication, expected) in [
            (&[HERE, HERE, HERE][..], &["1", "2", "3"][..], None, vec![]),
            (&[HERE, HERE, HERE], &["3", "localhost:1"], None, vec![duty(2, Duty::Draining)]),
            (&[HERE, DRAINED, HERE], &["1", "2"], Some(2), vec![duty(2, Duty::Active), duty(3, Duty::Draining)]),
            (&[HERE, HERE, DRAINED], &["1", "2", "3"], Some(3), vec![duty(3, Duty::Active), replicas(3)]),
            (&[HERE, HERE, HERE], &["2"], Some(1), vec![replicas(1), duty(1, Duty::Draining), duty(3, Duty::Draining)]),
            (&[HERE, HERE, DEAD], &["1", "2"], None, vec![duty(3, Duty::Draining)]),
            (&[HERE, HERE, DRAINED], &["1", "2"], None, vec![]),
        ] {
            let change = plan(&cluster(2, nodes), &names(wanted), replication).unwrap();
            assert_eq!(change.operations, expected, "{wanted:?} of {nodes:?}");
        }
    }

    /// Guards against a request that waits for ever, or that ends halfway, because nobody saw that it is impossible.
    #[test]
    fn impossible_changes_are_refused_with_the_reason() {
        let three = cluster(2, &[HERE, HERE, DEAD]);
        for (wanted, replication, reason) in [
            (&["1", "9"][..], None, "127.0.0.1:9; there are 127.0.0.1:1, 127.0.0.1:2, 127.0.0.1:3"),
            (&["1", "localhost:1"], None, "localhost:1 is named twice"),
            (&["1", "2", "3"], None, "127.0.0.1:3 is dead"),
            (&["1"], None, "add \"repl-factor\": 1"),
            (&["1", "2"], Some(3), "can't hold 3 replicas"),
            (&["1", "2"], Some(0), "from 1 to 9"),
            (&["1", "localhost:"], None, "no storage node"),
        ] {
            let error = plan(&three, &names(wanted), replication).unwrap_err();
            assert!(error.contains(reason) && !error.contains('\n'), "{error}");
        }
        let starting = ClusterStatus { has_map: false, ..cluster(2, &[HERE, HERE]) };
        assert!(plan(&starting, &names(&["1", "2"]), None).unwrap_err().contains("2 of 3"));
        let lost = ClusterStatus { without_quorum: vec![PartitionId(1)], ..cluster(2, &[HERE, HERE]) };
        assert!(plan(&lost, &names(&["1", "2"]), None).unwrap_err().contains("majority"));
        let mut twins = cluster(1, &[HERE, HERE]);
        twins.nodes[1].info.http_address = "127.0.0.1:1".into();
        assert!(plan(&twins, &names(&["1"]), None).unwrap_err().contains("--advertise"));
        twins.nodes[0].info.alive = false;
        assert_eq!(plan(&twins, &names(&["1"]), None).unwrap().members[0].1, NodeId(2));
    }

    /// Guards against an answer before all data has moved, and against two requests that undo each other's work.
    #[test]
    fn a_change_is_done_when_the_others_are_empty() {
        let change = plan(&cluster(2, &[HERE, HERE, HERE]), &names(&["2", "localhost:1"]), None).unwrap();
        let expected = vec![
            json!({"address": "127.0.0.1:2", "key-count": 20}),
            json!({"address": "localhost:1", "key-count": 10}),
        ];
        assert_eq!(change.progress(&cluster(2, &[HERE, HERE, DRAINED])), Progress::Done(expected.clone()));
        assert_eq!(change.progress(&cluster(2, &[HERE, HERE])), Progress::Done(expected));
        let mut holding = cluster(2, &[HERE, HERE, DRAINED]);
        holding.nodes[2].partitions = 1;
        assert_eq!(change.progress(&holding), Progress::Moving);
        assert_eq!(change.progress(&cluster(2, &[HERE, HERE, HERE])), Progress::Replaced);
        assert_eq!(change.progress(&cluster(2, &[HERE, DRAINED, DRAINED])), Progress::Replaced);
        assert_eq!(change.progress(&cluster(1, &[HERE, HERE, DRAINED])), Progress::Replaced);
    }
}
