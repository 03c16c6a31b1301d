//! Translates responses for clients to protobuf. It also decodes the responses of other nodes to forwarded requests.

use crate::messaging::codec::answers;
use dispatcher::{Failure, Response};
use replcore::Answer;
use types::{Epoch, ErrorCode, LeaseId, NodeId, Stamp};
use wire::convert::error;
use wire::ranges::page_of_scan;
use wire::v1;
use wire::v1::response::Result as Wire;

/// The response to the client's request `number`.
pub fn to_wire(number: u64, Response { node, result }: Response) -> v1::Response {
    let response = v1::Response { number, node: node.0, ..Default::default() };
    match result {
        Ok(answer) => {
            let ended_lease = if let Answer::LeaseEnded(lease) = answer { lease.0 } else { 0 };
            v1::Response { result: Some(answers::to_wire(answer)), ended_lease, ..response }
        }
        Err(Failure { code, message, epoch, primary, stamp }) => v1::Response {
            result: Some(Wire::Error(error(code, message))),
            epoch: epoch.0,
            primary_hint: primary.map_or(0, |primary| primary.0),
            server_time_ms: stamp.0,
            ..response
        },
    }
}

/// The response to `Request.scan`, which the node has served as a read of a range.
pub(crate) fn for_scan(Response { node, result }: Response) -> Response {
    let no_page = || Failure::new(ErrorCode::Internal, format!("{node} has answered a scan without a page"));
    let result = result.and_then(|answer| match answer {
        Answer::RangeParts(parts) => page_of_scan(parts).map(Answer::Page).ok_or_else(no_page),
        _ => Err(no_page()),
    });
    Response { node, result }
}

/// P29 (honest outcomes): a response that can't be understood leaves the outcome unknown.
pub(crate) fn from_wire(response: v1::Response) -> Response {
    let v1::Response { node, result, epoch, primary_hint, server_time_ms, ended_lease, .. } = response;
    let result = match result {
        Some(Wire::Error(_)) if ended_lease != 0 => Ok(Answer::LeaseEnded(LeaseId(ended_lease))),
        Some(Wire::Error(error)) => Err(Failure {
            code: ErrorCode::from_number(error.code),
            message: error.message,
            epoch: Epoch(epoch),
            primary: (primary_hint != 0).then_some(NodeId(primary_hint)),
            stamp: Stamp(server_time_ms),
        }),
        result => answers::from_wire(result).map_err(|malformed| {
            Failure::new(ErrorCode::Unknown, format!("{} gave a malformed answer: {malformed}", NodeId(node)))
        }),
    };
    Response { node: NodeId(node), result }
}
