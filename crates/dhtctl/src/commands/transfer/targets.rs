//! Where a backup goes or comes from, for `backup` and `restore`.

use crate::connection::client_errors::{namespace_failure, to_failure};
use archive::{Error, Key, Target};
use daemon::{Exit, Failure, input};
use std::io::Read;
use std::path::Path;

const KEY_FILE_BYTES_MAX: u64 = 64 << 10;

/// Text counts without the spaces around it, so that an editor or another system's line ends don't change the key.
fn read_key(path: &Path) -> Result<Key, String> {
    let mut bytes = Vec::new();
    input::open(path)
        .and_then(|file| file.take(KEY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| error.to_string())?;
    if bytes.len() as u64 > KEY_FILE_BYTES_MAX {
        return Err("it is too long for a key".to_owned());
    }
    let text = input::decode_bytes(bytes.clone().into()).ok().and_then(|text| String::from_utf8(text.into()).ok());
    let text = text.filter(|text| text.chars().all(|c| c.is_ascii_graphic() || c.is_whitespace()));
    Key::new(&text.map_or(bytes, |text| text.split_whitespace().collect::<String>().into()))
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
