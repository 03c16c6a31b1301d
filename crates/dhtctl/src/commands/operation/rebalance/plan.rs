//! `rebalance plan`: what will move to and from each node, and how long it takes at best.

use crate::connection::admin::Admin;
use crate::connection::global_flags::GlobalFlags;
use crate::terminal::output::{self, counted, print};
use client::{ClusterStatus, Move, Moves, Order, Outlook, Spread};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use types::NodeId;

/// How fast a node is assumed to send if there is no limit.
const ASSUMED_BYTES_PER_SECOND: u64 = 50 << 20;
/// What a round of moves takes in addition to copying: commits, activation and deletion.
const ROUND: Duration = Duration::from_millis(100);

/// A number of partitions and their total size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Amount {
    partitions: u64,
    bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Row {
    node: NodeId,
    address: String,
    holds_now: Amount,
    receives: Amount,
    gives: Amount,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Plan {
    rows: Vec<Row>,
    moves: usize,
    copied_bytes: u64,
    estimate: Estimate,
    tolerates_now: u32,
    tolerates_then: u32,
    paused: bool,
}

/// How long the moves take at best.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Estimate {
    time: Duration,
    bytes_per_second: u64,
    /// The rate is an assumption, because no limit is set.
    is_assumed: bool,
    rounds: u32,
}

/// Prints the planned moves. With `if_done`, prints those that this order would cause.
pub(crate) async fn run(globals: &GlobalFlags, admin: &Admin, if_done: Option<&Order>) -> Result<Exit, Failure> {
    let moves = match if_done {
        Some(order) => admin.moves_after(order).await?,
        None => admin.moves().await?,
    };
    let outlook = &moves.outlook;
    let plan = Plan::new(&moves, &admin.status().await?);
    let json = || {
        let mut json = plan.json();
        json["outlook"] = outlook_json(outlook);
        json
    };
    print(globals.output, || plan.text() + &outlook_text(outlook), json, || vec![plan.moves.to_string()])
}

/// What the moves gain and what they cost, as far as it changes.
fn outlook_text(Outlook { now, then, unfinished, concessions, .. }: &Outlook) -> String {
    let mut lines = Vec::new();
    if now.exposed_partitions != then.exposed_partitions {
        let (now, then) = (counted(now.exposed_partitions as usize, "partition"), then.exposed_partitions);
        lines.push(format!("{now} would stop with one zone or host now, {then} afterwards"));
    }
    if now.peer_pairs_percent() != then.peer_pairs_percent() {
        lines.push(format!(
            "a node shares partitions with up to {} others now, {} afterwards",
            now.peers_max, then.peers_max
        ));
        let (now, then) = (now.peer_pairs_percent(), then.peer_pairs_percent());
        lines.push(format!("{now} % of all pairs of nodes share a partition now, {then} % afterwards"));
    }
    lines.iter().chain(unfinished).chain(concessions).flat_map(|line| ["\n", line]).collect()
}

fn outlook_json(outlook: &Outlook) -> Value {
    let spread = |Spread { peers_max, peer_pairs, nodes, exposed_partitions, .. }| json!({ "peers_max": peers_max, "peer_pairs": peer_pairs, "nodes": nodes, "exposed_partitions": exposed_partitions });
    json!({
        "zones_suffice": outlook.zones_suffice, "hosts_suffice": outlook.hosts_suffice,
        "now": spread(outlook.now), "then": spread(outlook.then),
        "unfinished": outlook.unfinished, "concessions": outlook.concessions,
    })
}

impl Amount {
    fn add(&mut self, moving: &Move) {
        self.partitions += 1;
        self.bytes += moving.bytes;
    }

    fn text(self) -> String {
        if self == Amount::default() {
            "–".to_owned()
        } else {
            format!("{}, {}", self.partitions, output::bytes(self.bytes))
        }
    }

    fn json(self) -> Value {
        json!({ "partitions": self.partitions, "bytes": self.bytes })
    }
}

impl Row {
    fn holds_then(&self) -> Amount {
        let then = |now: u64, receives: u64, gives: u64| (now + receives).saturating_sub(gives);
        let partitions = then(self.holds_now.partitions, self.receives.partitions, self.gives.partitions);
        let bytes = then(self.holds_now.bytes, self.receives.bytes, self.gives.bytes);
        // Nodes report their sizes at different moments, so the sum may not be exactly zero.
        Amount { partitions, bytes: if partitions == 0 { 0 } else { bytes } }
    }
}

impl Plan {
    fn new(moves: &Moves, status: &ClusterStatus) -> Plan {
        // Other moves under way wait only for their activation, so the data has already moved.
        let to_move: Vec<&Move> = moves.underway.iter().filter(|m| m.filling).chain(&moves.planned).collect();
        let (mut receives, mut gives) = (BTreeMap::<NodeId, Amount>::new(), BTreeMap::<NodeId, Amount>::new());
        for moving in &to_move {
            moving.joins.iter().for_each(|node| receives.entry(*node).or_default().add(moving));
            moving.leaves.iter().for_each(|node| gives.entry(*node).or_default().add(moving));
        }
        let rows = status.nodes.iter().map(|node| Row {
            node: node.info.id,
            address: node.info.address.clone(),
            holds_now: Amount { partitions: u64::from(node.partitions), bytes: node.bytes },
            receives: receives.remove(&node.info.id).unwrap_or_default(),
            gives: gives.remove(&node.info.id).unwrap_or_default(),
        });
        Plan {
            rows: rows.collect(),
            moves: to_move.len(),
            copied_bytes: to_move.iter().filter(|moving| moving.joins.is_some()).map(|moving| moving.bytes).sum(),
            estimate: estimate(&to_move, moves.fill_bytes_per_second, moves.moves_per_node),
            tolerates_now: moves.tolerates_now,
            tolerates_then: moves.tolerates_then,
            paused: moves.paused,
        }
    }

    fn text(&self) -> String {
        let cells: Vec<_> = self
            .rows
            .iter()
            .map(|row| {
                let amounts = [row.holds_now, row.receives, row.gives, row.holds_then()].map(Amount::text);
                [row.node.to_string(), row.address.clone()].into_iter().chain(amounts).collect()
            })
            .collect();
        let table = output::table(&["node", "address", "now", "in", "out", "afterwards"], &cells);
        let tolerated = |failures: u32| match failures {
            0 => "no node".to_owned(),
            failures => format!("any {}", counted(failures as usize, "node")),
        };
        let tolerates =
            format!("can lose {} now, {} afterwards", tolerated(self.tolerates_now), tolerated(self.tolerates_then));
        if self.moves == 0 {
            return format!("{table}\n\nnothing will move\n{tolerates}");
        }
        let paused = if self.paused { "\nmoves are paused; start them with: dhtctl rebalance resume" } else { "" };
        format!(
            "{table}\n\n{} to move, {} to copy, {}\n{tolerates}{paused}",
            counted(self.moves, "replica"),
            output::bytes(self.copied_bytes),
            self.estimate.text(),
        )
    }

    fn json(&self) -> Value {
        let row = |row: &Row| {
            json!({
                "node": row.node.0, "address": row.address, "holds_now": row.holds_now.json(),
                "in": row.receives.json(), "out": row.gives.json(), "holds_then": row.holds_then().json(),
            })
        };
        json!({
            "nodes": self.rows.iter().map(row).collect::<Vec<_>>(),
            "moves": self.moves,
            "copied_bytes": self.copied_bytes,
            "estimated_ms": self.estimate.time.as_millis() as u64,
            "estimated_at_bytes_per_second": self.estimate.bytes_per_second,
            "rate_is_assumed": self.estimate.is_assumed,
            "rounds": self.estimate.rounds,
            "tolerates_now": self.tolerates_now,
            "tolerates_then": self.tolerates_then,
            "paused": self.paused,
        })
    }
}

impl Estimate {
    fn text(&self) -> String {
        let rate = output::bytes(self.bytes_per_second);
        let rate = if self.is_assumed {
            format!("assuming {rate}/s per node, because no rebalance-rate is set")
        } else {
            format!("with a rebalance-rate of {rate}/s per node")
        };
        let rounds = counted(self.rounds as usize, "round");
        format!("about {} ({rate}, plus 0.1s for each of {rounds})", output::whole_seconds(self.time))
    }
}

/// Nodes work in parallel, so the one with the most data to send determines the time. The one with the most moves
/// determines the number of rounds, because each node takes part in `moves_per_node` moves at a time.
fn estimate(moves: &[&Move], limit_bytes_per_second: u64, moves_per_node: u32) -> Estimate {
    let is_assumed = limit_bytes_per_second == 0;
    let bytes_per_second = if is_assumed { ASSUMED_BYTES_PER_SECOND } else { limit_bytes_per_second };
    let (mut sent_bytes, mut moves_of) = (BTreeMap::<NodeId, u64>::new(), BTreeMap::<NodeId, u32>::new());
    for moving in moves {
        if let (Some(primary), Some(_)) = (moving.primary, moving.joins) {
            *sent_bytes.entry(primary).or_default() += moving.bytes;
        }
        for node in [moving.primary, moving.joins].into_iter().flatten() {
            *moves_of.entry(node).or_default() += 1;
        }
    }
    let rounds = moves_of.values().max().copied().unwrap_or(0).div_ceil(moves_per_node.max(1));
    let most_bytes = sent_bytes.values().max().copied().unwrap_or(0);
    let copying = Duration::from_millis(most_bytes.saturating_mul(1000) / bytes_per_second);
    Estimate { time: copying + ROUND * rounds, bytes_per_second, is_assumed, rounds }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use client::NodeStatus;
    use types::{ClusterId, Duty, Epoch, Incarnation, NodeInfo, PartitionId};

    pub(crate) fn moving(partition: u32, joins: u64, leaves: u64, primary: u64, bytes: u64) -> Move {
        let node = |id: u64| (id != 0).then_some(NodeId(id));
        Move {
            partition: PartitionId(partition),
            joins: node(joins),
            leaves: node(leaves),
            primary: node(primary),
            filling: false,
            keys: 10,
            bytes,
            blocked: None,
        }
    }

    fn status(nodes: u64) -> ClusterStatus {
        let node = |id: u64| NodeStatus {
            info: NodeInfo {
                id: NodeId(id),
                address: format!("h:{id}"),
                http_address: String::new(),
                zone: String::new(),
                weight: 100,
                incarnation: Incarnation(1),
                accepted_at: Epoch(1),
                alive: true,
                duty: Duty::Active,
            },
            heartbeat_age_ms: Some(1),
            partitions: if id == 4 { 0 } else { 256 },
            primaries: 85,
            keys: 1000,
            bytes: if id == 4 { 0 } else { 256 << 20 },
            epoch: Epoch(9),
            requests: 0,
            sickness: None,
            group: None,
            verified_at_ms: None,
        };
        ClusterStatus {
            cluster: ClusterId(7),
            epoch: Epoch(9),
            nodes: (1..=nodes).map(node).collect(),
            partition_count: 256,
            replication: 3,
            expected_nodes: 3,
            has_map: true,
            ..ClusterStatus::default()
        }
    }

    fn joining() -> Moves {
        Moves {
            underway: vec![
                Move { filling: true, ..moving(0, 4, 1, 1, 100 << 20) },
                // Waits only for its activation.
                moving(1, 4, 2, 2, 1 << 20),
            ],
            planned: vec![moving(2, 4, 1, 1, 100 << 20), moving(3, 4, 3, 2, 50 << 20)],
            moves_per_node: 2,
            tolerates_now: 0,
            tolerates_then: 1,
            ..Moves::default()
        }
    }

    #[test]
    fn the_figures_add_up() {
        let plan = Plan::new(&joining(), &status(4));
        assert_eq!(
            plan.text(),
            "  node  address             now            in           out      afterwards
  n1    h:1      256, 256.0 MiB             –  2, 200.0 MiB   254, 56.0 MiB
  n2    h:2      256, 256.0 MiB             –             –  256, 256.0 MiB
  n3    h:3      256, 256.0 MiB             –   1, 50.0 MiB  255, 206.0 MiB
  n4    h:4                   –  3, 250.0 MiB             –    3, 250.0 MiB

3 replicas to move, 250.0 MiB to copy, about 4s (assuming 50.0 MiB/s per node, because no rebalance-rate is set, \
             plus 0.1s for each of 2 rounds)
can lose no node now, any 1 node afterwards"
        );
        assert_eq!(plan.json()["nodes"][3]["in"], json!({ "partitions": 3, "bytes": 250 << 20 }));
        assert_eq!(plan.json()["copied_bytes"], 250 << 20);
    }

    /// Guards against an estimate that ignores the limit, or counts replicas that are only deleted.
    #[test]
    fn the_estimate_respects_the_rate_limit() {
        let (first, second, gone) =
            (moving(0, 4, 1, 1, 60 << 20), moving(1, 4, 1, 2, 40 << 20), moving(2, 0, 1, 1, 1 << 40));
        let moves = [&first, &second, &gone];
        let limited = estimate(&moves, 10 << 20, 1);
        assert_eq!((limited.time, limited.rounds), (Duration::from_millis(6_000 + 200), 2));
        assert!(limited.text().contains("with a rebalance-rate of 10.0 MiB/s per node"), "{}", limited.text());
        assert_eq!(estimate(&[], 0, 0).time, Duration::ZERO);
    }

    #[test]
    fn the_plan_says_if_nothing_will_happen() {
        let text = Plan::new(&Moves { tolerates_now: 1, tolerates_then: 1, ..Moves::default() }, &status(3)).text();
        assert!(text.contains("\n\nnothing will move\n"), "{text}");
        let paused = Plan::new(&Moves { paused: true, ..joining() }, &status(4)).text();
        assert!(paused.ends_with("start them with: dhtctl rebalance resume"), "{paused}");
    }
}
