//! Writes that wait: for a backup (`held_writes.rs` explains why), or for the engine (`paced_writes.rs`).

use crate::basics::clock::Moment;
use crate::mail::client_request::ClientRequest;
use crate::mail::outbox::client::ClientOutbox;
use std::sync::Arc;

/// Clients' writes that wait for a backup.
#[derive(Debug)]
pub(crate) struct WaitingWrites {
    /// The backup's number.
    pub(super) hold: u64,
    pub(super) until: Moment,
    pub(super) requests: Vec<(Arc<ClientOutbox>, ClientRequest)>,
    pub(super) bytes: usize,
}

pub(super) struct PacedWrite {
    pub(super) outbox: Arc<ClientOutbox>,
    pub(super) request: ClientRequest,
    /// It continues then, even if the engine is still behind.
    pub(super) until: Moment,
}
