//! P32 (stale copies): keeps this directory's [`Starts`] on disk, and ends the node if another server proves that the directory
//! lacks records that the node had confirmed.

use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::messaging::log_position::LogPosition;
use daemon::DataDirectory;
use replcore::Starts;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};
use types::{Incarnation, LogMark};

const FILE: &str = "starts";

#[derive(Default, Serialize, Deserialize)]
struct StartsFile {
    /// For each of the latest starts: its incarnation, and the position at which the log ended then.
    begun: Vec<(u64, u64)>,
    accepted_from: u64,
    /// The server that has proved the directory to be stale. This is stored because that server may be down at the next start.
    stale_says: Option<String>,
}

impl StartsFile {
    /// A missing or damaged file counts as empty. The node is then judged by its current log position, which is never too strict.
    fn read(directory: &DataDirectory) -> Result<StartsFile, Error> {
        let content = match directory.read_small(FILE) {
            Err(error @ daemon::Error::Corrupt { .. }) => {
                tracing::warn!(%error, "ignored the file `{FILE}`; it is written again");
                None
            }
            read => read?,
        };
        Ok(content.and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default())
    }

    fn write(directory: &DataDirectory, starts: &Starts, stale_says: Option<&str>) -> Result<(), Error> {
        let file = StartsFile {
            begun: starts.begun.iter().map(|mark| (mark.start.0, mark.position)).collect(),
            accepted_from: starts.accepted_from.0,
            stale_says: stale_says.map(str::to_owned),
        };
        let content = serde_json::to_vec(&file).map_err(|error| Error::Bug(error.to_string()))?;
        Ok(directory.write_small(FILE, &content)?)
    }
}

/// What this start knows about the log of its data directory.
pub(crate) struct OwnHistory {
    /// Streams may outlive the node for a moment, and must not keep its directory locked.
    directory: Weak<DataDirectory>,
    starts: Starts,
    pub(crate) position: LogPosition,
    failure: Arc<NodeFailure>,
}

impl OwnHistory {
    /// Notes where the log ends at this start, before anything is added to it.
    ///
    /// # Errors
    /// [`Error::StaleCopy`] if an earlier start has found the directory to be stale; [`Error::Daemon`].
    pub(crate) fn begin(
        directory: &Arc<DataDirectory>,
        start: Incarnation,
        position: LogPosition,
        failure: Arc<NodeFailure>,
    ) -> Result<OwnHistory, Error> {
        let StartsFile { begun, accepted_from, stale_says } = StartsFile::read(directory)?;
        if let Some(server) = stale_says {
            return Err(Error::StaleCopy { path: directory.path().to_owned(), server });
        }
        let begun = begun.into_iter().map(|(start, position)| LogMark { start: Incarnation(start), position });
        let mut starts = Starts { begun: begun.collect(), accepted_from: Incarnation(accepted_from) };
        starts.begin(LogMark { start, position: position.get() });
        StartsFile::write(directory, &starts, None)?;
        Ok(OwnHistory { directory: Arc::downgrade(directory), starts, position, failure })
    }

    /// Whether the log has everything that the node has confirmed to the server at this address. If not, the node ends.
    pub(crate) fn check(&self, confirmed: Option<LogMark>, server: &str) -> bool {
        if !confirmed.is_some_and(|confirmed| self.starts.lacks(confirmed, self.position.get())) {
            return true;
        }
        let Some(directory) = self.directory.upgrade() else { return false };
        if let Err(error) = StartsFile::write(&directory, &self.starts, Some(server)) {
            tracing::error!(%error, "cannot note that the data directory is a stale copy");
        }
        self.failure.report(Error::StaleCopy { path: directory.path().to_owned(), server: server.to_owned() });
        false
    }
}

/// Whether a start has found out that the directory is a stale copy.
///
/// # Errors
/// [`Error::Daemon`].
pub(crate) fn is_known_as_stale(directory: &DataDirectory) -> Result<bool, Error> {
    Ok(StartsFile::read(directory)?.stale_says.is_some())
}

/// Gives up everything that the node has confirmed before this start.
///
/// # Errors
/// [`Error::Daemon`].
pub(crate) fn accept_losses_before(directory: &DataDirectory, start: Incarnation) -> Result<(), Error> {
    StartsFile::write(directory, &Starts { begun: Vec::new(), accepted_from: start }, None)
}
