//! A running server process.

use crate::error::Error;
use daemon::Failure;
use faults::power::{Disk, TracedProcess};
use rustix::process::{Pid, Signal};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;
use std::time::{Duration, Instant};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::watch;

/// How long a signal may take to show its effect.
const SIGNAL_MAX: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A server process. It is killed when this is dropped.
#[derive(Debug)]
pub(crate) struct ServerProcess {
    pub(crate) pid: u32,
    /// The exit status, once the process has ended.
    ended: watch::Receiver<Option<ExitStatus>>,
    owner: Owner,
}

/// Waits for the end of the process, and kills it when dropped. It also holds the server's stdin: the server runs with
/// `--exit-with-parent` and ends when that pipe is closed.
#[derive(Debug)]
enum Owner {
    Task { _pipe: ChildStdin, _waiting: tokio::task::JoinSet<()> },
    Tracer(TracedProcess),
}

/// The state of a process according to the kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProcessState {
    Running,
    Stopped,
    Gone,
}

impl ServerProcess {
    pub(super) fn start(mut command: Command) -> Result<ServerProcess, Error> {
        let start = || Error::machine("start a server");
        let mut child = command.kill_on_drop(true).spawn().map_err(start())?;
        let (Some(pid), Some(pipe)) = (child.id(), child.stdin.take()) else {
            return Err(start()(std::io::Error::other("it ended immediately")));
        };
        let (sender, ended) = watch::channel(None);
        let mut waiting = tokio::task::JoinSet::new();
        waiting.spawn(wait(child, sender));
        Ok(ServerProcess { pid, ended, owner: Owner::Task { _pipe: pipe, _waiting: waiting } })
    }

    /// Starts a server whose disk can lose power.
    pub(super) fn start_on(disk: &Disk, mut command: Command) -> Result<ServerProcess, Error> {
        command.env(TRACED_VARIABLE, "1");
        let (sender, ended) = watch::channel(None);
        let traced = disk.spawn(command.into_std(), move |status| _ = sender.send_replace(Some(status)));
        let traced = traced.map_err(Error::machine("start a server"))?;
        Ok(ServerProcess { pid: traced.id(), ended, owner: Owner::Tracer(traced) })
    }

    pub(crate) fn state(&self) -> ProcessState {
        if self.ended.borrow().is_some() {
            return ProcessState::Gone;
        }
        match state_letter(Path::new(&format!("/proc/{}", self.pid))) {
            // The other threads of a zombie may still hold its ports and locks.
            None | Some('Z' | 'X') if self.threads().count() <= 1 => ProcessState::Gone,
            Some('T' | 't') if self.all_threads_are_stopped() => ProcessState::Stopped,
            _ => ProcessState::Running,
        }
    }

    fn threads(&self) -> impl Iterator<Item = std::fs::DirEntry> {
        std::fs::read_dir(format!("/proc/{}/task", self.pid)).into_iter().flatten().flatten()
    }

    fn all_threads_are_stopped(&self) -> bool {
        match &self.owner {
            Owner::Tracer(traced) => traced.is_paused(),
            Owner::Task { .. } => self.threads().all(|thread| matches!(state_letter(&thread.path()), Some('T' | 't'))),
        }
    }

    /// The exit status, once the process has ended.
    pub(crate) fn ended(&self) -> Option<ExitStatus> {
        *self.ended.borrow()
    }

    /// Sends a signal and waits until the process has reached the expected state.
    ///
    /// # Errors
    /// [`Error::NotLanded`] if it does not.
    pub(crate) async fn signal(&mut self, signal: Signal, then: ProcessState) -> Result<(), Error> {
        let began = Instant::now();
        self.send(signal);
        loop {
            let state = self.state();
            if state == then {
                break;
            }
            if began.elapsed() > SIGNAL_MAX || state == ProcessState::Gone {
                return Err(Error::NotLanded(format!("process {} is {state:?} after {signal:?}", self.pid)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if then == ProcessState::Gone {
            self.wait_for_end().await;
        }
        Ok(())
    }

    /// Sends a signal without waiting.
    pub(super) fn send(&self, signal: Signal) {
        if let Some(pid) = self.number().filter(|_| self.ended().is_none()) {
            // Fails only if the process has already ended.
            let _gone = rustix::process::kill_process(pid, signal);
        }
    }

    fn number(&self) -> Option<Pid> {
        i32::try_from(self.pid).ok().and_then(Pid::from_raw)
    }

    /// Resolves when the process has ended and its status is known.
    pub(crate) async fn wait_for_end(&mut self) {
        // The sender is dropped only after it has sent the status.
        let _gone = self.ended.wait_for(Option::is_some).await;
    }
}

/// The state of a process or thread, given its directory in `/proc`.
fn state_letter(directory: &Path) -> Option<char> {
    // The file contains "pid (name) state …", and the name may contain parentheses.
    let stat = std::fs::read_to_string(directory.join("stat")).ok()?;
    stat.rsplit(')').next()?.trim_start().chars().next()
}

async fn wait(mut child: Child, ended: watch::Sender<Option<ExitStatus>>) {
    match child.wait().await {
        Ok(status) => ended.send_replace(Some(status)),
        // The status is lost if something else has waited for the process.
        Err(_) => ended.send_replace(Some(ExitStatus::from_raw(0))),
    };
}

pub(crate) fn describe_exit(status: ExitStatus) -> String {
    match (status.signal(), status.code()) {
        (Some(signal), _) => format!("was killed by signal {signal}"),
        (None, Some(code)) => format!("ended with code {code}"),
        (None, None) => "ended".to_owned(),
    }
}

/// Ties a server to the harness: the kernel kills it when the harness ends. A stopped server would not notice the
/// closed pipe. Must be called before anything else.
///
/// # Errors
/// If the kernel refuses.
pub(crate) fn die_with_parent() -> Result<(), Failure> {
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|error| Failure::unavailable(format!("cannot tie this process to its parent: {error}")))
}

/// Marks the servers that the harness has started.
pub(crate) const CHILD_VARIABLE: &str = "DHT_CHAOS_CHILD";
/// Marks the servers whose disk can lose power.
pub(crate) const TRACED_VARIABLE: &str = "DHT_CHAOS_TRACED";
