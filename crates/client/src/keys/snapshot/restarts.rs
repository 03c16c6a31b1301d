//! A call whose own snapshot is lost starts again, unless it has handed out keys.

use crate::error::Error;
use crate::keys::ranges::{Instants, RangeReader};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::ErrorCode;
use wire::Backoff;

/// A call that takes longer than its timeout may still start again so often.
const RESTARTS_MIN: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

pub(in crate::keys) struct Restarts {
    /// `None` in a snapshot that the program has opened.
    until: Option<Instant>,
    count: u32,
    backoff: Backoff,
}

impl Restarts {
    pub(in crate::keys) fn new(reader: &RangeReader) -> Restarts {
        let until = (reader.instant != Instants::Given).then(|| Instant::now() + reader.source.timeout());
        Restarts { until, count: 0, backoff: BACKOFF }
    }

    /// Returns when the call may start again.
    ///
    /// # Errors
    /// This error, if the call has failed.
    pub(in crate::keys) async fn after(&mut self, error: Error) -> Result<(), Error> {
        let is_lost = matches!(error, Error::NotDone { code: ErrorCode::SnapshotLost, .. });
        if !is_lost || self.until.is_none_or(|until| self.count >= RESTARTS_MIN && Instant::now() >= until) {
            return Err(error);
        }
        self.count += 1;
        sleep(self.backoff.next_pause()).await;
        Ok(())
    }
}

impl RangeReader {
    /// Runs a call that hands out nothing before its end.
    pub(in crate::keys) async fn restarting<T, Call: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn() -> Call,
    ) -> Result<T, Error> {
        let mut restarts = Restarts::new(self);
        loop {
            match Box::pin(call()).await {
                Err(error) => restarts.after(error).await?,
                done => return done,
            }
        }
    }
}
