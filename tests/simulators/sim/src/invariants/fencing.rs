//! After a fencing token was used in a partition, no write with an older one is accepted there.
//!
//! P86 (exact fences): from protocol level 0.8 on, no write that was sent after the end of its grant is accepted anywhere. For a write
//! that was sent before, clients shorten its time in the history to that end. So the check of linearizability finds a reader that
//! has missed it afterwards.

use super::site::Verdict;
use crate::event_queue::{GRANT, Micros};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use types::{Batch, Change, Entry, Fence, FencingToken, PartitionId, RecordKind, RequestId};

#[derive(Debug, Default)]
pub(super) struct Fences {
    /// The token of each request, and when it was first sent.
    asked: BTreeMap<RequestId, (Fence, Micros)>,
    /// Requests that a node at level 0.7 has got.
    unchecked: BTreeSet<RequestId>,
    newest: BTreeMap<(PartitionId, Bytes), FencingToken>,
}

impl Fences {
    pub(super) fn asked(&mut self, request: RequestId, fence: &Fence, now: Micros) {
        self.asked.insert(request, (fence.clone(), now));
    }

    pub(super) fn arrived_at_level_0_7(&mut self, request: RequestId) {
        self.unchecked.extend(self.asked.contains_key(&request).then_some(request));
    }

    /// The request has to take effect before this time, if at all.
    pub(super) fn end_of_grant(&self, request: RequestId) -> Option<Micros> {
        let (fence, _) = self.asked.get(&request).filter(|_| !self.unchecked.contains(&request))?;
        fence.tokens().map(|token| token.0 * GRANT).min()
    }

    pub(super) fn committed(&mut self, partition: PartitionId, entry: &Entry) -> Verdict {
        let batch = Batch::decode(&entry.payload).map_err(|error| format!("{entry:?}: {error}"))?;
        // At other partitions than the first, a transaction's writes carry no request ID.
        let written = batch.changes.iter().filter_map(writer).chain(batch.request.map(|request| request.id));
        for request in written {
            let Some((fence, sent_at)) = self.asked.get(&request) else { continue };
            if self.end_of_grant(request).is_some_and(|end| end <= *sent_at) {
                return Err(format!("{entry:?} was accepted, but {fence:?} had ended before it was sent"));
            }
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
