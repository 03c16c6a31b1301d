//! Programs whose connections are hard to open: their line's queue is full, or everything is refused.

use super::process::{Process, TIMEOUT};
use crate::world::ms;
use client::{Error, WatchEvent, WatchFrom, WatchTarget};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::Condition;

const VALUE_BYTES: usize = 60_000;
/// After this much of an outage, a client dials at most [`DIALS_PER_SECOND_MAX`] times.
const FIRST_SECONDS: Duration = Duration::from_secs(4);
const DIALS_PER_SECOND_MAX: usize = 5;
const RETURN_MAX: Duration = Duration::from_secs(3);
/// An outage that is no longer than a failover ends this much later for a client.
const QUICK_RETURN_MAX: Duration = ms(400);

/// P107 (replacements): a watch keeps the line's queue full for a while. Its values travel about once.
pub(crate) async fn download(process: &Process, near: &Process, bytes: usize) -> Option<()> {
    let mut watch = process.client.watch(WatchTarget::Prefix("download/".into()), WatchFrom::Now).ok()?;
    while process.call("a watch", watch.next()).await? != WatchEvent::Watching {}
    // The queue fills at any moment between two renewals.
    process.world.pause(1000, 3000).await;
    let before = process.network.carried_bytes(process.host);
    for number in 0..bytes / VALUE_BYTES {
        let put = near.client.put(format!("download/{number}"), vec![7; VALUE_BYTES], Condition::None);
        near.call("a put", put).await?;
    }
    for _ in 0..bytes / VALUE_BYTES {
        process.call("a watch", watch.next()).await?;
    }
    process.world.count("long transfers");
    let carried = process.network.carried_bytes(process.host) - before;
    if carried > bytes * 5 / 4 {
        process.violated("data travels once", &format!("a watch has sent {carried} bytes for {bytes}"));
    }
    Some(())
}

/// P108 (long outages): an idle program with a lease and a watch. `shut` begins and ends an outage that lasts this long.
pub(crate) async fn sit_out(process: &Process, near: &Process, length: Duration, shut: impl Fn(bool)) -> Option<()> {
    let Process { world, network, host, client, coordination, .. } = process;
    let lease = process.call("a grant", coordination.grant(3 * (length + TIMEOUT))).await?;
    let mut watch = client.watch(WatchTarget::Prefix("news/".into()), WatchFrom::Now).ok()?;
    while process.call("a watch", watch.next()).await? != WatchEvent::Watching {}
    shut(true);
    sleep(length.min(FIRST_SECONDS)).await;
    let (before, rest) = (network.dials_of(host), length.saturating_sub(FIRST_SECONDS));
    sleep(rest).await;
    let dials = network.dials_of(host) - before;
    world.note(format_args!("{host} has dialled {dials} times in {rest:?}"));
    if dials > DIALS_PER_SECOND_MAX * rest.as_secs() as usize {
        process.violated("long pauses", &format!("it has dialled {dials} times in {rest:?}"));
    }
    near.call("a put", near.client.put("news/1", "", Condition::None)).await?;
    shut(false);
    let (began, limit) = (Instant::now(), if rest.is_zero() { QUICK_RETURN_MAX } else { RETURN_MAX });
    let calls = async {
        let puts = (0..8).map(|number| client.put(format!("back/{number}"), "", Condition::None));
        tokio::try_join!(futures::future::try_join_all(puts), coordination.keep_alive(lease.id()), watch.next())?;
        Ok::<_, Error>(())
    };
    match timeout(limit, Box::pin(calls)).await {
        Ok(Ok(())) => world.count("returns"),
        outcome => process.violated("quick returns", &format!("it is not back after {limit:?}: {outcome:?}")),
    }
    world.note(format_args!("{host} is back after {:?}", began.elapsed()));
    Some(())
}
