//! Finds the heads of all [etcd namespaces](types::namespaces), without reading their logs.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::Found;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use types::limits::PAGE_BYTES_DEFAULT;
use types::namespaces::{HEAD, ROOT};
use types::{PageQuery, PartitionId, RecordKind, Seq};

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
        let (mut position, mut heads, mut next) = (None, Vec::new(), Some(Bytes::new()));
        // A namespace has thousands of keys, so each page has one, and the next skips the rest.
        while let Some(after) = next {
            let query = PageQuery {
                kind: RecordKind::User,
                prefix: ROOT.into(),
                after,
                records_max: 1,
                bytes_max: PAGE_BYTES_DEFAULT,
                names_only: true,
                with_lifetimes: false,
            };
            let page = self.page(partition, query).await?;
            position.get_or_insert(page.at);
            next = page.resume;
            let Some(key) = page.items.first().map(|item| &item.name) else { continue };
            let Some(end) = key.iter().position(|byte| *byte == b'}') else { continue };
            let head = Bytes::from([&key[..end], HEAD.as_bytes()].concat());
            if *key <= head {
                heads.extend(self.get(head.clone()).await?.map(|found| (head.clone(), found)));
            }
            next = next.map(|resume| resume.max(head));
        }
        Ok((position.unwrap_or_default(), heads))
    }
}
