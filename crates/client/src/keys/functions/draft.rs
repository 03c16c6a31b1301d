//! P102 (drafts): a contended list of a function shows writes that are not committed yet.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::scan::ScanItem;
use types::limits::PAGE_RECORDS_MAX;
use types::{Page, RangeQuery, Seq, Term};

/// What a list has found, with the position at which the commit checks it.
pub(super) struct Stored {
    pub(super) items: Vec<ScanItem>,
    pub(super) at: Seq,
    pub(super) draft_of: Option<Term>,
}

impl Client {
    /// The first `limit` keys of a range with a hash tag. `None` if they don't fit on one page.
    pub(super) async fn draft(&self, query: &RangeQuery, limit: usize) -> Result<Option<Stored>, Error> {
        // With values, because a later get would find the committed one, which may be older than the draft.
        let records_max = limit.min(PAGE_RECORDS_MAX);
        let query = RangeQuery { is_draft: true, names_only: false, records_max, ..query.clone() };
        let partition = self.view().partition_of(&query.range.prefix);
        let Page { items, at, resume, draft_of, .. } = self.range_reader().page(partition, query).await?;
        let is_whole = (resume.is_none() || items.len() == limit) && items.iter().all(|item| item.value.is_some());
        Ok(is_whole.then(|| Stored { items: items.into_iter().map(ScanItem::of).collect(), at, draft_of }))
    }
}
