//! A storage node loses its data directory. It returns as a new node, and the old one is removed from the cluster.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;
use client::Operation;
use std::time::{Duration, Instant};
use types::{Duty, NodeId};

const REGISTERS_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Storaged))?;
    let old = await_node_id(context, target, None).await?;
    context.begin(context.name(target));
    context.cluster.kill(target).await?;
    let new = replace(context, target, old).await?;
    context.end();
    Ok(format!("{old} returned as {new}"))
}

/// Deletes the files of a server that has ended, starts it as a new node, and removes the old node from the cluster.
pub(super) async fn replace(context: &mut FaultContext<'_>, target: usize, old: NodeId) -> Result<NodeId, Error> {
    context.cluster.remove_directory(target)?;
    context.cluster.start_at(target).await?;
    let new = await_node_id(context, target, Some(old)).await?;
    operate(context, &Operation::SetDuty { node: old, duty: Duty::Removed }).await?;
    Ok(new)
}

/// Waits until a node other than `old` has registered from this slot.
pub(super) async fn await_node_id(
    context: &FaultContext<'_>,
    target: usize,
    old: Option<NodeId>,
) -> Result<NodeId, Error> {
    let address = context.cluster.slot(target).address();
    let began = Instant::now();
    loop {
        if let Ok(status) = context.cluster.leaders().status().await {
            let mut nodes = status.nodes.iter().map(|node| &node.info);
            let here = nodes.find(|node| node.address == address && node.alive && Some(node.id) != old);
            if let Some(node) = here {
                return Ok(node.id);
            }
        }
        if began.elapsed() > REGISTERS_WITHIN {
            return Err(Error::Cluster(format!("{} does not register", context.name(target))));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends an operation to the viewleaders until it succeeds. The operation may be carried out more than once.
pub(super) async fn operate(context: &FaultContext<'_>, operation: &Operation) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        match context.cluster.leaders().operate(operation).await {
            Ok(_epoch) => return Ok(()),
            // An earlier attempt has succeeded without an answer.
            Err(_) if is_forgotten(context, operation).await => return Ok(()),
            Err(error) if began.elapsed() > REGISTERS_WITHIN => return Err(error.into()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Whether the operation was to remove a node that no longer exists.
async fn is_forgotten(context: &FaultContext<'_>, operation: &Operation) -> bool {
    let Operation::SetDuty { node, duty: Duty::Removed } = operation else { return false };
    context.cluster.leaders().view().await.is_ok_and(|view| !view.nodes.contains_key(node))
}
