//! Finds out whether other fronts have written, and whether the store still answers.

use super::pace::Pace;
use super::shared::{Outage, Proof, Published, Shared, Snapshot};
use crate::refusal::Refusal;
use crate::storage::{Error, Head};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

/// How often the head is read while its watch is silent.
const POLL_EVERY: Duration = Duration::from_secs(1);
/// How often the head is read otherwise.
const BUSY_POLL_EVERY: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Answers each request with a snapshot that has every write that was acknowledged before.
pub(super) async fn serve_reads(
    shared: Arc<Shared>,
    mut requests: mpsc::UnboundedReceiver<oneshot::Sender<Published>>,
) {
    let mut pace = Pace::new();
    let mut reads = FuturesUnordered::new();
    loop {
        let (in_flight, mut arrived) = (reads.len(), Vec::new());
        let arrivals = async {
            pace.ready(in_flight).await;
            requests.recv_many(&mut arrived, usize::MAX).await
        };
        tokio::select! {
            biased;
            Some((began, readers, current)) = reads.next() => {
                pace.note_end(Instant::now() - began);
                answer(readers, &current);
            }
            count = arrivals => {
                if count == 0 {
                    return;
                }
                // P36 (etcd namespaces): a request never shares a read that began before it arrived.
                let began = Instant::now();
                pace.note_start(count);
                reads.push(current(&shared).map(move |current| (began, arrived, current)));
            }
        }
    }
}

fn answer(readers: Vec<oneshot::Sender<Published>>, current: &Published) {
    for reader in readers {
        let _abandoned = reader.send(current.clone());
    }
}

/// P49 (revoked): whether the snapshot is at least as new as a head that was read after `ticket`.
fn is_current(snapshot: &Snapshot, head: &Head, ticket: u64) -> bool {
    let Proof { ticket: own_ticket, replaced } = &snapshot.proof;
    // If a read that began after a commit finds the replaced head, the store has lost that commit.
    let has_replaced = replaced.iter().any(|(replaced, ended)| *ended > ticket && head.stored() == Some(replaced));
    snapshot.head == *head || *own_ticket > ticket || has_replaced
}

/// Makes the writer catch up with a head that was just read.
fn ask_for(shared: &Shared, head: &Head, known: &Published) {
    // The writer may be about to publish this version, and then needn't read it.
    let is_behind = known.as_ref().map_or(0, |known| known.head.version()) < head.version();
    shared.note_version(if is_behind { head.version() } else { Shared::UNKNOWN });
}

async fn current(shared: &Shared) -> Published {
    let ticket = shared.ticket();
    let head = shared.log.head().await.map_err(|error| Refusal::from(&error))?;
    shared.set_outage(Outage::CutOff, false);
    let catch_up = async {
        let mut published = shared.published.subscribe();
        loop {
            let known = published.borrow_and_update().clone();
            if known.as_deref().is_ok_and(|known| is_current(known, &head, ticket)) {
                return Some(known);
            }
            ask_for(shared, &head, &known);
            // The head was just read, so "missing" is out of date: the namespace has been created again.
            let is_outdated = |refusal: &Refusal| *refusal == Refusal::from(&Error::Missing(shared.log.name().clone()));
            if known.as_ref().is_err_and(|refusal| *refusal != Refusal::NoLeader && !is_outdated(refusal)) {
                return Some(known);
            }
            drop(known);
            published.changed().await.ok()?;
        }
    };
    shared.in_time(catch_up).await
}

/// Reads the head now and then. The watch may have missed a change, or the store may be gone.
pub(super) async fn poll_head(shared: Arc<Shared>) {
    let silence = || shared.heard_at.lock().elapsed();
    loop {
        let began = Instant::now();
        sleep(POLL_EVERY).await;
        while began.elapsed() < BUSY_POLL_EVERY && silence() < POLL_EVERY {
            let pause = POLL_EVERY.checked_sub(silence()).unwrap_or(POLL_EVERY);
            sleep(pause.max(RETRY_PAUSE)).await;
        }
        poll(&shared).await;
    }
}

/// Reads the head, however long that takes.
async fn poll(shared: &Shared) {
    let read = shared.or_outage(Outage::CutOff, read_until_answered(shared)).await;
    shared.set_outage(Outage::CutOff, false);
    let known = shared.published.borrow().clone();
    match (&known, read) {
        (Ok(snapshot), Some((head, ticket))) if is_current(snapshot, &head, ticket) => {}
        (Ok(_), Some((head, _))) => ask_for(shared, &head, &known),
        _ => shared.note_version(Shared::UNKNOWN),
    }
}

/// The head, and a ticket from before its read. `None` if the store says why the head can't be read.
async fn read_until_answered(shared: &Shared) -> Option<(Head, u64)> {
    loop {
        let ticket = shared.ticket();
        match shared.log.head().await {
            Err(error) if Refusal::from(&error) == Refusal::Timeout => sleep(RETRY_PAUSE).await,
            head => return Some((head.ok()?, ticket)),
        }
    }
}
