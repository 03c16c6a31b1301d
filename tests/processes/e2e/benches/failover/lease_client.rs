//! A client that renews a lease again and again. Only the leading viewleader can answer it.

use anyhow::{Context, Result};
use client::{Coordination, Error};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use types::LeaseId;

/// Longer than any interruption.
const TTL: Duration = Duration::from_secs(120);
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(2);

/// It runs until it is stopped or dropped.
pub(crate) struct LeaseClient {
    renewals: watch::Receiver<u64>,
    longest_gap: JoinHandle<Result<Duration>>,
}

impl LeaseClient {
    pub(crate) async fn start(leaders: &[String]) -> Result<LeaseClient> {
        let coordination = Coordination::new(leaders, TIMEOUT)?;
        let lease = coordination.grant_without_renewal(TTL).await?;
        let (count, renewals) = watch::channel(0);
        let longest_gap = tokio::spawn(renew(coordination, lease, count));
        Ok(LeaseClient { renewals, longest_gap })
    }

    /// Waits for the answer to a renewal that begins from now on.
    pub(crate) async fn progress(&mut self) -> Result<()> {
        // The next answer may have been on its way already.
        let goal = *self.renewals.borrow() + 2;
        let reached = self.renewals.wait_for(|count| *count >= goal);
        tokio::time::timeout(TIMEOUT, reached).await.context("leases can't be renewed any more")??;
        Ok(())
    }

    /// Returns the longest time between two renewals.
    pub(crate) async fn stop(self) -> Result<Duration> {
        drop(self.renewals);
        self.longest_gap.await?
    }
}

/// Runs until nobody reads `count` any more. Returns the longest time between two renewals.
async fn renew(coordination: Coordination, lease: LeaseId, count: watch::Sender<u64>) -> Result<Duration> {
    let (mut longest, mut last) = (Duration::ZERO, Instant::now());
    while !count.is_closed() {
        match coordination.keep_alive(lease).await {
            Ok(()) => {
                longest = longest.max(last.elapsed());
                last = Instant::now();
                count.send_modify(|count| *count += 1);
            }
            Err(error @ Error::LeaseGone { .. }) => return Err(error.into()),
            // Renewing is safe to repeat.
            Err(_) => {}
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(longest)
}
