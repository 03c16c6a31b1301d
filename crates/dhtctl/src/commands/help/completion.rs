//! `completion`: a script that completes commands and flags in a shell.

use crate::terminal::output;
use clap::{Args, Command};
use clap_complete::Shell;
use daemon::{Exit, Failure};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct CompletionFlags {
    /// The shell.
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn run(flags: &CompletionFlags, command: &mut Command) -> Result<Exit, Failure> {
    output::write(&script(flags.shell, command))?;
    Ok(Exit::Done)
}

pub(crate) fn script(shell: Shell, command: &mut Command) -> Vec<u8> {
    let mut script = Vec::new();
    clap_complete::generate(shell, command, "dhtctl", &mut script);
    script
}
