//! The Watch service. Gives the [`Watchers`] of one stream their requests, states and ticks.

use super::call::{Call, Incoming, Input, Output, WATCH};
use super::counters::{Count, Counted};
use super::service::Service;
use crate::api::WatchResponse;
use crate::blocking;
use crate::machine::{Accounts, Rights, Step, Watchers};
use crate::namespace::{Namespace, Snapshot, Wakeups};
use crate::refusal::Refusal;
use crate::server::limits::permits::{Limits, Permit, Room};
use crate::server::limits::throttle::Excess;
use futures::stream::{self, Fuse, ReadyChunks};
use futures::{StreamExt, TryStreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior};

/// How often quiet watchers hear of the progress, if they want to. Kubernetes's installers choose the same for etcd.
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The most requests that share one read of the head.
const REQUESTS_MAX: usize = 256;

impl Service {
    pub(super) fn watch(self: Arc<Self>, call: Arc<Call>, input: Input) -> Output {
        let service = self.clone();
        let paced = input.and_then(move |request| {
            let service = service.clone();
            async move {
                let delay = service.receive(&request, Excess::Owed)?;
                service.wait(delay).await;
                Ok(request)
            }
        });
        let watch = WatchStream::new(&self.namespace, paced.boxed(), self.counters.watchers.clone());
        let answers = stream::try_unfold((self, call, watch), |(service, call, mut watch)| async {
            let rights = |at: &Snapshot| service.rights(&call, WATCH, at);
            let (response, namespace_id, _permit) = watch.next(&service.namespace, &service.limits, &rights).await?;
            service.wait_for_rates().await?;
            service.check(&call, WATCH)?;
            let answer = service.encode(&call, response, namespace_id).await;
            Ok(Some((answer, (service, call, watch))))
        });
        answers.boxed()
    }
}

pub(crate) struct WatchStream {
    watchers: Watchers,
    room: Room,
    requests: Fuse<ReadyChunks<Input>>,
    wakeups: Wakeups,
    ticks: Interval,
    /// The namespace's ID, from the first request on.
    id: Option<u64>,
    /// The users and roles by which all watchers are allowed.
    allowed_by: Accounts,
    /// The number of watchers in the whole namespace.
    count: Count,
    /// This stream's part of `count`.
    counted: Option<Counted>,
}

/// What the client may do in a state.
pub(crate) type RightsAt<'a> = &'a (dyn Fn(&Snapshot) -> Result<Rights, Refusal> + Sync);

/// The streams of a namespace tick together, so their notices share writes to the sockets. Each namespace has its own moment, so
/// those of tenants that have connected together don't pile up.
fn first_tick(namespace: &Namespace) -> Instant {
    let every_ms = PROGRESS_EVERY.as_millis() as u64;
    let began = namespace.began();
    let phase_ms = u64::from(crc32c::crc32c(namespace.name().prefix().as_bytes())) % every_ms;
    let next_period = began.elapsed().as_millis() as u64 / every_ms + 1;
    began + Duration::from_millis(next_period * every_ms + phase_ms)
}

impl WatchStream {
    pub(crate) fn new(namespace: &Namespace, input: Input, count: Count) -> WatchStream {
        let mut ticks = tokio::time::interval_at(first_tick(namespace), PROGRESS_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let requests = input.ready_chunks(REQUESTS_MAX).fuse();
        let wakeups = namespace.listen();
        WatchStream {
            watchers: Watchers::default(),
            room: Room::default(),
            requests,
            wakeups,
            ticks,
            id: None,
            allowed_by: Accounts::default(),
            count,
            counted: None,
        }
    }

    /// The next response, the namespace's ID, and a permit to keep until the response is encoded. The stream goes on when the client
    /// has no more requests.
    pub(crate) async fn next(
        &mut self,
        namespace: &Namespace,
        limits: &Limits,
        rights_at: RightsAt<'_>,
    ) -> Result<(WatchResponse, u64, Option<Permit>), Refusal> {
        let mut is_idle = false;
        loop {
            tokio::select! {
                biased;
                Some(requests) = self.requests.next(), if self.watchers.accepts_requests() => {
                    self.handle(requests, namespace, limits, rights_at).await?;
                }
                _ = self.ticks.tick() => self.watchers.tick(),
                () = std::future::ready(()), if !is_idle => {}
                () = self.wakeups.woken() => {}
            }
            let Some(id) = self.id else {
                is_idle = true;
                continue;
            };
            match self.step(namespace, limits, rights_at).await? {
                (Step::Send(response), permit) => {
                    if response.created || response.canceled {
                        self.counted = Some(self.count.count(self.watchers.count()));
                    }
                    return Ok((response, id, permit));
                }
                (Step::Idle, _) => is_idle = !self.wakeups.begin_round(&mut self.watchers, id),
                _ => {
                    is_idle = false;
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    async fn step(
        &mut self,
        namespace: &Namespace,
        limits: &Limits,
        rights_at: RightsAt<'_>,
    ) -> Result<(Step, Option<Permit>), Refusal> {
        let snapshot = self.snapshot(namespace, rights_at).await?;
        let step = self.watchers.step(&snapshot.state, false);
        if step != Step::Large {
            return Ok((step, None));
        }
        drop(snapshot);
        let permit = limits.wait_for_scan().await;
        let snapshot = self.snapshot(namespace, rights_at).await?;
        let mut watchers = std::mem::take(&mut self.watchers);
        // The work goes on if the client leaves, so it keeps the permit.
        let large_step = move || {
            let step = watchers.step(&snapshot.state, true);
            (step, watchers, permit)
        };
        let (step, watchers, permit) = blocking::run(large_step).await;
        self.watchers = watchers;
        Ok((step, permit))
    }

    async fn snapshot(&mut self, namespace: &Namespace, rights_at: RightsAt<'_>) -> Result<Arc<Snapshot>, Refusal> {
        let snapshot = loop {
            match namespace.published() {
                Err(Refusal::NoLeader) => namespace.loaded().await,
                published => break published?,
            }
        };
        self.check_id(&snapshot)?;
        if !self.allowed_by.is_copy_of(&snapshot.state.accounts) {
            self.allowed_by = snapshot.state.accounts.clone();
            self.watchers.restrict(&rights_at(&snapshot)?, &snapshot.state);
        }
        Ok(snapshot)
    }

    fn check_id(&mut self, snapshot: &Snapshot) -> Result<(), Refusal> {
        let id = *self.id.get_or_insert(snapshot.head.id);
        if id != snapshot.head.id {
            return Err(Refusal::Unusable("the namespace was removed and created again; watch it anew".to_owned()));
        }
        Ok(())
    }

    async fn handle(
        &mut self,
        requests: Vec<Result<Incoming, Refusal>>,
        namespace: &Namespace,
        limits: &Limits,
        rights_at: RightsAt<'_>,
    ) -> Result<(), Refusal> {
        // "From now on" means after everything that any front has acknowledged.
        let snapshot = namespace.current().await?;
        self.check_id(&snapshot)?;
        let rights = rights_at(&snapshot)?;
        for request in requests {
            let request = request?.decode()?;
            // The room of the others stays taken meanwhile, so that one watcher too many doesn't end them.
            match Watchers::bytes_for(&request).map(|bytes| limits.watchers(bytes)).transpose() {
                Ok(room) => {
                    self.room.extend(room);
                    self.watchers.handle_within(&rights, request, &snapshot.state);
                }
                Err(refusal) => self.watchers.refuse(refusal.to_string(), &snapshot.state),
            }
        }
        self.room.shrink_to(self.watchers.bytes());
        Ok(())
    }
}
