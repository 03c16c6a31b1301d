//! Opens a member's snapshot and log, and makes them fit together after a crash.
//!
//! The snapshot is always written first, and the log purged afterwards. So the log may be behind the snapshot, but never
//! begins after it.

use super::log_store::LogStore;
use super::state_machine::StateMachine;
use crate::Error;
use crate::identity::Identity;
use daemon::DataDirectory;
use std::sync::Arc;
use wal::{Files, WalError};

/// The name of the log's directory within the data directory.
pub(crate) const LOG_DIRECTORY: &str = "log";

/// Opens the snapshot and the log. The last three arguments are those of [`LogStore::open`].
///
/// # Errors
/// [`Error`] if a file is missing, damaged or can't be read.
pub(super) async fn open(
    directory: Arc<DataDirectory>,
    identity: &Identity,
    files: Arc<dyn Files>,
    has_thread: bool,
    on_failure: impl FnOnce(WalError) + Send + 'static,
) -> Result<(LogStore, StateMachine), Error> {
    let path = directory.path().join(LOG_DIRECTORY);
    let machine = StateMachine::open(directory.clone())?;
    let mut log = LogStore::open(files, &path, has_thread, machine.durable_snapshot(), on_failure)?.marking(directory);
    // Without its log, the member has forgotten its votes and could vote a second time.
    if log.is_new() && (identity.has_begun() || machine.applied().is_some()) {
        return Err(Error::LogLost { path, member: identity.member() });
    }
    machine.check_continues(log.purged_index())?;
    if let Some(snapshot) = machine.applied() {
        log.continue_after(snapshot).await.map_err(|error| Error::Raft(error.to_string()))?;
    }
    Ok((log, machine))
}
