//! Gives storage nodes another duty, and finds out what has truly come of it.

use crate::connection::admin::Admin;
use crate::terminal::{output, question};
use client::{Moves, Order, Outlook};
use daemon::{Exit, Failure};
use types::{Duty, Epoch, NodeId, View};

/// Returns the epoch from which the nodes have the duty, and the moves that follow.
///
/// P64 (zones), P91 (hosts): if too few zones or hosts are left afterwards, it asks at a terminal unless `is_confirmed`, and otherwise warns.
pub(crate) async fn give(
    admin: &Admin,
    nodes: &[NodeId],
    duty: Duty,
    is_confirmed: bool,
) -> Result<(Epoch, Moves), Failure> {
    let mut unit = if duty.leaves() { may_be_lost(&admin.moves().await?.outlook) } else { None };
    if let Some(lost) = unit
        && !is_confirmed
        && question::is_attended()
        && may_be_lost(&admin.moves_after(&Order::set_duties(nodes, duty)).await?.outlook).is_none()
    {
        question::confirm(&format!("Warning: {}.\n", warning(nodes, lost)), &format!("give up the {lost}"), "changed")?;
        unit = None;
    }
    let epoch = order(admin, nodes, duty).await?;
    // Another command may have taken the zone's other nodes meanwhile.
    let moves = admin.moves_with_retries().await?;
    if let Some(lost) = unit.filter(|_| may_be_lost(&moves.outlook).is_none()) {
        output::note(&format!("warning: {}", warning(nodes, lost)));
    }
    Ok((epoch, moves))
}

/// `zone` or `host`, if the nodes are spread so that any one of those can be lost.
fn may_be_lost(outlook: &Outlook) -> Option<&'static str> {
    outlook.zones_suffice.then_some("zone").or(outlook.hosts_suffice.then_some("host"))
}

fn warning(nodes: &[NodeId], unit: &str) -> String {
    format!(
        "without {}, the other nodes are spread over too few {unit}s: some keys will stop if one {unit} fails; to keep that safety, first add \
         a node to the {unit} that is left empty",
        output::node_list(nodes)
    )
}

/// An empty node that leaves is forgotten, so a repeated order is refused because it has worked. The view tells.
async fn order(admin: &Admin, nodes: &[NodeId], duty: Duty) -> Result<Epoch, Failure> {
    let (before, mut left) = (admin.view().await?, nodes.to_vec());
    let is_forgotten =
        |view: &View, node: &NodeId| duty.leaves() && before.nodes.contains_key(node) && !view.nodes.contains_key(node);
    loop {
        let failure = match admin.operate(Order::set_duties(&left, duty)).await {
            Ok(epoch) => return Ok(epoch),
            Err(failure) => failure,
        };
        let Ok(view) = admin.confirmed_view().await else { return Err(failure) };
        let has_forgotten = left.iter().any(|node| is_forgotten(&view, node));
        left.retain(|node| !is_forgotten(&view, node) && view.nodes.get(node).is_none_or(|info| info.duty != duty));
        if left.is_empty() && (has_forgotten || failure.exit == Exit::Unknown) {
            return Ok(view.epoch);
        }
        if !has_forgotten {
            return Err(failure);
        }
    }
}
