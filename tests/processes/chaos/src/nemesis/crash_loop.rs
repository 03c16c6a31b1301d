//! Kills a server repeatedly while it starts, to interrupt its recovery.

use super::FaultContext;
use crate::error::Error;
use std::time::Duration;

/// From before the log is opened until shortly after the node has registered.
const LIFE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(600));
const ROUNDS: usize = 6;

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(None)?;
    context.begin(context.name(target));
    for round in 0..ROUNDS {
        context.cluster.kill(target).await?;
        context.cluster.start_at(target).await?;
        if round + 1 < ROUNDS {
            let life = context.random.between(LIFE.0, LIFE.1);
            tokio::time::sleep(life).await;
        }
    }
    context.end();
    Ok(format!("killed {ROUNDS} times"))
}
