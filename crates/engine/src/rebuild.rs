//! Replaces a damaged store with a copy of what can still be read in it (P3, damage).
//!
//! Neither engine can repair a page or go on without it. But one bad page must not cost the node all of its replicas:
//! another node may have a bad page too.
//!
//! ```text
//! state.rebuilding   the copy, while it is written
//! state.rebuilt      the complete copy. It takes the place of `state` when the store is opened
//! state.replaced     the damaged store, for inspection, until the next rebuild
//! ```

use crate::keyspace_header::KeyspaceHeader;
use crate::store_directory::{lock, parent, sync_file};
use crate::{Engine, EngineError, EngineOptions, Keyspace};
use bytes::Bytes;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use types::{EntryId, Record, RecordKey, RecordKind};

pub(crate) const PAGE_RECORDS: usize = 4096;
pub(crate) const PAGE_BYTES: usize = 1 << 20;
/// The damaged store still has its own cache.
const CACHE_BYTES: u64 = 8 << 20;

type Page = Vec<(Bytes, Record)>;

/// See [`Engine::rebuild`]. A keyspace without a header is lost. `scan` must go on working after it has met damage.
pub(crate) fn rebuild<E: Engine>(
    headers: impl Iterator<Item = (Keyspace, Option<KeyspaceHeader>)>,
    directory: &Path,
    open: fn(&Path, &EngineOptions) -> Result<E, EngineError>,
    mut scan: impl FnMut(Keyspace, RecordKind, Option<&[u8]>) -> Result<Page, EngineError>,
) -> Result<Vec<Keyspace>, EngineError> {
    let unfinished = beside(directory, "rebuilding");
    remove(&unfinished)?;
    remove(&beside(directory, "replaced"))?;
    let copy_all = || {
        let target = open(&unfinished, &EngineOptions { cache_bytes: CACHE_BYTES })?;
        let mut lost = Vec::new();
        for (keyspace, header) in headers {
            match copy(header, &mut scan, keyspace, &target) {
                Err(error) if error.is_damage() => {
                    tracing::error!(%keyspace, %error, "leaving a damaged partition out of the rebuilt store");
                    // This fails if the error was the target's.
                    target.delete(keyspace)?;
                    lost.push(keyspace);
                }
                copied => copied?,
            }
        }
        target.checkpoint()?;
        Ok(lost)
    };
    let lost = copy_all().or_else(|error| remove(&unfinished).and(Err(error)))?;
    rename(&unfinished, &beside(directory, "rebuilt"))?;
    Ok(lost)
}

fn copy(
    header: Option<KeyspaceHeader>,
    scan: &mut impl FnMut(Keyspace, RecordKind, Option<&[u8]>) -> Result<Page, EngineError>,
    keyspace: Keyspace,
    target: &dyn Engine,
) -> Result<(), EngineError> {
    let KeyspaceHeader { applied, deleting, .. } = header
        .ok_or_else(|| EngineError::corrupt_in(keyspace, "its header is missing, or a write has failed halfway"))?;
    if deleting || applied == EntryId::ZERO {
        // It is being deleted, or is an unfinished snapshot.
        return Ok(());
    }
    for kind in RecordKind::ALL {
        let mut page = scan(keyspace, kind, None)?;
        while let Some((last, _)) = page.last().cloned() {
            let records = page.into_iter().map(|(name, record)| (RecordKey { kind, name }, record));
            target.load(keyspace, records.collect(), EntryId::ZERO)?;
            page = scan(keyspace, kind, Some(&last))?;
        }
    }
    target.load(keyspace, Vec::new(), applied)
}

/// Puts a complete copy in the place of the store in `directory`, and removes an incomplete one.
pub(crate) fn finish(directory: &Path) -> Result<(), EngineError> {
    let (unfinished, rebuilt) = (beside(directory, "rebuilding"), beside(directory, "rebuilt"));
    if !unfinished.exists() && !rebuilt.exists() {
        return Ok(());
    }
    let locked = directory.exists().then(|| lock(directory)).transpose()?;
    if rebuilt.exists() {
        if locked.is_some() {
            let replaced = beside(directory, "replaced");
            remove(&replaced)?;
            rename(directory, &replaced)?;
        }
        rename(&rebuilt, directory)?;
    }
    remove(&unfinished)
}

/// Copies the files of a store that is not open into `target`, because opening a store changes it.
///
/// # Errors
/// [`EngineError::Io`].
pub fn copy_files(directory: &Path, target: &Path) -> Result<(), EngineError> {
    match [beside(directory, "rebuilt"), directory.to_owned()].into_iter().find(|store| store.exists()) {
        Some(store) => copy_tree(&store, target),
        None => Ok(()),
    }
}

fn copy_tree(from: &Path, to: &Path) -> Result<(), EngineError> {
    if !from.is_dir() {
        let mut source = fs::File::open(from).map_err(EngineError::io("open", from))?;
        let copied = fs::File::create(to).and_then(|mut target| std::io::copy(&mut source, &mut target));
        return copied.map(drop).map_err(EngineError::io("copy", from));
    }
    fs::create_dir(to).map_err(EngineError::io("create", to))?;
    for entry in fs::read_dir(from).map_err(EngineError::io("list", from))? {
        let name = entry.map_err(EngineError::io("list", from))?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

pub(crate) fn beside(directory: &Path, suffix: &str) -> PathBuf {
    directory.with_added_extension(suffix)
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<(), EngineError> {
    fs::rename(from, to).map_err(EngineError::io("rename", from))?;
    sync_file(parent(to))
}

pub(crate) fn remove(directory: &Path) -> Result<(), EngineError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(EngineError::io("remove", directory)(error)),
        _ => Ok(()),
    }
}
