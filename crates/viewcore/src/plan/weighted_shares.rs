//! How many replicas each node should hold.
//!
//! Every node gets a share in proportion to its weight, but never more than its limit, and all nodes of a zone together
//! never more than the zone's limit. What exceeds a limit goes to the other nodes. This is known as water-filling:
//! raise one level for all nodes until the total is reached, and stop raising it where a limit is met.

/// A node that takes part in the sharing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WeightedNode {
    /// The number of its zone, counted from 0 without gaps.
    pub zone: usize,
    /// Its share relative to the other nodes, at least 1.
    pub weight: u32,
}

/// Each node's part of `total`. A node holds at most its `node_caps`, and all nodes of a zone together hold at
/// most the zone's `zone_caps`.
pub fn fill(nodes: &[WeightedNode], total: f64, node_caps: &[f64], zone_caps: &[f64]) -> Vec<f64> {
    let mut members: Vec<Vec<(f64, f64)>> = vec![Vec::new(); zone_caps.len()];
    for (node, cap) in nodes.iter().zip(node_caps) {
        members[node.zone].push((weight(node), *cap));
    }
    let zone_load =
        |zone: usize, level: f64| -> f64 { members[zone].iter().map(|(weight, cap)| (level * weight).min(*cap)).sum() };
    let highest = node_caps.iter().copied().fold(0.0, f64::max);
    let zones = 0..zone_caps.len();
    let common_level = level_where(
        |level| zones.clone().map(|zone| zone_load(zone, level).min(zone_caps[zone])).sum(),
        total,
        highest,
    );
    let levels: Vec<f64> = zones
        .clone()
        .map(|zone| {
            if zone_load(zone, common_level) > zone_caps[zone] {
                level_where(|level| zone_load(zone, level), zone_caps[zone], highest)
            } else {
                common_level
            }
        })
        .collect();
    nodes.iter().zip(node_caps).map(|(node, cap)| (levels[node.zone] * weight(node)).min(*cap)).collect()
}

fn weight(node: &WeightedNode) -> f64 {
    f64::from(node.weight)
}

/// The level at which `load`, which grows with the level, reaches `wanted`. At the level `highest` every node is full,
/// because weights are at least 1.
fn level_where(load: impl Fn(f64) -> f64, wanted: f64, highest: f64) -> f64 {
    let (mut low, mut high) = (0.0, highest);
    for _ in 0..100 {
        let middle = (low + high) / 2.0;
        if load(middle) < wanted {
            low = middle;
        } else {
            high = middle;
        }
    }
    high
}
