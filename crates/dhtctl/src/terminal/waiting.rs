//! Shows on a terminal that a command is still waiting, for example for a lock or for a cluster without a majority.
//!
//! The line disappears for good when the command prints something or shows its own progress.

use indicatif::ProgressBar;
use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::Duration;

/// Commands that end sooner show nothing.
const SILENCE_MAX: Duration = Duration::from_secs(1);
const REDRAW_EVERY: Duration = Duration::from_millis(200);

static LINE: OnceLock<ProgressBar> = OnceLock::new();

/// Shows the line while `command` runs. The same task draws it, so it never disturbs a command that reads the keyboard.
pub(crate) async fn show_during<T>(reason: &str, mut command: impl Future<Output = T> + Unpin) -> T {
    let line = LINE.get_or_init(ProgressBar::new_spinner);
    let mut pause = SILENCE_MAX;
    let outcome = loop {
        if line.is_hidden() || line.is_finished() {
            break command.await;
        }
        if let Ok(outcome) = tokio::time::timeout(pause, &mut command).await {
            break outcome;
        }
        if !line.is_finished() {
            line.set_message(format!("waiting for {reason}, {} s", line.elapsed().as_secs()));
            line.tick();
        }
        pause = REDRAW_EVERY;
    };
    end();
    outcome
}

/// Call this before anything else is written to the terminal.
pub(crate) fn end() {
    if let Some(line) = LINE.get().filter(|line| !line.is_finished()) {
        line.finish_and_clear();
    }
}

/// Makes room for a command's own progress bar. Returns `false` if there is no terminal to draw it on.
pub(crate) fn take_terminal() -> bool {
    end();
    std::io::stderr().is_terminal()
}
