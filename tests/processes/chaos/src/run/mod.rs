//! A complete run: start the cluster and the clients, inject faults, wait for recovery, read everything back, and judge
//! the result.

mod clients;
mod inject_faults;
mod plan;
mod verdict;

use crate::cli::RunFlags;
use crate::cluster::{ClusterAccess, ClusterShape, TestCluster};
use crate::error::Error;
use crate::nemesis::FaultKind;
use crate::progress_display::ProgressDisplay;
use crate::random::Random;
use crate::recovery_probe::RecoveryProbe;
use crate::report_files;
use crate::waits::{self, Observer};
use crate::workload::{WORKLOADS, Workload};
use check::report::{Report, Verdict};
use client::{Client, Options};
use clients::LoadClients;
use daemon::{Exit, Failure};
use plan::{DRAWS_ENGINES, DRAWS_NETWORK, DRAWS_PRIMARIES, DRAWS_SECURITY, PATIENT_TIMEOUT, RunPlan};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use storaged::EngineKind;
use tokio::signal::unix::{SignalKind, signal};

const REPLICATION: u8 = 3;
const SPARES: u8 = 1;

/// Carries out a run and writes the report.
///
/// # Errors
/// [`Failure`] if the run is not possible or was interrupted.
pub(crate) async fn run(flags: &RunFlags) -> Result<Exit, Failure> {
    let seed = match flags.seed {
        Some(seed) => seed,
        None => getrandom::u32()
            .map_err(|error| Failure::unavailable(format!("the system has no random numbers: {error}")))?
            .into(),
    };
    let secure = flags.secure(Random::part(seed, DRAWS_SECURITY).percent(50));
    let kinds = flags.kinds(secure).map_err(Failure::usage)?;
    let workloads = flags.chosen_workloads().map_err(Failure::usage)?;
    if !flags.attach.is_empty() && !kinds.is_empty() {
        return Err(Failure::usage("cannot inject faults into a running cluster; use --attach with --faults none"));
    }
    let mut stop = pin!(stop_requested());
    // The first poll installs the signal handlers. From now on, Ctrl-C cleans up.
    if let Ok(asked) = tokio::time::timeout(Duration::ZERO, &mut stop).await {
        return Err(asked);
    }
    let index = report_files::ReportDirectory::prepare(&flags.report)?;
    let shape = shape(flags, seed, secure, &kinds);
    let mut cluster = match flags.attach.is_empty() {
        true => Some(TestCluster::new(shape, &mut Random::part(seed, DRAWS_NETWORK)).await?),
        false => None,
    };
    let display = ProgressDisplay::new(flags.live, Instant::now());
    let began = SystemTime::now();
    let prefix = format!("chaos-{seed:x}-{}/", humantime::format_rfc3339_seconds(began));
    let plan = RunPlan { flags, seed, began, prefix: &prefix, kinds, workloads, display: &display };
    let mut outcome = tokio::select! {
        outcome = plan.drive(&mut cluster) => outcome.map_err(Failure::from),
        asked = &mut stop => Err(asked),
    };
    display.close();
    let mut held = matches!(&outcome, Ok(report) if report.verdict == Verdict::Held);
    if let Some(mut cluster) = cluster {
        match &mut outcome {
            Ok(report) => {
                if let (Err(error), true) = (cluster.stop().await, held) {
                    (report.verdict, report.sentence) = (Verdict::Violated, error.to_string());
                    held = false;
                }
            }
            Err(_) => cluster.kill_all().await,
        }
        if !held && !was_interrupted(&outcome) {
            eprint(&format!("data and logs have been kept in {}", cluster.root.keep().display()));
        }
    }
    if !flags.attach.is_empty()
        && let Err(error) = clients::delete_all(&flags.attach, &prefix).await
    {
        eprint(&format!("could not delete the keys with the prefix {prefix}: {error}"));
    }
    let report = outcome?;
    crate::progress_display::print(&summary(&report))?;
    match index.write(&report) {
        Ok(path) => crate::progress_display::print(&format!("report: {}\n", path.display()))?,
        // A failure of the cluster is more important than a report that cannot be written.
        Err(error) if !held => eprint(&error.to_string()),
        Err(error) => return Err(error.into()),
    }
    Ok(exit_code(report.verdict))
}

fn shape(flags: &RunFlags, seed: u64, secure: bool, kinds: &[FaultKind]) -> ClusterShape {
    let mut random = Random::part(seed, DRAWS_ENGINES);
    let engine = |number: u8| match flags.engine.iter().cycle().nth(number.into()) {
        Some(chosen) => *chosen,
        None => EngineKind::ALL[random.below(EngineKind::ALL.len())],
    };
    ClusterShape {
        engines: (0..flags.nodes + SPARES).map(engine).collect(),
        viewleaders: flags.viewleaders,
        nodes: flags.nodes,
        spares: SPARES,
        zones: flags.zones,
        zone_delay: Duration::from_millis(flags.zone_delay.into()),
        partitions: flags.partitions,
        replication: REPLICATION,
        preferred_primary: flags.preferred_primary.unwrap_or_else(|| Random::part(seed, DRAWS_PRIMARIES).below(3) == 0),
        namespaces: flags.netns,
        secure,
        power_cuts: kinds.iter().any(|kind| kind.cuts_power()),
    }
}

fn exit_code(verdict: Verdict) -> Exit {
    match verdict {
        Verdict::Held => Exit::Done,
        Verdict::Violated => Exit::NotFound,
        Verdict::Undecided => Exit::Unknown,
        Verdict::FaultsDidNotLand | Verdict::LoadTooLow => Exit::Unavailable,
    }
}

/// Resolves on Ctrl-C, on SIGTERM, or when the terminal is closed.
async fn stop_requested() -> Failure {
    let cannot = |error: std::io::Error| Failure::unavailable(format!("cannot install signal handlers: {error}"));
    let mut hangup = match signal(SignalKind::hangup()) {
        Ok(hangup) => hangup,
        Err(error) => return cannot(error),
    };
    tokio::select! {
        asked = daemon::shutdown::requested(false) => match asked {
            Ok(_reason) => interrupted(),
            Err(error) => cannot(error),
        },
        _ = hangup.recv() => interrupted(),
    }
}

fn interrupted() -> Failure {
    Failure::new(Exit::Unknown, INTERRUPTED)
}

const INTERRUPTED: &str = "interrupted; there is no result";

fn was_interrupted(outcome: &Result<Report, Failure>) -> bool {
    matches!(outcome, Err(failure) if failure.message == INTERRUPTED)
}

/// Prints a line on stderr. It does not matter whether anybody reads it.
fn eprint(text: &str) {
    use std::io::Write;
    let _unread = writeln!(std::io::stderr(), "{text}");
}

impl RunPlan<'_> {
    async fn drive(&self, cluster: &mut Option<TestCluster>) -> Result<Report, Error> {
        let access = match cluster {
            Some(cluster) => {
                cluster.launch().await?;
                let (nodes, viewleaders) = (self.flags.nodes, self.flags.viewleaders);
                let engines: Vec<&str> = cluster.shape.engines.iter().map(|engine| engine.name()).collect();
                let connections = if cluster.shape.secure { "encrypted" } else { "plain" };
                let preferred = if cluster.shape.preferred_primary { "one preferred primary; " } else { "" };
                self.display.say(&format!(
                    "{nodes} storage nodes and {viewleaders} viewleaders are ready; {connections} connections; engines {}; \
                     {preferred}seed {}",
                    engines.join(" "),
                    self.seed
                ));
                cluster.access().clone()
            }
            None => ClusterAccess::without_encryption(&self.flags.attach),
        };
        let workloads: Vec<(usize, Arc<dyn Workload>)> =
            self.workloads.iter().map(|which| (*which, WORKLOADS[*which].2(self.prefix))).collect();
        let leaders = access.leaders()?;
        let patient = Client::connect_through(leaders.clone(), Options { timeout: PATIENT_TIMEOUT }).await?;
        let status = patient.status().await?;
        let directory = cluster.as_ref().map_or_else(std::env::temp_dir, |cluster| cluster.root.path().to_owned());
        let clients =
            LoadClients::start(&access, &directory, &workloads, self.flags.clients, self.seed, self.display).await?;
        let probe = RecoveryProbe::start(patient.clone(), self.prefix);
        let observer = Observer::start(&patient, &leaders, cluster.as_ref(), self.prefix)?;
        let mut injected = self.inject(cluster.as_mut(), &clients, &probe).await;
        // After this point clients only finish open operations, so throughput no longer counts.
        let load_ended = clients.load.began.elapsed();
        let mut can_be_read = !injected.is_broken_off();
        if let (Some(failure), Some(cluster)) = (&mut injected.failure, cluster.as_mut()) {
            // Open operations can only finish when the servers hit by the last fault are back.
            self.display.say("stopping early; waiting for the cluster to recover");
            let whole = async {
                cluster.restore_servers().await?;
                cluster.await_healthy().await
            };
            match whole.await {
                Ok(()) => can_be_read = injected.refused.is_none(),
                Err(error) => failure.push_str(&format!("; {error}")),
            }
        }
        let load = clients.stop().await;
        self.add_operations(&mut injected, &load);
        let of_workloads = load.long_waits().clone();
        let waits = observer.finish(of_workloads, load.began).await;
        let mut failure = injected.failure.clone();
        drop(probe);
        if can_be_read {
            self.display.say("the load has ended; reading the final state");
            if let Err(error) = self.read_back(cluster.as_ref(), &workloads, &patient).await {
                failure = Some(failure.map_or_else(|| error.to_string(), |failure| format!("{failure}; {error}")));
            }
        }
        // The harness doesn't know what happens to a cluster that it has not started.
        if cluster.is_some() && injected.refused.is_none() {
            failure = failure.or_else(|| waits::failure(&waits, Duration::from_secs(self.flags.unexplained_max)));
        }
        let judged = verdict::workloads(&workloads, self.display).await;
        let floor = verdict::floor(&load.meter.seconds(), &injected, load_ended, self.flags.floor);
        let (verdict, sentence) = verdict::verdict(&judged, &injected, failure, floor);
        // A proven violation is reported even if this machine could not continue the run.
        if let Some(refused) = injected.refused.filter(|_| verdict != Verdict::Violated) {
            return Err(refused);
        }
        Ok(Report {
            verdict,
            sentence,
            seed: self.seed,
            command: self.flags.command(self.seed),
            began: humantime::format_rfc3339_seconds(self.began).to_string(),
            seconds: load_ended.as_secs(),
            nodes: status.nodes.len() as u32,
            viewleaders: status.members.len() as u32,
            faults: injected.spans,
            waits,
            timeline: report_files::timeline(&load.meter.seconds()),
            workloads: judged,
        })
    }

    async fn read_back(
        &self,
        cluster: Option<&TestCluster>,
        workloads: &[(usize, Arc<dyn Workload>)],
        patient: &Client,
    ) -> Result<(), Error> {
        if let Some(cluster) = cluster {
            cluster.await_healthy().await?;
            if cluster.shape.power_cuts {
                cluster.verify_sound_disks().await?;
                self.display
                    .say(&format!("the logs have been trimmed up to the segments {:?}", cluster.oldest_segments()));
            }
        }
        for (_, workload) in workloads {
            workload.read_back(patient).await?;
        }
        cluster.map_or(Ok(()), |cluster| cluster.check_processes().and_then(|()| cluster.check_no_damage()))
    }
}

/// The result of a run in a few lines.
fn summary(report: &Report) -> String {
    let mut lines = vec![String::new()];
    for workload in &report.workloads {
        let name = &workload.name;
        lines.push(format!(
            "  {name:<12}{:<10}{:>9} operations  {}",
            word(workload.verdict),
            workload.operations,
            workload.sentence
        ));
    }
    let table = check::report::table(report);
    if !table.is_empty() {
        lines.extend([String::new(), table]);
    }
    let mut recoveries: Vec<u64> = report.faults.iter().filter_map(|fault| fault.recovery_ms).collect();
    recoveries.sort_unstable();
    if let (Some(worst), Some(median)) = (recoveries.last(), recoveries.get(recoveries.len() / 2)) {
        let faults = verdict::counted(report.faults.len(), "fault");
        lines.push(format!("  {faults}; recovery time {median} ms (median), {worst} ms (worst)"));
    }
    lines.extend([String::new(), check::report::wait_list(&report.waits)]);
    lines.push(format!("{}: {}", word(report.verdict), report.sentence));
    lines.push(format!("repeat with: {}\n", report.command));
    lines.join("\n")
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Held => "held",
        Verdict::Violated => "VIOLATED",
        Verdict::Undecided => "UNDECIDED",
        Verdict::FaultsDidNotLand => "NO FAULT",
        Verdict::LoadTooLow => "LOW LOAD",
    }
}
