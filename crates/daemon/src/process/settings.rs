//! Settings from the command line, the environment and a file.
//!
//! Every flag `--some-name` can also be set as the environment variable `DHT_SOME_NAME` or as `some_name` in a TOML
//! file. Flags win over the environment, the environment wins over the file. Unknown keys in the file are errors,
//! because a setting without effect is worse than a server that does not start.
//!
//! A program declares a clap struct with ordinary `#[arg(long)]` flags and includes [`CommonFlags`]. This module adds
//! the environment variables and the file.

use crate::Error;
use crate::exit::{Exit, Failure};
use crate::observation::logging::LogFormat;
use crate::process::environment::{CLIENT_TUNNELS_DEFAULT, Environment, HostIdentity};
use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser};
use clap::{ArgAction, Command, CommandFactory, Parser};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use types::ProtocolLevel;

pub use input::duration;

const FILE_BYTES_MAX: usize = 1 << 20;

/// Flags that all servers have.
#[derive(Clone, Debug, clap::Args)]
pub struct CommonFlags {
    /// TOML file with settings, named like the flags with underscores. Flags and DHT_… variables take precedence.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// What to log, for example info, debug or info,storaged=trace. Default: RUST_LOG, or info.
    #[arg(long, value_name = "FILTER")]
    pub log: Option<String>,
    /// Format of the log lines.
    #[arg(long, value_enum, default_value_t)]
    pub log_format: LogFormat,
    /// Don't encrypt, even if other machines can reach this server. For networks that encrypt by themselves.
    #[arg(long)]
    pub insecure: bool,
    /// Directory with this host's certificate. [default: ~/.config/ringleader/identity]
    #[arg(long, value_name = "DIR")]
    pub identity_dir: Option<PathBuf>,
    /// File with a token from `dhtctl token create --join`. Needed until the host has a certificate. DHT_TOKEN may contain
    /// the token itself.
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Names under which people ask the HTTP port, in addition to IP addresses, localhost and the addresses above.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub http_allow_host: Vec<String>,
    /// How many connections this server passes on for clients that can't reach another server. 0 turns that off.
    #[arg(long, value_name = "N", default_value_t = CLIENT_TUNNELS_DEFAULT)]
    pub client_tunnels: u16,
    /// Keep the cluster's protocol level from rising above this one, as `status` names it, so that an upgrade can still be undone.
    #[arg(long, value_name = "LEVEL")]
    pub hold_protocol_level: Option<ProtocolLevel>,
    /// Exit when standard input closes. A parent process that holds a pipe to it can thus not leave this process
    /// behind.
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
}

impl CommonFlags {
    /// The environment with what these flags say about it.
    pub fn applied_to(&self, environment: Environment) -> Environment {
        let host_identity = HostIdentity { directory: self.identity_dir.clone(), token_file: self.token_file.clone() };
        let CommonFlags { client_tunnels, hold_protocol_level, .. } = *self;
        Environment { host_identity, client_tunnels, hold_protocol_level, ..environment }
    }

    /// Starts logging according to the flags.
    ///
    /// # Errors
    /// [`Error::LogFilter`] if the filter is invalid.
    pub fn init_logging(&self) -> Result<(), Error> {
        crate::observation::logging::init(self.log.as_deref(), self.log_format)
    }
}

/// Reads the settings of program `P`. The first argument is the name of the program.
///
/// # Errors
/// A [`Failure`] with which the process should end. After `--help` and `--version`, which have been printed, it is
/// [`Exit::Done`] without a message.
pub fn parse<P: Parser>(arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<P, Failure> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let mut command = command_of::<P>();
    if let Some(file) = settings_file(&command, &arguments) {
        command = with_file_defaults(command, &file)?;
    }
    let matches = command.try_get_matches_from_mut(&arguments).map_err(|error| stop(&error))?;
    P::from_arg_matches(&matches).map_err(|error| stop(&error.format(&mut command)))
}

/// Parses sizes such as `64MiB` and returns bytes.
///
/// # Errors
/// One line for the user.
pub fn size_bytes(text: &str) -> Result<u64, String> {
    text.parse::<bytesize::ByteSize>()
        .map(|size| size.as_u64())
        .map_err(|error| format!("{error}; write it as 4096, 512KiB or 64MiB"))
}

fn stop(error: &clap::Error) -> Failure {
    use clap::error::ErrorKind::{DisplayHelp, DisplayHelpOnMissingArgumentOrSubcommand, DisplayVersion};
    match error.kind() {
        DisplayHelp | DisplayVersion => match error.print() {
            Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                Failure::new(Exit::Unavailable, format!("cannot write to stdout: {error}"))
            }
            _ => Failure::new(Exit::Done, ""),
        },
        DisplayHelpOnMissingArgumentOrSubcommand => match error.print() {
            Ok(()) => Failure::usage(""),
            Err(error) => Failure::new(Exit::Unavailable, format!("cannot write to stdout: {error}")),
        },
        _ => {
            // clap prints "error: ", the message, and then paragraphs about usage. Only the message is of interest.
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            let paragraph = text.split("\n\nUsage:").next().unwrap_or(text);
            let paragraph = paragraph.split("\n\nFor more information").next().unwrap_or(paragraph);
            Failure::usage(format!("{:.600}; see --help", crate::exit::one_line(paragraph)))
        }
    }
}

/// The flags whose address a server listens on.
const LISTENERS: [&str; 5] = ["listen", "http", "redis", "tenants", "metrics"];

/// In all commands, paths may begin with `~`, addresses with `http://`, and numbers with `-`.
fn with_tolerant_values(command: Command) -> Command {
    command.mut_subcommands(with_tolerant_values).mut_args(|arg| {
        if arg.get_value_parser().type_id() == ValueParser::path_buf().type_id() {
            return arg.value_parser(PathBufValueParser::new().map(input::expand_home));
        }
        match arg.get_value_names() {
            Some([name]) if name == "HOST:PORT" && arg.get_long().is_some_and(|flag| LISTENERS.contains(&flag)) => {
                arg.value_parser(input::listen_address)
            }
            Some([name]) if name == "HOST:PORT" => arg.value_parser(input::address),
            Some([name]) if name == "NAME,…" && arg.get_value_parser().type_id() == ValueParser::string().type_id() => {
                arg.value_parser(|name: &str| Ok::<_, String>(name.trim().to_owned()))
            }
            _ if arg.get_action().takes_values() => arg.allow_negative_numbers(true),
            _ => arg,
        }
    })
}

/// Gives `--some-name` the variable `DHT_SOME_NAME`, unless the flag names a variable itself.
fn with_environment_variables(command: Command) -> Command {
    command.mut_args(|arg| match arg.get_long() {
        Some(long) if arg.get_env().is_none() => {
            let variable = format!("DHT_{}", long.to_uppercase().replace('-', "_"));
            // People often set the variable of a switch to 1.
            let arg = match arg.get_action() {
                ArgAction::SetTrue => arg.value_parser(clap::builder::BoolishValueParser::new()),
                _ => arg,
            };
            arg.env(variable)
        }
        _ => arg,
    })
}

/// The file given by `--config` or `DHT_CONFIG`. The other arguments may still be invalid at this point.
fn settings_file(command: &Command, arguments: &[OsString]) -> Option<PathBuf> {
    if !command.get_arguments().any(|arg| arg.get_id() == "config") {
        return None;
    }
    let lenient = command.clone().ignore_errors(true).disable_help_flag(true).disable_version_flag(true);
    let matches = lenient.try_get_matches_from(arguments).ok()?;
    matches.get_one::<PathBuf>("config").cloned()
}

fn with_file_defaults(mut command: Command, path: &Path) -> Result<Command, Error> {
    let text = input::read_text(path, FILE_BYTES_MAX)
        .map_err(|source| Error::SettingsUnreadable { path: path.to_owned(), source })?;
    let malformed = |reason: String| Error::SettingsMalformed { path: path.to_owned(), reason };
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        // The error's own text repeats the line, however long or secret it is.
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        malformed(format!("line {line}: {:.200}", crate::exit::one_line(error.message())))
    })?;
    let known: Vec<(String, clap::Id)> = command
        .get_arguments()
        .filter(|arg| arg.get_id() != "config")
        .filter_map(|arg| Some((arg.get_long()?.replace('-', "_"), arg.get_id().clone())))
        .collect();
    for (key, value) in table {
        let Some((_, id)) = known.iter().find(|(name, _)| *name == key) else {
            let key = format!("{key:.100}");
            let hint = nearest(&key, known.iter().map(|(name, _)| name.as_str()));
            return Err(Error::SettingsUnknownKey { path: path.to_owned(), key, hint });
        };
        let values = values_of(&key, &value).map_err(malformed)?;
        // As default values, the file's settings rank below flags and environment variables.
        command = command.mut_arg(id, |arg| arg.required(false).default_values(values));
    }
    Ok(command)
}

fn values_of(key: &str, value: &toml::Value) -> Result<Vec<String>, String> {
    match value {
        toml::Value::String(text) => Ok(vec![text.clone()]),
        toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) => Ok(vec![value.to_string()]),
        toml::Value::Array(items) => {
            let nested = items.iter().map(|item| values_of(key, item)).collect::<Result<Vec<_>, _>>()?;
            Ok(nested.concat())
        }
        toml::Value::Datetime(_) | toml::Value::Table(_) => {
            Err(format!("`{key}` must be a string, a number, a boolean or a list of these"))
        }
    }
}

fn nearest<'a>(key: &str, known: impl Iterator<Item = &'a str>) -> String {
    let best = known.map(|name| (strsim::levenshtein(key, name), name)).min();
    match best {
        Some((distance, name)) if distance <= key.len().max(name.len()) / 2 => format!("did you mean `{name}`?"),
        _ => "--help lists the flags; write them with underscores".to_owned(),
    }
}

/// The clap command of `P` with environment variables, for help pages and completions.
pub fn command_of<P: CommandFactory>() -> Command {
    with_environment_variables(with_tolerant_values(P::command()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[derive(Debug, Parser)]
    #[command(name = "thing", version)]
    struct Thing {
        #[command(flatten)]
        common: CommonFlags,
        #[arg(long, value_delimiter = ',', required = true)]
        leaders: Vec<String>,
        #[arg(long, value_parser = duration, default_value = "10s", env = "THING_TEST_PAUSE")]
        pause: Duration,
        #[arg(long, value_parser = size_bytes, default_value = "64MiB")]
        segment_bytes: u64,
    }

    fn file(text: &str) -> (tempfile::TempDir, String) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("thing.toml");
        std::fs::write(&path, text).unwrap();
        (directory, path.display().to_string())
    }

    fn parsed(arguments: &[&str]) -> Result<Thing, Failure> {
        parse(std::iter::once(&"thing").chain(arguments))
    }

    /// Guards against settings files that override flags, and defaults that override settings files.
    #[test]
    fn flags_beat_the_file_and_the_file_beats_the_default() {
        let (_kept, path) =
            file("leaders = [\"a:1\", \"b:2\"]\nsegment_bytes = \"1MiB\"\npause = \"2s\"\ninsecure = true\n");
        let thing = parsed(&["--config", &path, "--pause", "3s"]).unwrap();
        assert_eq!(thing.leaders, ["a:1", "b:2"]);
        assert_eq!(thing.segment_bytes, 1 << 20);
        assert_eq!(thing.pause, Duration::from_secs(3));
        assert!(thing.common.insecure);
        let thing = parsed(&["--config", &path, "--leaders=c:3"]).unwrap();
        assert_eq!((thing.leaders, thing.pause), (vec!["c:3".to_owned()], Duration::from_secs(2)));
    }

    /// Guards against misspelt settings that silently have no effect.
    #[test]
    fn an_unknown_key_is_reported_with_the_most_similar_one() {
        let (_kept, path) = file("leader = \"a:1\"\n");
        let failure = parsed(&["--config", &path]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("`leader`"), "{failure}");
        assert!(failure.message.contains("did you mean `leaders`?"), "{failure}");
    }

    /// Guards against errors that span several lines, and against nested tables that are ignored.
    #[test]
    fn errors_in_settings_files_are_one_line() {
        for text in ["leaders = ", "[leaders]\na = 1\n", "pause = \"soon\"\nleaders = \"a:1\"\n"] {
            let (_kept, path) = file(text);
            let failure = parsed(&["--config", &path]).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage, "{text}");
            assert_eq!(failure.message.lines().count(), 1, "{failure}");
        }
        assert_eq!(parsed(&["--config", "/nowhere/at/all"]).unwrap_err().exit, Exit::Usage);
    }

    /// Guards against flags without an environment variable.
    #[test]
    fn every_flag_has_an_environment_variable() {
        for arg in command_of::<Thing>().get_arguments() {
            let long = arg.get_long().unwrap();
            let variable = arg.get_env().unwrap_or_else(|| panic!("--{long} has none"));
            let expected = format!("DHT_{}", long.to_uppercase().replace('-', "_"));
            assert!(variable == "THING_TEST_PAUSE" || variable == expected.as_str(), "{variable:?}");
        }
    }

    /// Guards against usage errors that span several lines or do not name the missing flag.
    #[test]
    fn usage_errors_are_one_line() {
        let failure = parsed(&[]).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("--leaders") && !failure.message.contains('\n'), "{failure}");
        let failure = parsed(&["--leaders=a:1", "--pause", "soon"]).unwrap_err();
        assert!(failure.message.contains("--pause") && !failure.message.contains('\n'), "{failure}");
    }
}
