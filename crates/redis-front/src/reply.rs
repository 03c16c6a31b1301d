//! Replies, and their form in the two versions of the protocol.

use bytes::{BufMut, Bytes, BytesMut};
use std::borrow::Cow;

/// The version of the protocol that a client has chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Protocol {
    /// Every client knows it.
    #[default]
    Resp2,
    Resp3,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Reply {
    Simple(&'static str),
    /// As `Simple`, with a script's own text.
    Status(String),
    /// Begins with a word that programs understand, such as `ERR`.
    Error(Cow<'static, str>),
    Integer(i64),
    Bytes(Bytes),
    Null,
    /// What EXEC answers if a watched key has changed.
    NullList,
    List(Vec<Reply>),
    /// In the older version, a list of names and values.
    Map(Vec<(&'static str, Reply)>),
    /// A list or a map of strings that are encoded already. Many short strings take much less memory this way.
    Strings {
        count: u32,
        encoded: Bytes,
        is_map: bool,
    },
    /// A message that the client has subscribed to. In the older version, a list.
    Push(Vec<Reply>),
    /// Separate replies, one after the other.
    Several(Vec<Reply>),
}

/// What an error reply says about its command. In Redis's protocol, the first word of an error is its code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ErrorKind {
    /// `UNAVAILABLE`: nothing was done, and a retry may succeed.
    Unavailable,
    /// `UNKNOWN`: the command may have taken effect.
    Unknown,
    /// `ERR` from a primary that finds the request or its answer too large.
    TooLarge,
    Other,
}

impl ErrorKind {
    pub(crate) fn of(error: &str) -> ErrorKind {
        match error.split(' ').next() {
            Some("UNAVAILABLE") => ErrorKind::Unavailable,
            Some("UNKNOWN") => ErrorKind::Unknown,
            Some("ERR") if dispatcher::breaks_a_limit(error) => ErrorKind::TooLarge,
            _ => ErrorKind::Other,
        }
    }
}

impl Reply {
    pub(crate) const OK: Reply = Reply::Simple("OK");

    pub(crate) fn error(text: impl Into<Cow<'static, str>>) -> Reply {
        Reply::Error(text.into())
    }

    pub(crate) fn text(text: impl Into<String>) -> Reply {
        Reply::Bytes(Bytes::from(text.into()))
    }

    /// The value, or null.
    pub(crate) fn value(value: Option<Bytes>) -> Reply {
        value.map_or(Reply::Null, Reply::Bytes)
    }

    pub(crate) fn list_of<'a>(strings: impl Iterator<Item = &'a [u8]>) -> Reply {
        Reply::strings(strings, false)
    }

    pub(crate) fn map_of<'a>(pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Reply {
        Reply::strings(pairs.flat_map(|(name, value)| [name, value]), true)
    }

    fn strings<'a>(strings: impl Iterator<Item = &'a [u8]>, is_map: bool) -> Reply {
        let (mut count, mut encoded) = (0, BytesMut::new());
        for string in strings {
            put_string(&mut encoded, string);
            count += 1;
        }
        Reply::Strings { count, encoded: encoded.freeze(), is_map }
    }

    /// Whether it says that its command may have taken effect.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Reply::Error(why) if ErrorKind::of(why) == ErrorKind::Unknown)
    }

    /// Its size, about.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Reply::Bytes(bytes) | Reply::Strings { encoded: bytes, .. } => bytes.len(),
            Reply::List(replies) | Reply::Push(replies) | Reply::Several(replies) => {
                replies.iter().map(|reply| 16 + reply.bytes()).sum()
            }
            Reply::Status(text) => text.len(),
            Reply::Error(text) => text.len(),
            Reply::Map(pairs) => pairs.iter().map(|(_, reply)| 32 + reply.bytes()).sum(),
            _ => 0,
        }
    }

    pub(crate) fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        match self {
            Reply::Simple(text) => put_line(out, b'+', text.as_bytes()),
            Reply::Status(text) => put_line(out, b'+', text.replace(['\r', '\n'], " ").as_bytes()),
            // A line break would end the error, and the rest would be taken for another reply.
            Reply::Error(text) if text.contains(['\r', '\n']) => {
                put_line(out, b'-', text.replace(['\r', '\n'], " ").as_bytes());
            }
            Reply::Error(text) => put_line(out, b'-', text.as_bytes()),
            Reply::Integer(number) => put_number(out, b':', *number),
            Reply::Bytes(bytes) => put_string(out, bytes),
            Reply::Strings { count, encoded, is_map } => {
                match protocol {
                    Protocol::Resp3 if *is_map => put_number(out, b'%', i64::from(count / 2)),
                    _ => put_number(out, b'*', i64::from(*count)),
                }
                out.put_slice(encoded);
            }
            Reply::Null | Reply::NullList if protocol == Protocol::Resp3 => out.put_slice(b"_\r\n"),
            Reply::Null => out.put_slice(b"$-1\r\n"),
            Reply::NullList => out.put_slice(b"*-1\r\n"),
            Reply::List(replies) => {
                put_number(out, b'*', replies.len() as i64);
                replies.iter().for_each(|reply| reply.encode(protocol, out));
            }
            Reply::Push(replies) => {
                put_number(out, if protocol == Protocol::Resp3 { b'>' } else { b'*' }, replies.len() as i64);
                replies.iter().for_each(|reply| reply.encode(protocol, out));
            }
            Reply::Several(replies) => replies.iter().for_each(|reply| reply.encode(protocol, out)),
            Reply::Map(pairs) => {
                match protocol {
                    Protocol::Resp2 => put_number(out, b'*', 2 * pairs.len() as i64),
                    Protocol::Resp3 => put_number(out, b'%', pairs.len() as i64),
                }
                for (name, reply) in pairs {
                    put_number(out, b'$', name.len() as i64);
                    put_line(out, name.as_bytes()[0], &name.as_bytes()[1..]);
                    reply.encode(protocol, out);
                }
            }
        }
    }
}

/// The strings in a [`Reply::Strings`].
pub(crate) fn decode_strings(mut encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let start = encoded.iter().position(|byte| *byte == b'\n')? + 1;
        let length: usize = std::str::from_utf8(&encoded[1..start - 2]).ok()?.parse().ok()?;
        let string = &encoded[start..start + length];
        encoded = &encoded[start + length + 2..];
        Some(string)
    })
}

fn put_string(out: &mut BytesMut, string: &[u8]) {
    put_number(out, b'$', string.len() as i64);
    out.put_slice(string);
    out.put_slice(b"\r\n");
}

fn put_line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.put_u8(kind);
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

fn put_number(out: &mut BytesMut, kind: u8, number: i64) {
    put_line(out, kind, itoa::Buffer::new().format(number).as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against replies that clients misunderstand, and against a message that contains another reply.
    #[test]
    fn replies_have_the_form_that_clients_expect() {
        let reply = Reply::List(vec![
            Reply::OK,
            Reply::error("ERR a\r\n+OK"),
            Reply::Integer(-5),
            Reply::text("a\r\nb"),
            Reply::Null,
            Reply::Map(vec![("proto", Reply::Integer(2))]),
        ]);
        let encoded = |protocol| {
            let mut out = BytesMut::new();
            reply.encode(protocol, &mut out);
            String::from_utf8(out.to_vec()).unwrap()
        };
        let common = "*6\r\n+OK\r\n-ERR a  +OK\r\n:-5\r\n$4\r\na\r\nb\r\n";
        assert_eq!(encoded(Protocol::Resp2), format!("{common}$-1\r\n*2\r\n$5\r\nproto\r\n:2\r\n"));
        assert_eq!(encoded(Protocol::Resp3), format!("{common}_\r\n%1\r\n$5\r\nproto\r\n:2\r\n"));
    }
}
