//! The shell: `dhtctl` alone on a terminal. It has a history, and completes commands, flags and keys.
//!
//! Each line runs as a process of its own. So it behaves exactly as outside of the shell, and Ctrl-C ends the command but not
//! the shell.

mod completion;
mod known_keys;

use crate::connection::global_flags::GlobalFlags;
use crate::parsers;
use crate::terminal::output::note;
use completion::{Completion, complete};
use daemon::input::client_settings::user_directory;
use daemon::{Exit, Failure};
use known_keys::KnownKeys;
use rustyline::completion::Completer;
use rustyline::config::Configurer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{CompletionType, Context, Editor, Helper};
use std::path::Path;
use std::process::Command;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};

const PROMPT: &str = "dhtctl> ";
const WELCOME: &str =
    "Write commands without dhtctl, for example: status. Tab completes, help lists all commands, Ctrl-D ends.";

pub(crate) async fn run(commands: clap::Command, globals: GlobalFlags) -> Result<Exit, Failure> {
    let cannot = |error: std::io::Error| Failure::unavailable(format!("cannot start the shell: {error}"));
    // As long as somebody listens, an interrupt does not end this process.
    let _interrupts = signal(SignalKind::interrupt()).map_err(cannot)?;
    let program = std::env::current_exe().map_err(cannot)?;
    let completer = ShellCompleter { commands, keys: KnownKeys::new(globals), runtime: Handle::current() };
    let lines = tokio::task::spawn_blocking(move || read_lines(&program, completer));
    lines.await.map_err(|error| Failure::bug(error.to_string()))?.map_err(|error| match error {
        ReadlineError::Io(error) => cannot(error),
        error => Failure::unavailable(format!("cannot read from the terminal: {error}")),
    })
}

fn read_lines(program: &Path, completer: ShellCompleter) -> Result<Exit, ReadlineError> {
    let mut editor = Editor::new()?;
    editor.set_completion_type(CompletionType::List);
    editor.set_auto_add_history(true);
    editor.set_helper(Some(completer));
    let history = user_directory("XDG_STATE_HOME", ".local/state").map(|directory| directory.join("history"));
    // There is none the first time.
    let _none = history.as_ref().map(|path| editor.load_history(path));
    note(WELCOME);
    loop {
        let line = match editor.readline(PROMPT) {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(error),
        };
        let words = match parsers::line(line.trim_start().strip_prefix("dhtctl ").unwrap_or(&line)) {
            Ok(line) => line.words,
            Err(why) => {
                note(&why);
                continue;
            }
        };
        match words.first().map(String::as_str) {
            None | Some("dhtctl") => continue,
            Some("exit" | "quit") => break,
            Some(_) => {}
        }
        if let Err(error) = Command::new(program).args(&words).status() {
            note(&format!("cannot run {}: {error}", program.display()));
        }
    }
    if let Some(path) = history {
        let saved = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        if let Err(error) = saved.map_err(ReadlineError::Io).and_then(|()| editor.save_history(&path)) {
            note(&format!("the history is not saved in {}: {error}", path.display()));
        }
    }
    Ok(Exit::Done)
}

struct ShellCompleter {
    commands: clap::Command,
    keys: KnownKeys,
    runtime: Handle,
}

impl Completer for ShellCompleter {
    type Candidate = String;

    fn complete(&self, line: &str, position: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let (start, completion) = complete(&self.commands, &line[..position]);
        let candidates = match completion {
            Completion::Words(words) => words,
            Completion::Keys(prefix) => self.runtime.block_on(self.keys.starting_with(&prefix)),
        };
        Ok((start, candidates))
    }
}

impl Hinter for ShellCompleter {
    type Hint = String;
}

impl Highlighter for ShellCompleter {}
impl Validator for ShellCompleter {}
impl Helper for ShellCompleter {}
