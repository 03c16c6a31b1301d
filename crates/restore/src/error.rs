//! Why a restore fails.

use daemon::Failure;

/// Each message is one line for people.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] client::Error),
    #[error(transparent)]
    Namespace(#[from] etcd_front::Error),
    #[error("{target}: {error}")]
    Archive { target: String, error: archive::Error },
    /// A failure that brings its own exit code.
    #[error(transparent)]
    Other(#[from] Failure),
    /// Keys may have been changed. The caller tells the operator how to repeat the restore with this point.
    #[error("{cause}; {what} may be partly restored")]
    Unfinished {
        cause: Box<Error>,
        what: String,
        /// `None` if the backup has only one point.
        point_ms: Option<u64>,
    },
    /// An interrupted restore of the whole cluster has taken another point of the same archive.
    #[error("the restore of another point is unfinished")]
    OtherPointUnfinished { point_ms: u64 },
}

impl Error {
    pub(crate) fn of_archive(target: &str) -> impl Fn(archive::Error) -> Error {
        move |error| Error::Archive { target: target.to_owned(), error }
    }
}
