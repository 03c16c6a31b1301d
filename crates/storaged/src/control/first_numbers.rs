//! Where the cluster's versions and fencing tokens began, after a restore. A copy is on disk, because a new group of
//! viewleaders must continue from there: P33 (a new group).

use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::store::disk::blocking;
use daemon::DataDirectory;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const FILE: &str = "first-numbers";

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FirstNumbers {
    /// P34 (versions after a restore).
    pub(crate) version_offset: u64,
    pub(crate) tokens_retired: u64,
}

impl FirstNumbers {
    /// # Errors
    /// [`Error::Daemon`] or [`Error::Identity`] if the file is damaged.
    pub(crate) fn read(directory: &DataDirectory) -> Result<FirstNumbers, Error> {
        let Some(content) = directory.read_small(FILE)? else { return Ok(FirstNumbers::default()) };
        let damaged =
            |error: serde_json::Error| Error::Identity { path: directory.path().join(FILE), reason: error.to_string() };
        serde_json::from_slice(&content).map_err(damaged)
    }
}

pub(crate) struct FirstNumbersFile {
    pub(crate) known: FirstNumbers,
    directory: Arc<DataDirectory>,
    failure: Arc<NodeFailure>,
}

impl FirstNumbersFile {
    /// # Errors
    /// As [`FirstNumbers::read`].
    pub(crate) fn open(directory: Arc<DataDirectory>, failure: Arc<NodeFailure>) -> Result<FirstNumbersFile, Error> {
        Ok(FirstNumbersFile { known: FirstNumbers::read(&directory)?, directory, failure })
    }

    /// Raises each known number to the reported one, if that is greater, and saves any change.
    pub(crate) async fn learn(&mut self, told: FirstNumbers) {
        let version_offset = self.known.version_offset.max(told.version_offset);
        let now = FirstNumbers { version_offset, tokens_retired: self.known.tokens_retired.max(told.tokens_retired) };
        if std::mem::replace(&mut self.known, now) == now {
            return;
        }
        let directory = self.directory.clone();
        let content = serde_json::to_vec(&now).expect("numbers have a form in JSON");
        if let Err(error) = blocking(move || Ok(directory.write_small(FILE, &content)?)).await {
            self.failure.report(error);
        }
    }
}
