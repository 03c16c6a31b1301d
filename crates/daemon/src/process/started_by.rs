//! Finds out how this process was started.

use std::net::IpAddr;
use std::path::Path;
use types::StartedBy;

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
