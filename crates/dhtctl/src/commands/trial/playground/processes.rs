//! The playground's processes: starts, watches, restarts and stops them.

use super::additions::Addition;
use super::cluster_file::{self, ClusterFile, Process, Role};
use super::flags::PlaygroundFlags;
use crate::terminal::output;
use daemon::Failure;
use daemon::identity_directory::IdentityDirectory;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};
use storaged::EngineKind;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;

/// How long processes may take to end before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A process that ran for less than this is restarted only after a pause.
const SHORT_RUN: Duration = Duration::from_secs(1);
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How much of a log is read to find its last line.
const LOG_TAIL_BYTES: u64 = 4096;

#[derive(Clone, Debug)]
pub(super) struct Ended {
    pub(super) name: String,
    pub(super) pid: u32,
    status: Option<ExitStatus>,
    ran_for: Duration,
}

/// A running process. It was started with --exit-with-parent, so it ends when the pipe is closed.
struct Running {
    pipe: ChildStdin,
    kill: mpsc::Sender<()>,
}

pub(super) struct Processes {
    cluster: ClusterFile,
    directory: PathBuf,
    /// Where the certificates are, if the cluster is encrypted.
    identity: Option<IdentityDirectory>,
    peers: String,
    expect_nodes: u16,
    memory_bytes: Option<u64>,
    engines: Vec<EngineKind>,
    prefers_first_node: bool,
    /// For the etcd fronts and the backup. A cluster from an earlier start may have users.
    token: Option<OsString>,
    running: BTreeMap<String, Running>,
    ends: (mpsc::UnboundedSender<Ended>, mpsc::UnboundedReceiver<Ended>),
}

impl Processes {
    /// Starts all processes and writes `cluster.json`.
    pub(super) fn start(
        cluster: ClusterFile,
        flags: &PlaygroundFlags,
        directory: &Path,
        identity: Option<IdentityDirectory>,
    ) -> Result<Processes, Failure> {
        let mut processes = Processes {
            peers: cluster.leaders().join(","),
            expect_nodes: flags.storage,
            memory_bytes: flags.memory,
            engines: flags.engine.clone(),
            prefers_first_node: flags.preferred_primary,
            token: std::env::var_os("DHT_TOKEN").filter(|_| directory.join(cluster_file::NAME).exists()),
            directory: directory.to_owned(),
            identity,
            running: BTreeMap::new(),
            ends: mpsc::unbounded_channel(),
            cluster,
        };
        for index in 0..processes.cluster.processes.len() {
            processes.spawn(index)?;
        }
        processes.cluster.write(directory)?;
        Ok(processes)
    }

    pub(super) fn token(&self) -> Option<client::Token> {
        client::Token::parse(self.token.as_ref()?.to_str()?).ok()
    }

    pub(super) fn cluster(&self) -> &ClusterFile {
        &self.cluster
    }

    pub(super) fn identity(&self) -> Option<&IdentityDirectory> {
        self.identity.as_ref()
    }

    /// Waits until a process ends.
    pub(super) async fn next_end(&mut self) -> Ended {
        // The channel never closes, because `self` has a sender.
        let ended = match self.ends.1.recv().await {
            Some(ended) => ended,
            None => std::future::pending().await,
        };
        self.running.remove(&ended.name);
        ended
    }

    pub(super) fn all_ended(&self) -> bool {
        self.running.is_empty()
    }

    /// Restarts a process with the same ports and data.
    pub(super) async fn restart(&mut self, ended: &Ended) -> Result<Process, Failure> {
        if ended.ran_for < SHORT_RUN {
            tokio::time::sleep(RESTART_PAUSE).await;
        }
        let found = self.cluster.processes.iter().position(|process| process.name == ended.name);
        let index = found.ok_or_else(|| Failure::bug(format!("{} is not in the cluster", ended.name)))?;
        self.spawn(index)?;
        self.cluster.write(&self.directory)?;
        Ok(self.cluster.processes[index].clone())
    }

    /// Starts a storage node for `add_server`.
    pub(super) fn add(&mut self, addition: Addition) -> Result<(), Failure> {
        let index = addition.enter(&mut self.cluster, &self.directory)?;
        self.spawn(index)?;
        self.cluster.write(&self.directory)
    }

    /// Forgets an added node that the cluster has sent away, so that it is not started again. Returns whether this is one.
    pub(super) fn forget_if_removed(&mut self, ended: &Ended) -> Result<bool, Failure> {
        let is_refused = ended.status.and_then(|status| status.code()) == Some(daemon::Exit::Denied.code().into());
        let found = self.cluster.processes.iter().position(|process| process.name == ended.name && process.added);
        let Some(index) = found.filter(|_| is_refused) else { return Ok(false) };
        self.cluster.processes.remove(index);
        self.cluster.write(&self.directory).map(|()| true)
    }

    /// For people: how a process has ended.
    pub(super) fn describe_end(&self, ended: &Ended) -> String {
        match ended.status {
            None => "ended for an unknown reason".to_owned(),
            Some(status) => match (status.signal(), status.code()) {
                (Some(signal), _) => format!("was killed by signal {signal}"),
                (None, Some(0)) => "ended".to_owned(),
                (None, code) => {
                    let code = code.map_or("an unknown code".to_owned(), |code| format!("code {code}"));
                    format!("ended with {code}: {}", self.last_log_line(&ended.name))
                }
            },
        }
    }

    pub(super) fn ended_early(&self, ended: &Ended) -> Failure {
        Failure::unavailable(format!("{} {} before the cluster was ready", ended.name, self.describe_end(ended)))
    }

    /// Ends all processes by closing their pipes, and kills those that take too long.
    pub(super) async fn stop(mut self) {
        let mut kills = Vec::new();
        for (name, running) in std::mem::take(&mut self.running) {
            drop(running.pipe);
            kills.push((name, running.kill));
        }
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        while !kills.is_empty() {
            match tokio::time::timeout_at(deadline, self.ends.1.recv()).await {
                Ok(Some(ended)) => kills.retain(|(name, _)| *name != ended.name),
                _ => break,
            }
        }
        for (name, kill) in &kills {
            output::note(&format!("{name} did not end within {} s and was killed", STOP_TIMEOUT.as_secs()));
            // Fails if the process has just ended.
            let _ended = kill.send(()).await;
        }
        while !kills.is_empty() {
            match self.ends.1.recv().await {
                Some(ended) => kills.retain(|(name, _)| *name != ended.name),
                None => break,
            }
        }
    }

    fn spawn(&mut self, index: usize) -> Result<(), Failure> {
        let process = &self.cluster.processes[index];
        let cannot = |error: std::io::Error| {
            Failure::unavailable(format!("can't start {}: {error}; check the limits of your account", process.name))
        };
        let log = self.log(&process.name);
        let log =
            OpenOptions::new().create(true).append(true).open(&log).map_err(|error| {
                Failure::unavailable(format!("can't write {}: {error}; check the disk", log.display()))
            })?;
        let mut command = Command::new(std::env::current_exe().map_err(cannot)?);
        command
            .arg(process.role.program())
            .args(self.arguments(process))
            // A settings file is meant for a single process, and certificates for another cluster.
            .env_remove("DHT_CONFIG")
            .env_remove("DHT_IDENTITY_DIR")
            .env_remove("DHT_TOKEN")
            .env_remove("DHT_TOKEN_FILE")
            .envs(self.token.iter().filter(|_| process.role == Role::Etcd).map(|token| ("DHT_TOKEN", token)))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::from(log))
            // Otherwise Ctrl-C would also end the processes, before the playground stops them.
            .process_group(0);
        let mut child = command.spawn().map_err(cannot)?;
        let (Some(pid), Some(pipe)) = (child.id(), child.stdin.take()) else {
            return Err(Failure::bug(format!("{} has no pid or no pipe", process.name)));
        };
        let (kill, killed) = mpsc::channel(1);
        tokio::spawn(watch(child, process.name.clone(), pid, killed, self.ends.0.clone()));
        self.running.insert(process.name.clone(), Running { pipe, kill });
        self.cluster.processes[index].pid = pid;
        Ok(())
    }

    fn arguments(&self, process: &Process) -> Vec<String> {
        let mut arguments = vec!["--exit-with-parent".to_owned(), format!("--advertise={}", process.grpc)];
        if !process.serves_only_tenants() {
            arguments.push(format!("--listen={}", process.grpc));
        }
        if process.role != Role::Etcd {
            arguments
                .extend([format!("--data-dir={}", process.data_dir.display()), format!("--http={}", process.http)]);
        }
        if let Some(identity) = &self.identity {
            arguments.push(format!("--identity-dir={}", identity.path().display()));
        }
        match process.role {
            Role::Viewleader => arguments.extend([
                format!("--name={}", process.name),
                format!("--peers={}", self.peers),
                format!("--expect-nodes={}", self.expect_nodes),
            ]),
            Role::Etcd => {
                arguments.push(format!("--leaders={}", self.peers));
                arguments.extend((!process.serves_only_tenants()).then(|| "--namespace=default".to_owned()));
                arguments.extend(self.cluster.of(Role::Etcd).map(|front| format!("--advertise={}", front.grpc)));
                arguments.extend(process.metrics.iter().map(|address| format!("--metrics={address}")));
                arguments.extend(process.tenants.iter().map(|address| format!("--tenants={address}")));
                let for_tenants = [process].into_iter().chain(self.cluster.of(Role::Etcd)).flat_map(|it| &it.tenants);
                arguments.extend(for_tenants.map(|address| format!("--advertise-tenants={address}")));
            }
            Role::Storaged => {
                arguments.push(format!("--leaders={}", self.peers));
                if let Some(address) = &process.redis {
                    // People try things out here, and client libraries test themselves: both want to begin anew.
                    arguments.extend([format!("--redis={address}"), "--redis-flushall".to_owned()]);
                }
                arguments.extend(self.memory_bytes.map(|bytes| format!("--memory={bytes}")));
                let before = self.cluster.of(Role::Storaged).take_while(|other| other.name != process.name).count();
                arguments.extend(self.engines.iter().cycle().nth(before).map(|engine| format!("--engine={engine}")));
                arguments.extend((self.prefers_first_node && before == 0).then(|| "--preferred-primary".to_owned()));
            }
        }
        arguments
    }

    fn log(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.log"))
    }

    /// A process that fails writes the reason into the last line of its log.
    fn last_log_line(&self, name: &str) -> String {
        let path = self.log(name);
        match last_line(&path) {
            Ok(line) if !line.is_empty() => line,
            _ => format!("see {}", path.display()),
        }
    }
}

/// Waits until a process ends, or kills it on request.
async fn watch(
    mut child: Child,
    name: String,
    pid: u32,
    mut killed: mpsc::Receiver<()>,
    ends: mpsc::UnboundedSender<Ended>,
) {
    let started = Instant::now();
    let status = tokio::select! {
        status = child.wait() => status,
        Some(()) = killed.recv() => {
            // Fails if the process has just ended.
            let _ended = child.start_kill();
            child.wait().await
        }
    };
    let ended = Ended { name, pid, status: status.ok(), ran_for: started.elapsed() };
    // Fails if the playground is ending.
    let _gone = ends.send(ended);
}

fn last_line(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).lines().last().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an error message that quotes the wrong part of a long log.
    #[test]
    fn the_last_line_of_a_log_is_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("v1.log");
        std::fs::write(&path, format!("{}\nwhy it ended\n", "x".repeat(100_000))).unwrap();
        assert_eq!(last_line(&path).unwrap(), "why it ended");
        std::fs::write(&path, "").unwrap();
        assert_eq!(last_line(&path).unwrap(), "");
    }
}
