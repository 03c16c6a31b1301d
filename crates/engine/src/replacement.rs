//! Puts a copy in the place of a store. Compactions and repairs end with this (P54, housekeeping).
//!
//! The store's directory may be a mount point or a link. So the copy is written inside it, and the two exchange their entries.
//! Which folders exist tells how far that has got, and a start after a crash continues there.
//!
//! | Folder | Content | The directory itself has |
//! | --- | --- | --- |
//! | `rebuilding` | the copy, while it is written | the original |
//! | `rebuilt` | the complete copy | what has not left of the original |
//! | `arriving` | what has not arrived of the copy; it exists until the copy has opened | the rest of the copy |
//! | `previous` | the original | |
//!
//! A folder of the store may be on a volume of its own, too. Then only its files move: see [`aside`].
//!
//! If the copy can't be moved or opened, the original returns. Version 0.4 has written its copies beside the directory.

use crate::own_volume::{FOLDERS, is_own_volume, remove, store_files};
use crate::store_directory::{lock, parent, sync_file};
use crate::{EngineError, aside};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const UNFINISHED: &str = "rebuilding";
const COMPLETE: &str = "rebuilt";
const ARRIVING: &str = "arriving";
const PREVIOUS: &str = "previous";
/// The damaged store after a repair. It stays until the next one.
const REPLACED: &str = "replaced";
/// An empty file in an original that is to become [`REPLACED`].
const KEEP: &str = "keep";
/// Everything that a store may have, apart from its lock. `format` moves last, so a store that has half left counts as damaged.
const ENTRIES: [&str; 8] = ["sled", "redb", "values", "replay", "checkpoint", "damaged", KEEP, "format"];

/// A store that is open.
pub(crate) struct Opened<E> {
    pub(crate) store: E,
    /// Why it is the original, although a copy was complete.
    pub(crate) setback: Option<EngineError>,
}

/// A store that goes on answering reads while its files move.
pub(crate) trait Original {
    /// Unlocks the store's directory. Its files will be in `place` at the next read. Nothing but reads may follow.
    fn step_aside(&mut self, place: &Path);
}

/// Returns the place for a new copy.
pub(crate) fn begin_copy(directory: &Path) -> Result<PathBuf, EngineError> {
    tidy(directory)?;
    let copy = directory.join(UNFINISHED);
    aside::prepare_copy(directory, &copy)?;
    Ok(copy)
}

/// Removes an unfinished copy, and what the store has replaced. That store must be open. This takes long if they are large.
pub(crate) fn clean_up(directory: &Path) {
    if let Err(error) = tidy(directory).or_else(|_| tidy(directory)) {
        tracing::warn!(%error, "a copy of the store stays until the next start");
    }
}

/// The next [`open`] uses the copy. The original must take no more writes.
pub(crate) fn complete_copy(directory: &Path) -> Result<(), EngineError> {
    rename(&directory.join(UNFINISHED), &directory.join(COMPLETE))
}

/// The original will be kept for inspection, instead of the one of the last repair.
pub(crate) fn keep_original(directory: &Path) -> Result<(), EngineError> {
    remove_replaced(directory)?;
    let marker = directory.join(KEEP);
    File::create(&marker).map_err(EngineError::io("create", marker))?;
    sync_file(directory)
}

/// P63 (honest repairs): whether the copy of the last [rebuild](crate::Engine::rebuild) has replaced the store in `directory`.
/// Call this after the store was opened.
pub fn was_rebuilt(directory: &Path) -> bool {
    // A rebuild begins by removing these.
    let originals = [beside(directory, REPLACED), directory.join(REPLACED), directory.join(PREVIOUS).join(KEEP)];
    originals.iter().any(|original| original.exists())
}

/// A single file of the store that an operator has put on another volume. A copy would silently take it away from there.
pub(crate) fn file_elsewhere(directory: &Path) -> Option<PathBuf> {
    let files = ENTRIES.iter().filter(|entry| !FOLDERS.contains(entry));
    files.map(|entry| directory.join(entry)).find(|path| is_own_volume(path))
}

/// The places in which the store's `format` may be.
pub(crate) fn places(directory: &Path) -> [PathBuf; 4] {
    [directory.to_owned(), directory.join(COMPLETE), directory.join(ARRIVING), beside(directory, COMPLETE)]
}

/// Opens the store in `directory` with `open_store`. If there is a complete copy, that takes its place first. Call [`clean_up`]
/// afterwards.
pub(crate) fn open<E>(
    directory: &Path,
    open_store: impl Fn() -> Result<E, EngineError>,
) -> Result<Opened<E>, EngineError> {
    take_in_older_copy(directory)?;
    let replace = || {
        exchange_entries(directory)?;
        open_arrived(directory, &open_store)
    };
    if !directory.join(COMPLETE).exists() && !directory.join(ARRIVING).exists() {
        return Ok(Opened { store: open_store()?, setback: None });
    }
    match replace().or_else(|_| replace()) {
        Ok(store) => Ok(Opened { store, setback: None }),
        Err(error @ (EngineError::Io { .. } | EngineError::Corrupt { .. })) if go_back(directory)? => {
            tracing::warn!(%error, "the copy of the store can't be used, so the original stays");
            Ok(Opened { store: replace()?, setback: Some(error) })
        }
        Err(error) => Err(error),
    }
}

/// The first half of [`open`], for a complete copy. After an error, close the original before anything reads it, and call [`open`].
pub(crate) fn move_while_open(directory: &Path, original: &mut impl Original) -> Result<(), EngineError> {
    original.step_aside(&directory.join(PREVIOUS));
    exchange_entries(directory)
}

/// The second half of [`open`].
pub(crate) fn open_arrived<E>(
    directory: &Path,
    open_store: impl Fn() -> Result<E, EngineError>,
) -> Result<E, EngineError> {
    let store = open_store()?;
    remove(&directory.join(ARRIVING))?;
    sync_file(directory)?;
    Ok(store)
}

/// Continues wherever an earlier call has ended.
fn exchange_entries(directory: &Path) -> Result<(), EngineError> {
    let _locked = lock(directory)?;
    let [complete, arriving, previous] = [COMPLETE, ARRIVING, PREVIOUS].map(|name| directory.join(name));
    // An earlier call may have ended between a rename and its sync.
    sync_file(directory)?;
    if complete.exists() {
        remove(&arriving)?;
        move_entries(directory, directory, &previous)?;
        rename(&complete, &arriving)?;
    }
    if arriving.exists() {
        move_entries(directory, &arriving, directory)?;
    }
    Ok(())
}

/// Makes the original the store that is opened next. Returns `false` if there is none.
fn go_back(directory: &Path) -> Result<bool, EngineError> {
    let _locked = lock(directory)?;
    let [complete, arriving, previous] = [COMPLETE, ARRIVING, PREVIOUS].map(|name| directory.join(name));
    if ![directory, &previous].iter().any(|place| place.join("format").exists()) {
        return Ok(false);
    }
    if complete.exists() {
        if previous.is_dir() {
            move_entries(directory, &previous, directory)?;
        }
        remove(&directory.join(UNFINISHED))?;
        rename(&complete, &directory.join(UNFINISHED))?;
        return Ok(true);
    }
    let has_original = arriving.exists() && previous.join("format").exists();
    if has_original {
        rename(&previous, &complete)?;
    }
    Ok(has_original)
}

fn tidy(directory: &Path) -> Result<(), EngineError> {
    let previous = directory.join(PREVIOUS);
    if previous.join(KEEP).exists() {
        remove_replaced(directory)?;
        put_aside(&previous, directory, REPLACED)?;
    }
    [previous, directory.join(UNFINISHED), beside(directory, UNFINISHED), directory.join(KEEP)]
        .iter()
        .try_for_each(|path| remove(path))?;
    aside::remove_unused(directory)
}

/// Deletes the damaged store that the last repair has left.
pub(crate) fn remove_replaced(directory: &Path) -> Result<(), EngineError> {
    remove(&beside(directory, REPLACED))?;
    remove(&directory.join(REPLACED))?;
    aside::remove_unused(directory)
}

/// Moves a folder out of `directory`, or only renames it if that is a volume of its own. Returns its new path.
fn put_aside(folder: &Path, directory: &Path, name: &str) -> Result<PathBuf, EngineError> {
    let outside = beside(directory, name);
    let aside = if fs::rename(folder, &outside).is_ok() { outside } else { directory.join(name) };
    if folder.exists() && folder != aside {
        fs::rename(folder, &aside).map_err(EngineError::io("rename", folder))?;
    }
    sync_file(parent(&aside))?;
    sync_file(directory)?;
    Ok(aside)
}

/// Version 0.4 has left a complete copy beside the directory.
fn take_in_older_copy(directory: &Path) -> Result<(), EngineError> {
    let copy = beside(directory, COMPLETE);
    if !copy.exists() {
        return Ok(());
    }
    let _locked = lock(directory)?;
    let has_original = directory.join("format").exists();
    if has_original {
        keep_original(directory)?;
    }
    match rename(&copy, &directory.join(COMPLETE)) {
        // The original has taken no write since, and is on the right volume.
        Err(EngineError::Io { source, .. }) if source.kind() == ErrorKind::CrossesDevices && has_original => {
            remove(&beside(directory, UNFINISHED))?;
            rename(&copy, &beside(directory, UNFINISHED))
        }
        moved => moved.and_then(|()| sync_file(parent(directory))),
    }
}

/// Moves a [corrupt](EngineError::Corrupt) store to a free name, and returns that. The owner can then open an empty store in
/// `directory`, and people can inspect the corrupt one.
///
/// # Errors
/// [`EngineError::InUse`] if the store is open, [`EngineError::Io`] if there is none or it can't be moved.
pub fn quarantine(directory: &Path) -> Result<PathBuf, EngineError> {
    if !ENTRIES.iter().any(|entry| directory.join(entry).exists()) {
        return Err(EngineError::io("quarantine", directory)(ErrorKind::NotFound.into()));
    }
    let _locked = lock(directory)?;
    let is_free = |name: &String| !beside(directory, name).exists() && !directory.join(name).exists();
    let name = (1..=u64::MAX).map(|number| format!("quarantine-{number}")).find(is_free).unwrap_or_default();
    move_entries(directory, directory, &directory.join(&name))?;
    put_aside(&directory.join(&name), directory, &name)
}

/// Copies the files of a store that is not open into `target`, because opening a store changes it.
///
/// # Errors
/// [`EngineError::Io`].
pub fn copy_files(directory: &Path, target: &Path) -> Result<(), EngineError> {
    let Some(store) = [beside(directory, COMPLETE), directory.to_owned()].into_iter().find(|it| it.exists()) else {
        return Ok(());
    };
    fs::create_dir(target).map_err(EngineError::io("create", target))?;
    for entry in ENTRIES.into_iter().chain([COMPLETE, ARRIVING]).filter(|entry| store.join(entry).exists()) {
        let (from, to) = (store.join(entry), target.join(entry));
        if FOLDERS.contains(&entry) && is_own_volume(&from) {
            fs::create_dir(&to).map_err(EngineError::io("create", &to))?;
            store_files(&from, entry)?.iter().try_for_each(|name| copy_tree(&from.join(name), &to.join(name)))?;
        } else {
            copy_tree(&from, &to)?;
        }
    }
    Ok(())
}

fn copy_tree(from: &Path, to: &Path) -> Result<(), EngineError> {
    if !from.is_dir() {
        let mut source = File::open(from).map_err(EngineError::io("open", from))?;
        let copied = File::create(to).and_then(|mut target| std::io::copy(&mut source, &mut target));
        return copied.map(drop).map_err(EngineError::io("copy", from));
    }
    fs::create_dir(to).map_err(EngineError::io("create", to))?;
    for entry in fs::read_dir(from).map_err(EngineError::io("list", from))? {
        let name = entry.map_err(EngineError::io("list", from))?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// `directory` is the store's own, and either `from` or `to`.
fn move_entries(directory: &Path, from: &Path, to: &Path) -> Result<(), EngineError> {
    fs::create_dir_all(to).map_err(EngineError::io("create", to))?;
    sync_file(parent(to))?;
    for entry in ENTRIES {
        if aside::move_files(directory, from, to, entry)? {
            continue;
        }
        match fs::rename(from.join(entry), to.join(entry)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            moved => moved.map_err(EngineError::io("move", from.join(entry)))?,
        }
    }
    sync_file(to)?;
    sync_file(from)
}

fn beside(directory: &Path, suffix: &str) -> PathBuf {
    directory.with_added_extension(suffix)
}

fn rename(from: &Path, to: &Path) -> Result<(), EngineError> {
    fs::rename(from, to).map_err(EngineError::io("rename", from))?;
    sync_file(parent(to))
}
