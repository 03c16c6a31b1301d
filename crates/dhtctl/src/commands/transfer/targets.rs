//! Where a backup goes or comes from, for `backup` and `restore`.

use crate::connection::client_errors::{namespace_failure, to_failure};
use archive::{Error, Key, Target};
use daemon::input::{self, Text, UTF_8, UTF_16BE, UTF_16LE};
use daemon::{Exit, Failure};
use std::io::Read;
use std::path::Path;

const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

fn read_key(path: &Path) -> Result<Key, String> {
    let mut bytes = Vec::new();
    input::open(path)
        .and_then(|file| file.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > KEY_FILE_BYTES_MAX {
        return Err("it is too long for a key".to_owned());
    }
    Key::new(&key_material(bytes))
}

/// Text counts without its spaces and its encoding, so that an editor or another system doesn't change the key. Existing backups
/// open only while this gives the same bytes, also for UTF-16 without a byte order mark.
fn key_material(file: Vec<u8>) -> Vec<u8> {
    let is_text = |text: &String| text.chars().all(|c| c.is_ascii_graphic() || c.is_whitespace());
    let decoded = |encoding| std::io::read_to_string(Text::new(&file[..], Some(encoding))).ok().filter(is_text);
    let text = [UTF_8, UTF_16LE, UTF_16BE].into_iter().find_map(decoded);
    text.map_or(file, |text| text.split_whitespace().collect::<String>().into())
}

pub(super) fn open(target: &Path, key_file: Option<&Path>) -> Result<Target, Failure> {
    let key = key_file.map(|path| {
        read_key(path).map_err(|why| Failure::usage(format!("cannot use the key in {}: {why}", path.display())))
    });
    Target::new(target, key.transpose()?)
        .map_err(|error| failure(&target.to_string_lossy().escape_debug().to_string(), error))
}

pub(super) fn failure(target: &str, error: Error) -> Failure {
    let exit = match error {
        Error::Cluster(error) => return to_failure(error),
        Error::Usage(_)
        | Error::KeyNeeded
        | Error::WrongKey
        | Error::NotEncrypted
        | Error::NewerFormat
        | Error::Moved { .. }
        | Error::Foreign(_) => Exit::Usage,
        Error::Target(_)
        | Error::Silent(_)
        | Error::Unreadable(_)
        | Error::Flawed(_)
        | Error::Vanished(_)
        | Error::Spool(_)
        | Error::Damaged(_)
        | Error::Missing(_)
        | Error::Incomplete(_)
        | Error::Interrupted(_) => Exit::Unavailable,
    };
    Failure::new(exit, format!("{target}: {error}"))
}

pub(super) fn restore_failure(error: restore::Error) -> Failure {
    match error {
        restore::Error::Store(error) => to_failure(error),
        restore::Error::Namespace(error) => namespace_failure(error),
        restore::Error::Archive { target, error } => failure(&target, error),
        restore::Error::Other(failure) => failure,
        restore::Error::Unfinished { cause, what, .. } => {
            let Failure { exit, message } = restore_failure(*cause);
            Failure::new(exit, format!("{message}; {what} may be partly restored"))
        }
        restore::Error::OtherPointUnfinished { .. } => Failure::new(Exit::Denied, error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against backups that no longer open with their key file.
    #[test]
    fn a_key_is_the_same_however_its_text_is_saved() {
        for file in [&b"ab"[..], b" a\r\nb\n", b"\xef\xbb\xbfab", b"\xff\xfea\0b\0", b"a\0b\0\n\0", b"\0a\0b"] {
            assert_eq!(key_material(file.to_vec()), b"ab", "{file:?}");
        }
        for binary in [&b" \x01\xff\n"[..], b"a\0\x01\x02", "ë\n".as_bytes()] {
            assert_eq!(key_material(binary.to_vec()), binary);
        }
    }
}
