//! Looks at what else has happened to the archive: lost objects, and the points of other archivers and other clusters.

use super::state::Session;
use crate::block::Point;
use crate::choice::overlap::Overlap;
use crate::error::Error;
use crate::moment::GAP_MS;
use tokio::time::Instant;

impl Session<'_> {
    /// Lists the target, and returns the last point that this session has written.
    ///
    /// The next points build on that one. So the session ends if it has lost a block, or if another archiver has gone beyond it.
    pub(super) async fn refresh_and_check(&self) -> Result<Option<Point>, Error> {
        let reader = self.context.reader;
        let written = self.state().written_point;
        reader.refresh().await?;
        let point = match written {
            None => None,
            Some(moment) => reader.points_at(&[moment]).await?.pop(),
        };
        let is_whole = match &point {
            None => written.is_none() && reader.cluster().is_some(),
            Some(point) => reader.history().can_restore(point),
        };
        if !is_whole {
            return Err(Error::Flawed(reader.findings().text().unwrap_or_else(|| "it lacks objects".to_owned())));
        }
        let now = self.moment_at(Instant::now());
        let stamp_max = now.stamp + self.context.every.as_millis() as u64;
        if reader.moments().last().is_some_and(|last| last.stamp > stamp_max) {
            return Err(Error::Interrupted("another archiver has written later points".to_owned()));
        }
        Ok(point)
    }

    /// As [`Session::refresh_and_check`], and tells `dhtctl status` what it has found.
    pub(super) async fn inspect(&self) -> Result<(), Error> {
        self.refresh_and_check().await?;
        let reader = self.context.reader;
        let now = self.moment_at(Instant::now());
        let is_recent = |stamp: u64| stamp + GAP_MS > now.stamp;
        let own_chain = self.state().recording.chain();
        let is_shared = reader.history().chains().iter().any(|(chain, moments)| {
            *chain != own_chain && moments.last().is_some_and(|last| *last > self.first_moment && is_recent(last.stamp))
        });
        self.change(|state| state.is_shared = is_shared);

        // P69 (names are not identity).
        let last_overlap =
            reader.overlaps().await?.into_iter().filter(Overlap::proves_two_clusters).max_by_key(|it| it.to);
        let rival = last_overlap.as_ref().filter(|overlap| is_recent(overlap.to.stamp)).map(|_| {
            "another cluster with the same ID writes to it, probably a clone; stop that one's archiver, or give it another target"
        });
        let findings = reader.findings().text();
        let findings =
            findings.map(|findings| format!("{findings}; dhtctl restore --list shows the points that are left"));
        let notice = findings.or(last_overlap.as_ref().map(Overlap::text));
        self.context.progress.send_modify(|progress| progress.note_inspection(rival, notice));
        Ok(())
    }
}
