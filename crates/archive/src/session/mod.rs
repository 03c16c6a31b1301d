//! The work of an archiver while it has the lock. The parts of a session run concurrently, and share one [`Recording`].
//!
//! | Part | Job |
//! | --- | --- |
//! | [`copying`] | reads changes and bases from the cluster |
//! | [`points`] | takes instants, and makes points of them |
//! | [`writing`] | confirms the cluster's history and time, and writes packs |
//! | [`tidying`] | expires points, and runs the [upkeep](crate::upkeep). Before that, [`inspecting`] looks for lost objects and other writers |
//! | [`reading_back`] | verifies all that the newest point needs |
//!
//! While the target is slow, the recording fills up, and the archiver stops reading. The cluster never waits for it. If the nodes
//! forget changes meanwhile, their partitions get new bases, and the points in between are missing.

mod copying;
mod inspecting;
mod points;
mod reading_back;
mod state;
mod tidying;
mod writing;

pub(crate) use state::{Context, ReadBack, Session, Stop, check_origin};

use crate::error::Error;

impl Session<'_> {
    /// Returns why the archiver has to begin again.
    pub(crate) async fn run(&self) -> Error {
        let all = tokio::try_join!(
            biased;
            self.watch_cluster(),
            self.copy_changes(),
            self.copy_bases(),
            self.make_points(),
            self.write_packs(),
            self.keep_tidying(),
            self.keep_reading_back()
        );
        let Err(error) = all;
        error
    }
}
