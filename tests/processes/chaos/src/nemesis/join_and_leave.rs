//! A storage node joins and later leaves. Meanwhile weights change, moves are paused, resumed and aborted, and a random
//! server is killed.

use super::{FaultContext, node_wipe};
use crate::cluster::ServerRole;
use crate::error::Error;
use client::Operation;
use daemon::Exit;
use std::time::{Duration, Instant};
use types::{Duty, NodeId};

const MOVES_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let Some(spare) = context.cluster.spare() else {
        return Err(Error::NotLanded("there is no unused slot for another node".to_owned()));
    };
    let other = context.choose(Some(ServerRole::Storaged))?;
    let other_id = node_wipe::await_node_id(context, other, None).await?;
    context.begin(format!("{} joins and leaves", context.name(spare)));
    context.cluster.start_at(spare).await?;
    let joined = node_wipe::await_node_id(context, spare, None).await?;
    await_holding(context, joined, |partitions| partitions > 0).await?;
    let weight = 50 + context.random.below(150) as u32;
    node_wipe::operate(context, &Operation::SetWeight { node: other_id, weight }).await?;
    node_wipe::operate(context, &Operation::PauseMoves).await?;
    node_wipe::operate(context, &Operation::ResumeMoves).await?;
    let killed = context.choose(None)?;
    context.cluster.kill(killed).await?;
    context.hold().await;
    context.cluster.start_at(killed).await?;
    node_wipe::operate(context, &Operation::PauseMoves).await?;
    node_wipe::operate(context, &Operation::AbortMoves).await?;
    node_wipe::operate(context, &Operation::ResumeMoves).await?;
    let held = await_holding(context, joined, |partitions| partitions > 0).await?;
    node_wipe::operate(context, &Operation::SetWeight { node: other_id, weight: 100 }).await?;
    // If an emptied node seems dead for a moment, the viewleaders remove it, and it ends by itself.
    context.cluster.expect_down(&[spare], true);
    node_wipe::operate(context, &Operation::SetDuty { node: joined, duty: Duty::Draining }).await?;
    await_holding(context, joined, |partitions| partitions == 0).await?;
    context.cluster.terminate_accepting(spare, &[Exit::Done, Exit::Denied]).await?;
    node_wipe::operate(context, &Operation::SetDuty { node: joined, duty: Duty::Removed }).await?;
    context.cluster.remove_directory(spare)?;
    context.end();
    let killed = context.name(killed);
    Ok(format!("{joined} received {held} partitions and handed them back; {killed} was killed meanwhile"))
}

/// Waits until a node replicates a suitable number of partitions, and returns that number.
async fn await_holding(
    context: &FaultContext<'_>,
    node: NodeId,
    wanted: impl Fn(usize) -> bool,
) -> Result<usize, Error> {
    let began = Instant::now();
    loop {
        if let Ok(view) = context.cluster.leaders().view().await {
            let held = view.configurations.iter().filter(|configuration| configuration.names(node)).count();
            if wanted(held) {
                return Ok(held);
            }
        }
        if began.elapsed() > MOVES_WITHIN {
            return Err(Error::NotLanded(format!("{node} receives no partitions or does not hand them over")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
