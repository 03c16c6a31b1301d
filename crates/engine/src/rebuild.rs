//! Replaces a damaged store with a copy of what can still be read in it (P3, damage).
//!
//! Neither engine can repair a page or go on without it. But one bad page must not cost the node all of its replicas:
//! another node may have a bad page too.
//! The next start puts the copy in the store's place: see [`replacement`].

use crate::keyspace_header::KeyspaceHeader;
use crate::replacement;
use crate::{Engine, EngineError, EngineOptions, Keyspace};
use bytes::Bytes;
use std::path::Path;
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
    let copy_all = || {
        let unfinished = replacement::begin_copy(directory)?;
        replacement::keep_original(directory)?;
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
    let completed = copy_all().and_then(|lost| replacement::complete_copy(directory).map(|()| lost));
    completed.inspect_err(|_| replacement::clean_up(directory))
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
