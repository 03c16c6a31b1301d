//! Reads a request's host header, and lets in Go clients whose host header (`:authority` in HTTP/2) is not an address.
//!
//! Clients of etcd 3.4 send a whole URL, and those of 3.5.0 send `#initially=[…]`. etcd ignores the header, but the HTTP
//! library refuses the call, and has no setting for that. So the front renames the header before the library sees it,
//! which changes one byte. Both names are in HPACK's static table and have the same length, so the dynamic tables of
//! both sides stay in step.

use super::address_list::Scan;
use hyper::header::{HOST, SET_COOKIE};
use hyper::http::request::Parts;
use hyper::http::uri;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEADER_BYTES: usize = 9;
/// In HPACK, these bytes begin a field with a new value. The first stands for `:authority`, the second for `set-cookie`.
const HOST_NAME: u8 = 0x40 | 1;
const OTHER_NAME: u8 = 0x40 | 55;

/// The address that the client has used, if it tells.
pub(crate) fn of(request: &Parts) -> Option<uri::Authority> {
    if let Some(host) = request.uri.authority() {
        // A list doesn't tell which of its addresses that is.
        return (!host.as_str().contains(',')).then(|| host.clone());
    }
    let header = request.headers.get(HOST).or(request.headers.get(SET_COOKIE))?;
    header.to_str().ok()?.parse().ok()
}

/// Renames the host header to `set-cookie` in all that is read. Go sends the value again whenever other fields have
/// displaced it from the dynamic table.
pub(crate) struct Renaming<R> {
    reader: R,
    /// The part of HTTP/2's preface that is still to come. `None` on other connections, which stay as they are.
    preface: Option<&'static [u8]>,
    /// The current frame so far, as long as the host header may follow.
    beginning: Vec<u8>,
    /// The rest of the current frame.
    skipped_bytes: usize,
    /// `None` unless the current frame has headers.
    address_list: Option<Scan>,
}

impl<R> Renaming<R> {
    pub(crate) fn new(reader: R) -> Renaming<R> {
        Renaming { reader, preface: Some(PREFACE), beginning: Vec::new(), skipped_bytes: 0, address_list: None }
    }

    fn rename(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while let Some(preface) = self.preface
            && let Some(byte) = bytes.get_mut(at)
        {
            let count = self.skipped_bytes.max(1);
            if !preface.is_empty() {
                self.preface = preface.strip_prefix(&[*byte]);
            } else if self.skipped_bytes == 0 {
                self.examine(byte);
            } else {
                self.skipped_bytes = count.saturating_sub(bytes.len() - at);
                self.address_list =
                    self.address_list.map(|scan| bytes[at..].iter_mut().take(count).fold(scan, Scan::mend));
            }
            at += count;
        }
    }

    fn examine(&mut self, byte: &mut u8) {
        const HEADERS: u8 = 1;
        const PADDED_OR_PRIORITY: u8 = 0x28;
        self.beginning.push(*byte);
        let Some((&[a, b, c, kind, flags, ..], payload)) = self.beginning.split_first_chunk::<FRAME_HEADER_BYTES>()
        else {
            return;
        };
        let left_bytes = u32::from_be_bytes([0, a, b, c]) as usize - payload.len();
        match after_path(payload).filter(|_| kind == HEADERS && flags & PADDED_OR_PRIORITY == 0) {
            Some([]) if left_bytes > 0 => return,
            Some([HOST_NAME]) => *byte = OTHER_NAME,
            _ => {}
        }
        self.skipped_bytes = left_bytes;
        self.address_list = (kind == HEADERS).then_some(Scan::START);
        self.beginning.clear();
    }
}

/// What has arrived after the method, the scheme and the path. `None` unless the fields begin as Go writes them. An ordinary field
/// must not come before one of these three.
fn after_path(fields: &[u8]) -> Option<&[u8]> {
    match fields {
        [] | [0x83] => Some(&[]),
        [0x83, 0x86 | 0x87, path @ ..] => match path {
            [] | [0xff | 0x44 | 0x45] => Some(&[]),
            [0x80..=0xfe, rest @ ..] | [0xff, ..0x80, rest @ ..] => Some(rest),
            [0x44 | 0x45, length, rest @ ..] if length & 0x7f != 0x7f => {
                Some(rest.get(usize::from(length & 0x7f)..).unwrap_or_default())
            }
            _ => None,
        },
        _ => None,
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Renaming<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(context, buffer))?;
        self.rename(&mut buffer.filled_mut()[filled..]);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Has `name` wherever it should be changed, and `HOST_NAME` in other places.
    fn connection(name: u8) -> Vec<u8> {
        let lookalike = [0x83, 0x86, 0xbe, HOST_NAME, 1, b'#'];
        [
            PREFACE.to_vec(),
            frame(4, 0, &[]),
            frame(1, 4, &[0x83, 0x86, 0x45, 2, b'/', HOST_NAME, name, 1, b'#']),
            frame(0, 0, &lookalike),
            frame(0, 0, &frame(1, 4, &lookalike)),
            frame(1, 4, &[0x83, 0x87, 0xbe, name, 1, HOST_NAME]),
            frame(1, 4, &[0x83, 0x86, 0xbe]),
            frame(1, 4, &[0x83, 0x86, 0xff, HOST_NAME, name, 1, b'#']),
            frame(1, 4, &[0x83, 0x86, HOST_NAME, 1, b'a', 0x84]),
            frame(1, 4 | 0x20, &lookalike),
        ]
        .concat()
    }

    fn renamed(mut bytes: Vec<u8>, read_bytes: usize) -> Vec<u8> {
        let mut renaming = Renaming::new(());
        bytes.chunks_mut(read_bytes).for_each(|read| renaming.rename(read));
        bytes
    }

    /// Guards against a client that works only until it repeats the field, and against a change to a key or a value.
    #[test]
    fn only_host_headers_are_renamed_however_they_arrive() {
        let sent = connection(HOST_NAME);
        for read_bytes in 1..=sent.len() {
            assert_eq!(renamed(sent.clone(), read_bytes), connection(OTHER_NAME), "{read_bytes}");
        }
        let http_1 = [b"POST / HTTP/1.1\r\nA: \r\n\r\n", &sent[PREFACE.len()..]].concat();
        assert_eq!(renamed(http_1.clone(), 5), http_1);
    }

    /// Guards against a list that is missed between two reads, and against a change to a value that looks like one.
    #[test]
    fn a_list_of_addresses_is_mended_only_in_headers() {
        let field = |list: &[u8]| [b"\x40\x0a:authority\x07", list].concat();
        let connection = |list| [PREFACE, &frame(1, 4, &field(list)), &frame(0, 0, &field(b"a:1,b:2"))].concat();
        for read_bytes in 1..100 {
            assert_eq!(renamed(connection(b"a:1,b:2"), read_bytes), connection(b"a:1,b,2"), "{read_bytes}");
        }
    }

    proptest! {
        #[test]
        fn no_frame_hides_the_next(kind in 0..3_u8, rest in prop::collection::vec(any::<u8>(), 0..200), read_bytes in 1..50_usize) {
            let odd = frame(kind, 4, &[&[0x83, 0x86, 0x45], &rest[..]].concat());
            let sent = [PREFACE, &odd, &frame(1, 4, &[0x83, 0x86, 0xbe, HOST_NAME])].concat();
            prop_assert_eq!(renamed(sent, read_bytes).pop(), Some(OTHER_NAME));
        }
    }
}
