//! Errors that end a run or show that a fault had no effect.

use daemon::{Exit, Failure};
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Nothing shows that an injected fault took effect.
    #[error("{0}")]
    NotLanded(String),
    /// The cluster does not recover, or a server has ended by itself.
    #[error("{0}")]
    Cluster(String),
    /// This machine does not allow something that the run needs.
    #[error("cannot {action}: {why}")]
    Machine { action: String, why: String },
    #[error("cannot use {}: {source}; check the disk and its permissions", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Client(#[from] client::Error),
}

impl Error {
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Error {
        let path = path.into();
        move |source| Error::File { path, source }
    }

    pub(crate) fn machine(action: impl Into<String>) -> impl FnOnce(std::io::Error) -> Error {
        let action = action.into();
        move |error| Error::Machine { action, why: error.to_string() }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::new(Exit::Unavailable, error.to_string())
    }
}
