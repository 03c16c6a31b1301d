//! P85 (current watches): finds out whether a partition is unavailable.
//!
//! A watch that hears nothing can't tell that from a watch whose keys don't change. Its subscriptions may fail, or they may be
//! at a primary that was replaced and doesn't know it. The first is noticed anyway. The second takes a confirmed read at each
//! node every second, so only watches whose programs ask for their status make those.

use super::initial_values;
use crate::keys::client::Client;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use types::{PartitionId, View};

/// A failover takes less, and is no absence.
const ABSENT_AFTER: Duration = Duration::from_secs(1);
const CONFIRM_EVERY: Duration = Duration::from_secs(1);

/// Which partition is unavailable, and since when.
pub(super) type Absence = (Instant, PartitionId);

/// The longest absence of each kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Absences {
    pub(super) unsubscribed: Option<Absence>,
    pub(super) unconfirmed: Option<Absence>,
    /// See [`Lag`](super::lag::Lag).
    pub(super) outdated_at: Option<Instant>,
}

impl Absences {
    pub(super) fn longest(self) -> Option<Absence> {
        self.unsubscribed.into_iter().chain(self.unconfirmed).min()
    }
}

/// Reads the position of one partition at each primary, again and again. A node that is cut off is so with all its partitions.
pub(super) async fn confirm(client: Client, partitions: Vec<PartitionId>, absences: watch::Sender<Absences>) {
    let publish =
        |absence| absences.send_if_modified(|all| std::mem::replace(&mut all.unconfirmed, absence) != absence);
    for round in 0.. {
        let began = Instant::now();
        let mut open = one_for_each_primary(&partitions, round, &client.view());
        let read = async |id| {
            let _denied = initial_values::insist(|| initial_values::current_position(&client, id)).await;
            id
        };
        let mut reads: FuturesUnordered<_> = open.iter().map(|id| Box::pin(read(*id))).collect();
        let absent_at = began + client.leaders().ways().stretch(ABSENT_AFTER);
        while let Some(first) = open.first() {
            let confirmed = match timeout_at(absent_at, reads.next()).await {
                Ok(confirmed) => confirmed,
                Err(_) => {
                    publish(Some((began, *first)));
                    reads.next().await
                }
            };
            open.retain(|id| Some(*id) != confirmed);
        }
        publish(None);
        sleep(CONFIRM_EVERY).await;
    }
}

/// Chooses other partitions in each round.
fn one_for_each_primary(partitions: &[PartitionId], round: usize, view: &View) -> Vec<PartitionId> {
    let (earlier, later) = partitions.split_at(round % partitions.len());
    let mut by_primary = BTreeMap::new();
    for &id in later.iter().chain(earlier) {
        by_primary.insert(view.primary(id).map(|node| node.id), id);
    }
    by_primary.into_values().collect()
}

/// The partitions whose subscriptions have failed.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<PartitionId, Failure>);

#[derive(Debug)]
struct Failure {
    first: Instant,
    last: Instant,
    /// The partition is unavailable, however short this failure is.
    is_behind: bool,
}

impl Failures {
    /// `heard_at` is the last sign of life from the partition's node.
    pub(super) fn note(&mut self, partition: PartitionId, heard_at: Instant) {
        let last = Instant::now();
        self.0.entry(partition).or_insert(Failure { first: heard_at, last, is_behind: false }).last = last;
    }

    /// The partition's cursor may be old: its start took long, or it moves while reads are not confirmed. In the second case, its old
    /// primary may have been replaced long ago, and a read at the new one succeeds before the subscription there has caught up.
    pub(super) fn note_behind(&mut self, partition: PartitionId) {
        let now = Instant::now();
        self.0.entry(partition).or_insert(Failure { first: now, last: now, is_behind: true }).is_behind = true;
    }

    /// Forgets the failures of the partitions that are live again.
    pub(super) fn forget(&mut self, is_live: impl Fn(PartitionId) -> bool) {
        self.0.retain(|partition, _| !is_live(*partition));
    }

    pub(super) fn longest(&self) -> Option<Absence> {
        let lasting = self.0.iter().filter(|(_, it)| it.is_behind || it.last - it.first >= ABSENT_AFTER);
        lasting.map(|(partition, failure)| (failure.first, *partition)).min()
    }
}
