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
        print_error(program, &types::panic_text(panic));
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

fn print_error(program: &str, message: &str) {
    logging::finish(&format!("{program}: {}\n", escape_line(&one_line(message))));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Guards against stored data in the text of a panic, and against a text that doesn't say where the bug is.
    #[test]
    fn a_panic_shows_its_place_but_no_data() {
        const KIND: &str = "KIND_OF_PANIC";
        if let Ok(kind) = std::env::var(KIND) {
            let value = String::from("sécret");
            let fail = move || match kind.as_str() {
                "formatted" => panic!("cannot find {value}"),
                "library" => drop(value.split_at(2).0.to_owned()),
                _ => panic!("a constant text"),
            };
            main_on("program", Some(1), async {
                let _never_returns = std::thread::spawn(fail).join();
                Ok(Exit::Usage)
            });
            return;
        }
        for (kind, expected) in
            [("formatted", "main_function.rs:"), ("library", ".rs:"), ("constant", "a constant text")]
        {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let output =
                child.args(["a_panic_shows_its_place_but_no_data", "--nocapture"]).env(KIND, kind).output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(text.contains("program: internal error at ") && text.contains(expected), "{text}");
            assert!(!text.contains("cret") && !text.contains('é'), "{text}");
            assert_eq!(output.status.code(), Some(Exit::Bug.code().into()));
        }
    }
}
