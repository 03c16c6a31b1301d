//! `man`: writes a manual page for each command and both servers. The text is that of `--help`.

use crate::terminal::output::{self, Format};
use clap::{Arg, Args, Command};
use daemon::{Exit, Failure};
use serde_json::json;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
#[command(after_help = "Then read them with `man dhtctl` or `man dhtctl-node-drain`.")]
pub(crate) struct ManFlags {
    /// A directory that man searches. The pages go into its subdirectory man1.
    directory: PathBuf,
}

pub(crate) fn run(format: Format, flags: &ManFlags, dhtctl: Command) -> Result<Exit, Failure> {
    let directory = flags.directory.join("man1");
    let shown = directory.display();
    let cannot = |error| Failure::usage(format!("cannot write to {shown}: {error}; choose another directory"));
    let mut dhtctl = dhtctl.disable_help_subcommand(true);
    dhtctl.build();
    // Added after `build`, because the servers don't have the global flags.
    let servers = [viewleader::cli::command(), daemon::settings::command_of::<storaged::cli::Flags>()].map(|server| {
        let name = format!("dhtctl {}", server.get_name());
        server.bin_name(name)
    });
    let mut pages = Vec::new();
    add_pages("dhtctl", &mut dhtctl.subcommands(servers), &mut pages);
    std::fs::create_dir_all(&directory).map_err(cannot)?;
    for (name, page) in &pages {
        std::fs::write(directory.join(format!("{name}.1")), page).map_err(cannot)?;
    }
    output::print(
        format,
        || format!("wrote {} manual pages to {shown}", pages.len()),
        || json!({ "pages": pages.len(), "directory": shown.to_string() }),
        || vec![pages.len().to_string()],
    )
}

fn add_pages(name: &str, command: &mut Command, pages: &mut Vec<(String, String)>) {
    pages.push((name.to_owned(), page(name, command)));
    for subcommand in command.get_subcommands_mut() {
        add_pages(&format!("{name}-{}", subcommand.get_name()), subcommand, pages);
    }
}

fn page(name: &str, command: &mut Command) -> String {
    let about = |command: &Command| escape(&command.get_about().unwrap_or_default().to_string());
    let usage = command.render_usage().to_string();
    let mut lines = vec![
        format!(".TH {} 1 \"\" \"Ringleader {}\"\n.nh\n.ad l", name.to_uppercase(), env!("CARGO_PKG_VERSION")),
        format!(".SH NAME\n{} \\- {}", escape(name), about(command)),
        format!(".SH SYNOPSIS\n{}", paragraphs(usage.trim_start_matches("Usage: "))),
    ];
    if let Some(notes) = command.get_after_help() {
        lines.push(format!(".SH DESCRIPTION\n{}", paragraphs(&notes.to_string())));
    }
    if command.has_subcommands() {
        lines.push(".SH COMMANDS".to_owned());
    }
    for subcommand in command.get_subcommands() {
        let title = escape(&format!("{name}-{}", subcommand.get_name()));
        lines.push(format!(".TP\n\\fB{title}\\fR(1)\n{}", about(subcommand)));
    }
    lines.push(".SH OPTIONS".to_owned());
    lines.extend(command.get_arguments().filter(|argument| !argument.is_hide_set()).map(option));
    lines.join("\n") + "\n"
}

fn option(argument: &Arg) -> String {
    let mut help = argument.get_long_help().or(argument.get_help()).unwrap_or_default().to_string();
    if argument.get_action().takes_values() {
        let choices: Vec<_> = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if !choices.is_empty() {
            help += &format!(" [one of: {}]", choices.join(", "));
        }
        if let ([default], false) = (argument.get_default_values(), argument.is_hide_default_value_set()) {
            help += &format!(" [default: {}]", default.display());
        }
    }
    if let Some(variable) = argument.get_env() {
        help += &format!(" [env: {}]", variable.display());
    }
    format!(".TP\n\\fB{}\\fR\n{}", escape(&argument.to_string()), paragraphs(&help))
}

/// Indented lines, such as examples, stay as they are. The others are wrapped.
fn paragraphs(text: &str) -> String {
    let line = |line: &str| match line {
        "" => ".sp".to_owned(),
        _ if line.starts_with(' ') => format!(".nf\n{}\n.fi", escape(line)),
        _ => escape(line),
    };
    text.lines().map(line).collect::<Vec<_>>().join("\n")
}

/// One line in roff.
fn escape(line: &str) -> String {
    let mut escaped = String::from(if line.starts_with('.') { "\\&" } else { "" });
    for character in line.chars() {
        match character {
            '\\' => escaped += "\\e",
            '-' => escaped += "\\-",
            '\'' => escaped += "\\(aq",
            '`' => escaped += "\\(ga",
            '~' => escaped += "\\(ti",
            _ if character.is_ascii() => escaped.push(character),
            _ => escaped += &format!("\\[u{:04X}]", u32::from(character)),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against text that roff takes for a command, and against examples that can't be pasted into a shell.
    #[test]
    fn text_is_escaped() {
        assert_eq!(escape(r"./run --to '\n' …"), r"\&./run \-\-to \(aq\en\(aq \[u2026]");
    }
}
