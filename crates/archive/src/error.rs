//! What can go wrong with an archive.

/// Each message is one line for people. The caller names the target.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Cluster(#[from] client::Error),
    #[error("{0}")]
    Usage(String),
    #[error("{0}; check the target, its credentials and its free space")]
    Target(String),
    #[error("{0}; check the target, and the network to it")]
    Silent(String),
    /// The target works, but not for this object.
    #[error("{0}")]
    Unreadable(String),
    #[error("it is encrypted; name its key with --key-file")]
    KeyNeeded,
    #[error("it is encrypted with another key; check --key-file")]
    WrongKey,
    #[error("it is not encrypted; leave out --key-file, or choose another target")]
    NotEncrypted,
    #[error("a later version of Ringleader has written it; use that one")]
    NewerFormat,
    #[error("it is the backup of {0}; choose another target")]
    Foreign(String),
    #[error(
        "it is the backup of the cluster at {addresses}; if this one is a copy of that, choose another target; if that has moved here, run `dhtctl backup --forget {name}`, and start again"
    )]
    Moved { addresses: String, name: String },
    #[error("the object {0} is damaged")]
    Damaged(String),
    #[error("the object {0} is missing")]
    Missing(String),
    #[error("this point can't be restored, because {0}; choose another one from dhtctl restore --list")]
    Incomplete(String),
    #[error("its points are gone; mount its volume again, or begin anew with `dhtctl backup --forget {0}`")]
    Vanished(String),
    #[error(
        "a restore keeps what it reads in a temporary file, but can't in {0}; set TMPDIR to a directory with room for it"
    )]
    Spool(String),
    /// The session has ended. The archiver begins a new one, from what the archive has.
    #[error("{0}")]
    Interrupted(String),
    /// As [`Error::Interrupted`], because the newest point lacks something.
    #[error("{0}, so those keys are copied again")]
    Flawed(String),
}

impl Error {
    /// Whether a retry would fail in the same way.
    pub fn is_final(&self) -> bool {
        use Error::*;
        matches!(self, Usage(_) | KeyNeeded | WrongKey | NotEncrypted | NewerFormat | Foreign(_) | Moved { .. })
            || matches!(self, Cluster(client::Error::NotDone { code: types::ErrorCode::Refused, .. }))
    }
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the client library has used random numbers before");
    bytes
}
