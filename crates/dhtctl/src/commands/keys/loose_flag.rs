//! `--loose`, for the commands that read any number of keys.

use crate::connection::client_errors::to_failure;
use clap::Args;
use client::{Client, Error};
use daemon::Failure;
use types::ErrorCode;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct LooseFlag {
    /// Read each page at its own instant. That survives failovers, but may show half of a transaction.
    #[arg(long)]
    pub(crate) loose: bool,
}

impl LooseFlag {
    pub(crate) fn apply(self, client: Client) -> Client {
        if self.loose { client.loose() } else { client }
    }
}

pub(crate) fn is_lost_snapshot(error: &Error) -> bool {
    matches!(error, Error::NotDone { code: ErrorCode::SnapshotLost, .. })
}

/// Names the flag if it would have helped.
pub(crate) fn failure(error: Error) -> Failure {
    let advice = if is_lost_snapshot(&error) { ", or add --loose if the keys need not show one instant" } else { "" };
    let Failure { exit, message } = to_failure(error);
    Failure::new(exit, message + advice)
}
