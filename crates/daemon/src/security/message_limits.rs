//! Refuses clients' gRPC messages that would take too much memory, before they are decoded.
//!
//! Anonymous clients may send just enough to join the cluster, or to get the ordinary answer that denies a request.

use crate::security::element_counter::{ElementCounter, request_type};
use crate::security::gate::Principal;
use prost_types::DescriptorProto;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;
use types::limits::{FIELD_OVERHEAD_BYTES, PARTITIONS_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_STEPS_MAX};

/// List elements in a message, at any depth. The largest transaction has so many steps and fields of hashes.
const ELEMENTS_MAX: usize = TRANSACTION_STEPS_MAX + TRANSACTION_BYTES_MAX / FIELD_OVERHEAD_BYTES;
/// Requests in a batch, or subscriptions of a watch, which needs one for each partition.
const OUTERMOST_MAX: usize = PARTITIONS_MAX as usize;
/// An element takes at least two bytes, so messages up to this length are always within the limits.
const UNCOUNTED_BYTES_MAX: usize = 2 * OUTERMOST_MAX;
/// For all messages of an anonymous client's call together.
const ANONYMOUS_BYTES_MAX: usize = 4 << 10;
const ANONYMOUS_ELEMENTS_MAX: usize = 64;

/// The limits of one call.
pub(crate) struct MessageLimits {
    request_type: &'static DescriptorProto,
    counter: ElementCounter,
    anonymous: Option<AnonymousCall>,
}

/// An anonymous client, and what it has sent in this call.
struct AnonymousCall {
    principal: Principal,
    bytes: usize,
    elements: usize,
}

/// A part of a message's content.
#[derive(Clone, Copy)]
pub(crate) struct Piece<'a> {
    pub(crate) bytes: &'a [u8],
    /// The length of the whole message.
    pub(crate) message_bytes: usize,
    pub(crate) is_last: bool,
}

impl MessageLimits {
    /// `None` for calls between servers, health checks and reflection.
    pub(crate) fn of(request: &http::Request<Body>) -> Option<MessageLimits> {
        let request_type = request_type(request.uri().path())?;
        let anonymous = request.extensions().get::<Principal>().filter(|principal| principal.is_anonymous());
        let anonymous =
            anonymous.map(|principal| AnonymousCall { principal: principal.clone(), bytes: 0, elements: 0 });
        Some(MessageLimits { request_type, counter: ElementCounter::default(), anonymous })
    }

    pub(crate) fn check(&mut self, piece: Piece<'_>) -> Result<(), Status> {
        if piece.message_bytes <= UNCOUNTED_BYTES_MAX && self.anonymous.is_none() {
            return Ok(());
        }
        let before = self.counter.all;
        self.counter.take(self.request_type, piece.bytes)?;
        if let Some(AnonymousCall { principal, bytes, elements }) = &mut self.anonymous {
            *bytes += piece.bytes.len();
            *elements += self.counter.all - before;
            if piece.message_bytes.max(*bytes) > ANONYMOUS_BYTES_MAX || *elements > ANONYMOUS_ELEMENTS_MAX {
                // This passes if the server has heard of the user since the call began.
                principal.check_user().map_err(|denied| Status::permission_denied(denied.to_string()))?;
            }
        }
        if self.counter.all > ELEMENTS_MAX || self.counter.outermost > OUTERMOST_MAX {
            metrics::counter!("messages_refused_total").increment(1);
            return Err(Status::out_of_range("the lists in the message have too many elements; split the message"));
        }
        if piece.is_last {
            self.counter = ElementCounter::default();
        }
        Ok(())
    }
}
