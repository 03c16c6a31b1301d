//! Makes storage nodes check their disks, with the calls that `dhtctl verify` makes.

use super::{ServerRole, TestCluster};
use crate::error::Error;
use client::{Repair, VerifyProgress};
use std::time::{Duration, Instant};

const BYTES_PER_SECOND: u64 = 256 << 20;
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// For reading the disk, and for repairing what was found.
const VERIFIED_WITHIN: Duration = Duration::from_secs(180);
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

impl TestCluster {
    /// Returns the damage that a node has found, once it has repaired it.
    ///
    /// # Errors
    /// [`Error::Cluster`] if the node does not get that far.
    pub(crate) async fn verify(&self, index: usize) -> Result<Vec<String>, Error> {
        let (began, mut report) = (Instant::now(), VerifyProgress::default());
        loop {
            self.check_processes()?;
            // A node restarts to rebuild its store, and then continues with the same pass.
            let left = VERIFIED_WITHIN.saturating_sub(began.elapsed());
            let followed = tokio::time::timeout(left, self.follow(index, &mut report)).await;
            match (followed, report.repair()) {
                (Ok(Ok(())), Repair::None | Repair::Done) => return Ok(report.damage),
                (Ok(Err(_)), _) if !left.is_zero() => tokio::time::sleep(RECONNECT_AFTER).await,
                _ => {
                    let name = &self.slots[index].name;
                    return Err(Error::Cluster(format!("{name} has not verified and repaired its data: {report:?}")));
                }
            }
        }
    }

    /// Checks that no storage node finds damage, unless bits were flipped there.
    ///
    /// # Errors
    /// [`Error::Cluster`] with the damage.
    pub(crate) async fn verify_sound_disks(&self) -> Result<(), Error> {
        for index in self.running(Some(ServerRole::Storaged)).into_iter().filter(|index| !self.may_be_damaged(*index)) {
            if let Some(damage) = self.verify(index).await?.first() {
                let name = &self.slots[index].name;
                return Err(Error::Cluster(format!("{name} has found damage, although no bit was flipped: {damage}")));
            }
        }
        Ok(())
    }

    /// Keeps `report` up to date until the node has nothing more to do.
    async fn follow(&self, index: usize, report: &mut VerifyProgress) -> Result<(), Error> {
        let (view, slot) = (self.leaders.view().await?, &self.slots[index]);
        let node = view.nodes.values().find(|node| node.address == slot.address() && node.alive);
        let node = node.ok_or_else(|| Error::Cluster(format!("{} is not alive", slot.name)))?;
        let mut verification = self.leaders.verify(node, BYTES_PER_SECOND, report.pass, ANSWER_MAX).await?;
        loop {
            *report = verification.progress().await?;
            if report.finished && !matches!(report.repair(), Repair::Running | Repair::Waiting) {
                return Ok(());
            }
        }
    }
}
