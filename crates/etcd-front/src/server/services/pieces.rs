//! Encodes an answer piece by piece, as its client reads it.
//!
//! An answer shares its keys and values with the namespace's state. So a list of a whole namespace takes little memory, however
//! slowly it is read.

use crate::api::response_op::Response;
use crate::api::*;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use std::iter::Peekable;

/// A multiple of 3, so that base64 needs no padding in between.
pub(crate) const PIECE_BYTES: usize = 30 << 10;

/// A message whose long fields can be encoded one element at a time.
pub(crate) trait Divisible: Message + 'static {
    /// Takes out the long fields that aren't empty, each with its field number.
    fn take_long_fields(&mut self) -> Vec<(u32, Elements)>;
    /// How many elements the long fields have, at all levels.
    fn count(&self) -> usize;
    fn append_to(&self, bytes: &mut Vec<u8>);
}

pub(crate) enum Element {
    Message(Box<dyn Divisible>),
    Bytes(Bytes),
}

pub(crate) type Elements = Box<dyn Iterator<Item = Element> + Send>;

/// The type of a long field.
trait Field {
    fn take(&mut self) -> Option<Elements>;
    fn count(&self) -> usize;
}

fn elements<M: Divisible>(messages: impl IntoIterator<Item = M, IntoIter: Send + 'static>) -> Elements {
    Box::new(messages.into_iter().map(|message| Element::Message(Box::new(message))))
}

impl<M: Divisible> Field for Vec<M> {
    fn take(&mut self) -> Option<Elements> {
        (!self.is_empty()).then(|| elements(std::mem::take(self)))
    }

    fn count(&self) -> usize {
        self.iter().map(|message| 1 + message.count()).sum()
    }
}

impl<M: Divisible> Field for Option<M> {
    fn take(&mut self) -> Option<Elements> {
        self.take().map(|message| elements([message]))
    }

    fn count(&self) -> usize {
        self.as_ref().map_or(0, |message| 1 + message.count())
    }
}

impl Field for Vec<Bytes> {
    fn take(&mut self) -> Option<Elements> {
        (!self.is_empty()).then(|| Box::new(std::mem::take(self).into_iter().map(Element::Bytes)) as Elements)
    }

    fn count(&self) -> usize {
        self.len()
    }
}

impl Field for Bytes {
    fn take(&mut self) -> Option<Elements> {
        if self.is_empty() {
            return None;
        }
        Some(Box::new(std::iter::once(Element::Bytes(std::mem::take(self)))))
    }

    fn count(&self) -> usize {
        0
    }
}

macro_rules! divisible {
    ($($message:ty { $($field:ident = $number:literal),* })*) => {$(
        impl Divisible for $message {
            fn take_long_fields(&mut self) -> Vec<(u32, Elements)> {
                [$(Field::take(&mut self.$field).map(|elements| ($number, elements)),)* None].into_iter().flatten().collect()
            }

            fn count(&self) -> usize {
                0 $(+ Field::count(&self.$field))*
            }

            fn append_to(&self, bytes: &mut Vec<u8>) {
                self.encode(bytes).expect("a vector grows");
            }
        }
    )*};
}

divisible! {
    KeyValue { key = 1, value = 5 }
    RangeResponse { kvs = 2 }
    RangeStreamResponse { range_response = 1 }
    PutResponse { prev_kv = 2 }
    DeleteRangeResponse { prev_kvs = 3 }
    TxnResponse { responses = 3 }
    Event { kv = 2, prev_kv = 3 }
    WatchResponse { events = 11 }
    LeaseTimeToLiveResponse { keys = 5 }
    LeaseLeasesResponse { leases = 2 }
    SnapshotResponse { blob = 3 }
    election::LeaderResponse { kv = 2 }
    election::CampaignResponse {} election::ProclaimResponse {} election::ResignResponse {}
    lock::LockResponse { key = 2 }
    lock::UnlockResponse {} health::HealthCheckResponse {} DefragmentResponse {}
    LeaseStatus {} CompactionResponse {} LeaseGrantResponse {} LeaseRevokeResponse {} LeaseKeepAliveResponse {}
    MemberListResponse {} AlarmResponse {} StatusResponse {} AuthenticateResponse {}
    AuthResponse {} AuthStatusResponse {} AuthUsersResponse {} AuthRolesResponse {} AuthPermissionsResponse {}
}

impl Divisible for ResponseOp {
    fn take_long_fields(&mut self) -> Vec<(u32, Elements)> {
        Vec::from_iter(self.response.take().map(|response| match response {
            Response::ResponseRange(inner) => (1, elements([inner])),
            Response::ResponsePut(inner) => (2, elements([inner])),
            Response::ResponseDeleteRange(inner) => (3, elements([inner])),
            Response::ResponseTxn(inner) => (4, elements([inner])),
        }))
    }

    fn count(&self) -> usize {
        self.response.as_ref().map_or(0, |response| match response {
            Response::ResponseRange(inner) => inner.count(),
            Response::ResponsePut(inner) => inner.count(),
            Response::ResponseDeleteRange(inner) => inner.count(),
            Response::ResponseTxn(inner) => inner.count(),
        })
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.encode(bytes).expect("a vector grows");
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Encoding {
    Grpc,
    Json { answer: MessageDescriptor, is_stream: bool },
}

/// What is left of an answer.
pub(crate) struct Pieces {
    /// A stack: the last entry is encoded next.
    rest: Vec<Rest>,
}

enum Rest {
    Ready(Bytes),
    Base64(Bytes),
    Protobuf(Box<dyn Divisible>),
    ProtobufField(u32, Elements),
    Json(Box<dyn Divisible>, MessageDescriptor),
    /// With the descriptor of the elements, unless they are bytes.
    JsonField(Peekable<Elements>, Option<MessageDescriptor>),
}

impl Pieces {
    /// `length` is that of the answer in protobuf.
    pub(crate) fn new(answer: impl Divisible, length: usize, encoding: &Encoding) -> Pieces {
        let rest = match encoding.clone() {
            Encoding::Grpc => vec![Rest::Protobuf(Box::new(answer)), Rest::Ready(grpc_prefix(length).to_vec().into())],
            Encoding::Json { answer: descriptor, is_stream: false } => vec![Rest::Json(Box::new(answer), descriptor)],
            Encoding::Json { answer: descriptor, is_stream: true } => {
                vec![text("}\n"), Rest::Json(Box::new(answer), descriptor), text(r#"{"result":"#)]
            }
        };
        Pieces { rest }
    }

    /// All of the answer in one piece.
    pub(crate) fn whole(answer: impl Divisible, length: usize, encoding: &Encoding) -> Vec<u8> {
        if !matches!(encoding, Encoding::Grpc) {
            return Pieces::new(answer, length, encoding).collect::<Vec<_>>().concat();
        }
        let mut bytes = Vec::with_capacity(GRPC_PREFIX_BYTES + length);
        bytes.extend(grpc_prefix(length));
        answer.append_to(&mut bytes);
        bytes
    }

    fn write(&mut self, next: Rest, piece: &mut Vec<u8>) {
        match next {
            Rest::Ready(mut bytes) => {
                let first = bytes.split_to(bytes.len().min(PIECE_BYTES));
                piece.extend_from_slice(&first);
                if !bytes.is_empty() {
                    self.rest.push(Rest::Ready(bytes));
                }
            }
            Rest::Base64(mut bytes) => {
                let first = bytes.split_to(bytes.len().min(PIECE_BYTES));
                piece.extend(STANDARD.encode(first).into_bytes());
                if !bytes.is_empty() {
                    self.rest.push(Rest::Base64(bytes));
                }
            }
            Rest::Protobuf(mut message) => {
                let fields = divide(&mut *message).into_iter().rev();
                self.rest.extend(fields.map(|(number, elements)| Rest::ProtobufField(number, elements)));
                message.append_to(piece);
            }
            Rest::ProtobufField(number, mut elements) => {
                let (length, element) = match elements.next() {
                    Some(Element::Message(message)) => (message.encoded_len(), Rest::Protobuf(message)),
                    Some(Element::Bytes(bytes)) => (bytes.len(), Rest::Ready(bytes)),
                    None => return,
                };
                encode_key(number, WireType::LengthDelimited, piece);
                encode_varint(length as u64, piece);
                self.rest.extend([Rest::ProtobufField(number, elements), element]);
            }
            Rest::Json(message, descriptor) => self.begin_object(message, &descriptor, piece),
            Rest::JsonField(mut elements, descriptor) => {
                let Some(element) = elements.next() else { return };
                if elements.peek().is_some() {
                    self.rest.extend([Rest::JsonField(elements, descriptor.clone()), text(",")]);
                }
                match element {
                    Element::Message(message) => {
                        if let Some(descriptor) = descriptor {
                            self.rest.push(Rest::Json(message, descriptor));
                        }
                    }
                    Element::Bytes(bytes) => self.rest.extend([text("\""), Rest::Base64(bytes), text("\"")]),
                }
            }
        }
    }

    /// Writes the short fields, and leaves the object open for the long ones.
    fn begin_object(&mut self, mut message: Box<dyn Divisible>, descriptor: &MessageDescriptor, piece: &mut Vec<u8>) {
        let fields = divide(&mut *message);
        let mut short = Vec::new();
        message.append_to(&mut short);
        let object = DynamicMessage::decode(descriptor.clone(), &short[..]).expect("the descriptor is the message's");
        let options = SerializeOptions::new().use_proto_field_name(true);
        object.serialize_with_options(&mut serde_json::Serializer::new(&mut *piece), &options).expect("a vector grows");
        // Remove the closing brace.
        piece.pop();
        let is_empty = piece.last() == Some(&b'{');
        self.rest.push(text("}"));
        for (index, (number, elements)) in fields.into_iter().enumerate().rev() {
            let field = descriptor.get_field(number).expect("the numbers are those of the schema");
            let comma = if index == 0 && is_empty { "" } else { "," };
            let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
            let elements = Rest::JsonField(elements.peekable(), field.kind().as_message().cloned());
            self.rest.extend([text(close), elements, text(format!(r#"{comma}"{}":{open}"#, field.name()))]);
        }
    }
}

impl Iterator for Pieces {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut piece = Vec::new();
        while piece.len() < PIECE_BYTES
            && let Some(next) = self.rest.pop()
        {
            self.write(next, &mut piece);
        }
        (!piece.is_empty()).then_some(piece)
    }
}

fn divide(message: &mut dyn Divisible) -> Vec<(u32, Elements)> {
    if message.encoded_len() > PIECE_BYTES { message.take_long_fields() } else { Vec::new() }
}

fn text(text: impl Into<Bytes>) -> Rest {
    Rest::Ready(text.into())
}

pub(crate) const GRPC_PREFIX_BYTES: usize = 5;

/// A byte that says "not compressed", and the length.
fn grpc_prefix(length: usize) -> [u8; GRPC_PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::services::call::Method;
    use proptest::prelude::*;

    fn ensure_same<M: Divisible + Default + Clone + PartialEq>(method: Method, answer: &M) {
        let encode = |encoding| {
            let pieces: Vec<_> = Pieces::new(answer.clone(), answer.encoded_len(), &encoding).collect();
            assert!(pieces.iter().all(|piece| piece.len() < 9 * PIECE_BYTES));
            pieces.concat()
        };
        let grpc = encode(Encoding::Grpc);
        assert_eq!(grpc[..GRPC_PREFIX_BYTES], grpc_prefix(grpc.len() - GRPC_PREFIX_BYTES));
        assert!(M::decode(&grpc[GRPC_PREFIX_BYTES..]).unwrap() == *answer);

        let descriptor = method.descriptor().output();
        let json = encode(Encoding::Json { answer: descriptor.clone(), is_stream: false });
        let whole = DynamicMessage::decode(descriptor, &answer.encode_to_vec()[..]).unwrap();
        let options = SerializeOptions::new().use_proto_field_name(true);
        let expected = whole.serialize_with_options(serde_json::value::Serializer, &options).unwrap();
        assert!(serde_json::from_slice::<serde_json::Value>(&json).unwrap() == expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        /// Guards against a wrong field number, length or comma, in each message that can be long.
        #[test]
        fn the_pieces_make_the_answer(sizes in prop::collection::vec(prop_oneof![0..3_usize, 20_000..70_000_usize, Just(400_000)], 1..4)) {
            let version = |size: &usize| KeyValue { key: vec![1; size / 2 + 1].into(), value: vec![2; *size].into(), ..KeyValue::default() };
            let kvs: Vec<_> = sizes.iter().map(version).collect();
            let range = RangeResponse { header: header(7), kvs: kvs.clone(), more: true, count: 9 };
            let put = Response::ResponsePut(PutResponse { header: None, prev_kv: kvs.first().cloned() });
            let delete = Response::ResponseDeleteRange(DeleteRangeResponse { prev_kvs: kvs.clone(), ..Default::default() });
            let transaction = |all: Vec<Response>| TxnResponse { responses: all.into_iter().map(|it| ResponseOp { response: Some(it) }).collect(), ..Default::default() };
            ensure_same(Method::Txn, &transaction(vec![put, Response::ResponseTxn(transaction(vec![Response::ResponseRange(range)])), delete]));
            let events = kvs.iter().map(|it| Event { r#type: 1, kv: Some(it.clone()), prev_kv: Some(it.clone()) }).collect();
            ensure_same(Method::Watch, &WatchResponse { events, watch_id: 3, ..Default::default() });
            let keys = kvs.into_iter().map(|it| it.key).collect();
            ensure_same(Method::LeaseTimeToLive, &LeaseTimeToLiveResponse { keys, ..Default::default() });
            let leases = (0..sizes[0] as i64 / 8).map(|id| LeaseStatus { id }).collect();
            ensure_same(Method::LeaseLeases, &LeaseLeasesResponse { header: None, leases });
        }
    }
}
