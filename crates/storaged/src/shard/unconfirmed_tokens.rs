//! Writes with fencing tokens that this node has not heard of yet.
//!
//! A partition rejects every token that is older than the newest one it has seen. If it accepted a token that the
//! viewleaders have never issued, it would reject all later holders of the lock, perhaps for good. So a write whose
//! token is newer than every token that the node knows of waits until the viewleaders confirm it.
//!
//! They say in each answer to a heartbeat how many tokens they have issued. A waiting write sends a heartbeat at once,
//! so it costs the first write after a grant one round trip to the viewleader.
//!
//! After a backup was restored, tokens of the backup's cluster are not confirmed: these viewleaders have not issued them.
//!
//! Tokens that the partition has seen need no confirmation. So the holders of locks continue to write while no
//! viewleader can be reached.

use super::worker::Shard;
use crate::mail::client_request::ClientRequest;
use crate::mail::codec::answers;
use crate::mail::outbox::client::ClientOutbox;
use crate::shard::partition_state::PartitionState;
use crate::shard::pending_requests::UnconfirmedWrite;
use std::sync::Arc;
use types::ErrorCode;

/// How long a write waits. The client may then send it again.
const WAIT_MAX_MS: u64 = 1_000;
/// The most writes that wait in a shard, and their keys and values.
const WAITING_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 16 << 20;

impl Shard {
    /// Whether the viewleaders are known to have issued the request's fencing token, if it has one.
    pub(super) fn is_token_confirmed(&mut self, request: &ClientRequest) -> bool {
        let Some(fence) = request.operation.fence() else { return true };
        if self.context.reports.is_issued(fence.token) {
            return true;
        }
        let slot = self.slot_of(request.partition);
        let Some(Some(hosted)) = self.replicas.get(slot) else { return true };
        let state = PartitionState::new(
            self.context.engine.as_ref(),
            request.partition,
            &self.pending,
            self.timers.of(self.slot_of(request.partition), &self.context.clock),
        );
        let has_seen = hosted.replica.has_seen_token(fence, &state);
        if let Some(error) = state.into_failure() {
            self.fail(error.into());
        }
        has_seen
    }

    /// Lets a write wait until its token is confirmed.
    pub(super) fn await_token(&mut self, outbox: Arc<ClientOutbox>, request: ClientRequest) {
        let until = request.deadline.min(self.now.after_ms(WAIT_MAX_MS));
        let write = UnconfirmedWrite { outbox, request, until };
        let waiting_bytes: usize = self.unconfirmed.iter().map(|write| write.request.operation.bytes()).sum();
        if self.unconfirmed.len() >= WAITING_MAX || waiting_bytes >= WAITING_BYTES_MAX {
            return self.refuse_unconfirmed(&write);
        }
        self.unconfirmed.push(write);
        self.context.reports.want_tokens_issued();
    }

    /// The viewleaders have issued more tokens.
    pub(super) fn on_tokens_issued(&mut self) {
        for write in std::mem::take(&mut self.unconfirmed) {
            if self.is_token_confirmed(&write.request) {
                self.on_request(&write.outbox, write.request);
            } else {
                self.unconfirmed.push(write);
            }
        }
    }

    /// Refuses writes that have waited long enough.
    pub(super) fn end_waits_for_tokens(&mut self) {
        let is_stopping = self.stops_at.is_some();
        let over: Vec<_> = self.unconfirmed.extract_if(.., |write| is_stopping || write.until <= self.now).collect();
        over.iter().for_each(|write| self.refuse_unconfirmed(write));
    }

    fn refuse_unconfirmed(&mut self, UnconfirmedWrite { outbox, request, .. }: &UnconfirmedWrite) {
        metrics::counter!("storaged_unconfirmed_tokens_total").increment(1);
        let why = "the viewleaders have not confirmed that they issued this fencing token; nothing was done, check the \
                   token and try again";
        let (node, partition) = (self.context.identity.node, Some(request.partition));
        let view = Some(self.context.view.as_ref());
        let code = ErrorCode::Unavailable;
        let response = answers::refusal(request.number, node, partition, code, Some(why.to_owned()), view);
        self.output.answer(outbox.clone(), response);
    }
}
