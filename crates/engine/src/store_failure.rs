//! Remembers what has gone wrong with a store, for later calls.

use crate::EngineError;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Mutex, OnceLock, PoisonError};

/// The first failure of a store, if there was one.
#[derive(Debug, Default)]
pub(crate) struct StoreFailure(OnceLock<Cause>);

/// An error that can be returned again and again.
#[derive(Debug)]
enum Cause {
    Corrupt(String),
    Io { action: &'static str, path: PathBuf, kind: ErrorKind, text: String },
}

impl StoreFailure {
    /// Returns the error again if the store has failed before.
    pub(crate) fn check(&self) -> Result<(), EngineError> {
        match self.0.get() {
            None => Ok(()),
            Some(Cause::Corrupt(what)) => Err(EngineError::corrupt(what.clone())),
            Some(Cause::Io { action, path, kind, text }) => {
                Err(EngineError::io(action, path)(io::Error::new(*kind, text.clone())))
            }
        }
    }

    /// Makes every later call fail because of this error, and returns it.
    pub(crate) fn remember(&self, error: EngineError) -> EngineError {
        self.0.get_or_init(|| match &error {
            EngineError::Io { action, path, source } => {
                Cause::Io { action, path: path.clone(), kind: source.kind(), text: source.to_string() }
            }
            EngineError::Corrupt { what, .. } => Cause::Corrupt(what.clone()),
            other => Cause::Corrupt(other.to_string()),
        });
        error
    }
}

/// Damage that waits for [`Engine::take_damage`](crate::Engine::take_damage). One finding is enough to cause a repair.
#[derive(Debug, Default)]
pub(crate) struct UnreportedDamage(Mutex<Option<String>>);

impl UnreportedDamage {
    pub(crate) fn note(&self, what: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(what);
    }

    pub(crate) fn take(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// For poisoned locks: a thread panicked and may have left a write half done.
pub(crate) fn write_panicked() -> EngineError {
    EngineError::corrupt("a write panicked before it was finished")
}
