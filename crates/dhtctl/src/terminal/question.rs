//! Asks before something is lost.

use super::waiting;
use daemon::{Exit, Failure};
use std::io::{IsTerminal, Write};

/// `warning` stands before the question. `verb` completes "nothing was".
pub(crate) fn confirm(warning: &str, expected: &str, verb: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message =
            format!("can't ask whether to `{expected}`, because there is no terminal; check the list, then add --yes");
        return Err(Failure::usage(message));
    }
    waiting::end();
    let mut stderr = std::io::stderr();
    let failed = |error: std::io::Error| Failure::unavailable(format!("can't ask for a confirmation: {error}"));
    write!(stderr, "\n{warning}To continue, type `{expected}`: ").and_then(|()| stderr.flush()).map_err(failed)?;
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed).map_err(failed)?;
    if typed.trim() == expected {
        return Ok(());
    }
    Err(Failure::new(Exit::NotFound, format!("not confirmed; nothing was {verb}")))
}

/// Whether somebody would see a question, and could answer it.
pub(crate) fn is_attended() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}
