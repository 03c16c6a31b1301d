//! A program that moves more data than its line carries in a second.

use super::process::Process;
use crate::network::Line;
use crate::world::ms;
use bytes::Bytes;
use client::{Error, PutOutcome, ScanOptions, WatchEvent, WatchFrom, WatchTarget};
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use types::Condition;

const LARGE_BYTES: usize = 800_000;
const SMALL_BYTES: usize = 1000;
const SMALL_VALUES: usize = 600;
/// A scan of these takes longer than a call may, on most lines.
const MEDIUM_BYTES: usize = 30_000;
const MEDIUM_VALUES: usize = 100;
/// For connecting, perhaps through a relay, and for the pages of a scan.
const ROUND_TRIPS_MAX: u32 = 20;

fn value(bytes: usize) -> Bytes {
    vec![7; bytes].into()
}

/// P72 (travelling data): the call succeeds, takes about as long as its bytes need, and sends them about once.
async fn measure<T>(
    process: &Process,
    line: Line,
    what: &str,
    bytes: usize,
    call: impl Future<Output = Result<T, Error>>,
) {
    let needed = Duration::from_secs_f64(bytes as f64 / f64::from(line.bytes_per_second.unwrap_or(u32::MAX)));
    let (began, before) = (Instant::now(), process.network.carried_bytes(process.host));
    let limit = needed.mul_f64(1.2) + 2 * ROUND_TRIPS_MAX * line.delay + ms(1500);
    match timeout(limit, Box::pin(call)).await {
        Ok(Ok(_)) => process.world.count("long transfers"),
        Ok(Err(error)) => process.violated("thin lines", &format!("{what}: {error}")),
        Err(_) => process.violated("thin lines", &format!("{what} takes more than {limit:?}, but needs {needed:?}")),
    }
    let took = began.elapsed();
    tokio::time::sleep(ms(1000)).await;
    let carried = process.network.carried_bytes(process.host) - before;
    process.world.note(format_args!("{what}: {carried} bytes for {bytes}, in {took:?} for {needed:?}"));
    if carried > bytes * 5 / 4 + 20_000 {
        process.violated("data travels once", &format!("{what} has sent {carried} bytes for {bytes}"));
    }
}

/// `near` is a process that has a good line.
pub(crate) async fn transfer(process: &Process, near: &Process, line: Line) -> Option<()> {
    let client = &process.client;
    for number in 0..MEDIUM_VALUES {
        near.call("a put", near.client.put(format!("list/{number}"), value(MEDIUM_BYTES), Condition::None)).await?;
    }
    // If it were sent twice, its failed condition would leave the outcome unknown.
    for key in ["list/0", "list/1", "list/2", "list/3"] {
        let outcome = process.call("a conditional put", client.put(key, "", Condition::Absent)).await?;
        assert!(matches!(outcome, PutOutcome::ConditionFailed(_)));
    }
    let lease = process.call("a grant", process.coordination.grant(Duration::from_secs(10))).await?;
    measure(process, line, "a put", LARGE_BYTES, client.put("large", value(LARGE_BYTES), Condition::None)).await;
    measure(process, line, "a get", LARGE_BYTES, client.get("large")).await;

    let small = || (0..SMALL_VALUES).map(|number| format!("small/{number}"));
    let puts = try_join_all(small().map(|key| client.put(key, value(SMALL_BYTES), Condition::None)));
    measure(process, line, "many puts", SMALL_VALUES * SMALL_BYTES, puts).await;
    measure(process, line, "many gets", SMALL_VALUES * SMALL_BYTES, try_join_all(small().map(|key| client.get(key))))
        .await;

    let scan = async {
        let mut scan = client.scan(ScanOptions { prefix: "list/".into(), ..ScanOptions::default() });
        while scan.next().await?.is_some() {}
        Ok(())
    };
    measure(process, line, "a scan", MEDIUM_VALUES * MEDIUM_BYTES, scan).await;

    let watch = async {
        let mut watch = client.watch(WatchTarget::Key("large".into()), WatchFrom::Now)?;
        while watch.next().await? != WatchEvent::Watching {}
        near.client.put("large", value(LARGE_BYTES), Condition::None).await?;
        watch.next().await
    };
    measure(process, line, "a watch", LARGE_BYTES, watch).await;
    if !lease.is_held() {
        process.violated("locks are kept", "its lease was lost beside its other calls");
    }
    Some(())
}
