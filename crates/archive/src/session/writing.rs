//! Writes what the recording has collected, as packs.
//!
//! P42 (one history): nothing is written before the cluster has confirmed that it still has the history and the agreed time that the
//! session began with. Otherwise the session ends, and what it has read is dropped.

use super::state::{RETRY_PAUSE, Session, check_origin, read_lineage};
use crate::continuity::ViewleaderProcesses;
use crate::error::Error;
use crate::moment::Moment;
use crate::pack::{self, Label};
use crate::progress::Activity;
use bytes::Bytes;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A wall clock that jumps and returns within this time goes unnoticed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// P44 (history is kept): an archive of this size gets its reserve at once, because the target may be full before the first upkeep.
const RESERVE_FROM_BYTES: u64 = 256 << 10;

fn interrupted(why: &str) -> Result<(), Error> {
    Err(Error::Interrupted(why.to_owned()))
}

impl Session<'_> {
    /// After the cluster has lost writes, the watch waits for a position that is gone, and no pack is written. So only this periodic
    /// check can end such a session.
    pub(super) async fn watch_cluster(&self) -> Result<Infallible, Error> {
        loop {
            sleep(LOOK_EVERY).await;
            if let Err(error) = self.confirm_history().await {
                self.note_outcome(Activity::Reading, Err(error))?;
            }
        }
    }

    pub(super) async fn confirm_history(&self) -> Result<(), Error> {
        let store = self.context.store;
        let (lineage, agreed_time) = read_lineage(store).await?;
        check_origin(self.context.origin, &lineage)?;
        if lineage.recovered_at.0 != self.recovered_at {
            return interrupted("the cluster was recovered, so its history begins anew");
        }
        if self.state().agreed_time.has_jumped_to(agreed_time) {
            return interrupted("the cluster's clock has jumped");
        }
        let known = self.state().processes.clone();
        let running = ViewleaderProcesses::ask(store, &known).await?;
        if !self.state().processes.vouch_for(&running) {
            return interrupted("all viewleaders have restarted, perhaps from a copy, so all keys are copied again");
        }
        self.change(|state| {
            state.lineage = lineage;
            state.agreed_time.update(agreed_time);
            state.processes.add(running);
        });
        Ok(())
    }

    pub(super) async fn write_packs(&self) -> Result<Infallible, Error> {
        let reader = self.context.reader;
        let half_pack_bytes = reader.target().pack_bytes() / 2;
        let mut previous = reader.catalog().heads();
        // `None` once this session has seen to the reserve.
        let mut archive_bytes = Some(reader.catalog().bytes());
        loop {
            self.until(|recording| recording.has_points() || recording.waiting_bytes() >= half_pack_bytes).await;
            let newest_point = self.newest_waiting_point();
            let blocks = self.change(|state| state.recording.take());
            while let Err(error) = self.confirm_history().await {
                self.note_outcome(Activity::Reading, Err(error))?;
                sleep(RETRY_PAUSE).await;
            }

            let now = self.moment_at(Instant::now());
            let earliest = now.stamp.max(self.state().recording.last_stamp);
            let stamp = previous.iter().map(|(stamp, _)| stamp + 1).fold(earliest, u64::max);
            let name = pack::new_name(now.time_ms, self.context.store.random());
            let follows = std::mem::replace(&mut previous, vec![(stamp, name.clone())]);
            let label = Label { follows, ..self.label(stamp) };
            let pack = reader.target().encode(&label, blocks);
            archive_bytes = archive_bytes.map(|bytes| bytes + pack.len() as u64);
            if archive_bytes.take_if(|bytes| *bytes >= RESERVE_FROM_BYTES).is_some() {
                let _alone = self.writing.lock().await;
                self.ensure_reserve().await;
            }
            loop {
                let outcome = self.write_pack(&name, &pack).await;
                let is_written = self.note_outcome(Activity::Writing, outcome)?;
                if is_written {
                    break;
                }
                sleep(RETRY_PAUSE).await;
            }

            if let Some((moment, at)) = newest_point {
                let is_first_point = self.state().written_point.is_none();
                self.change(|state| state.written_point = Some(moment));
                if is_first_point {
                    tracing::info!("the backup is current");
                }
                self.context.progress.send_modify(|progress| progress.note_point(moment.time_ms, at));
            }
        }
    }

    /// The moment and the instant of the newest point that waits for a pack.
    fn newest_waiting_point(&self) -> Option<(Moment, Instant)> {
        let state = self.state();
        if !state.recording.has_points() {
            return None;
        }
        state.newest_point.as_ref().map(|point| (point.moment, point.at))
    }

    async fn write_pack(&self, name: &str, pack: &Bytes) -> Result<(), Error> {
        let _alone = self.writing.lock().await;
        if self.context.reader.has_lost_oldest_pack().await? {
            return interrupted("an object that was there is gone");
        }
        self.context.reader.write(name, pack).await
    }
}
