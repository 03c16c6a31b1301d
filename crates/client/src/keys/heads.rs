//! Finds the heads of all [etcd namespaces](types::namespaces), without reading their logs.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::Found;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use types::namespaces::{HEAD, ROOT};
use types::{KeyRange, PartitionId, RangePurpose, RangeQuery, Seq};

const PARTITIONS_AT_ONCE: usize = 64;

impl Client {
    /// The keys and values of all heads, in no particular order.
    ///
    /// # Errors
    /// As [`Client::get`].
    pub async fn namespace_heads(&self) -> Result<Vec<(Bytes, Found)>, Error> {
        let partitions: Vec<PartitionId> = self.view().partition_count.ids().collect();
        let heads = stream::iter(partitions).map(|id| self.heads_in(id)).buffer_unordered(PARTITIONS_AT_ONCE);
        heads.map_ok(|(_, heads)| heads).try_concat().await
    }

    /// Also returns a position of the partition that all of them include.
    pub(crate) async fn heads_in(&self, partition: PartitionId) -> Result<(Seq, Vec<(Bytes, Found)>), Error> {
        let reader = self.range_reader();
        // A namespace has thousands of keys, so each page has one, and the next page skips the rest.
        let all = RangeQuery::new(KeyRange::of_prefix(ROOT.into()), RangePurpose::Scan);
        let one_name = RangeQuery { records_max: 1, names_only: true, ..all };
        let mut page = reader.page(partition, one_name.clone()).await?;
        let position = page.at;
        let mut heads = Vec::new();
        loop {
            let head = page.items.first().and_then(|item| head_from(&item.name));
            if let Some(head) = &head
                && let Some(found) = self.get(head.clone()).await?
            {
                heads.push((head.clone(), found));
            }
            let Some(resume) = page.resume else { return Ok((position, heads)) };
            let after = resume.max(head.unwrap_or_default());
            page = reader.page(partition, one_name.continued(&after)).await?;
        }
    }
}

/// The key of the head of this key's namespace, unless the head comes before the key.
fn head_from(key: &Bytes) -> Option<Bytes> {
    let name_end = key.iter().position(|byte| *byte == b'}')?;
    let head = Bytes::from([&key[..name_end], HEAD.as_bytes()].concat());
    (*key <= head).then_some(head)
}
