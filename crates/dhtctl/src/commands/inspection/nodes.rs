//! `nodes` and `query_servers`: the storage nodes.

use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, print};
use client::NodeStatus;
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};
use types::{Duty, NodeInfo, View};

/// The most nodes that a summary lists.
const ROWS_MAX: usize = 12;

pub(crate) async fn nodes(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let nodes = Admin::new(globals, flags)?.status().await?.nodes;
    print(
        globals.output,
        || nodes_table(&nodes),
        || nodes.iter().map(node_json).collect(),
        || nodes.iter().map(|node| node.info.address.clone()).collect(),
    )
}

pub(crate) async fn query_servers(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let view = Admin::new(globals, flags)?.view().await?;
    print(
        globals.output,
        || servers_text(&view),
        || servers_json(&view),
        || view.nodes.values().filter(|node| node.alive).map(|node| node.address.clone()).collect(),
    )
}

pub(crate) fn alive_or_dead(alive: bool) -> &'static str {
    if alive { "alive" } else { "dead" }
}

/// Whether only the view says that the node is alive: there is no leader, or the leader has not heard the node.
fn is_unheard(node: &NodeStatus) -> bool {
    node.info.alive && node.heartbeat_age_ms.is_none()
}

fn life(node: &NodeStatus) -> &'static str {
    match node.sickness.is_some() {
        true => "sick",
        false if is_unheard(node) => "unknown",
        false => alive_or_dead(node.info.alive),
    }
}

fn node_state(node: &NodeInfo, life: &str) -> String {
    match node.duty {
        Duty::Active => life.to_owned(),
        duty => format!("{life}, {}", duty_name(duty)),
    }
}

pub(crate) fn duty_name(duty: Duty) -> &'static str {
    match duty {
        Duty::Active => "active",
        Duty::Cordoned => "cordoned",
        Duty::Draining => "draining",
        Duty::Removed => "removed",
    }
}

/// A node's keys and bytes are those of its partitions, which go on growing while the node is dead. Only a leader knows them.
pub(crate) fn while_alive(node: &NodeStatus, size: String) -> String {
    if node.info.alive && !is_unheard(node) { size } else { "–".to_owned() }
}

pub(crate) fn nodes_table(nodes: &[NodeStatus]) -> String {
    let has_groups = nodes.iter().any(|node| node.group.is_some());
    let row = |node: &NodeStatus| {
        let mut cells = vec![
            node.info.id.to_string(),
            node.info.address.clone(),
            if node.info.zone.is_empty() { "–".to_owned() } else { node.info.zone.clone() },
            node_state(&node.info, life(node)),
            node.heartbeat_age_ms.map_or("–".to_owned(), |age| format!("{age} ms ago")),
            node.partitions.to_string(),
            node.primaries.to_string(),
            while_alive(node, node.keys.to_string()),
            while_alive(node, output::bytes(node.bytes)),
            node.epoch.0.to_string(),
            node.verified_at_ms.map_or("–".to_owned(), ago),
        ];
        cells.extend(has_groups.then(|| node.group.map_or("–".to_owned(), |group| group.to_string())));
        cells
    };
    if nodes.is_empty() {
        return "  none yet; start one with: dhtctl storaged --leaders HOST:PORT,…".to_owned();
    }
    let rows: Vec<_> = nodes.iter().map(row).collect();
    let titles = [
        "node",
        "address",
        "zone",
        "state",
        "heartbeat",
        "partitions",
        "primaries",
        "keys",
        "bytes",
        "epoch",
        "verified",
    ];
    output::table(&Vec::from_iter(titles.into_iter().chain(has_groups.then_some("group"))), &rows)
}

/// For many nodes: a row for each zone, and then one for each node that is not simply alive.
pub(crate) fn nodes_summary(nodes: &[NodeStatus]) -> String {
    let mut zones: BTreeMap<&str, Vec<&NodeStatus>> = BTreeMap::new();
    nodes.iter().for_each(|node| zones.entry(&node.info.zone).or_default().push(node));
    if nodes.len() <= ROWS_MAX || zones.len() > ROWS_MAX {
        return nodes_table(nodes);
    }
    let row = |(zone, nodes): (&&str, &Vec<&NodeStatus>)| {
        let alive = || nodes.iter().filter(|node| node.info.alive);
        let partitions = || nodes.iter().map(|node| node.partitions);
        vec![
            if zone.is_empty() { "–" } else { zone }.to_owned(),
            nodes.len().to_string(),
            if alive().any(|node| is_unheard(node)) { "unknown".to_owned() } else { alive().count().to_string() },
            format!("{} to {}", partitions().min().unwrap_or(0), partitions().max().unwrap_or(0)),
            nodes.iter().map(|node| node.primaries).sum::<u32>().to_string(),
            alive().map(|node| node.keys).sum::<u64>().to_string(),
            output::bytes(alive().map(|node| node.bytes).sum()),
        ]
    };
    let rows = Vec::from_iter(zones.iter().map(row));
    let mut text = output::table(&["zone", "nodes", "alive", "partitions each", "primaries", "keys", "bytes"], &rows);
    let has_news = |node: &&NodeStatus| !node.info.alive || node.info.duty != Duty::Active || node.sickness.is_some();
    let news = Vec::from_iter(nodes.iter().filter(has_news).take(ROWS_MAX).cloned());
    if !news.is_empty() {
        text += &format!("\n\n{}", nodes_table(&news));
    }
    let groups =
        nodes.iter().filter_map(|node| node.group).max().map_or(String::new(), |count| format!(" in {count} groups"));
    text + &format!("\n  {} nodes{groups}; dhtctl nodes lists them all", nodes.len())
}

/// `5 min ago`, for milliseconds since 1970.
fn ago(at_ms: u64) -> String {
    let age = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_millis(at_ms));
    match age.as_secs() / 60 {
        minutes @ 0..120 => format!("{minutes} min ago"),
        minutes => format!("{} h ago", minutes / 60),
    }
}

pub(crate) fn node_json(node: &NodeStatus) -> Value {
    json!({
        "node": node.info.id.0,
        "address": node.info.address,
        "http_address": node.info.http_address,
        "zone": node.info.zone,
        "group": node.group,
        "weight": node.info.weight,
        "alive": node.info.alive,
        "sickness": node.sickness,
        "duty": duty_name(node.info.duty),
        "heartbeat_age_ms": node.heartbeat_age_ms,
        "partitions": node.partitions,
        "primaries": node.primaries,
        "keys": node.keys,
        "bytes": node.bytes,
        "epoch": node.epoch.0,
        "verified_at_ms": node.verified_at_ms,
    })
}

fn servers_text(view: &View) -> String {
    let row =
        |node: &NodeInfo| vec![node.id.to_string(), node.address.clone(), node_state(node, alive_or_dead(node.alive))];
    let rows: Vec<_> = view.nodes.values().map(row).collect();
    format!("epoch {}\n\n{}", view.epoch.0, output::table(&["node", "address", "state"], &rows))
}

fn servers_json(view: &View) -> Value {
    let server = |node: &NodeInfo| {
        let (address, http_address) = (&node.address, &node.http_address);
        json!({ "node": node.id.0, "address": address, "http_address": http_address, "alive": node.alive })
    };
    let servers: Vec<Value> = view.nodes.values().map(server).collect();
    json!({ "epoch": view.epoch.0, "servers": servers })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use types::{ClusterId, Epoch, Incarnation, NodeId, PartitionCount};

    pub(crate) fn node(id: u64, alive: bool) -> NodeInfo {
        NodeInfo {
            id: NodeId(id),
            address: format!("127.0.0.1:3800{id}"),
            http_address: format!("127.0.0.1:1380{id}"),
            zone: String::new(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(1),
            alive,
            duty: Duty::Active,
        }
    }

    pub(crate) fn node_status(info: NodeInfo) -> NodeStatus {
        let heartbeat_age_ms = info.alive.then_some(40);
        let (epoch, requests) = (Epoch(12), 40);
        NodeStatus {
            info,
            heartbeat_age_ms,
            partitions: 2,
            primaries: 1,
            keys: 1200,
            bytes: 3 << 20,
            epoch,
            requests,
            sickness: None,
            group: None,
            verified_at_ms: None,
        }
    }

    #[test]
    fn a_dead_server_is_marked() {
        let mut view = View::new(ClusterId(0xabc), PartitionCount::new(2).unwrap(), 2);
        view.epoch = Epoch(12);
        view.nodes = [node(1, true), node(2, false)].map(|node| (node.id, node)).into_iter().collect();
        assert_eq!(
            servers_text(&view),
            "epoch 12\n\n  node  address          state\n  n1    127.0.0.1:38001  alive\n  n2    127.0.0.1:38002  dead"
        );
        assert_eq!(
            servers_json(&view)["servers"][1],
            json!({ "node": 2, "address": "127.0.0.1:38002", "http_address": "127.0.0.1:13802", "alive": false })
        );
    }

    /// Guards against a dead node that is shown as alive because no leader watches it.
    #[test]
    fn without_a_leader_no_node_is_called_alive() {
        let unheard = |id| NodeStatus { heartbeat_age_ms: None, ..node_status(node(id, true)) };
        for count in [1, ROWS_MAX as u64 + 1] {
            let text = nodes_summary(&Vec::from_iter((1..=count).map(unheard)));
            let row = text.lines().nth(1).unwrap();
            assert!(row.contains("unknown") && !row.contains("alive"), "{text}");
        }
    }

    /// Guards against a node that is about to leave and looks like any other.
    #[test]
    fn a_draining_node_is_marked() {
        let leaving = node_status(NodeInfo { duty: Duty::Draining, ..node(1, true) });
        let table = nodes_table(std::slice::from_ref(&leaving));
        assert!(table.contains("  alive, draining  "), "{table}");
        assert_eq!(node_json(&leaving)["duty"], "draining");
    }
}
