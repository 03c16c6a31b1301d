//! Turns bytes into text. A byte order mark names the encoding. Without one, the text is UTF-8, or what the user has named. Nothing is
//! guessed, and no character is replaced.

use bytes::Bytes;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

const BUFFER_BYTES: usize = 64 << 10;

/// Opens a file, or standard input for `-`.
///
/// # Errors
/// As [`std::fs::File::open`].
pub fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    Ok(if path.as_os_str() == "-" { Box::new(io::stdin()) } else { Box::new(std::fs::File::open(path)?) })
}

/// The first bytes of a source, and a reader that still has all of them.
///
/// # Errors
/// Those of the source.
pub fn peek<R: Read>(mut source: R, count: usize) -> io::Result<(Vec<u8>, impl Read)> {
    let mut head = Vec::new();
    (&mut source).take(count as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Cursor::new(head).chain(source)))
}

/// Text in memory as UTF-8. Plain UTF-8 is not copied.
///
/// # Errors
/// If the bytes are not valid in their encoding.
pub fn decode_bytes(bytes: &Bytes) -> io::Result<Bytes> {
    match UTF_8.decode(bytes) {
        (_, encoding, true) => Err(malformed(encoding)),
        (Cow::Borrowed(text), ..) => Ok(bytes.slice_ref(text.as_bytes())),
        (Cow::Owned(text), ..) => Ok(text.into()),
    }
}

fn malformed(encoding: &'static Encoding) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("it is not valid {}; save it as UTF-8", encoding.name()))
}

/// A stream of text as UTF-8. Reading fails at the first bytes that are not valid in the encoding.
///
/// The readers of other crates don't fit: `encoding_rs_io` replaces such bytes, and `encoding_rs_rw` holds back a short write to a pipe.
pub struct Text<R> {
    source: BufReader<R>,
    decoder: Decoder,
    decoded: Cursor<String>,
    state: State,
    /// Lines end with either of these, or with both.
    line_feeds: usize,
    carriage_returns: usize,
}

/// What follows the text that is decoded already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    More,
    End,
    Malformed,
}

impl<R: Read> Text<R> {
    /// A byte order mark overrules the `named` encoding.
    pub fn new(source: R, named: Option<&'static Encoding>) -> Text<R> {
        Text {
            source: BufReader::with_capacity(BUFFER_BYTES, source),
            decoder: named.unwrap_or(UTF_8).new_decoder(),
            decoded: Cursor::new(String::with_capacity(BUFFER_BYTES)),
            state: State::More,
            line_feeds: 0,
            carriage_returns: 0,
        }
    }

    /// The line and the encoding, if the text has turned out not to be valid.
    pub fn malformed_at(&self) -> Option<(usize, &'static Encoding)> {
        let line = 1 + self.line_feeds.max(self.carriage_returns);
        (self.state == State::Malformed).then(|| (line, self.decoder.encoding()))
    }

    fn decode_more(&mut self) -> io::Result<()> {
        let bytes = self.source.fill_buf()?;
        let is_last = bytes.is_empty();
        self.decoded.set_position(0);
        self.decoded.get_mut().clear();
        let (result, read) = self.decoder.decode_to_string_without_replacement(bytes, self.decoded.get_mut(), is_last);
        self.source.consume(read);
        self.line_feeds += self.decoded.get_ref().matches('\n').count();
        self.carriage_returns += self.decoded.get_ref().matches('\r').count();
        self.state = match result {
            DecoderResult::Malformed(..) => State::Malformed,
            DecoderResult::InputEmpty if is_last => State::End,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => State::More,
        };
        Ok(())
    }
}

impl<R: Read> BufRead for Text<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.decoded.fill_buf()?.is_empty() {
            match self.state {
                State::More => self.decode_more()?,
                State::End => break,
                State::Malformed => return Err(malformed(self.decoder.encoding())),
            }
        }
        self.decoded.fill_buf()
    }

    fn consume(&mut self, count: usize) {
        self.decoded.consume(count);
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill_buf()?;
        self.decoded.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use encoding_rs::{UTF_16BE, WINDOWS_1252};

    fn read(bytes: &[u8], named: Option<&'static Encoding>) -> io::Result<String> {
        io::read_to_string(Text::new(bytes, named))
    }

    #[test]
    fn the_mark_or_the_user_names_the_encoding() {
        for marked in [&b"\xef\xbb\xbf\xc3\xab"[..], b"\xff\xfe\xeb\0", b"\xfe\xff\0\xeb"] {
            assert_eq!(read(marked, None).unwrap(), "ë");
            assert_eq!(read(marked, Some(WINDOWS_1252)).unwrap(), "ë");
            assert_eq!(decode_bytes(&marked.into()).unwrap(), "ë");
        }
        assert_eq!(read(b"\xeb", Some(WINDOWS_1252)).unwrap(), "ë");
        assert_eq!(read(b"\0\xeb", Some(UTF_16BE)).unwrap(), "ë");
        assert_eq!(read(b"a\0b\0", None).unwrap(), "a\0b\0");
        assert_eq!(decode_bytes(&Bytes::new()).unwrap(), "");
    }

    /// Guards against characters that are lost or damaged where a buffer ends.
    #[test]
    fn a_text_may_be_longer_than_the_buffer() {
        let text = "aë世😀".repeat(BUFFER_BYTES / 2);
        assert_eq!(read(text.as_bytes(), None).unwrap(), text);
        assert_eq!(read(&vec![0x80; 2 * BUFFER_BYTES], Some(WINDOWS_1252)).unwrap(), "€".repeat(2 * BUFFER_BYTES));
    }

    #[test]
    fn no_character_is_replaced() {
        for damaged in [&b"Zo\xeb"[..], b"Zo\xeb and more", b"\xff\xfea\0b", b"\xff\xfea\0\0\xd8b\0"] {
            for error in [read(damaged, None).unwrap_err(), decode_bytes(&damaged.into()).unwrap_err()] {
                assert!(error.to_string().ends_with("save it as UTF-8"), "{damaged:?}");
            }
        }
    }
}
