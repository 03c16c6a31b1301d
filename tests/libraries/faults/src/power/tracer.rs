//! A thread that starts a process, traces all its threads with ptrace, and tells the disk about their calls.

use super::calls;
use super::unsynced::{Mishap, Next, Unfinished, Unsynced};
use nix::errno::Errno;
use nix::libc::{PTRACE_EVENT_SECCOMP, PTRACE_EVENT_STOP};
use nix::sys::ptrace::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

/// How often the tracer looks for the SIGCONT of a paused process.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A process on a [`Disk`](super::Disk). It is killed when this is dropped.
#[derive(Debug)]
pub struct TracedProcess {
    /// Keeps the pipes open. Only the tracer may wait for it.
    child: Child,
    state: Arc<SharedState>,
}

#[derive(Debug, Default)]
struct SharedState {
    is_paused: AtomicBool,
    has_ended: AtomicBool,
}

impl TracedProcess {
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether SIGSTOP has stopped all threads. In `/proc`, that looks the same as the stop at each traced call.
    pub fn is_paused(&self) -> bool {
        self.state.is_paused.load(Ordering::Relaxed)
    }
}

impl Drop for TracedProcess {
    fn drop(&mut self) {
        if !self.state.has_ended.load(Ordering::Relaxed) {
            // Fails only if the process has just ended.
            let _gone = kill(Pid::from_raw(self.id() as i32), Signal::SIGKILL);
        }
    }
}

pub(super) fn spawn(
    command: Command,
    disk: Arc<Mutex<Unsynced>>,
    on_end: impl FnOnce(ExitStatus) + Send + 'static,
) -> io::Result<TracedProcess> {
    let (started, result) = mpsc::channel();
    // This thread is also the parent, so that no other one takes the events away.
    thread::Builder::new().name("tracer".to_owned()).spawn(move || {
        let process = start(command);
        let tracer = process.as_ref().ok().map(|process| Tracer {
            pid: Pid::from_raw(process.id() as i32),
            state: process.state.clone(),
            disk,
            unfinished: HashMap::new(),
            paused: None,
        });
        // The caller waits for this.
        let _sent = started.send(process);
        if let Some(tracer) = tracer {
            on_end(tracer.run());
        }
    })?;
    result.recv().map_err(io::Error::other)?
}

fn start(mut command: Command) -> io::Result<TracedProcess> {
    let process = TracedProcess { child: command.spawn()?, state: Arc::default() };
    let options = Options::PTRACE_O_TRACESECCOMP
        | Options::PTRACE_O_TRACECLONE
        | Options::PTRACE_O_TRACESYSGOOD
        | Options::PTRACE_O_EXITKILL;
    ptrace::seize(Pid::from_raw(process.id() as i32), options)
        .map_err(|errno| io::Error::other(format!("power cuts need ptrace, which was refused: {errno}")))?;
    Ok(process)
}

struct Tracer {
    pid: Pid,
    state: Arc<SharedState>,
    disk: Arc<Mutex<Unsynced>>,
    unfinished: HashMap<Pid, Unfinished>,
    /// Between SIGSTOP and SIGCONT: the threads that have stopped.
    paused: Option<Vec<Pid>>,
}

impl Tracer {
    fn run(mut self) -> ExitStatus {
        loop {
            let mut flags = WaitPidFlag::__WALL | WaitPidFlag::__WNOTHREAD;
            flags.set(WaitPidFlag::WNOHANG, self.paused.is_some());
            let (thread, status) = match waitpid(None, Some(flags)) {
                Ok(WaitStatus::Exited(thread, code)) => (thread, code << 8),
                Ok(WaitStatus::Signaled(thread, signal, _)) => (thread, signal as i32),
                Ok(event) => {
                    self.handle(event);
                    continue;
                }
                Err(Errno::EINTR) => continue,
                Err(errno) => panic!("cannot wait for process {}: {errno}", self.pid),
            };
            self.after_call(thread);
            // The first thread is reported last.
            if thread == self.pid {
                self.state.has_ended.store(true, Ordering::Relaxed);
                return ExitStatus::from_raw(status);
            }
        }
    }

    fn handle(&mut self, event: WaitStatus) {
        match (event, &mut self.paused) {
            (WaitStatus::PtraceEvent(thread, _, PTRACE_EVENT_SECCOMP), _) => self.step(thread, |disk| {
                calls::pending(thread.as_raw(), &disk.directory)?.map_or(Ok(Next::Continue), |call| disk.before(call))
            }),
            (WaitStatus::PtraceSyscall(thread), _) => self.after_call(thread),
            (WaitStatus::PtraceEvent(thread, Signal::SIGSTOP, PTRACE_EVENT_STOP), Some(paused)) => paused.push(thread),
            (WaitStatus::PtraceEvent(thread, ..), _) => resume(thread, None),
            (WaitStatus::Stopped(thread, signal), _) => {
                match signal {
                    Signal::SIGSTOP => _ = self.paused.get_or_insert_default(),
                    Signal::SIGCONT => self.end_pause(),
                    _ => {}
                }
                resume(thread, Some(signal));
            }
            _ => self.watch_pause(),
        }
    }

    fn after_call(&mut self, thread: Pid) {
        if let Some(call) = self.unfinished.remove(&thread) {
            self.step(thread, |disk| disk.after(call));
        }
    }

    fn step(&mut self, thread: Pid, record: impl FnOnce(&mut Unsynced) -> io::Result<Next>) {
        let mut disk = self.disk.lock();
        let next = record(&mut disk).unwrap_or_else(|error| {
            let was_killed = ptrace::getevent(thread).is_err();
            if !was_killed && error.kind() != io::ErrorKind::NotFound {
                disk.failure.get_or_insert(error);
            }
            Next::Continue
        });
        match next {
            Next::Continue => resume(thread, None),
            Next::Hang => {}
            Next::Suffer(Mishap::Kills) => _ = kill(self.pid, Signal::SIGKILL),
            Next::Suffer(Mishap::Fails) => {
                disk.failure = disk.failure.take().or(skip_call(thread).err());
                resume(thread, None);
            }
            Next::Follow(call) => {
                self.unfinished.insert(thread, call);
                let _killed = ptrace::syscall(thread, None);
            }
        }
    }

    /// SIGCONT does not wake a traced thread, so it stays pending until the tracer sees it.
    fn watch_pause(&mut self) {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        if calls::field(&status, "ShdPnd:", 16).is_ok_and(|pending| pending >> (Signal::SIGCONT as u32 - 1) & 1 == 1) {
            return self.end_pause();
        }
        let stopped = self.paused.as_ref().map(|paused| paused.len() as u64);
        self.state.is_paused.store(calls::field(&status, "Threads:", 10).ok() == stopped, Ordering::Relaxed);
        thread::sleep(POLL_INTERVAL);
    }

    fn end_pause(&mut self) {
        self.state.is_paused.store(false, Ordering::Relaxed);
        self.paused.take().into_iter().flatten().for_each(|thread| resume(thread, None));
    }
}

fn resume(thread: Pid, signal: Option<Signal>) {
    // Fails only if the thread has been killed, which the next event tells.
    let _killed = ptrace::cont(thread, signal);
}

/// Makes the call that a stopped thread is about to make return EIO.
#[cfg(target_arch = "x86_64")]
fn skip_call(thread: Pid) -> io::Result<()> {
    let mut registers = ptrace::getregs(thread)?;
    registers.orig_rax = u64::MAX;
    registers.rax = (-i64::from(nix::libc::EIO)).cast_unsigned();
    Ok(ptrace::setregs(thread, registers)?)
}

#[cfg(not(target_arch = "x86_64"))]
fn skip_call(_thread: Pid) -> io::Result<()> {
    Err(io::Error::other("calls can be made to fail only on x86-64"))
}
