//! Turns the body of a call to the JSON gateway into protobuf messages.

use crate::refusal::Refusal;
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, MethodDescriptor};

/// A parsed value takes a hundred times as much memory as a comma. No valid request has this many.
const VALUES_MAX: usize = 50_000;

pub(super) fn parse(descriptor: &MethodDescriptor, text: &[u8]) -> Result<Vec<Bytes>, Refusal> {
    if text.iter().filter(|byte| matches!(byte, b',' | b'{')).count() > VALUES_MAX {
        return Err(Refusal::TooManyOperations);
    }
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut parser = serde_json::Deserializer::from_slice(text);
    let mut messages = Vec::new();
    while parser.end().is_err() {
        let message = DynamicMessage::deserialize_with_options(descriptor.input(), &mut parser, &options);
        messages.push(message.map_err(Refusal::malformed)?.encode_to_vec().into());
    }
    if !descriptor.is_client_streaming() {
        if messages.len() > 1 {
            return Err(Refusal::malformed("the body has more than one request"));
        }
        messages.resize(1, Bytes::new());
    }
    Ok(messages)
}
