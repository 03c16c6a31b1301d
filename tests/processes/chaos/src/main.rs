//! The `dht-chaos` program.

use std::process::ExitCode;

fn main() -> ExitCode {
    chaos::main(std::env::args_os().collect())
}
