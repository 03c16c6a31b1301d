//! Takes `dhtctl status` at its word. If it has said for 15 s that any server may fail, the harness stops some, and all keys must
//! stay writable.

use super::FaultContext;
use crate::cluster::ServerRole;
use crate::error::Error;
use crate::recovery_probe::{key_per_partition, one_round};
use client::{Client, Options, Verdict};
use std::time::{Duration, Instant};

const BELIEVED_AFTER: Duration = Duration::from_secs(15);
/// A warning counts if it stays for this long.
const WARNED_AFTER: Duration = Duration::from_secs(3);
/// A node that has crashed several times is named for up to two minutes.
const UNDECIDED_MAX: Duration = Duration::from_secs(180);
const WRITABLE_WITHIN: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Checks the promise of a cluster without a fault. Earlier faults may have left something behind.
pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let promise = await_promise(context).await?;
    let stopped = choose_victims(context, &promise, &[]);
    context.begin(context.cluster.names(&stopped));
    stop_and_write(context, &stopped, &promise.afterwards).await?;
    context.end();
    Ok("status had allowed it".to_owned())
}

/// Waits until the status has said for 15 s that everything is all right.
pub(super) async fn await_promise(context: &FaultContext<'_>) -> Result<Verdict, Error> {
    listen(context, |_| false).await
}

/// Returns the first verdict that says so.
pub(super) async fn await_all_right(context: &FaultContext<'_>) -> Result<Verdict, Error> {
    let (began, mut last) = (Instant::now(), None);
    // The viewleaders must first have noticed what the fault has done.
    tokio::time::sleep(POLL_INTERVAL).await;
    while began.elapsed() < UNDECIDED_MAX {
        context.cluster.check_processes()?;
        last = context.cluster.leaders().status().await.ok().map(|status| status.verdict);
        if let Some(verdict) = last.take_if(|verdict| verdict.level == "fine") {
            return Ok(verdict);
        }
        tokio::time::sleep(POLL_INTERVAL / 4).await;
    }
    Err(Error::Cluster(format!("status is not all right after {} s; it says {last:?}", UNDECIDED_MAX.as_secs())))
}

/// Writes must work whatever this one verdict says. If it is all right, also without the servers that it allows to fail.
pub(super) async fn take_at_its_word(
    context: &mut FaultContext<'_>,
    verdict: Verdict,
    sick: &[usize],
) -> Result<String, Error> {
    if verdict.level == "fine" {
        return keep(context, &verdict, sick).await;
    }
    ensure_writable(context, &format!("status says `{}`", verdict.sentence)).await?;
    Ok(format!("status said `{}`", verdict.sentence))
}

/// While the servers in these slots are sick: either the status warns of it, or its promise must hold. Writes must work in both
/// cases, and the status must not go on claiming an outage. Returns what has happened.
pub(super) async fn check(context: &mut FaultContext<'_>, sick: &[usize]) -> Result<String, Error> {
    // A node that was crashing or stalling during earlier faults says nothing about this one.
    let counts = |verdict: &Verdict| !verdict.meaning.contains("again and again");
    let mut verdict = listen(context, counts).await?;
    if verdict.level == "bad" {
        ensure_writable(context, &format!("status says `{}`", verdict.sentence)).await?;
        verdict = listen(context, counts).await?;
        if verdict.level == "bad" {
            let Verdict { sentence, meaning, .. } = verdict;
            return Err(Error::Cluster(format!("all keys were written, but status still says `{sentence} {meaning}`")));
        }
    }
    take_at_its_word(context, verdict, sick).await
}

/// Stops what the verdict allows to fail, apart from the `sick` slots.
pub(super) async fn keep(context: &mut FaultContext<'_>, verdict: &Verdict, sick: &[usize]) -> Result<String, Error> {
    let stopped = choose_victims(context, verdict, sick);
    stop_and_write(context, &stopped, &verdict.afterwards).await?;
    Ok(format!("status allowed to stop {}", context.cluster.names(&stopped)))
}

/// Returns the first verdict that lasts: a good one, or a warning that `counts`.
async fn listen(context: &FaultContext<'_>, counts: fn(&Verdict) -> bool) -> Result<Verdict, Error> {
    let began = Instant::now();
    let (mut last, mut since) = (None::<Verdict>, began);
    while began.elapsed() < UNDECIDED_MAX {
        context.cluster.check_processes()?;
        let now = context.cluster.leaders().status().await.ok().map(|status| status.verdict);
        if now.as_ref().map(|it| &it.sentence) != last.as_ref().map(|it| &it.sentence) {
            since = Instant::now();
        }
        let lasts = |it: &Verdict| match it.level.as_str() {
            "fine" => since.elapsed() >= BELIEVED_AFTER,
            _ => since.elapsed() >= WARNED_AFTER && counts(it),
        };
        last = now;
        if let Some(verdict) = last.take_if(|verdict| lasts(verdict)) {
            return Ok(verdict);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Error::Cluster(format!("status has not settled within {} s; it says {last:?}", UNDECIDED_MAX.as_secs())))
}

fn choose_victims(context: &mut FaultContext<'_>, verdict: &Verdict, sick: &[usize]) -> Vec<usize> {
    let roles = [(ServerRole::Storaged, "storage node"), (ServerRole::Viewleader, "viewleader")];
    let allowed = roles.into_iter().filter(|(_, word)| verdict.afterwards.contains(word));
    allowed.filter_map(|(role, _)| choose_other(context, role, sick)).collect()
}

pub(super) fn choose_other(context: &mut FaultContext<'_>, role: ServerRole, sick: &[usize]) -> Option<usize> {
    let mut healthy = context.cluster.running(Some(role));
    healthy.retain(|index| !sick.contains(index));
    context.random.choose(&healthy).copied()
}

/// Kills servers, checks that all keys can be written, and starts the servers again.
pub(super) async fn stop_and_write(context: &mut FaultContext<'_>, stopped: &[usize], said: &str) -> Result<(), Error> {
    context.cluster.kill_together(stopped).await?;
    let names = context.cluster.names(stopped);
    ensure_writable(context, &format!("status said `{said}`, and {names} stopped")).await?;
    for index in stopped {
        context.cluster.start_at(*index).await?;
    }
    Ok(())
}

async fn ensure_writable(context: &FaultContext<'_>, after: &str) -> Result<(), Error> {
    let client =
        Client::connect_through(context.cluster.leaders().clone(), Options { timeout: WRITABLE_WITHIN }).await?;
    let keys = key_per_partition(&client.view(), "promise/");
    let late =
        |_| Error::Cluster(format!("{after}, but some keys could not be written for {} s", WRITABLE_WITHIN.as_secs()));
    tokio::time::timeout(WRITABLE_WITHIN, one_round(&client, &keys)).await.map(drop).map_err(late)
}
