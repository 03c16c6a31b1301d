//! Injects the faults of a run, one after the other.

use super::clients::{LoadClients, watch};
use super::plan::{DRAWS_SCHEDULE, PATIENT_TIMEOUT, RunPlan};
use crate::cluster::TestCluster;
use crate::error::Error;
use crate::fault_schedule::{FaultSchedule, PlannedFault};
use crate::nemesis::FaultContext;
use crate::random::Random;
use crate::recovery_probe::RecoveryProbe;
use crate::workload::{SharedLoad, WORKLOADS};
use check::report::FaultSpan;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// How long a run continues after its last fault if it has no fixed duration. It includes a whole second to measure the load in.
const QUIET_AT_END: Duration = Duration::from_secs(2);

/// The injected faults and their consequences.
#[derive(Debug, Default)]
pub(super) struct InjectedFaults {
    pub(super) spans: Vec<FaultSpan>,
    /// The times from the start of a fault to full recovery, relative to the start of the load.
    pub(super) disturbed: Vec<(Duration, Duration)>,
    /// For each fault without an effect, the explanation.
    pub(super) missed: Vec<String>,
    /// How the cluster failed: a server ended by itself, or the cluster did not recover.
    pub(super) failure: Option<String>,
    /// Why this machine could not continue the run. What the clients saw until then is still checked.
    pub(super) refused: Option<Error>,
    /// Faults for which there was not enough time.
    pub(super) left_out: Vec<&'static str>,
}

impl InjectedFaults {
    /// Whether the run had to stop early.
    pub(super) fn is_broken_off(&self) -> bool {
        self.failure.is_some() || self.refused.is_some()
    }
}

impl RunPlan<'_> {
    /// Injects faults until the time is up or all rounds are complete.
    pub(super) async fn inject(
        &self,
        cluster: Option<&mut TestCluster>,
        clients: &LoadClients,
        probe: &RecoveryProbe,
    ) -> InjectedFaults {
        let mut injected = InjectedFaults::default();
        let ends = self.flags.duration().map(|duration| clients.load.began + duration);
        if let Some(cluster) = cluster {
            let schedule = FaultSchedule::new(self.kinds.clone(), Random::part(self.seed, DRAWS_SCHEDULE));
            let count = self.flags.rounds.map_or(usize::MAX, |rounds| rounds as usize * self.kinds.len());
            let mut came = Vec::new();
            for planned in schedule.take(count) {
                let planned = if self.flags.rapid { planned.rapid() } else { planned };
                if ends.is_some_and(|ends| Instant::now() + planned.quiet + planned.hold > ends) {
                    break;
                }
                clients.sleep(planned.quiet, self.display).await;
                came.push(planned.kind);
                let one = self.one(cluster, planned, clients, probe, &mut injected);
                if let Err(error) = watch(&clients.load, self.display, one).await {
                    injected.refused = Some(error);
                }
                if injected.is_broken_off() {
                    return injected;
                }
            }
            let left_out = self.kinds.iter().filter(|kind| !came.contains(kind));
            injected.left_out = left_out.map(|kind| kind.name()).collect();
        }
        let rest = ends.map_or(QUIET_AT_END, |ends| ends.saturating_duration_since(Instant::now()));
        // The pauses between rapid faults are too short to measure the load in.
        let rest = if self.flags.rapid { rest.max(QUIET_AT_END) } else { rest };
        clients.sleep(rest, self.display).await;
        injected
    }

    async fn one(
        &self,
        cluster: &mut TestCluster,
        planned: PlannedFault,
        clients: &LoadClients,
        probe: &RecoveryProbe,
        injected: &mut InjectedFaults,
    ) -> Result<(), Error> {
        let random = Random::new(planned.seed);
        let (kind, hold, display) = (planned.kind, planned.hold, self.display);
        let load = &*clients.load;
        let mut context = FaultContext { cluster, random, hold, display, load, kind, began: None, ended: None };
        let outcome = kind.run(&mut context).await;
        let FaultContext { cluster, began, ended, .. } = context;
        if began.is_none() {
            load.meter.fault_begins();
        }
        load.meter.fault_ends();
        let (target, began) = began.unwrap_or_else(|| ("nothing".to_owned(), Instant::now()));
        let ended = ended.unwrap_or_else(Instant::now);
        let landed = match outcome {
            Ok(landed) => Some(landed),
            Err(Error::NotLanded(why)) => {
                injected.missed.push(format!("{} of {target}: {why}", kind.name()));
                cluster.restore_servers().await?;
                None
            }
            // A cluster that keeps refusing an operation has failed to recover, too.
            Err(error @ (Error::Cluster(_) | Error::Client(_))) => {
                injected.failure = Some(format!("{} of {target}: {error}", kind.name()));
                None
            }
            Err(error) => return Err(error),
        };
        if injected.failure.is_none()
            && let Err(error) = cluster.await_healthy().await
        {
            injected.failure = Some(format!("after {} of {target}: {error}", kind.name()));
        }
        let whole = Instant::now();
        let recovery = match injected.failure {
            None => {
                probe.round_after(whole, PATIENT_TIMEOUT).await;
                probe.recovery(began, whole)
            }
            Some(_) => None,
        };
        if injected.failure.is_none() && recovery.is_none() {
            let (kind, waited) = (kind.name(), PATIENT_TIMEOUT.as_secs());
            injected.failure = Some(format!(
                "after {kind} of {target}: the cluster reports itself healthy, but a partition has not accepted writes for {waited} s"
            ));
        }
        if injected.failure.is_none()
            && let Some(idle) = self.idle(load).await
        {
            let (kind, waited) = (kind.name(), PATIENT_TIMEOUT.as_secs());
            injected.failure = Some(format!(
                "after {kind} of {target}: the cluster is healthy, but no operation of {idle} has succeeded for {waited} s"
            ));
        }
        let since = |at: Instant| at.saturating_duration_since(clients.load.began);
        injected.disturbed.push((since(began), since(Instant::now())));
        let back = match (recovery, &injected.failure) {
            (Some(recovery), _) => format!("recovered after {} ms", recovery.as_millis()),
            (None, failure) => failure.clone().unwrap_or_default(),
        };
        let what = landed.as_deref().unwrap_or("NO EFFECT");
        display.fault_is_over(&format!("{:<19}{target:<28}  {what}; {back}", kind.name()), recovery);
        injected.spans.push(FaultSpan {
            kind: kind.name().to_owned(),
            target,
            began_ms: since(began).as_millis() as u64,
            ended_ms: since(ended).as_millis() as u64,
            landed,
            recovery_ms: recovery.map(|recovery| recovery.as_millis() as u64),
            // Filled in at the end, because some operations may not have been answered yet.
            operations: BTreeMap::new(),
        });
        Ok(())
    }

    /// Waits until each workload has completed an operation. Returns the name of a workload that cannot.
    async fn idle(&self, load: &SharedLoad) -> Option<&'static str> {
        let (before, began) = (load.meter.done(), Instant::now());
        loop {
            let now = load.meter.done();
            let idle = self.workloads.iter().zip(before.iter().zip(now)).find(|(_, (before, now))| *before == now);
            let (which, _) = idle?;
            if began.elapsed() > PATIENT_TIMEOUT {
                return Some(WORKLOADS[*which].0);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds the operations that overlapped with each fault. Call this when all operations have ended.
    pub(super) fn add_operations(&self, injected: &mut InjectedFaults, load: &SharedLoad) {
        for (span, during) in injected.spans.iter_mut().zip(load.meter.during_faults()) {
            let names = self.workloads.iter().map(|which| WORKLOADS[*which].0.to_owned());
            span.operations = names.zip(during).collect();
        }
    }
}
