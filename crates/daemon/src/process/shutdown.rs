//! Waits for the reason to end a process: SIGINT, SIGTERM, or the end of the parent process.

use std::io::Read;
use std::pin::Pin;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// Resolves when a server should stop. Because all callers use this one type, a server's code is compiled once, in its
/// own crate, and not again for each program and test that runs it.
pub type Shutdown = Pin<Box<dyn Future<Output = ()> + Send>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Ctrl-C (SIGINT).
    Interrupted,
    Terminated,
    /// Standard input has closed, which with `--exit-with-parent` means that the parent process has ended.
    ParentGone,
}

/// Resolves when the process should end. Signals are handled from the first poll on.
///
/// With `exit_with_parent`, the process also ends when standard input closes: the parent holds the other end of a pipe,
/// which the system closes when the parent ends for any reason.
///
/// # Errors
/// If the signal handlers cannot be installed.
pub async fn requested(exit_with_parent: bool) -> std::io::Result<Reason> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (parent_gone, mut gone) = oneshot::channel();
    if exit_with_parent {
        // A separate thread, because a blocked read on a runtime thread would delay the end of the runtime.
        std::thread::Builder::new().name("parent-watch".to_owned()).spawn(move || {
            let mut stdin = std::io::stdin().lock();
            let mut ignored = [0u8; 64];
            while matches!(stdin.read(&mut ignored), Ok(count) if count > 0) {}
            // Fails only if the process is already ending.
            let _ending = parent_gone.send(());
        })?;
        gone_or_signal(&mut interrupt, &mut terminate, &mut gone).await
    } else {
        tokio::select! {
            _ = interrupt.recv() => Ok(Reason::Interrupted),
            _ = terminate.recv() => Ok(Reason::Terminated),
        }
    }
}

async fn gone_or_signal(
    interrupt: &mut tokio::signal::unix::Signal,
    terminate: &mut tokio::signal::unix::Signal,
    gone: &mut oneshot::Receiver<()>,
) -> std::io::Result<Reason> {
    tokio::select! {
        _ = interrupt.recv() => Ok(Reason::Interrupted),
        _ = terminate.recv() => Ok(Reason::Terminated),
        _ = gone => Ok(Reason::ParentGone),
    }
}
