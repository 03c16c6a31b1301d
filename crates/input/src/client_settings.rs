//! Where `dhtctl` and the Python package look for the cluster, and for their user's token and certificate.

use crate::lines::read_text;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Where a playground listens.
pub const LEADERS_DEFAULT: &str = "127.0.0.1:39000";
pub const TIMEOUT_DEFAULT: &str = "10s";
/// The variable with a token. There is no flag for it, because others can see the flags of a process.
pub const TOKEN_VARIABLE: &str = "DHT_TOKEN";
/// No file with a token is longer.
pub const TOKEN_FILE_BYTES_MAX: usize = 4096;

/// The token in `file`, or else in [`TOKEN_VARIABLE`].
///
/// # Errors
/// One line that names the file or the variable, if it can't be read or `parse` refuses it.
pub fn find_token<T, E: std::fmt::Display>(
    file: Option<&Path>,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, String> {
    let (text, place) = match (file, std::env::var(TOKEN_VARIABLE)) {
        (Some(path), _) => {
            let unreadable = |error| format!("cannot read the token in {}: {error}", path.display());
            (read_text(path, TOKEN_FILE_BYTES_MAX).map_err(unreadable)?, path.display().to_string())
        }
        (None, Ok(text)) if !text.is_empty() => (text, TOKEN_VARIABLE.to_owned()),
        _ => return Ok(None),
    };
    parse(&text).map(Some).map_err(|why| format!("{place}: {why}"))
}

/// Whether only this machine can reach these servers. Such clusters are usually not encrypted, so they don't get the certificate in
/// the [usual directory](usual_identity_directory).
pub fn are_local(addresses: &[String]) -> bool {
    addresses.iter().all(|address| {
        let host = address.rsplit_once(':').map_or(&address[..], |(host, _)| host).trim().trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|host: IpAddr| host.is_loopback())
    })
}

/// Where certificates are kept, unless a setting names a directory. `None` if the user has no home directory.
pub fn usual_identity_directory() -> Option<PathBuf> {
    Some(user_directory("XDG_CONFIG_HOME", ".config")?.join("identity"))
}

/// Our folder in the directory that a variable such as `XDG_CACHE_HOME` names, or else in this one of the home directory.
pub fn user_directory(variable: &str, in_home: &str) -> Option<PathBuf> {
    let directory = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let parent = directory(variable).or_else(|| Some(directory("HOME")?.join(in_home)))?;
    Some(parent.join("ringleader"))
}
