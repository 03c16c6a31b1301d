//! The requests of one stream that wait for memory for their answers.
//!
//! They wait here, so that the node can go on reading the stream. Otherwise a few forwarded reads, or one transaction that waits for
//! locks, would delay every later request of that client.

use crate::basics::clock::Moment;
use crate::messaging::outbox::client::ClientOutbox;
use crate::routing::router::Route;
use std::collections::VecDeque;
use std::sync::Arc;
use types::View;

/// The node reads no more batches while the waiting requests take this many bytes.
const BYTES_MAX: usize = 1 << 20;

/// A routed request that needs a reservation.
pub(super) struct Delayed {
    pub(super) number: u64,
    /// The size of the largest possible answer.
    pub(super) answer_bytes: usize,
    pub(super) deadline: Moment,
    pub(super) route: Route,
    /// The view that chose the route.
    pub(super) view: Arc<View>,
}

impl Delayed {
    /// Approximate bytes of memory that the request takes.
    fn bytes(&self) -> usize {
        size_of::<Delayed>() + self.route.operation().map_or(0, |operation| operation.to_wire().encoded_len())
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    /// The oldest first, each with its size.
    requests: VecDeque<(Delayed, usize)>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    pub(super) fn push(&mut self, request: Delayed) {
        let bytes = request.bytes();
        self.bytes += bytes;
        self.requests.push_back((request, bytes));
    }

    /// Reserves memory for the oldest request, and returns that request. `None` if no request waits. Safe to cancel.
    pub(super) async fn next(&mut self, outbox: &ClientOutbox) -> Option<Delayed> {
        let (oldest, _) = self.requests.front()?;
        outbox.reserve(oldest.number, oldest.answer_bytes).await;
        let (oldest, bytes) = self.requests.pop_front()?;
        self.bytes -= bytes;
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messaging::client_request::ClientRequest;
    use futures::FutureExt;
    use types::{ClusterId, PartitionCount, PartitionId};
    use wire::requests::ClientOperation;

    /// Guards against waiting reads that fill the node's memory with their keys, and against a stream that is never read again.
    #[tokio::test]
    async fn a_backlog_is_full_until_its_requests_leave() {
        let (mut backlog, outbox) = (Backlog::default(), ClientOutbox::default());
        let view = Arc::new(View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 3));
        for number in 0..2 {
            assert!(!backlog.is_full());
            let keys = ClientOperation::Collect(vec![vec![b'k'; 1024].into(); 512]);
            let route = Route::Here(ClientRequest::new(PartitionId(0), keys, Moment(1)));
            backlog.push(Delayed { number, answer_bytes: 8 << 20, deadline: Moment(1), route, view: view.clone() });
        }
        assert!(backlog.is_full());
        assert_eq!(backlog.next(&outbox).await.map(|request| request.number), Some(0));
        assert!(!backlog.is_full());
        assert!(backlog.next(&outbox).now_or_never().is_none(), "two reservations exceed a client's limit");
        assert!(!backlog.is_empty(), "a cancelled wait has lost the request");
    }
}
