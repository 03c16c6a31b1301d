//! The shortest way, for a client that sends one [`PlainCommand`] and waits for the reply.
//!
//! Such a command needs no plan and no place in the pipeline. Its bytes stay in the input until it has ended. If anything
//! unusual happens, or the client sends more, it becomes a [`DirectCommand`] without being sent again.

use super::direct_command::DirectCommand;
use super::gateway::{Gateway, SMALL_BYTES, SentCall};
use super::pipeline::Pipeline;
use super::plain_command::PlainCommand;
use super::plan::{reply_of_one, value_of};
use super::reply::{Protocol, Reply, put_string};
use super::single_request::SingleRequest;
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use types::hash;
use wire::v1;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

pub(super) struct LoneCommand {
    pub(super) call: SentCall,
    /// P28 (request IDs): further attempts of a write need the same one. `None` for a read.
    id: Option<v1::RequestId>,
}

impl LoneCommand {
    /// Sends the command for an empty pipeline, unless it would have to wait.
    pub(super) fn send(command: PlainCommand<'_>, gateway: &Gateway, pipeline: &mut Pipeline) -> Option<LoneCommand> {
        let id = match command {
            PlainCommand::Get { .. } if pipeline.turns.delay_read(false) => return None,
            PlainCommand::Get { .. } => None,
            PlainCommand::Set { .. } => gateway.request_id(),
        };
        Some(LoneCommand { call: pipeline.send_first(gateway, operation(command, id))?, id })
    }

    /// Writes the reply if the command has ended in the usual way, and returns whether it has.
    pub(super) fn reply(&self, protocol: Protocol, output: &mut BytesMut) -> bool {
        match (self.id, self.call.outcome()) {
            (None, Some(Outcome::Found(v1::Found { value, .. })))
                if value.len() < SMALL_BYTES && !hash::is_hash(value) =>
            {
                put_string(output, value);
            }
            (None, Some(Outcome::NotFound(_))) => Reply::Null.encode(protocol, output),
            (Some(_), Some(Outcome::Written(_))) => Reply::OK.encode(protocol, output),
            _ => return false,
        }
        true
    }

    /// `command` is the one that was sent.
    pub(super) fn into_direct(self, command: PlainCommand<'_>, gateway: Arc<Gateway>) -> DirectCommand {
        let reply = match command {
            PlainCommand::Get { .. } => reply_of_one(value_of),
            PlainCommand::Set { .. } => reply_of_one(|_| Reply::OK),
        };
        DirectCommand {
            gateway,
            request: SingleRequest { operation: operation(command, self.id) },
            reply,
            call: self.call,
        }
    }
}

fn operation(command: PlainCommand<'_>, request: Option<v1::RequestId>) -> Operation {
    let key = Bytes::copy_from_slice(command.key());
    match command {
        PlainCommand::Get { .. } => Operation::Get(v1::Get { key }),
        PlainCommand::Set { value, .. } => {
            Operation::Put(v1::Put { key, value: Bytes::copy_from_slice(value), request, ..Default::default() })
        }
    }
}
