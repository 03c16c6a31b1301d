//! How long the commands of one pipeline wait for partitions.
//!
//! P92 (pipelines): a pipeline waits out an outage once. While a command is stalled, [probes](Outages) find the partitions that don't
//! answer. Later commands for those are refused without being sent. The other commands get less time, in case the probes have missed
//! something, such as a key that stays locked.

use crate::outages::Outages;
use daemon::gate::Principal;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};
use types::PartitionId;

/// How long a pipelined command waits for its partition. That outlasts a failover, and leaves time for the other commands.
pub(crate) const WAIT_MAX: Duration = Duration::from_millis(2_500);
/// The same after one wait in vain. A command outside of a pipeline gets as much.
const SECOND_WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The same after more. A probe gets this time after the first one already.
const HURRIED_WAIT_MAX: Duration = Duration::from_millis(750);
/// For how long a wait in vain counts. A connection that many callers share may never end its pipeline.
const HURRY: Duration = Duration::from_secs(4);
/// A call or a probe that takes longer is stalled. A connection that makes no call for so long has ended its pipeline.
const STALL: Duration = Duration::from_millis(250);

pub(crate) struct Waits {
    outages: Arc<Outages>,
    /// The client sends commands without waiting for replies.
    is_pipelining: AtomicBool,
    times: Mutex<Times>,
}

struct Times {
    pipeline_began: Instant,
    last_wait_ended: Instant,
    waits_in_vain: u32,
    last_in_vain: Instant,
}

impl Times {
    fn of_new_pipeline() -> Times {
        let now = Instant::now();
        Times { pipeline_began: now, last_wait_ended: now, waits_in_vain: 0, last_in_vain: now }
    }

    fn recent_waits_in_vain(&self) -> u32 {
        if self.last_in_vain.elapsed() < HURRY { self.waits_in_vain } else { 0 }
    }

    fn set_waits_in_vain(&mut self, count: u32) {
        (self.waits_in_vain, self.last_in_vain) = (count, Instant::now());
    }
}

impl Waits {
    pub(crate) fn new(outages: Arc<Outages>) -> Waits {
        Waits { outages, is_pipelining: AtomicBool::new(false), times: Mutex::new(Times::of_new_pipeline()) }
    }

    /// Call this before each command or run.
    pub(crate) fn set_pipelining(&self, is_pipelining: bool) {
        self.is_pipelining.store(is_pipelining, Ordering::Relaxed);
        if is_pipelining {
            let mut times = self.times.lock();
            if times.last_wait_ended.elapsed() > STALL {
                *times = Times::of_new_pipeline();
            }
        }
    }

    pub(crate) fn is_pipelining(&self) -> bool {
        self.is_pipelining.load(Ordering::Relaxed)
    }

    /// How long the next pipelined call may take.
    pub(crate) fn wait_max(&self) -> Duration {
        match self.times.lock().recent_waits_in_vain() {
            0 => WAIT_MAX,
            1 => SECOND_WAIT_MAX,
            _ => HURRIED_WAIT_MAX,
        }
    }

    /// Probes these partitions, and returns those that don't answer in time.
    pub(crate) async fn probe(&self, principal: &Principal, partitions: &BTreeSet<PartitionId>) -> Vec<PartitionId> {
        self.outages.probe(principal, partitions);
        self.await_probes(partitions, Duration::ZERO).await
    }

    /// As [`Waits::probe`], but only waits for probes that are stalled already.
    pub(crate) async fn silent_among(&self, partitions: &BTreeSet<PartitionId>) -> Vec<PartitionId> {
        self.await_probes(partitions, STALL).await
    }

    async fn await_probes(&self, partitions: &BTreeSet<PartitionId>, age_min: Duration) -> Vec<PartitionId> {
        let mut probes = self.outages.open_probes(partitions);
        probes.retain(|(_, probe)| probe.began.elapsed() >= age_min);
        if probes.is_empty() {
            return Vec::new();
        }
        let (pipeline_began, wait_max) = {
            let times = self.times.lock();
            (times.pipeline_began, if times.recent_waits_in_vain() == 0 { WAIT_MAX } else { HURRIED_WAIT_MAX })
        };
        let mut silent = Vec::new();
        for (partition, probe) in probes {
            let deadline = probe.began.max(pipeline_began) + wait_max;
            // A timer that is over would still take a millisecond.
            if Instant::now() < deadline {
                let _is_late = timeout_at(deadline, probe.ended.cancelled()).await;
            }
            silent.extend((!probe.ended.is_cancelled()).then_some(partition));
        }
        let mut times = self.times.lock();
        times.last_wait_ended = Instant::now();
        if !silent.is_empty() {
            // All refusals together are one wait.
            let count = times.recent_waits_in_vain().max(1);
            times.set_waits_in_vain(count);
        }
        silent
    }

    /// Awaits a call, and probes its partitions while it is stalled.
    pub(crate) async fn watch<T, E>(
        &self,
        principal: &Principal,
        partitions: &BTreeSet<PartitionId>,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let (began, mut call) = (Instant::now(), pin!(call));
        loop {
            if let Ok(result) = timeout(STALL, &mut call).await {
                let mut times = self.times.lock();
                times.last_wait_ended = Instant::now();
                if result.is_err() && began.elapsed() > 2 * STALL {
                    let count = times.recent_waits_in_vain().saturating_add(1);
                    times.set_waits_in_vain(count);
                }
                return result;
            }
            self.outages.probe(principal, partitions);
        }
    }
}
