//! A cluster of real processes, started by `dhtctl playground`.

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tls::Credentials;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Viewleader,
    Storaged,
    Etcd,
}

/// A process in `cluster.json`.
#[derive(Clone, Debug, Deserialize)]
pub struct Process {
    /// For example `s1`.
    pub name: String,
    pub role: Role,
    pub pid: i32,
    pub grpc: String,
    pub http: String,
    /// Only storage nodes have a Redis port.
    pub redis: Option<String>,
    /// Only fronts have these.
    pub tenants: Option<String>,
    pub metrics: Option<String>,
    pub data_dir: PathBuf,
}

#[derive(Deserialize)]
struct ClusterFile {
    processes: Vec<Process>,
}

impl Process {
    /// Whether the process runs.
    pub fn is_running(&self) -> bool {
        alive(self.pid)
    }
}

/// A running cluster. All its processes end when this is dropped.
#[derive(Debug)]
pub struct Playground {
    child: Child,
    directory: tempfile::TempDir,
    restarts: bool,
}

/// The `dhtctl` under test. Cargo builds it before the tests and benchmarks of this package. `E2E_DHTCTL` names another
/// one, such as a release build.
///
/// # Panics
/// If the caller is neither a test nor a benchmark.
pub fn dhtctl() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(other) = std::env::var_os("E2E_DHTCTL") {
            return other.into();
        }
        let here = std::env::current_exe().expect("a running program has a path");
        let profile = here.ancestors().nth(2).expect("tests are in target/PROFILE/deps");
        profile.join("dhtctl-under-test")
    })
}

impl Playground {
    /// Starts a cluster, and waits until it is ready. `arguments` go to `dhtctl playground`, and `variables` to the
    /// environment of all processes.
    ///
    /// # Errors
    /// If the cluster does not become ready.
    pub fn start(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Playground> {
        let directory = tempfile::tempdir()?;
        let mut child = Command::new(dhtctl())
            .args(["playground", "--data-dir"])
            .arg(directory.path())
            .args(arguments)
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut printed = String::new();
        let mut output = BufReader::new(child.stdout.take().context("stdout is piped")?);
        // The example commands are printed last, when everything is ready.
        while !printed.contains("setr") {
            if output.read_line(&mut printed)? == 0 {
                child.stderr.take().context("stderr is piped")?.read_to_string(&mut printed)?;
                let logs = Playground { child, directory, restarts: false }.log_tails();
                bail!("the playground ended before it was ready:\n{printed}{logs}");
            }
        }
        // Keep reading, so that the pipes don't fill up.
        std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
        let mut errors = child.stderr.take().context("stderr is piped")?;
        std::thread::spawn(move || std::io::copy(&mut errors, &mut std::io::sink()));
        Ok(Playground { child, directory, restarts: arguments.contains(&"--restart") })
    }

    /// Contains the data and the logs.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The current processes.
    ///
    /// # Errors
    /// If `cluster.json` cannot be read.
    pub fn processes(&self) -> Result<Vec<Process>> {
        let path = self.directory.path().join("cluster.json");
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Ok(serde_json::from_str::<ClusterFile>(&text)?.processes)
    }

    ///
    /// # Errors
    /// As [`Playground::processes`].
    pub fn of(&self, role: Role) -> Result<Vec<Process>> {
        Ok(self.processes()?.into_iter().filter(|p| p.role == role).collect())
    }

    /// The certificate of the user `admin` of an encrypted cluster.
    ///
    /// # Errors
    /// If there is none.
    pub fn credentials(&self) -> Result<Credentials> {
        let path = self.directory.path().join("identity/user.json");
        let text = std::fs::read(&path).with_context(|| path.display().to_string())?;
        let credentials = Credentials::default();
        credentials.install_file(&serde_json::from_slice(&text)?)?;
        Ok(credentials)
    }

    /// The addresses of the viewleaders.
    ///
    /// # Errors
    /// As [`Playground::processes`].
    pub fn leaders(&self) -> Result<Vec<String>> {
        Ok(self.of(Role::Viewleader)?.into_iter().map(|p| p.grpc).collect())
    }

    /// Kills a process with SIGKILL, and waits until it is gone.
    ///
    /// # Errors
    /// If there is no such process, or it does not end.
    pub fn kill(&self, process: &Process) -> Result<()> {
        // The playground would end with its last process, and other tests would take its ports.
        if !self.restarts && self.processes()?.iter().all(|other| other.pid == process.pid || !other.is_running()) {
            signal(self.child.id().cast_signed(), "STOP")?;
        }
        signal(process.pid, "KILL")?;
        await_condition("the killed process is gone", || Ok(!alive(process.pid)))
    }

    /// Kills all processes of a role at one instant.
    ///
    /// # Errors
    /// As [`Playground::kill`].
    pub fn kill_all(&self, role: Role) -> Result<Vec<Process>> {
        let processes = self.of(role)?;
        let running = || processes.iter().filter(|process| process.is_running());
        running().try_for_each(|process| signal(process.pid, "STOP"))?;
        running().try_for_each(|process| self.kill(process))?;
        Ok(processes)
    }

    /// Waits until a killed process runs again. Needs a playground with `--restart`.
    ///
    /// # Errors
    /// If that takes more than 30 seconds.
    pub fn await_restart(&self, killed: &Process) -> Result<Process> {
        let mut found = None;
        await_condition("the killed process runs again", || {
            found = self.processes()?.into_iter().find(|p| p.name == killed.name && p.pid != killed.pid);
            Ok(found.is_some())
        })?;
        found.context("just found")
    }

    /// The end of each process's log, for the message of a failing test.
    pub fn log_tails(&self) -> String {
        let mut tails = String::new();
        for process in self.processes().unwrap_or_default() {
            let log = std::fs::read_to_string(self.directory.path().join(format!("{}.log", process.name)));
            let log = log.unwrap_or_default();
            let lines: Vec<_> = log.lines().rev().take(15).collect();
            tails.push_str(&format!("--- {}\n", process.name));
            lines.iter().rev().for_each(|line| tails.push_str(&format!("{line}\n")));
        }
        tails
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        let pid = i32::try_from(self.child.id()).unwrap_or_default();
        if signal(pid, "TERM").and_then(|()| signal(pid, "CONT")).is_err() || self.child.wait().is_err() {
            // The processes of the cluster end with the playground.
            drop(self.child.kill());
        }
    }
}

/// Sends a signal, for example `KILL`.
///
/// # Errors
/// If there is no such process.
pub fn signal(pid: i32, name: &str) -> Result<()> {
    let signal = match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "QUIT" => Signal::QUIT,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => bail!("unknown signal {name}"),
    };
    let process = Pid::from_raw(pid).context("0 is not a process ID")?;
    kill_process(process, signal).with_context(|| format!("cannot send {name} to {pid}"))
}

/// Whether a process is running. One that has ended and was not waited for is not.
/// A process is a zombie as soon as its first thread has ended. It keeps its ports and locks until the last one has.
fn alive(pid: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    field("State:").is_some_and(|state| !state.starts_with(['Z', 'X']))
        || field("Threads:").is_some_and(|threads| !["0", "1"].contains(&threads))
}

/// Polls until `condition` is true.
///
/// # Errors
/// After 30 seconds, or if `condition` fails.
pub fn await_condition(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let asked = Instant::now();
        if condition()? {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "not within 30 s: {what}");
        // Many conditions start dhtctl. One after the other, they would take a whole core from the servers.
        std::thread::park_timeout((asked.elapsed() * 3).clamp(Duration::from_millis(5), Duration::from_millis(250)));
    }
}
