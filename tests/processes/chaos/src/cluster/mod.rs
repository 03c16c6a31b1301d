//! A real cluster on this machine. The servers are processes of this program itself, with their files in one directory
//! and a network that the harness controls.
//!
//! - All servers end with the harness, however it ends, even if they are stopped at that time ([`die_with_parent`]).
//! - A fault announces which servers may end ([`TestCluster::expect_down`]). Any other server that ends fails the run.
//! - The kernel ties a child process to the thread that started it. So only the main thread starts processes, or a tracer
//!   that lives as long as its process.

mod access;
mod conditions;
mod disks;
mod health;
mod process;
mod server_disk;
mod server_slot;
mod verification;
mod work_directory;

use crate::error::Error;
use crate::network::{ClusterNetwork, LinkState, Zones};
use crate::random::Random;
use client::Leaders;
use daemon::identity_directory::IdentityDirectory;
use daemon::{Exit, Failure, new_authority};
use faults::Fault;
use rustix::process::Signal;
use server_disk::ServerDisk;
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};
use storaged::EngineKind;
use tokio::task::JoinSet;

pub(crate) use access::ClusterAccess;
pub(crate) use conditions::{ConditionLog, Conditions, Life};
pub(crate) use disks::reports_damage;
pub(crate) use process::{
    CHILD_VARIABLE, ProcessState, ServerProcess, TRACED_VARIABLE, describe_exit, die_with_parent,
};
pub(crate) use server_slot::{REDIS_PORT, ServerRole, ServerSlot};
pub(crate) use work_directory::{WorkDirectory, clean_up_on_panic};

/// How long servers may take to shut down.
const STOP_MAX: Duration = Duration::from_secs(20);
/// Small segments, so that the log switches and recycles several of them during a run.
const SEGMENT: &str = "4MiB";
/// Each new segment leads to a checkpoint, and power cuts should often hit one.
const SEGMENT_FOR_POWER_CUTS: &str = "1MiB";

#[derive(Clone, Debug)]
pub(crate) struct ClusterShape {
    pub(crate) viewleaders: u8,
    pub(crate) nodes: u8,
    /// Unused slots for storage nodes that join later.
    pub(crate) spares: u8,
    pub(crate) zones: u8,
    /// The round trip between zones.
    pub(crate) zone_delay: Duration,
    pub(crate) partitions: u32,
    pub(crate) replication: u8,
    /// Of each storage node, spares included. A bug in one engine can't destroy all copies if they are mixed.
    pub(crate) engines: Vec<EngineKind>,
    /// Whether the first storage node is the preferred primary.
    pub(crate) preferred_primary: bool,
    /// Whether the servers are connected by network namespaces instead of proxies.
    pub(crate) namespaces: bool,
    /// Whether all connections are encrypted.
    pub(crate) secure: bool,
    /// Whether the disks can lose power. The servers are then traced, which slows them down.
    pub(crate) power_cuts: bool,
}

/// The cluster. All processes are killed when it is dropped.
#[derive(Debug)]
pub(crate) struct TestCluster {
    pub(crate) shape: ClusterShape,
    slots: Vec<ServerSlot>,
    processes: Vec<Option<ServerProcess>>,
    disks: Vec<ServerDisk>,
    network: ClusterNetwork,
    access: ClusterAccess,
    leaders: Leaders,
    /// By slot: whether the process may end because of a fault.
    expected_down: Vec<bool>,
    /// By slot: whether a viewleader joins an existing group. One that has lost its directory returns as a new member.
    joins: Vec<bool>,
    pub(crate) conditions: ConditionLog,
    /// Watch the processes that are starting.
    starts: JoinSet<()>,
    pub(crate) root: WorkDirectory,
}

impl TestCluster {
    /// Prepares a cluster without starting any server.
    pub(crate) async fn new(shape: ClusterShape, random: &mut Random) -> Result<TestCluster, Error> {
        let root = WorkDirectory::new()?;
        let count = shape.viewleaders + shape.nodes + shape.spares;
        let network = match shape.namespaces {
            true => {
                work_directory::remember_namespaces();
                ClusterNetwork::namespaces(count, random)?
            }
            false => {
                ClusterNetwork::proxies(count, Zones { count: shape.zones, round_trip: shape.zone_delay }, random)?
            }
        };
        let viewleaders = usize::from(shape.viewleaders);
        let slot = |index: usize| {
            let (role, name) = match index.checked_sub(viewleaders) {
                None => (ServerRole::Viewleader, format!("v{}", index + 1)),
                Some(storage) => (ServerRole::Storaged, format!("s{}", storage + 1)),
            };
            ServerSlot::new(name, role, network.server(index), root.path())
        };
        let slots: Vec<ServerSlot> = (0..count.into()).map(slot).collect();
        let mut access = ClusterAccess::without_encryption(&addresses_of(&slots, ServerRole::Viewleader));
        if shape.secure {
            access.identity = IdentityDirectory::new(Some(root.path().join("identity")));
        }
        if let Some(directory) = &access.identity {
            let refused =
                |failure: Failure| Error::Machine { action: "create an authority".into(), why: failure.message };
            new_authority::create(directory, new_authority::VALID).await.map_err(refused)?;
        }
        Ok(TestCluster {
            leaders: access.leaders()?,
            access,
            processes: slots.iter().map(|_| None).collect(),
            disks: slots.iter().map(|slot| ServerDisk::new(slot, shape.power_cuts)).collect::<Result<_, _>>()?,
            expected_down: vec![false; slots.len()],
            joins: vec![false; slots.len()],
            conditions: ConditionLog::new(slots.len()),
            starts: JoinSet::new(),
            shape,
            slots,
            network,
            root,
        })
    }

    /// Starts all servers and waits until the cluster is healthy.
    pub(crate) async fn launch(&mut self) -> Result<(), Error> {
        for index in 0..self.slots.len() - usize::from(self.shape.spares) {
            self.start_at(index).await?;
        }
        self.await_healthy().await
    }

    pub(crate) fn slot(&self, index: usize) -> &ServerSlot {
        &self.slots[index]
    }

    pub(crate) fn slots(&self) -> &[ServerSlot] {
        &self.slots
    }

    pub(crate) fn leaders(&self) -> &Leaders {
        &self.leaders
    }

    /// For clients.
    pub(crate) fn access(&self) -> &ClusterAccess {
        &self.access
    }

    /// The slots with a running process, of one role or both.
    pub(crate) fn running(&self, role: Option<ServerRole>) -> Vec<usize> {
        let is = |index: &usize| role.is_none_or(|role| self.slots[*index].role == role);
        (0..self.slots.len()).filter(is).filter(|index| self.processes[*index].is_some()).collect()
    }

    /// An unused slot for a storage node.
    pub(crate) fn spare(&self) -> Option<usize> {
        (0..self.slots.len()).rev().find(|index| self.processes[*index].is_none())
    }

    /// `None` if the cluster has no zones.
    pub(crate) fn zone(&self, index: usize) -> Option<u8> {
        (self.shape.zones > 1).then(|| index as u8 % self.shape.zones)
    }

    pub(crate) fn names(&self, indices: &[usize]) -> String {
        indices.iter().map(|index| self.slots[*index].name.as_str()).collect::<Vec<_>>().join(" ")
    }

    /// The process in a slot.
    ///
    /// # Errors
    /// [`Error::Cluster`] if none is running.
    pub(crate) fn process(&mut self, index: usize) -> Result<&mut ServerProcess, Error> {
        let name = &self.slots[index].name;
        self.processes[index].as_mut().ok_or_else(|| Error::Cluster(format!("{name} is not running")))
    }

    /// Sets whether the processes in these slots may end.
    pub(crate) fn expect_down(&mut self, indices: &[usize], may_end: bool) {
        indices.iter().for_each(|index| self.expected_down[*index] = may_end);
    }

    /// Starts the process of a slot with the files that it already has.
    pub(crate) async fn start_at(&mut self, index: usize) -> Result<(), Error> {
        self.start_with(index, &[]).await
    }

    /// As [`TestCluster::start_at`], with faults that are there from the beginning.
    pub(crate) async fn start_with(&mut self, index: usize, faults: &[(Fault, i64)]) -> Result<(), Error> {
        self.inject(index, faults)?;
        self.start_logging_to(index, self.open_log(index)?.into()).await
    }

    pub(crate) fn open_log(&self, index: usize) -> Result<File, Error> {
        let path = &self.slots[index].log;
        File::options().create(true).append(true).open(path).map_err(Error::file(path))
    }

    /// As [`TestCluster::start_at`], with another log.
    pub(crate) async fn start_logging_to(&mut self, index: usize, log: Stdio) -> Result<(), Error> {
        let slot = &self.slots[index];
        // This refers to the running program even if its file has been replaced.
        let program = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
        let mut command = self.network.command(index, &program);
        command
            .args(slot.arguments())
            .args(self.role_arguments(index))
            .env(faults::CONTROL_VARIABLE, slot.control.path())
            .env(CHILD_VARIABLE, "1")
            // The user's settings are not meant for these servers.
            .env_remove("DHT_CONFIG")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C should only reach the harness, which ends the servers itself.
            .process_group(0);
        let process = match self.disk(index) {
            Some(disk) => ServerProcess::start_on(disk, command)?,
            None => ServerProcess::start(command)?,
        };
        self.conditions.set_life(index, Life::Starting { pid: process.pid });
        self.starts.spawn(self.conditions.clone().await_start(index, process.pid, slot.http));
        self.processes[index] = Some(process);
        self.expected_down[index] = false;
        self.network.open(index).await
    }

    /// Makes the viewleader in this slot join the existing group when it is started next.
    pub(crate) fn join_existing_group(&mut self, index: usize) {
        self.joins[index] = true;
    }

    fn role_arguments(&self, index: usize) -> Vec<String> {
        let leaders = self.access.viewleaders.join(",");
        let security = match &self.access.identity {
            Some(directory) => format!("--identity-dir={}", directory.path().display()),
            None => "--insecure".to_owned(),
        };
        let mut arguments = match self.slots[index].role {
            ServerRole::Viewleader => vec![
                format!("--name={}", self.slots[index].name),
                format!("--{}={leaders}", if self.joins[index] { "join" } else { "peers" }),
                format!("--expect-nodes={}", self.shape.nodes),
                format!("--partitions={}", self.shape.partitions),
                format!("--replication={}", self.shape.replication),
            ],
            ServerRole::Storaged => {
                let number = index - usize::from(self.shape.viewleaders);
                let engine = self.shape.engines.get(number).copied().unwrap_or_default();
                let mut arguments = vec![
                    format!("--leaders={leaders}"),
                    format!("--segment-size={}", if self.shape.power_cuts { SEGMENT_FOR_POWER_CUTS } else { SEGMENT }),
                    format!("--engine={engine}"),
                ];
                arguments
                    .extend((self.shape.preferred_primary && number == 0).then(|| "--preferred-primary".to_owned()));
                arguments
            }
        };
        arguments.push(security);
        arguments.extend(self.zone(index).map(|zone| format!("--zone=z{zone}")));
        arguments
    }

    /// Kills a process (SIGKILL) and waits until it is gone.
    ///
    /// # Errors
    /// [`Error::Cluster`] if the process had already ended by itself.
    pub(crate) async fn kill(&mut self, index: usize) -> Result<(), Error> {
        self.expected_down[index] = true;
        self.conditions.set_life(index, Life::Down);
        let process = self.process(index)?;
        let killed = process.signal(Signal::KILL, ProcessState::Gone).await;
        let status = process.ended();
        self.network.close(index);
        killed?;
        self.processes[index] = None;
        match status {
            Some(status) if status.signal() != Some(Signal::KILL.as_raw()) => {
                Err(self.unexpected_exit(index, status, "before the harness killed it"))
            }
            _ => Ok(()),
        }
    }

    /// Kills several processes at the same instant.
    ///
    /// # Errors
    /// As [`TestCluster::kill`]. All are gone even then.
    pub(crate) async fn kill_together(&mut self, indices: &[usize]) -> Result<(), Error> {
        indices
            .iter()
            .filter_map(|index| self.processes[*index].as_ref())
            .for_each(|process| process.send(Signal::KILL));
        let mut killed = Ok(());
        for index in indices {
            killed = killed.and(self.kill(*index).await);
        }
        killed
    }

    /// Stops a process (SIGSTOP) and waits until it stands still.
    pub(crate) async fn pause(&mut self, index: usize) -> Result<(), Error> {
        self.conditions.set_life(index, Life::Paused);
        self.process(index)?.signal(Signal::STOP, ProcessState::Stopped).await
    }

    /// Lets a stopped process continue (SIGCONT).
    pub(crate) async fn resume(&mut self, index: usize) -> Result<(), Error> {
        self.conditions.set_life(index, Life::Running);
        self.process(index)?.signal(Signal::CONT, ProcessState::Running).await
    }

    /// Asks a process to shut down (SIGTERM) and waits until it has.
    ///
    /// # Errors
    /// [`Error::NotLanded`] if it does not end; [`Error::Cluster`] if it ends with an error.
    pub(crate) async fn terminate(&mut self, index: usize) -> Result<(), Error> {
        self.terminate_accepting(index, &[Exit::Done]).await
    }

    /// As [`Cluster::terminate`], for a process that may end in any of these ways.
    pub(crate) async fn terminate_accepting(&mut self, index: usize, exits: &[Exit]) -> Result<(), Error> {
        self.expected_down[index] = true;
        self.conditions.set_life(index, Life::Down);
        let process = self.process(index)?;
        let asked = process.signal(Signal::TERM, ProcessState::Gone).await;
        let status = process.ended();
        self.network.close(index);
        asked?;
        self.processes[index] = None;
        match status {
            Some(status) if exits.iter().all(|exit| status.code() != Some(exit.code().into())) => {
                Err(self.unexpected_exit(index, status, "when it was asked to shut down"))
            }
            _ => Ok(()),
        }
    }

    /// Waits until a process exits by itself because of a fault. Returns how it ended.
    ///
    /// # Errors
    /// [`Error::NotLanded`] if it is still running after `at_most`; [`Error::Cluster`] if it crashed.
    pub(crate) async fn await_end(&mut self, index: usize, at_most: Duration) -> Result<String, Error> {
        let process = self.process(index)?;
        let ended = tokio::time::timeout(at_most, process.wait_for_end()).await;
        let status = process.ended();
        if ended.is_err() {
            let name = &self.slots[index].name;
            return Err(Error::NotLanded(format!("{name} is still running after {} s", at_most.as_secs())));
        }
        self.conditions.set_life(index, Life::Down);
        self.network.close(index);
        self.processes[index] = None;
        match status {
            Some(status) if is_crash(status) => Err(self.unexpected_exit(index, status, "by itself")),
            Some(status) => Ok(describe_exit(status)),
            None => Ok("ended".to_owned()),
        }
    }

    /// Waits for a process that has to exit with this code.
    ///
    /// # Errors
    /// [`Error::Cluster`] if it ends in another way, or is still running after `at_most`.
    pub(crate) async fn await_exit(
        &mut self,
        index: usize,
        exit: Exit,
        at_most: Duration,
        when: &str,
    ) -> Result<(), Error> {
        self.expected_down[index] = true;
        let process = self.process(index)?;
        let _still_running = tokio::time::timeout(at_most, process.wait_for_end()).await;
        let Some(status) = process.ended() else {
            return Err(Error::Cluster(format!("{} keeps running {when}", self.slots[index].name)));
        };
        self.conditions.set_life(index, Life::Down);
        self.network.close(index);
        self.processes[index] = None;
        match status.code() == Some(exit.code().into()) {
            true => Ok(()),
            false => Err(self.unexpected_exit(index, status, when)),
        }
    }

    /// The error for a process that should not have ended like this, with the last line of its log.
    fn unexpected_exit(&self, index: usize, status: ExitStatus, when: &str) -> Error {
        let slot = &self.slots[index];
        Error::Cluster(format!(
            "{} {} {when}: {}",
            slot.name,
            describe_exit(status),
            work_directory::last_line(&slot.log)
        ))
    }

    pub(crate) fn network(&self) -> &ClusterNetwork {
        &self.network
    }

    /// Changes the state of these links, given as (from, to) slots.
    pub(crate) fn set_links(&self, links: &[(usize, usize)], state: LinkState) -> Result<(), Error> {
        self.network.set(links, state)?;
        self.conditions.set_links(links, state);
        Ok(())
    }

    /// Opens all links and removes the faults of all disks and clocks.
    pub(crate) fn clear_faults(&self) -> Result<(), Error> {
        let indices = 0..self.slots.len();
        let links: Vec<_> = indices.clone().flat_map(|from| indices.clone().map(move |to| (from, to))).collect();
        self.set_links(&links, LinkState::Open)?;
        (0..self.slots.len()).try_for_each(|index| self.inject(index, &[]))
    }

    /// After a fault that failed half-way: continues stopped processes and starts those that are missing.
    pub(crate) async fn restore_servers(&mut self) -> Result<(), Error> {
        self.clear_faults()?;
        for index in 0..self.slots.len() {
            let state = self.processes[index].as_ref().map(ServerProcess::state);
            match state {
                Some(ProcessState::Stopped) => self.resume(index).await?,
                Some(ProcessState::Gone) if self.expected_down[index] => self.start_at(index).await?,
                // A spare slot that was never used needs no process.
                None if self.expected_down[index] && self.slots[index].data_dir.exists() => {
                    self.start_at(index).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Injects these faults into the server of a slot, and no others.
    pub(crate) fn inject(&self, index: usize, faults: &[(Fault, i64)]) -> Result<(), Error> {
        self.conditions.set_faults(index, faults);
        let control = &self.slots[index].control;
        control.set(faults).map_err(Error::file(control.path()))
    }

    /// Checks that no process has ended unexpectedly.
    ///
    /// # Errors
    /// [`Error::Cluster`] if one has.
    pub(crate) fn check_processes(&self) -> Result<(), Error> {
        let ended = |index: usize| self.processes[index].as_ref()?.ended().filter(|_| !self.expected_down[index]);
        match (0..self.slots.len()).find_map(|index| Some((index, ended(index)?))) {
            Some((index, status)) => Err(self.unexpected_exit(index, status, "without a fault")),
            None => Ok(()),
        }
    }

    /// Kills all processes and waits until they are gone.
    pub(crate) async fn kill_all(&mut self) {
        for index in self.running(None) {
            // Fails only if the process has already ended.
            let _gone = self.kill(index).await;
        }
    }

    /// Shuts down all servers and kills those that do not end in time.
    ///
    /// # Errors
    /// [`Error::Cluster`] if one did not end in time or ended with an error. No process is left then either.
    pub(crate) async fn stop(&mut self) -> Result<(), Error> {
        let began = Instant::now();
        let mut stopped = Ok(());
        for index in self.running(None) {
            self.expected_down[index] = true;
            if let Ok(process) = self.process(index) {
                // Stopped processes cannot shut down. Those that do not end are killed below.
                let _gone = process.signal(Signal::CONT, ProcessState::Running).await;
                process.send(Signal::TERM);
            }
        }
        for index in self.running(None) {
            let left = STOP_MAX.saturating_sub(began.elapsed());
            let Ok(process) = self.process(index) else { continue };
            let ended = tokio::time::timeout(left, process.wait_for_end()).await;
            let status = process.ended();
            let name = &self.slots[index].name;
            let found = match (ended, status) {
                (Err(_), _) => Err(Error::Cluster(format!(
                    "{name} is still running {} s after it was asked to shut down",
                    STOP_MAX.as_secs()
                ))),
                (Ok(()), Some(status)) if !status.success() => {
                    Err(self.unexpected_exit(index, status, "when it was asked to shut down"))
                }
                (Ok(()), _) => Ok(()),
            };
            // Fails if the process has ended, which is the normal case.
            let _gone = self.kill(index).await;
            stopped = stopped.and(found);
        }
        stopped
    }
}

/// A panic or an unexpected signal, as opposed to an exit that the server chose.
fn is_crash(status: ExitStatus) -> bool {
    status.signal().is_some() || status.code() == Some(Exit::Bug.code().into())
}

fn addresses_of(slots: &[ServerSlot], role: ServerRole) -> Vec<String> {
    slots.iter().filter(|slot| slot.role == role).map(ServerSlot::address).collect()
}
