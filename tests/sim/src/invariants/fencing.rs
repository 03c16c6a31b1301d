//! After a fencing token was used in a partition, no write with an older one is accepted there.

use super::site::Verdict;
use bytes::Bytes;
use std::collections::BTreeMap;
use types::{Batch, Change, Entry, Fence, FencingToken, PartitionId, RecordKind, RequestId};

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// The token of each request.
    asked: BTreeMap<RequestId, Fence>,
    newest: BTreeMap<(PartitionId, Bytes), FencingToken>,
}

impl Fences {
    pub(super) fn asked(&mut self, request: RequestId, fence: &Fence) {
        self.asked.insert(request, fence.clone());
    }

    pub(super) fn committed(&mut self, partition: PartitionId, entry: &Entry) -> Verdict {
        let batch = Batch::decode(&entry.payload).map_err(|error| format!("{entry:?}: {error}"))?;
        // At other partitions than the first, a transaction's writes carry no request ID.
        let written = batch.changes.iter().filter_map(writer).chain(batch.request.map(|request| request.id));
        for fence in written.filter_map(|request| self.asked.get(&request)) {
            let newest = self.newest.entry((partition, fence.name.clone())).or_default();
            if fence.token < *newest {
                return Err(format!("{entry:?} was accepted with token {}, after {newest}", fence.token));
            }
            *newest = fence.token;
        }
        Ok(())
    }
}

/// The request that wrote a value. Clients write their number and that of the operation into each value.
fn writer(change: &Change) -> Option<RequestId> {
    if change.key.kind != RecordKind::User || change.key.name.starts_with(b"t") {
        return None; // written by a reader
    }
    let text = std::str::from_utf8(change.value.as_ref()?).ok()?;
    // What was appended last.
    let text = text.rsplit('+').next()?;
    let mut numbers = text.split('.').map(|number| number.parse::<u64>().ok());
    Some(RequestId { client: numbers.next()?? + 1, counter: numbers.next()?? })
}
