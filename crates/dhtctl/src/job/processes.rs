//! Starts a job, finds all its processes, and ends them.
//!
//! A process group would not do: a job on a terminal has to share the holder's, and shells give their children others. So the
//! job is every descendant of this process, which also inherits the job's orphans. That needs Linux. Elsewhere, signals go only to
//! the job's process group, or on a terminal to its first process.

use daemon::Exit;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, kill_process_group, setsid, wait};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How often a job that has to end is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Makes this process the parent of descendants whose parents end.
pub(super) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    Ok(())
}

/// Whether the job stays in the holder's process group, so that it can use the terminal.
pub(super) fn share_terminal() -> bool {
    io::stdin().is_terminal()
}

/// As in shells, the exit code is 128 plus the signal's number if a signal ended the process.
pub(super) fn exit_code(status: ExitStatus) -> Exit {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default());
    Exit::Other(u8::try_from(code).unwrap_or(u8::MAX))
}

/// The processes of a job.
pub(super) struct Processes {
    /// The command's own process, if this process has started it.
    first: Option<Pid>,
    status: Option<ExitStatus>,
    /// A process in another session than this one has detached itself.
    session: Option<Pid>,
}

impl Processes {
    pub(super) fn start(program: &OsString, arguments: &[OsString]) -> io::Result<Processes> {
        let mut command = Command::new(program);
        if !share_terminal() {
            command.process_group(0);
        }
        let first = Pid::from_child(&command.args(arguments).spawn()?);
        let job = Processes { first: Some(first), ..Processes::orphans() };
        // Out of reach of Ctrl-Z and of signals to the holder's process group. This fails if it has its own group already.
        let _own_group = setsid();
        Ok(job)
    }

    /// What a guard has left behind.
    pub(super) fn orphans() -> Processes {
        Processes {
            first: None,
            status: None,
            session: Process::read(&std::process::id().to_string()).and_then(|own| own.session),
        }
    }

    /// Whether the command's own process has ended.
    pub(super) fn has_ended(&mut self) -> bool {
        self.reap();
        self.status.is_some()
    }

    /// Sends SIGTERM to all processes, and SIGKILL after `grace`, or at `deadline` if that is earlier. Returns the command's
    /// status when all have ended. If the command had ended by itself, daemons that it has started go on running.
    pub(super) async fn end(mut self, grace: Duration, deadline: impl Fn() -> Instant) -> Option<ExitStatus> {
        let (began, spares_daemons) = (Instant::now(), self.status.is_some());
        // A stopped process handles SIGTERM only when it continues.
        let mut signals = &[Signal::TERM, Signal::CONT][..];
        loop {
            let running = self.running(spares_daemons);
            if running.is_empty() {
                return self.status;
            }
            self.send(&running, std::mem::take(&mut signals));
            let kill_at = began + grace.min(deadline().saturating_duration_since(began));
            if kill_at <= Instant::now() {
                self.send(&running, &[Signal::KILL]);
                sleep(POLL_INTERVAL).await;
            } else {
                sleep_until(kill_at.min(Instant::now() + POLL_INTERVAL)).await;
            }
        }
    }

    fn send(&self, processes: &[Pid], signals: &[Signal]) {
        let is_group = !cfg!(target_os = "linux") && !share_terminal();
        for (signal, pid) in signals.iter().flat_map(|signal| processes.iter().map(move |pid| (*signal, *pid))) {
            // Fails if the process has ended, or belongs to another user. Then there is nothing to do but wait.
            let _refused = if is_group { kill_process_group(pid, signal) } else { kill_process(pid, signal) };
        }
    }

    /// Collects the children that have ended. Returns whether any are left.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if Some(pid) == self.first && self.status.is_none() => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) | Err(Errno::INTR) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Includes processes that end during the search, because their newest children may have been missed.
    fn running(&mut self, spares_daemons: bool) -> Vec<Pid> {
        if !self.reap() {
            return Vec::new();
        }
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut others: Vec<Process> = entries.filter_map(|entry| Process::read(entry.file_name().to_str()?)).collect();
        others.retain(|process| !spares_daemons || process.session == self.session);
        let mut family = vec![getpid()];
        let mut next = 0;
        while let Some(parent) = family.get(next).copied() {
            family.extend(others.extract_if(.., |process| process.parent == Some(parent)).map(|process| process.pid));
            next += 1;
        }
        family.extend(self.first.filter(|first| self.status.is_none() && !family.contains(first)));
        family.split_off(1)
    }
}

struct Process {
    pid: Pid,
    parent: Option<Pid>,
    session: Option<Pid>,
}

impl Process {
    /// Reads the process that has this name in `/proc`.
    fn read(name: &str) -> Option<Process> {
        let number = |text: &str| Pid::from_raw(text.parse::<i32>().ok()?.max(0));
        let pid = number(name)?;
        let stat = std::fs::read(format!("/proc/{name}/stat")).ok()?;
        // `pid (name) state parent group session …`, where the name may contain any byte.
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        Some(Process { pid, parent: number(fields.nth(1)?), session: number(fields.nth(1)?) })
    }
}
