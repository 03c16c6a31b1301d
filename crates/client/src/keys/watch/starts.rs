//! Finds where each partition of a watch begins, and reports its current values if those are wanted.

use super::initial_values::{self, StartPosition};
use super::queue;
use super::target::WatchTarget;
use crate::error::Error;
use crate::keys::client::Client;
use crate::transport::watch_streams::Rank;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use tokio::time::Instant;
use types::{ClusterId, PartitionId};
use wire::v1;

/// How many partitions start together, or are asked for their position at a time.
const PARTITIONS_MAX: usize = 512;
/// How many partitions report their current values alone at a time.
const VALUE_REQUESTS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Ordinary,
    /// Of the target, only the heads of etcd namespaces are wanted.
    Heads,
    /// A partition whose changes are lost continues from now on.
    Backup,
}

impl Purpose {
    pub(super) fn rank(self) -> Rank {
        match self {
            Purpose::Ordinary => Rank::Ordinary,
            Purpose::Heads | Purpose::Backup => Rank::Essential,
        }
    }
}

/// What a watch is.
#[derive(Clone)]
pub(super) struct Wanted {
    pub(super) client: Client,
    pub(super) target: WatchTarget,
    pub(super) purpose: Purpose,
    /// Report current values first, and again if changes were lost.
    pub(super) with_current: bool,
    pub(super) with_lifetimes: bool,
    pub(super) batches: queue::Sender,
}

/// A partition without a position has to start alone.
type Started = Result<Vec<(PartitionId, Option<StartPosition>)>, Error>;

impl Wanted {
    pub(super) fn is_backup(&self) -> bool {
        self.purpose == Purpose::Backup
    }

    /// Asks a node for these subscriptions.
    pub(super) fn request(&self, cluster: ClusterId, subscriptions: Vec<v1::Subscription>) -> v1::WatchRequest {
        let filter = match &self.target {
            WatchTarget::Key(key) => v1::watch_request::Filter::Key(key.clone()),
            WatchTarget::Prefix(prefix) => v1::watch_request::Filter::Prefix(prefix.clone()),
        };
        let suffix = if self.purpose == Purpose::Heads { types::namespaces::HEAD } else { "" };
        v1::WatchRequest {
            cluster: wire::convert::cluster_to_wire(cluster),
            filter: Some(filter),
            subscriptions,
            suffix: suffix.into(),
            essential: self.purpose.rank() == Rank::Essential,
            with_records: self.is_backup() || !self.client.hides_records,
        }
    }

    /// Whether its current values come from one scan.
    fn loads_at_one_instant(&self) -> bool {
        let loads_prefix =
            self.with_current && self.purpose == Purpose::Ordinary && matches!(self.target, WatchTarget::Prefix(_));
        loads_prefix && self.client.range_reader().seeks_one_instant()
    }

    /// `ids` are all its partitions.
    async fn start_at_one_instant(self, ids: Vec<PartitionId>) -> Started {
        let values = (self.target.names().clone(), self.with_lifetimes);
        initial_values::start_at_one_instant(&self.client, &ids, values, &self.batches).await
    }

    async fn start_alone(self, id: PartitionId) -> Started {
        if self.loads_at_one_instant() && self.target.partitions(self.client.view().partition_count).eq([id]) {
            return self.start_at_one_instant(vec![id]).await;
        }
        let Wanted { client, target, batches, .. } = &self;
        let position = match self.purpose {
            Purpose::Heads => initial_values::insist(|| initial_values::report_heads(client, id, batches)).await,
            Purpose::Backup => initial_values::insist(|| initial_values::current_position(client, id)).await,
            Purpose::Ordinary if self.with_current => {
                initial_values::report_current_values(client, target, id, self.with_lifetimes, batches).await
            }
            Purpose::Ordinary => initial_values::current_position(client, id).await,
        };
        Ok(vec![(id, Some(position?))])
    }

    async fn start_together(self, ids: Vec<PartitionId>) -> Started {
        let (WatchTarget::Key(names) | WatchTarget::Prefix(names)) = self.target;
        let values = (self.with_current.then_some(names), self.with_lifetimes);
        initial_values::start_together(&self.client, &ids, values, &self.batches).await
    }
}

pub(super) struct Positions {
    /// None of them was read earlier. Some may have waited for the others since then.
    pub(super) not_before: Instant,
    pub(super) of: Vec<(PartitionId, StartPosition)>,
}

#[derive(Default)]
pub(super) struct Starts {
    /// All partitions, if their values come from one scan.
    at_one_instant: Vec<PartitionId>,
    together: Vec<PartitionId>,
    alone: VecDeque<PartitionId>,
    running: FuturesUnordered<BoxFuture<'static, (Instant, Started)>>,
}

impl Starts {
    pub(super) fn new(partitions: Vec<PartitionId>, wanted: &Wanted) -> Starts {
        // The other purposes don't let one partition wait for another that is unavailable.
        match wanted.purpose == Purpose::Ordinary && partitions.len() > 1 {
            true if wanted.loads_at_one_instant() => Starts { at_one_instant: partitions, ..Starts::default() },
            true => Starts { together: partitions, ..Starts::default() },
            false => Starts { alone: partitions.into(), ..Starts::default() },
        }
    }

    pub(super) fn start_again(&mut self, partition: PartitionId) {
        self.alone.push_back(partition);
    }

    fn run(&mut self, start: impl Future<Output = Started> + Send + 'static) {
        let began = Instant::now();
        self.running.push(Box::pin(start.map(move |started| (began, started))));
    }

    /// The next partitions that have started. `None` if there are no more. Safe to cancel.
    pub(super) async fn next(&mut self, wanted: &Wanted) -> Option<Result<Positions, Error>> {
        let reads_values = wanted.with_current && wanted.purpose == Purpose::Ordinary;
        let running_max = if reads_values { VALUE_REQUESTS_MAX } else { PARTITIONS_MAX };
        while self.running.len() < running_max
            && let Some(id) = self.alone.pop_front()
        {
            self.run(wanted.clone().start_alone(id));
        }
        if !self.at_one_instant.is_empty() {
            let ids = std::mem::take(&mut self.at_one_instant);
            self.run(wanted.clone().start_at_one_instant(ids));
        }
        if self.running.is_empty() && !self.together.is_empty() {
            let rest = self.together.split_off(self.together.len().min(PARTITIONS_MAX));
            let ids = std::mem::replace(&mut self.together, rest);
            self.run(wanted.clone().start_together(ids));
        }
        let (not_before, started) = self.running.next().await?;
        Some(started.map(|started| Positions { not_before, of: self.keep_started(started) }))
    }

    /// Returns the partitions that have a position. The others are queued to start alone.
    fn keep_started(&mut self, all: Vec<(PartitionId, Option<StartPosition>)>) -> Vec<(PartitionId, StartPosition)> {
        let mut started = Vec::with_capacity(all.len());
        for (id, position) in all {
            match position {
                Some(position) => started.push((id, position)),
                None => self.alone.push_back(id),
            }
        }
        started
    }
}
