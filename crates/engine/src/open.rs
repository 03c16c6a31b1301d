//! Opens the store in a directory with the engine that it belongs to.

use crate::compactable::Compactable;
use crate::replacement;
use crate::store_directory::engine_in;
use crate::{CachedEngine, Engine, EngineError, EngineKind, EngineOptions, RedbEngine, SledEngine};
use std::path::Path;
use std::sync::Arc;

/// Records get this part of the cache, and the engine's pages the rest.
const RECORDS_PART: u64 = 4;

/// The engine that has written the store in `directory`. `None` if there is no store, or if its format is damaged.
pub fn stored_engine(directory: &Path) -> Option<EngineKind> {
    replacement::places(directory).iter().find_map(|place| engine_in(place))
}

/// Opens the store in `directory`, or creates one. `None` chooses the engine that has written the store, and the default
/// for a new one. If the store was [rebuilt](Engine::rebuild), this opens the copy.
///
/// # Errors
/// [`EngineError::OtherEngine`] if the store belongs to another engine than the chosen one. Otherwise as
/// [`SledEngine::open`] and [`RedbEngine::open`].
pub fn open(
    directory: &Path,
    engine: Option<EngineKind>,
    options: &EngineOptions,
) -> Result<Arc<dyn Engine>, EngineError> {
    let for_records = options.cache_bytes / RECORDS_PART;
    let options = EngineOptions { cache_bytes: options.cache_bytes - for_records };
    match engine.or_else(|| stored_engine(directory)).unwrap_or_default() {
        EngineKind::Sled => Ok(Arc::new(CachedEngine::new(
            Compactable::open(directory, options, SledEngine::open)?,
            for_records as usize,
        ))),
        EngineKind::Redb => Ok(Arc::new(CachedEngine::new(
            Compactable::open(directory, options, RedbEngine::open)?,
            for_records as usize,
        ))),
    }
}
