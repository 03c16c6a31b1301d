//! P100 (glances): a partition's part in a read of a range, if the primary's memory has all that it needs.

use super::Primary;
use crate::answer::Answer;
use crate::local_replica::LocalReplica;
use crate::state::State;
use bytes::Bytes;
use types::namespaces::is_secret;
use types::{ListedRange, NodeId, Page, RangePart, RangePurpose, RangeQuery, RecordKind, Seq};

/// A count from memory covers so many times the records of its page. Most counts then need no second page, and so no snapshot.
const COUNTED_PAGES: usize = 4;

impl Primary {
    /// `bounds` are those of the query's range. `None` if the partition has to be asked in the usual way.
    pub(crate) fn glance(
        &mut self,
        local: &LocalReplica,
        state: &dyn State,
        (query, bounds): (&RangeQuery, &(Bytes, Option<Bytes>)),
        at: Seq,
    ) -> Option<RangePart> {
        if !self.is_serving || query.snapshot.is_some() || query.is_draft || query.kind != RecordKind::User {
            return None;
        }
        // P103 (early answers).
        if self.awaited_by_query(local, query) > local.data.committed {
            return None;
        }
        let empty = |resume| RangePart::new(local.partition, local.data.empty_page(resume));
        if query.purpose == RangePurpose::Check {
            return Some(match self.check_range(local, &ListedRange::new(query.range.clone(), at))? {
                Answer::Page(page) => RangePart::new(local.partition, page),
                _ => RangePart { has_changed: true, ..RangePart::new(local.partition, Page::default()) },
            });
        }
        if query.records_max == 0 {
            return Some(empty(Some(query.range.begins_after())));
        }
        let mut names = self.names.between(bounds)?.peekable();
        // P22 (lock lifetime): a staged insert is not among the names.
        if self.transactions.locks.hidden().any(|locked| query.range.contains(locked)) {
            return None;
        }
        if names.peek().is_none() {
            return Some(empty(None));
        }
        if query.purpose != RangePurpose::Count || query.descending {
            return None;
        }
        let (mut count, mut last) = (0, None);
        for name in names.by_ref().take(COUNTED_PAGES * query.records_max) {
            let is_shown = !(query.range.hides(name) || is_secret(name));
            // P31 (expired keys): only the state can tell.
            if is_shown && self.key_expiry.may_be_over(&local.data, state, name) {
                return None;
            }
            count += u64::from(is_shown);
            last = is_shown.then_some(name);
        }
        let resume = if names.next().is_some() { Some(last?.clone()) } else { None };
        Some(RangePart { count, ..empty(resume) })
    }

    /// The followers that count for a majority, and how many of them make one with this replica.
    pub(crate) fn voters(&self) -> (impl Iterator<Item = NodeId>, u32) {
        (self.followers.iter().filter(|follower| follower.votes).map(|follower| follower.node), self.majority() - 1)
    }

    /// P101 (index of names): a glance with an index would have saved a page.
    pub(super) fn wish_for_names(&mut self, local: &mut LocalReplica) {
        if local.settings.names_bytes_max > 0 && self.names.wish(local.data.committed) {
            self.scans.begin_own(local, self.term, RecordKind::User, b"");
        }
    }

    pub(super) fn on_page_of_names(&mut self, local: &mut LocalReplica, page: Page) {
        if let Some(after) = self.names.on_page(page, local.settings.names_bytes_max) {
            self.scans.begin_own(local, self.term, RecordKind::User, &after);
        }
    }

    pub(crate) fn names_bytes(&self) -> usize {
        self.names.bytes()
    }

    pub(crate) fn keeps_for_readers(&self) -> bool {
        self.names.ages() || self.snapshot_sizes().next().is_some()
    }
}
