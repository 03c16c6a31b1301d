//! P63 (honest repairs): lets a [replacement](crate::replacement) keep each part of a store on [its own volume](crate::own_volume).
//!
//! A folder on such a volume stays where it is, and only its files move. While a copy or a replaced store is in one of the
//! replacement's folders, its files for that volume are in an *aside*: a numbered folder on the volume.
//!
//! ```text
//! state/values/00000001              a file of the store that is in use
//! state/values/aside-1/00000001      a file of the copy
//! state/rebuilding/values            a link to aside-1
//! ```
//!
//! A link is durable before a file moves into its aside. So an aside to which no link leads can be deleted.

use crate::EngineError;
use crate::own_volume::{FOLDERS, is_own_volume, names_in, remove, store_files};
use crate::store_directory::{parent, sync_file};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

const PREFIX: &str = "aside-";

/// Gives a new copy of the store in `directory` an aside on each volume.
pub(crate) fn prepare_copy(directory: &Path, copy: &Path) -> Result<(), EngineError> {
    for entry in FOLDERS.into_iter().filter(|entry| is_own_volume(&directory.join(entry))) {
        fs::create_dir_all(copy).map_err(EngineError::io("create", copy))?;
        sync_file(directory)?;
        create(&directory.join(entry), &copy.join(entry))?;
    }
    Ok(())
}

/// Moves the files of `entry` from one store's folder to another's, durably. One of the two is `directory`. Returns `false`, and
/// does nothing, unless the entry is on a volume of its own.
pub(crate) fn move_files(directory: &Path, from: &Path, to: &Path, entry: &str) -> Result<bool, EngineError> {
    if !FOLDERS.contains(&entry) {
        return Ok(false);
    }
    let is_leaving = from == directory;
    let (volume, link) = (directory.join(entry), if is_leaving { to } else { from }.join(entry));
    let aside = match target_of(&link)? {
        // The volume may have another path than when the link was made.
        Some(name) => volume.join(name),
        None if !is_own_volume(&volume) => return Ok(false),
        None if is_leaving => create(&volume, &link)?,
        // Version 0.5 has written its copies without asides.
        None if link.exists() => link,
        None => return Ok(true),
    };
    let (source, target) = if is_leaving { (&volume, &aside) } else { (&aside, &volume) };
    for name in store_files(source, entry)? {
        fs::rename(source.join(&name), target.join(&name)).map_err(EngineError::io("move", source.join(&name)))?;
    }
    sync_file(target)?;
    sync_file(source)?;
    Ok(true)
}

/// Deletes the asides of stores that are gone.
pub(crate) fn remove_unused(directory: &Path) -> Result<(), EngineError> {
    for entry in FOLDERS {
        let volume = directory.join(entry);
        if !is_own_volume(&volume) || !volume.is_dir() {
            continue;
        }
        let mut unused: Vec<OsString> = names_in(&volume)?.into_iter().filter(|name| is_aside(name)).collect();
        for store in other_stores(directory)? {
            let used = target_of(&store.join(entry))?;
            unused.retain(|name| Some(name) != used.as_ref());
        }
        unused.iter().try_for_each(|name| remove(&volume.join(name)))?;
    }
    Ok(())
}

/// The folders that may hold a copy or a replaced store: those in `directory`, and those beside it whose names begin with its own.
fn other_stores(directory: &Path) -> Result<Vec<PathBuf>, EngineError> {
    let own_name = directory.file_name().unwrap_or_default().as_encoded_bytes();
    let inside = names_in(directory)?.into_iter().filter(|name| name != "lost+found").map(|name| directory.join(name));
    let beside = names_in(parent(directory))?.into_iter().filter(|name| name.as_encoded_bytes().starts_with(own_name));
    Ok(inside.chain(beside.map(|name| directory.with_file_name(name))).filter(|path| path.is_dir()).collect())
}

/// Creates an aside on `volume`, and the link to it. Returns its path.
fn create(volume: &Path, link: &Path) -> Result<PathBuf, EngineError> {
    let volume = volume.canonicalize().map_err(EngineError::io("find", volume))?;
    let mut asides = (1..=u64::MAX).map(|number| volume.join(format!("{PREFIX}{number}")));
    let aside = asides.find(|aside| !aside.exists()).unwrap_or_default();
    fs::create_dir(&aside).map_err(EngineError::io("create", &aside))?;
    sync_file(&volume)?;
    symlink(&aside, link).map_err(EngineError::io("create", link))?;
    sync_file(parent(link))?;
    Ok(aside)
}

/// The name of the aside to which `link` leads. `None` if it is no such link.
fn target_of(link: &Path) -> Result<Option<OsString>, EngineError> {
    match fs::read_link(link) {
        Ok(target) => Ok(target.file_name().filter(|name| is_aside(name)).map(OsStr::to_owned)),
        Err(error) if [ErrorKind::NotFound, ErrorKind::InvalidInput].contains(&error.kind()) => Ok(None),
        Err(error) => Err(EngineError::io("follow", link)(error)),
    }
}

fn is_aside(name: &OsStr) -> bool {
    name.to_str().and_then(|name| name.strip_prefix(PREFIX)).is_some_and(|number| number.parse::<u64>().is_ok())
}
