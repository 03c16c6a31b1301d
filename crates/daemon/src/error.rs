//! The errors of this crate. Each is one line for the person who starts the server.

use crate::exit::{Exit, Failure};
use std::io;
use std::path::PathBuf;

/// Why a server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the settings file {}: {source}; check --config", path.display())]
    SettingsUnreadable { path: PathBuf, source: io::Error },
    #[error("cannot use the settings file {}: {reason}", path.display())]
    SettingsMalformed { path: PathBuf, reason: String },
    #[error("cannot use the settings file {}: unknown key `{key}`; {hint}", path.display())]
    SettingsUnknownKey {
        path: PathBuf,
        key: String,
        /// A suggestion: the most similar known key.
        hint: String,
    },
    #[error("cannot use the log filter `{filter}`: {reason}; examples are info and debug,h2=warn")]
    LogFilter { filter: String, reason: String },
    #[error("cannot start the thread that {job}: {source}; check the process limits of this user")]
    Thread { job: &'static str, source: io::Error },
    #[error("cannot use the data directory {}: it is in use by another process{}; stop that process or choose another --data-dir", path.display(), pid_text(*pid))]
    DirectoryInUse {
        path: PathBuf,
        /// The process that holds the lock, if it has written its ID.
        pid: Option<u32>,
    },
    #[error("cannot {action} {}: {source}; {}", path.display(), io_advice(source))]
    Io {
        /// A verb such as "create" or "write".
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The header or the checksum of a small file is wrong.
    #[error("cannot use {}: {reason}; replace this server by one with an empty --data-dir, as docs/operate/operations.md describes under \"A machine is lost\"", path.display())]
    Corrupt { path: PathBuf, reason: &'static str },
    #[error("cannot use {}: a newer version has written it, in format {found}, but this program knows {known}; nothing was changed; start the newer version", path.display())]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    #[error(
        "cannot listen on {address}: the look-up of its name failed ({source}); check the name and the name servers, and start again"
    )]
    LookUp { address: String, source: io::Error },
    /// The address does not parse.
    #[error("cannot listen on {address}: {reason}; write {flag} as HOST:PORT")]
    BadAddress {
        address: String,
        /// The command-line flag with the address.
        flag: &'static str,
        reason: String,
    },
    #[error(
        "cannot listen on {address}: port {port} is in use; stop the process that uses it or choose another port with {flag}"
    )]
    PortInUse { address: String, port: u16, flag: &'static str },
    #[error("cannot listen on {address}: {source}; check {flag}")]
    Listen { address: String, flag: &'static str, source: io::Error },
    /// Other machines could reach an unencrypted port.
    #[error(
        "will not listen on {address} without encryption, because other machines can reach it; use a loopback address for {flag}, or add --insecure"
    )]
    NotLoopback { address: String, flag: &'static str },
    /// Other machines can reach the port, so it has to be encrypted.
    #[error(
        "other machines can reach {address}, but this host has no certificate in {}; create a cluster (dhtctl cert init), join one with --token-file, or add --insecure", path.display()
    )]
    NoCertificate { address: String, path: PathBuf },
    #[error("this user has no home directory for the host's certificate; choose a directory with --identity-dir")]
    NoIdentityDirectory,
    #[error("cannot use {}: {reason}", path.display())]
    Credentials { path: PathBuf, reason: String },
    #[error("the cluster does not admit this host: {0}")]
    NotAdmitted(String),
    #[error("cannot install the metrics recorder: {0}")]
    Metrics(String),
}

impl Error {
    /// The exit code of a process that fails with this error.
    pub fn exit(&self) -> Exit {
        match self {
            Error::SettingsUnreadable { .. }
            | Error::SettingsMalformed { .. }
            | Error::SettingsUnknownKey { .. }
            | Error::LogFilter { .. }
            | Error::NewerFormat { .. }
            | Error::BadAddress { .. }
            | Error::NotLoopback { .. }
            | Error::NoCertificate { .. }
            | Error::NoIdentityDirectory => Exit::Usage,
            Error::NotAdmitted(_) => Exit::Denied,
            Error::DirectoryInUse { .. }
            | Error::Io { .. }
            | Error::Corrupt { .. }
            | Error::Credentials { .. }
            | Error::LookUp { .. }
            | Error::Thread { .. }
            | Error::PortInUse { .. }
            | Error::Listen { .. } => Exit::Unavailable,
            Error::Metrics(_) => Exit::Bug,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::new(error.exit(), error.to_string())
    }
}

fn pid_text(pid: Option<u32>) -> String {
    pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default()
}

fn io_advice(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free some space, then start again",
        io::ErrorKind::PermissionDenied => "check its owner and permissions",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => {
            "there is a file with this name; choose another --data-dir"
        }
        io::ErrorKind::ReadOnlyFilesystem => "the file system is read-only; choose another --data-dir",
        _ => "check the disk",
    }
}
