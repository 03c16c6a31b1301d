//! `dhtctl`, as the tests start it, with one more command: `hold-lock`.

mod lock_holder;

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    match arguments.get(1).is_some_and(|command| command == "hold-lock") {
        true => lock_holder::main(),
        false => dhtctl::main(arguments),
    }
}
