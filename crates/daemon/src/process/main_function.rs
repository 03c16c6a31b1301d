//! The body of a program's `main`: the runtime, panics, and the error message at the end.

use crate::exit::{Exit, Failure, one_line};
use crate::observation::{logging, traces};
use crate::plain_text::escape_line;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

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
    traces::finish(&runtime);
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_MAX);
    let Failure { exit, message } = outcome.map_or_else(|failure| failure, |exit| Failure::new(exit, ""));
    match message.is_empty() {
        true => logging::finish(""),
        false => print_error(program, &message),
    }
    exit.into()
}

fn panic_text<'a>(panic: &'a std::panic::PanicHookInfo<'_>) -> &'a str {
    let payload = panic.payload();
    payload
        .downcast_ref::<&str>()
        .copied()
        .or(payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("a panic")
}

fn print_error(program: &str, message: &str) {
    logging::finish(&format!("{program}: {}\n", escape_line(&one_line(message))));
}
