//! Links that deliver everything, but late or only after retransmission.

use super::FaultContext;
use crate::error::Error;
use crate::network::LinkState;
use std::time::Duration;

/// From a distant data centre to a satellite link.
const DELAY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(150));
const LOST_PERCENT: u64 = 3;

/// Delays everything sent to and from one server.
pub(super) async fn slow(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(None)?;
    let delay = context.random.between(DELAY.0, DELAY.1);
    let others = context.cluster.running(None).into_iter().filter(|index| *index != target);
    let links: Vec<_> = others.flat_map(|other| [(target, other), (other, target)]).collect();
    let bytes = affect(context, context.name(target), &links, LinkState::Slow(delay)).await?;
    Ok(format!("{bytes} bytes were delayed by at least {} ms", delay.as_millis()))
}

/// Loses packets between all servers.
pub(super) async fn lossy(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let all = context.cluster.running(None);
    let pairs = all.iter().flat_map(|from| all.iter().map(move |to| (*from, *to)));
    let links: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
    let bytes = affect(context, "all links".to_owned(), &links, LinkState::Lossy(LOST_PERCENT)).await?;
    Ok(format!("{bytes} bytes were retransmitted"))
}

async fn affect(
    context: &mut FaultContext<'_>,
    target: String,
    links: &[(usize, usize)],
    state: LinkState,
) -> Result<u64, Error> {
    let before = context.cluster.network().affected(links)?;
    context.begin(target);
    context.cluster.set_links(links, state)?;
    context.hold().await;
    let bytes = context.cluster.network().affected(links)? - before;
    context.cluster.clear_faults()?;
    context.end();
    match bytes {
        0 => Err(Error::NotLanded("the links carried no data".to_owned())),
        bytes => Ok(bytes),
    }
}
