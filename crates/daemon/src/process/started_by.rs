//! Finds out how this process was started.

use crate::process::settings::command_of;
use clap::parser::ValueSource;
use clap::{Arg, CommandFactory};
use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use types::StartedBy;

/// Flags that the viewleaders know better, or that only concern one start.
const NOT_REPEATED: [&str; 7] =
    ["data-dir", "leaders", "peers", "join", "addresses-changed", "count", "exit-with-parent"];

/// The settings of program `P` that come from its arguments and the environment, as flags that work in any directory.
pub fn flags_to_repeat<P: CommandFactory>(arguments: &[OsString]) -> Vec<String> {
    let command = command_of::<P>().ignore_errors(true);
    let Ok(matches) = command.clone().try_get_matches_from(arguments) else { return Vec::new() };
    let flag = |arg: &Arg| {
        let (name, id) = (arg.get_long().filter(|name| !NOT_REPEATED.contains(name))?, arg.get_id().as_str());
        matches.value_source(id).filter(|source| *source != ValueSource::DefaultValue)?;
        if !arg.get_action().takes_values() {
            return matches.get_flag(id).then(|| format!("--{name}"));
        }
        let value = match matches.try_get_one::<PathBuf>(id) {
            Ok(path) => std::path::absolute(path?).ok()?.to_string_lossy().into_owned(),
            Err(_) => matches.get_raw(id)?.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(","),
        };
        // The viewleaders know which port the system has chosen.
        let is_any_port = matches!(name, "listen" | "http") && value.ends_with(":0");
        (!is_any_port).then(|| format!("--{name}={value}"))
    };
    command.get_arguments().filter_map(flag).collect()
}

/// How this process was started. Others reach it at `address`, `host:port`.
pub fn started_by(data_dir: &Path, address: &str) -> StartedBy {
    // systemd tells the process that it starts its own PID. Other processes inherit the variable, so its presence is not enough.
    let systemd_started = std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    if systemd_started {
        return StartedBy::Systemd;
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    // On several machines, nobody could tell for which of them the path is.
    let is_single_machine = host == "localhost" || host.parse().is_ok_and(|host: IpAddr| host.is_loopback());
    match std::path::absolute(data_dir).ok().and_then(|path| path.to_str().map(str::to_owned)) {
        Some(data_dir) if is_single_machine => StartedBy::Command { data_dir },
        _ => StartedBy::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Flags {
        #[arg(long)]
        data_dir: String,
        #[arg(long)]
        listen: String,
        #[arg(long, default_value = "1MiB")]
        memory: String,
        #[arg(long, default_value = "a")]
        zone: String,
        #[command(flatten)]
        common: crate::CommonFlags,
    }

    #[test]
    fn all_given_settings_are_repeated() {
        let line = "x --data-dir d --listen a:0 --memory 2MiB --config c.toml --insecure --http-allow-host a,b --exit-with-parent";
        let flags = flags_to_repeat::<Flags>(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        let config = format!("--config={}", std::env::current_dir().unwrap().join("c.toml").display());
        assert_eq!(flags, ["--memory=2MiB", &config, "--insecure", "--http-allow-host=a,b"]);
    }
}
