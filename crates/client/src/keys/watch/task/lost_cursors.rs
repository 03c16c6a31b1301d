//! P84 (cursors know their history): decides whether a partition can continue at its cursor after a node has refused it.
//!
//! A primary that was replaced refuses valid cursors too. So a refusal only casts [doubt](Doubt), and a confirmed read decides.

use super::{Checked, Ended, WatchTask};
use crate::error::Error;
use crate::keys::watch::events::WatchEvent;
use crate::keys::watch::initial_values;
use crate::keys::watch::partition::Doubt;
use types::{BootId, ErrorCode, PartitionId, Seq};
use wire::v1::watch_part::End;

impl WatchTask {
    /// A node whose view has this `epoch` has ended a subscription. If the cursor is lost for certain, returns why.
    pub(super) fn on_end(&mut self, id: PartitionId, cursor: Seq, end: End, epoch: u64) -> Option<String> {
        let partition = self.partitions.get_mut(id)?;
        let casts_doubt = match end {
            End::Compacted(oldest) => return Some(compacted(id, cursor, Seq(oldest))),
            End::Diverged(boot) if partition.doubt == Doubt::Confirmed(BootId(boot)) => {
                return Some(other_history(id, cursor));
            }
            End::Diverged(_) => true,
            End::Error(error) => {
                tracing::debug!(partition = %id, message = error.message, "a subscription ended");
                let code = ErrorCode::from_number(error.code);
                if code == ErrorCode::NotPrimary && epoch <= self.view.epoch.0 {
                    partition.note_wrong_node();
                }
                // The node's log ends before the cursor. P42 (one history): a backup has its own check.
                code == ErrorCode::Invalid && !self.wanted.is_backup()
            }
        };
        self.on_subscription_ended(id);
        if casts_doubt {
            self.check_cursor(id);
        }
        None
    }

    /// Begins a confirmed read of the partition's position, unless one is under way.
    fn check_cursor(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(id).filter(|it| it.doubt != Doubt::Asked) else { return };
        partition.doubt = Doubt::Asked;
        let (client, doubted) = (self.wanted.client.clone(), partition.position().unwrap_or_default());
        self.checks.push(Box::pin(async move {
            let found = initial_values::insist(|| initial_values::current_position(&client, id)).await;
            Checked { partition: id, doubted, found }
        }));
    }

    pub(super) async fn on_checked(&mut self, Checked { partition: id, doubted, found }: Checked) -> Result<(), Ended> {
        let log_end = match found {
            Ok(start) => start.after,
            Err(error) => return self.fail(error).await,
        };
        let Some(partition) = self.partitions.get_mut(id) else { return Ok(()) };
        partition.doubt = Doubt::None;
        let has_continued = partition.position() != Some(doubted) || partition.is_live();
        if has_continued {
            return Ok(());
        }
        if log_end.seq < doubted.seq {
            return self.on_cursor_lost(id, other_history(id, doubted.seq)).await;
        }
        // Only the answer to a subscription that is sent from now on is final.
        partition.doubt = Doubt::Confirmed(log_end.boot);
        self.unsubscribed.insert(id, partition.unsubscribe());
        Ok(())
    }

    /// Starts the partition again if the caller can cope with that. Otherwise the watch fails.
    pub(super) async fn on_cursor_lost(&mut self, id: PartitionId, why: String) -> Result<(), Ended> {
        let may_restart = self.wanted.with_current || self.wanted.is_backup();
        if !may_restart {
            let message = format!("{why}; start again from the current values");
            return self.fail(Error::Compacted { message }).await;
        }
        if let Some(partition) = self.partitions.get_mut(id) {
            partition.forget_cursor();
        }
        self.unsubscribed.remove(&id);
        self.starts.start_again(id);
        Ok(self.reporter.report(id, vec![WatchEvent::Restarted { partition: id }], None).await?)
    }
}

fn compacted(partition: PartitionId, cursor: Seq, oldest: Seq) -> String {
    format!("compacted at {oldest}: the changes of {partition} after {cursor} are no longer kept")
}

fn other_history(partition: PartitionId, cursor: Seq) -> String {
    format!(
        "the cursor's position {cursor} is not in the history of {partition}: the cluster has lost data, or is another one"
    )
}
