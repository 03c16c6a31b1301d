//! `ring`: the storage nodes in the order of the ring, with a small picture.
//!
//! Each node leads many arcs of the ring. The first one decides its place here.

use crate::connection::admin::Admin;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, print};
use daemon::{Exit, Failure};
use serde_json::{Value, json};
use std::f64::consts::TAU;
use types::{NodeId, NodeInfo, View};

/// The size of the picture, in characters. More nodes would not fit.
const WIDTH: usize = 56;
const HEIGHT: usize = 15;
const DRAWN_MAX: usize = 16;

struct Place<'a> {
    node: &'a NodeInfo,
    /// The beginning of the node's first arc: the first 32 bits of the position.
    position: u32,
    /// How many of the ring's arcs the node leads.
    arcs: usize,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let view = Admin::new(globals, flags)?.view().await?;
    let ring = places(&view);
    if ring.is_empty() {
        return Err(Failure::unavailable("no node leads anything yet; see dhtctl status"));
    }
    print(
        globals.output,
        || format!("{}\n\n{}", picture(&ring), table(&ring, view.partition_count.get())),
        || as_json(&ring),
        || ring.iter().map(|place| place.node.address.clone()).collect(),
    )
}

/// The nodes in the order of the ring.
fn places(view: &View) -> Vec<Place<'_>> {
    let count = view.partition_count;
    let mut ring: Vec<Place<'_>> = Vec::new();
    for (partition, configuration) in count.ids().zip(&view.configurations) {
        let Some(node) = configuration.primary().and_then(|primary| view.nodes.get(&primary)) else { continue };
        match ring.iter_mut().find(|place| place.node.id == node.id) {
            Some(place) => place.arcs += 1,
            None => {
                let position = (u64::from(partition.0) << 32 >> count.bits()) as u32;
                ring.push(Place { node, position, arcs: 1 });
            }
        }
    }
    ring
}

/// The node after the one at `index`. The last one is followed by the first.
fn next(ring: &[Place<'_>], index: usize) -> NodeId {
    ring[(index + 1) % ring.len()].node.id
}

fn table(ring: &[Place<'_>], arcs: u32) -> String {
    let row = |(index, place): (usize, &Place<'_>)| {
        vec![
            place.node.id.to_string(),
            place.node.address.clone(),
            format!("{:08x}…", place.position),
            format!("{} of {arcs}", place.arcs),
            next(ring, index).to_string(),
        ]
    };
    let rows: Vec<_> = ring.iter().enumerate().map(row).collect();
    output::table(&["node", "address", "position", "arcs", "followed by"], &rows)
}

fn as_json(ring: &[Place<'_>]) -> Value {
    let place = |(index, place): (usize, &Place<'_>)| {
        json!({
            "node": place.node.id.0,
            "address": place.node.address,
            "position": format!("{:08x}", place.position),
            "arcs": place.arcs,
            "next": next(ring, index).0,
        })
    };
    ring.iter().enumerate().map(place).collect()
}

/// A circle of dots with the nodes on it, clockwise from the top.
fn picture(ring: &[Place<'_>]) -> String {
    let mut canvas = vec![vec![' '; WIDTH]; HEIGHT];
    let point = |turn: f64| {
        let (sin, cos) = (turn * TAU).sin_cos();
        let x = (WIDTH as f64 - 1.0) / 2.0 + sin * (WIDTH as f64 / 2.0 - 5.0);
        let y = (HEIGHT as f64 - 1.0) / 2.0 * (1.0 - cos);
        (x.round() as usize, y.round() as usize)
    };
    for dot in 0..72 {
        let (x, y) = point(f64::from(dot) / 72.0);
        canvas[y][x] = '·';
    }
    let drawn = ring.len().min(DRAWN_MAX);
    for (index, place) in ring.iter().take(drawn).enumerate() {
        let (x, y) = point(index as f64 / drawn as f64);
        let label = format!(" {} ", place.node.id);
        let left = x.saturating_sub(label.len() / 2).min(WIDTH - label.len());
        for (offset, letter) in label.chars().enumerate() {
            canvas[y][left + offset] = letter;
        }
    }
    let lines = canvas.iter().map(|line| line.iter().collect::<String>().trim_end().to_owned());
    let mut text = lines.collect::<Vec<_>>().join("\n");
    if ring.len() > drawn {
        text.push_str(&format!("\n  and {} more nodes", ring.len() - drawn));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::inspection::nodes::tests::node;
    use std::sync::Arc;
    use types::{ClusterId, Configuration, PartitionCount};

    fn view(primaries: &[u64]) -> View {
        let count = PartitionCount::new(primaries.len() as u32).unwrap();
        let mut view = View::new(ClusterId(1), count, 1);
        view.nodes = primaries.iter().map(|id| (NodeId(*id), node(*id, true))).collect();
        let led_by = |id: &u64| Configuration { replicas: vec![NodeId(*id)], ..Configuration::default() };
        view.configurations = primaries.iter().map(|id| Arc::new(led_by(id))).collect();
        view
    }

    /// Guards against a ring that is not closed, or that names a node twice.
    #[test]
    fn each_node_is_followed_by_the_next_one() {
        let view = view(&[3, 1, 3, 2]);
        let ring = places(&view);
        assert_eq!(
            table(&ring, 4),
            "  node  address          position     arcs  followed by
  n3    127.0.0.1:38003  00000000…  2 of 4  n1
  n1    127.0.0.1:38001  40000000…  1 of 4  n2
  n2    127.0.0.1:38002  c0000000…  1 of 4  n3"
        );
        assert_eq!(as_json(&ring)[2]["next"], 3);
    }

    /// Guards against a picture that lacks a node, or a panic with one node or very many.
    #[test]
    fn the_picture_shows_the_nodes() {
        for count in [1u64, 2, 8, 16, 64] {
            let view = view(&(1..=count).collect::<Vec<_>>());
            let picture = picture(&places(&view));
            for id in 1..=count.min(16) {
                assert!(picture.contains(&format!(" n{id}")), "n{id} of {count} is missing in\n{picture}");
            }
            assert_eq!(picture.contains("more nodes"), count > 16);
        }
    }
}
