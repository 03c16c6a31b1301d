//! Recognises the folders of a store that an operator has put on volumes of their own, by a mount or by a link.
//!
//! Such a folder can't be renamed or removed, and it may contain files that are not the store's, such as `lost+found`.

use crate::{EngineError, EngineKind};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The folders that may be on volumes of their own.
pub(crate) const FOLDERS: [&str; 3] = ["sled", "redb", VALUES];
const VALUES: &str = "values";

/// Where to measure the free space for the parts of a store. A copy of a part is written to the same volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreVolumes {
    /// For the engine's own files.
    pub tree: PathBuf,
    /// For [long values](crate::Statistics::long_value_bytes).
    pub long_values: PathBuf,
}

impl StoreVolumes {
    /// Those of the store in `directory`. Both paths exist for as long as `directory` does.
    pub fn of(directory: &Path) -> StoreVolumes {
        let own = |name: &str| Some(directory.join(name)).filter(|path| is_own_volume(path) && path.is_dir());
        let tree = EngineKind::ALL.iter().find_map(|engine| own(engine.name()));
        let or_directory = |path: Option<PathBuf>| path.unwrap_or_else(|| directory.to_owned());
        StoreVolumes { tree: or_directory(tree), long_values: or_directory(own(VALUES)) }
    }
}

/// Whether `path` is a link or a mount point.
pub(crate) fn is_own_volume(path: &Path) -> bool {
    let Ok(found) = path.symlink_metadata() else { return false };
    let parent = path.parent().and_then(|parent| fs::metadata(parent).ok());
    found.is_symlink() || parent.is_some_and(|parent| parent.dev() != found.dev()) || is_mount_point(path)
}

/// This also finds a bind mount within one file system.
#[cfg(target_os = "linux")]
fn is_mount_point(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    statx(CWD, path, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_: &Path) -> bool {
    false
}

/// The names of the store's files in `folder`, which is its entry `entry` or stands in for that.
pub(crate) fn store_files(folder: &Path, entry: &str) -> Result<Vec<OsString>, EngineError> {
    let is_ours = |name: &str| match entry {
        "sled" => ["db", "conf", "blobs"].contains(&name) || name.starts_with("snap."),
        "redb" => ["pages", "checksums"].contains(&name),
        _ => name.parse::<u32>().is_ok(),
    };
    Ok(names_in(folder)?.into_iter().filter(|name| name.to_str().is_some_and(is_ours)).collect())
}

/// Whether the store in `directory` has this folder. A volume counts only if it has files of a store.
pub(crate) fn has_folder(directory: &Path, entry: &str) -> bool {
    let folder = directory.join(entry);
    folder.exists() && !(is_own_volume(&folder) && store_files(&folder, entry).is_ok_and(|files| files.is_empty()))
}

/// Removes this folder of the store in `directory`, if it exists. Of a volume, only the store's files are removed.
pub(crate) fn remove_folder(directory: &Path, entry: &str) -> Result<(), EngineError> {
    let folder = directory.join(entry);
    if !is_own_volume(&folder) {
        return remove(&folder);
    }
    store_files(&folder, entry)?.iter().try_for_each(|name| remove(&folder.join(name)))
}

pub(crate) fn names_in(folder: &Path) -> Result<Vec<OsString>, EngineError> {
    let names = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    names.map_err(EngineError::io("list", folder))
}

/// Removes a file or a folder, if it exists. Links are not followed.
pub(crate) fn remove(path: &Path) -> Result<(), EngineError> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
    .map_err(EngineError::io("remove", path))
}
