//! P31 (expired keys): a snapshot lacks the keys whose TTL was over when it was opened, and has those that expire later.
//!
//! The former may not have been deleted yet. A page that meets one deletes it, and leaves it out once that is committed. A count
//! doesn't wait for that.

use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::local_replica::LocalReplica;
use crate::primary::expired_keys::Ttl;
use crate::primary::scans::Scan;
use crate::primary::{Primary, key_expiry};
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use types::{ErrorCode, Page, RangePurpose, RangeQuery};

enum Sifted {
    Ready,
    /// These keys have to be deleted first.
    Expired(Vec<Bytes>),
    /// P30 (agreed time): nobody will ever know whether a key had expired at the opening.
    Lost,
}

impl Primary {
    pub(in crate::primary) fn answer_page_of_snapshot(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        scan: Scan,
        mut page: Page,
    ) -> Result<(), StateDamaged> {
        // The request is in no queue any more, so the end of the term would not answer it.
        let sifted = self.sift(local, state, &scan.query, &mut page);
        match sifted.inspect_err(|_| local.outbox.reply(handle, Answer::Error(ErrorCode::Damaged)))? {
            Sifted::Ready => local.outbox.reply(handle, Answer::Page(page)),
            Sifted::Lost => local.outbox.reply(handle, Answer::Error(ErrorCode::SnapshotLost)),
            Sifted::Expired(keys) => {
                self.scans.await_commit(handle, scan, local.data.committed);
                self.delete_when_unlocked(local, state, keys.iter().collect())?;
            }
        }
        Ok(())
    }

    /// Takes the expired keys off the page, and adds the lifetimes of the others if the query asks for them.
    fn sift(
        &mut self,
        local: &LocalReplica,
        state: &dyn State,
        query: &RangeQuery,
        page: &mut Page,
    ) -> Result<Sifted, StateDamaged> {
        if !self.key_expiry.may_have_any() {
            return Ok(Sifted::Ready);
        }
        let Some(snapshot) = query.snapshot.and_then(|id| self.range_snapshots.open.get_mut(id)) else {
            return Ok(Sifted::Lost);
        };
        let mut expired = Vec::new();
        for mut item in std::mem::take(&mut page.items) {
            let old = snapshot.old_value(&item.name);
            let lifetime = match old {
                Some(old) => old.lifetime,
                None if query.with_lifetimes || self.key_expiry.may_be_over(&local.data, state, &item.name) => {
                    key_expiry::committed_lifetime(&local.data, state, &item.name, item.seq)?
                }
                None => None,
            };
            match Ttl::at(lifetime, snapshot.time) {
                Ttl::Running => {
                    item.lifetime = lifetime.filter(|_| query.with_lifetimes);
                    page.items.push(item);
                }
                Ttl::InDoubt => return Ok(Sifted::Lost),
                Ttl::Over if old.is_some_and(|old| old.replaced_by <= local.data.committed) => {
                    snapshot.leave_out(&item.name);
                }
                Ttl::Over if query.purpose == RangePurpose::Count => {}
                Ttl::Over => expired.push(item.name),
            }
        }
        Ok(if expired.is_empty() { Sifted::Ready } else { Sifted::Expired(expired) })
    }
}
