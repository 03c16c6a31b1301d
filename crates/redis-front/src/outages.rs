//! Finds the partitions that don't answer, for all pipelines of a node.
//!
//! P92 (pipelines): commands run in order, so a pipeline can't wait for each such partition in turn. It *probes* them together.
//! A probe reads a partition's position, and repeats that until it gets an answer. If the answer is late, all partitions that
//! share a node with that one are probed too, because later commands may need them.

use daemon::gate::Principal;
use dispatcher::{Backoff, Dispatcher, Operation, Patience};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use types::{ErrorCode, PartitionId};

/// A partition that has answered this recently is not probed again.
const FRESH: Duration = Duration::from_millis(100);
/// A probe that takes longer makes other partitions suspect.
const LATE: Duration = Duration::from_millis(500);
/// How long one read of a probe may take.
const READ_TIME: Duration = Duration::from_millis(2_500);
/// A probe is given up if no command has needed its partition for so long.
const UNNEEDED: Duration = Duration::from_secs(10);

pub(crate) struct Outages {
    dispatcher: Arc<Dispatcher>,
    /// Ends all probes.
    stop: CancellationToken,
    states: Mutex<FxHashMap<PartitionId, State>>,
}

enum State {
    AnsweredAt(Instant),
    Probed { probe: Probe, needed_at: Instant },
}

/// A probe that has no answer yet.
#[derive(Clone)]
pub(crate) struct Probe {
    pub(crate) began: Instant,
    pub(crate) ended: CancellationToken,
}

/// Why a partition is probed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    Command,
    SharedNode,
}

impl Outages {
    pub(crate) fn new(dispatcher: Arc<Dispatcher>, stop: CancellationToken) -> Outages {
        Outages { dispatcher, stop, states: Mutex::default() }
    }

    /// Begins to probe these partitions, unless they have just answered or are being probed.
    pub(crate) fn probe(self: &Arc<Self>, principal: &Principal, partitions: &BTreeSet<PartitionId>) {
        self.begin(principal, partitions.iter().copied(), Reason::Command);
    }

    /// The probes of these partitions that have no answer yet.
    pub(crate) fn open_probes(&self, partitions: &BTreeSet<PartitionId>) -> Vec<(PartitionId, Probe)> {
        let mut states = self.states.lock();
        let open = |partition: &PartitionId| {
            let State::Probed { probe, needed_at } = states.get_mut(partition)? else { return None };
            *needed_at = Instant::now();
            Some((*partition, probe.clone()))
        };
        partitions.iter().filter_map(open).collect()
    }

    fn begin(self: &Arc<Self>, principal: &Principal, partitions: impl Iterator<Item = PartitionId>, reason: Reason) {
        let (mut states, now) = (self.states.lock(), Instant::now());
        for partition in partitions {
            match states.get(&partition) {
                Some(State::Probed { .. }) => continue,
                Some(State::AnsweredAt(then)) if now - *then < FRESH => continue,
                _ => {}
            }
            let ended = CancellationToken::new();
            let probe = Probe { began: now, ended: ended.clone() };
            states.insert(partition, State::Probed { probe, needed_at: now });
            let (outages, principal) = (self.clone(), principal.clone());
            tokio::spawn(async move {
                let _ends = ended.drop_guard();
                outages.stop.run_until_cancelled(outages.run_probe(&principal, partition, reason)).await;
            });
        }
    }

    async fn run_probe(self: &Arc<Self>, principal: &Principal, partition: PartitionId, reason: Reason) {
        let mut asking = pin!(self.ask_until_answered(principal, partition));
        if timeout(LATE, &mut asking).await.is_err() {
            if reason == Reason::Command {
                self.begin(principal, self.sharing_a_node_with(partition).into_iter(), Reason::SharedNode);
            }
            asking.await;
        }
    }

    async fn ask_until_answered(&self, principal: &Principal, partition: PartitionId) {
        let patience = Patience { retries: READ_TIME, answer: READ_TIME, is_optional: false };
        let mut backoff = Backoff::until(Instant::now() + Duration::from_secs(24 * 3600));
        loop {
            let answered = self.dispatcher.call(principal, Operation::position_of(partition), patience).await;
            // A refusal of the question says nothing against the partition.
            if answered.result.err().is_none_or(|it| matches!(it.code, ErrorCode::Invalid | ErrorCode::Refused)) {
                self.states.lock().insert(partition, State::AnsweredAt(Instant::now()));
                return;
            }
            if !self.is_needed(partition) || !backoff.pause().await {
                self.states.lock().remove(&partition);
                return;
            }
        }
    }

    fn is_needed(&self, partition: PartitionId) -> bool {
        matches!(self.states.lock().get(&partition), Some(State::Probed { needed_at, .. }) if needed_at.elapsed() < UNNEEDED)
    }

    fn sharing_a_node_with(&self, partition: PartitionId) -> Vec<PartitionId> {
        let Some(view) = self.dispatcher.node.status().map(|status| status.view) else { return Vec::new() };
        let Some(late) = view.configuration(partition) else { return Vec::new() };
        let shares_a_node = |other: &PartitionId| {
            view.configuration(*other).is_some_and(|other| late.replicas.iter().any(|node| other.votes(*node)))
        };
        view.partition_count.ids().filter(shares_a_node).collect()
    }
}
