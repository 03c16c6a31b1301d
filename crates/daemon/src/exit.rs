//! Exit codes, and the one-line error message of a failing process.

use crate::plain_text::escape_line;
use std::fmt;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

/// The exit codes. Scripts depend on the numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// 0: success.
    Done,
    /// 1: not found, or a condition did not hold.
    NotFound,
    /// 2: the command line or the settings are invalid.
    Usage,
    /// 3: no quorum, no leader, no connection, or a problem with this machine.
    Unavailable,
    /// 4: the outcome is unknown; the operation may or may not take effect.
    Unknown,
    /// 5: the operation was refused.
    Denied,
    /// 70: a bug in the program.
    Bug,
    /// The exit code of another program that was run for the user.
    Other(u8),
}

impl Exit {
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::NotFound => 1,
            Exit::Usage => 2,
            Exit::Unavailable => 3,
            Exit::Unknown => 4,
            Exit::Denied => 5,
            Exit::Bug => 70,
            Exit::Other(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}

/// Why a process ends early: an exit code for scripts and a message for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub exit: Exit,
    /// One line: what failed, where, and what to do next. Empty if nothing needs to be printed.
    pub message: String,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Failure {
        Failure { exit, message: message.into() }
    }

    /// The command line or a setting is invalid.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, message)
    }

    /// Something that the program needs is not available.
    pub fn unavailable(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Unavailable, message)
    }

    /// A situation that should be impossible.
    pub fn bug(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Bug, message)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Errors without an exit code of their own count as problems with this machine.
impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Failure {
        match error.downcast::<Failure>() {
            Ok(failure) => failure,
            Err(error) => Failure::unavailable(format!("{error:#}")),
        }
    }
}

/// How long running tasks may delay the end of the process.
const RUNTIME_SHUTDOWN_MAX: Duration = Duration::from_secs(2);

/// Runs `future` on a new runtime and turns its result into the exit code of the process.
///
/// A failure is printed on stderr as one line, `program: message`. A panic in any task ends the process with
/// [`Exit::Bug`], because a server must not continue without one of its tasks.
pub fn main_with<F>(program: &'static str, future: F) -> ExitCode
where
    F: Future<Output = Result<Exit, Failure>>,
{
    main_on(program, None, future)
}

/// Like [`main_with`], with a fixed number of threads. `None` uses one thread per core. A single thread needs no handing over
/// of tasks, which makes small requests cheaper.
pub fn main_on<F>(program: &'static str, worker_threads: Option<usize>, future: F) -> ExitCode
where
    F: Future<Output = Result<Exit, Failure>>,
{
    std::panic::set_hook(Box::new(move |panic| {
        let place = panic.location().map(|l| format!(" at {}:{}", l.file(), l.line())).unwrap_or_default();
        print_error(program, &format!("internal error{place}: {}; please report this bug", panic_text(panic)));
        std::process::exit(i32::from(Exit::Bug.code()));
    }));
    let mut builder = match worker_threads {
        Some(1) => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if let Some(worker_threads) = worker_threads {
        builder.worker_threads(worker_threads.max(1));
    }
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            print_error(program, &format!("cannot start threads: {error}; check the process limits of this user"));
            return Exit::Unavailable.into();
        }
    };
    // Otherwise, the compiler makes three copies of everything that the future does.
    let future: Pin<Box<dyn Future<Output = Result<Exit, Failure>> + '_>> = Box::pin(future);
    let outcome = runtime.block_on(future);
    crate::traces::finish(&runtime);
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_MAX);
    match outcome {
        Ok(exit) => exit.into(),
        Err(failure) => {
            if !failure.message.is_empty() {
                print_error(program, &failure.message);
            }
            failure.exit.into()
        }
    }
}

fn panic_text<'a>(panic: &'a std::panic::PanicHookInfo<'_>) -> &'a str {
    let payload = panic.payload();
    payload
        .downcast_ref::<&str>()
        .copied()
        .or(payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("a panic")
}

/// Prints one line on stderr. If that fails, there is no other place to report it.
fn print_error(program: &str, message: &str) {
    use std::io::Write;
    let line = format!("{program}: {}\n", escape_line(&one_line(message)));
    let _nowhere_to_report = std::io::stderr().write_all(line.as_bytes());
}

/// Joins the lines of a message, for errors of libraries that span several lines.
pub fn one_line(message: &str) -> String {
    message.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against error messages that span several lines, which scripts would take for several errors.
    #[test]
    fn messages_become_one_line() {
        assert_eq!(one_line("a\n  b\n\nc"), "a b c");
    }

    /// Guards against failures that lose their exit code when converted through anyhow.
    #[test]
    fn a_failure_keeps_its_code_through_anyhow() {
        let failure = Failure::usage("no");
        assert_eq!(Failure::from(anyhow::Error::new(failure.clone())), failure);
        assert_eq!(Failure::from(anyhow::anyhow!("x")).exit, Exit::Unavailable);
    }
}
