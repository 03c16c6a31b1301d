//! `dhtctl`, the command line: keys, locks, the cluster's administration, a benchmark and a playground.
//!
//! [`cli`] is the only module that knows all [`commands`]. They reach the cluster through [`connection`], and print through
//! [`terminal`]. Results go to stdout, everything else to stderr. An error is one line, and the exit code says what kind of
//! error it is ([`daemon::Exit`]).
//!
//! Without a command, `dhtctl` opens a [`shell`] on a terminal.
//!
//! The binary contains both servers: `dhtctl viewleader` and `dhtctl storaged`. The playground starts itself under
//! these names, and a link with one of them is that server. `dhtctl lock` starts itself as the guard of its [`job`].

mod cli;
mod commands;
mod connection;
mod job;
mod parsers;
mod shell;
mod terminal;

use std::ffi::OsString;
use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

/// Runs a command. The first argument is the program's name.
pub fn main(mut arguments: Vec<OsString>) -> ExitCode {
    let program = arguments.first().and_then(|path| Path::new(path).file_name()?.to_str());
    match program {
        Some("viewleader") => return viewleader::cli::main(arguments),
        Some("storaged") => return storaged::cli::main(arguments),
        _ => {}
    }
    match arguments.get(1).and_then(|word| word.to_str()) {
        Some("viewleader") => viewleader::cli::main(arguments.split_off(1)),
        Some("storaged") => storaged::cli::main(arguments.split_off(1)),
        Some(job::guard::COMMAND) => job::guard::main(arguments.split_off(1)),
        None if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() => {
            let shell = async { shell::run(cli::commands(), cli::default_flags()?).await };
            daemon::main_with("dhtctl", shell)
        }
        _ => cli::main(arguments),
    }
}
