//! Addresses and paths.

use std::path::PathBuf;

/// `HOST:PORT`, without the spaces, `http://` and `/` that may stand around it.
///
/// # Errors
/// One line if the host or the port is missing.
pub fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let address = match text.split_once("://") {
        Some((scheme, rest)) if ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) => rest,
        _ => text,
    };
    let address = address.trim_end_matches('/');
    match address.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && !host.contains(['/', ' ']) && port.parse::<u16>().is_ok() => {
            Ok(address.to_owned())
        }
        _ => Err(format!("`{text:.100}` is not an address; write it as HOST:PORT")),
    }
}

/// As [`address`], for a port to listen on. `:PORT` means all interfaces, as it does for programs in Go.
///
/// # Errors
/// One line if the port is missing.
pub fn listen_address(text: &str) -> Result<String, String> {
    match text.trim().strip_prefix(':').and_then(|port| port.parse::<u16>().ok()) {
        Some(port) => Ok(format!("0.0.0.0:{port}")),
        None => address(text),
    }
}

/// All addresses in these lists. Commas, semicolons and spaces separate them.
///
/// # Errors
/// As [`address`], after the name of the setting.
pub fn addresses(setting: &str, lists: &[String]) -> Result<Vec<String>, String> {
    let words = lists.iter().flat_map(|list| list.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';')));
    let all: Result<Vec<_>, _> = words.filter(|word| !word.is_empty()).map(address).collect();
    match all {
        // For example an empty variable. A viewleader without `--join` would found a new cluster.
        Ok(all) if all.is_empty() && !lists.is_empty() => {
            Err(format!("{setting} is empty; give at least one HOST:PORT"))
        }
        all => all.map_err(|why| format!("{setting}: {why}")),
    }
}

/// Replaces a leading `~`. Shells don't do that in `--flag=~/file`, and settings files have no shell.
pub fn expand_home(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        // Version 0.2 has stored data in a directory that is named `~`.
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_addresses_are_understood_or_refused() {
        let read = |list: &str| addresses("--leaders", &[list.to_owned()]);
        for list in ["a:1,[::1]:2", " a:1, [::1]:2,", "a:1 [::1]:2", "http://a:1/;HTTPS://[::1]:2"] {
            assert_eq!(read(list).unwrap(), ["a:1", "[::1]:2"], "{list}");
        }
        for wrong in ["", ",", "a", ":1", "a:x", "a:70000", "http://a", "redis://a:1", "a:1/path"] {
            assert!(read(wrong).unwrap_err().starts_with("--leaders"), "{wrong}");
        }
    }

    #[test]
    fn only_a_listener_may_leave_out_its_host() {
        assert_eq!(listen_address(":39001").unwrap(), "0.0.0.0:39001");
        assert_eq!(listen_address("[::1]:2").unwrap(), "[::1]:2");
        assert!(address(":39001").is_err() && [":", ":x", ":70000"].iter().all(|text| listen_address(text).is_err()));
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        assert_eq!(expand_home("~/data".into()), std::env::home_dir().unwrap().join("data"));
        for path in ["~data", "./~/data", "data/~"] {
            assert_eq!(expand_home(path.into()), PathBuf::from(path));
        }
    }
}
