//! Counts the elements of all lists (repeated fields) in a protobuf message while it arrives.
//!
//! An empty element takes two bytes on the wire, but up to a hundred times as much once it is decoded. So the length of a
//! message says little about the memory that it needs.

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use std::collections::HashMap;
use std::sync::LazyLock;
use tonic::Status;
use types::access::Needs;

/// Numbers stay small when they are decoded, so this many bytes of a packed list count as one element.
const PACKED_BYTES_PER_ELEMENT: usize = 8;
/// Far more than any element has. Unknown fields, and fields that are sent again, take no memory but time.
const FIELDS_PER_ELEMENT_MAX: usize = 64;

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::read);

#[derive(Default)]
struct Schema {
    /// By full name.
    messages: HashMap<String, DescriptorProto>,
    /// For the path of each call that clients can make, the full name of its request.
    requests: HashMap<String, String>,
}

impl Schema {
    fn read() -> Schema {
        let mut schema = Schema::default();
        for file in FileDescriptorSet::decode(wire::DESCRIPTORS).expect("the build writes valid descriptors").file {
            let package = file.package();
            for message in &file.message_type {
                schema.messages.insert(format!(".{package}.{}", message.name()), message.clone());
            }
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{package}.{}/{}", service.name(), method.name());
                    if let Some(Needs::Permissions | Needs::User | Needs::Operate) = wire::calls::needs(&path) {
                        schema.requests.insert(path, method.input_type().to_owned());
                    }
                }
            }
        }
        schema
    }
}

/// What the next varint means.
#[derive(Clone, Copy, Default)]
enum Next {
    #[default]
    Key,
    Number,
    BytesLength,
    PackedLength,
    MessageLength(&'static DescriptorProto),
}

/// Counts the elements of one message.
#[derive(Default)]
pub(crate) struct ElementCounter {
    /// The elements at any depth.
    pub(crate) all: usize,
    /// The elements in the lists of the message itself, such as the requests of a batch.
    pub(crate) outermost: usize,
    /// The inner messages that have begun, each with the position of its end.
    open: Vec<(&'static DescriptorProto, usize)>,
    fields: usize,
    position: usize,
    bytes_to_skip: usize,
    next: Next,
    varint: usize,
    varint_bits: u32,
}

/// The type of this call's requests; `None` unless it is a call in `proto/` that clients can make.
pub(crate) fn request_type(path: &str) -> Option<&'static DescriptorProto> {
    SCHEMA.messages.get(SCHEMA.requests.get(path)?)
}

fn malformed() -> Status {
    Status::invalid_argument("the message is not valid proto3")
}

impl ElementCounter {
    /// Takes the next piece of a message of the type `root`.
    pub(crate) fn take(&mut self, root: &'static DescriptorProto, mut piece: &[u8]) -> Result<(), Status> {
        loop {
            let skipped = self.bytes_to_skip.min(piece.len());
            self.bytes_to_skip -= skipped;
            self.position += skipped;
            let Some((byte, rest)) = piece[skipped..].split_first() else { return Ok(()) };
            piece = rest;
            self.position += 1;
            self.varint |= usize::from(byte & 0x7f).checked_shl(self.varint_bits).ok_or_else(malformed)?;
            self.varint_bits += 7;
            if byte & 0x80 == 0 {
                self.end_varint(root)?;
            }
        }
    }

    fn end_varint(&mut self, root: &'static DescriptorProto) -> Result<(), Status> {
        let value = std::mem::take(&mut self.varint);
        self.varint_bits = 0;
        match std::mem::take(&mut self.next) {
            Next::Key => self.begin_field(root, value >> 3, value & 7)?,
            Next::Number => {}
            Next::BytesLength => self.bytes_to_skip = value,
            Next::PackedLength => {
                self.all += value / PACKED_BYTES_PER_ELEMENT;
                self.bytes_to_skip = value;
            }
            Next::MessageLength(inner) => self.open.push((inner, self.position.saturating_add(value))),
        }
        Ok(())
    }

    fn begin_field(&mut self, root: &'static DescriptorProto, number: usize, wire_type: usize) -> Result<(), Status> {
        const VARINT: usize = 0;
        const FIXED_64: usize = 1;
        const WITH_LENGTH: usize = 2;
        const FIXED_32: usize = 5;
        while self.open.last().is_some_and(|(_, end)| *end < self.position) {
            self.open.pop();
        }
        let message = self.open.last().map_or(root, |(inner, _)| *inner);
        let field = message.field.iter().find(|field| field.number() as usize == number);
        if field.is_some_and(|field| field.label() == Label::Repeated) {
            self.all += 1;
            self.outermost += usize::from(self.open.is_empty());
        }
        self.fields += 1;
        if self.fields > FIELDS_PER_ELEMENT_MAX * (self.all + 1) {
            return Err(Status::invalid_argument("the message has too many unknown or doubled fields"));
        }
        match wire_type {
            VARINT => self.next = Next::Number,
            FIXED_64 => self.bytes_to_skip = 8,
            FIXED_32 => self.bytes_to_skip = 4,
            WITH_LENGTH => {
                self.next = match field.map(|field| (field.r#type(), field.type_name())) {
                    Some((Type::Message, name)) => {
                        Next::MessageLength(SCHEMA.messages.get(name).ok_or_else(malformed)?)
                    }
                    Some((Type::Bytes | Type::String, _)) | None => Next::BytesLength,
                    Some(_) => Next::PackedLength,
                };
            }
            _ => return Err(malformed()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::v1;
    use wire::v1::request::Operation;

    /// Guards against inner lists that are missed, and against values that are mistaken for lists.
    #[test]
    fn elements_are_counted_in_pieces_of_any_size() {
        let request = |operation| v1::Request { number: u64::MAX, operation: Some(operation), ..Default::default() };
        let requests = vec![
            request(Operation::Put(v1::Put { value: [0x12, 0].repeat(500).into(), ..Default::default() })),
            request(Operation::Transact(v1::Transact { then: vec![Default::default(); 200], ..Default::default() })),
            v1::Request::default(),
            request(Operation::Collect(v1::Collect { keys: vec!["key".into(); 30] })),
        ];
        let batch = v1::RequestBatch { requests, ..Default::default() }.encode_to_vec();
        let root = request_type("/ringleader.v1.Kv/Stream").unwrap();
        for piece_bytes in [1, 2, 7, batch.len()] {
            let mut counter = ElementCounter::default();
            batch.chunks(piece_bytes).for_each(|piece| counter.take(root, piece).unwrap());
            assert_eq!((counter.outermost, counter.all), (4, 234), "pieces of {piece_bytes}");
        }
        assert!(ElementCounter::default().take(root, &[0xff; 11]).is_err());
    }

    /// Guards against megabytes of tiny fields, which would keep the node's thread from its heartbeats.
    #[test]
    fn endless_fields_are_refused_early() {
        let root = request_type("/ringleader.v1.Kv/Stream").unwrap();
        for field in [[0, 0], [0x78, 1], [0x0a, 0]] {
            assert!(ElementCounter::default().take(root, &field.repeat(100)).is_err(), "{field:?}");
        }
    }

    /// Guards against a new nested or imported type in `proto/`, whose messages would be refused.
    #[test]
    fn the_schema_has_every_message_type() {
        for field in SCHEMA.messages.values().flat_map(|message| &message.field) {
            assert!(field.r#type() != Type::Message || SCHEMA.messages.contains_key(field.type_name()), "{field:?}");
        }
    }
}
