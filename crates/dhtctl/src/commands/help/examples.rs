//! Puts the lines of `examples.txt` into the help of the commands that they use.
//!
//! A test in [`cli`](crate::cli) checks that every command has an example, and that every example is accepted.

use clap::Command;

pub(crate) const ALL: &str = include_str!("examples.txt");

/// The arguments of `dhtctl` in a line for the shell.
pub(crate) fn arguments(example: &str) -> impl Iterator<Item = &str> {
    example.split(' ').skip_while(|word| *word != "dhtctl").skip(1).take_while(|word| !word.starts_with(['|', '>']))
}

/// Adds examples to a command of `dhtctl`, and to its subcommands.
pub(crate) fn add(command: Command) -> Command {
    add_below(&[], command)
}

fn add_below(parents: &[&str], command: Command) -> Command {
    let name = command.get_name().to_owned();
    let path = [parents, &[&name]].concat();
    let uses_it = |example: &&str| arguments(example).take(path.len()).eq(path.iter().copied());
    let examples: Vec<&str> = ALL.lines().filter(uses_it).collect();
    let heading = if examples.len() == 1 { "Example" } else { "Examples" };
    let notes = command.get_after_help().map(|notes| format!("\n\n{notes}")).unwrap_or_default();
    let help = format!("{heading}:\n  {}{notes}", examples.join("\n  "));
    command.after_help(help).mut_subcommands(|subcommand| add_below(&path, subcommand))
}
