//! Lets in clients of etcd 3.4 that send a whole URL as the `:authority` of HTTP/2.
//!
//! They do that on the extra connections that they open for `Status` and `Authenticate`. etcd ignores the header, but the HTTP
//! library refuses the call, and has no setting for it. So `://` is overwritten in a connection's first headers. The replacement
//! has the same length, both in HPACK's Huffman code and decoded, so nothing else changes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// These clients have sent their first headers by then.
const BEGINNING_BYTES_MAX: usize = 1024;

/// Huffman codes, each with its length in bits.
const HTTP: (u64, u32) = (0x27_4a6b, 22);
const HTTPS: (u64, u32) = (0x4e9_4d68, 27);
/// `://`, and `x-.`.
const SEPARATOR: (u64, u32) = (0x5_c618, 19);
const REPLACEMENT: u64 = 0x7_9597;

pub(super) struct UrlAuthority<R> {
    reader: R,
    /// All that was read, until the first headers have passed.
    beginning: Option<Vec<u8>>,
}

impl<R> UrlAuthority<R> {
    pub(super) fn new(reader: R) -> UrlAuthority<R> {
        UrlAuthority { reader, beginning: Some(Vec::new()) }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for UrlAuthority<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.reader).poll_read(context, buffer))?;
        if let Some(mut beginning) = self.beginning.take() {
            let (new, before) = (&mut buffer.filled_mut()[filled..], beginning.len());
            beginning.extend(new.iter().take(BEGINNING_BYTES_MAX));
            match find_authority(&beginning) {
                Some(at) => {
                    at.checked_sub(before).and_then(|at| new[at..].first_chunk_mut()).into_iter().for_each(mend);
                }
                None => self.beginning = Some(beginning).filter(|beginning| beginning.len() < BEGINNING_BYTES_MAX),
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// Where the value begins, if the first headers are laid out as Go writes them.
fn find_authority(connection: &[u8]) -> Option<usize> {
    const HEADERS: u8 = 1;
    const END_HEADERS: u8 = 4;
    let mut frames = connection.strip_prefix(PREFACE)?;
    loop {
        let (&[a, b, c, kind, flags, ..], rest) = frames.split_first_chunk::<9>()?;
        let (frame, after) = rest.split_at_checked(u32::from_be_bytes([0, a, b, c]) as usize)?;
        if kind == HEADERS {
            // POST, a scheme, and a short path; then the authority, in Huffman code.
            let (END_HEADERS, &[0x83, 0x86 | 0x87, 0x44 | 0x45, path_length, ref rest @ ..]) = (flags, frame) else {
                return None;
            };
            let [0x41, 0x88..=0xfe, value @ ..] = rest.get(usize::from(path_length & 0x7f)..)? else { return None };
            return (value.len() >= 8).then_some(connection.len() - after.len() - value.len());
        }
        frames = after;
    }
}

fn mend(value: &mut [u8; 8]) {
    let code = u64::from_be_bytes(*value);
    for (scheme, scheme_bits) in [HTTP, HTTPS] {
        let after = u64::BITS - scheme_bits - SEPARATOR.1;
        if code >> after == scheme << SEPARATOR.1 | SEPARATOR.0 {
            *value = (code ^ (SEPARATOR.0 ^ REPLACEMENT) << after).to_be_bytes();
        }
    }
}
