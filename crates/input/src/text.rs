//! Text with or without a byte order mark, in UTF-8 or UTF-16, and with any line ends. No character is ever replaced silently.

use bytes::Bytes;
use bytesize::ByteSize;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

const BUFFER_BYTES: usize = 64 << 10;
const BOM: &str = "\u{feff}";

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

/// The encoding that the first bytes show, and the length of its byte order mark.
fn recognise(head: &[u8]) -> Option<(&'static Encoding, usize)> {
    Encoding::for_bom(head).or(match head {
        [1..=255, 0, ..] => Some((UTF_16LE, 0)),
        [0, 1..=255, ..] => Some((UTF_16BE, 0)),
        _ => None,
    })
}

/// The text in UTF-8. Unless its first bytes show an encoding, it is taken for `assumed`, or passed on unchecked.
///
/// # Errors
/// Those of the source, and one for UTF-32.
pub fn decode<'a>(source: impl Read + 'a, assumed: Option<&'static Encoding>) -> io::Result<Box<dyn BufRead + 'a>> {
    let (head, source) = peek(source, 4)?;
    if matches!(head[..], [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff]) {
        return Err(invalid("it is UTF-32; save it as UTF-8".to_owned()));
    }
    let (encoding, bom_bytes) = recognise(&head).unwrap_or((assumed.unwrap_or(UTF_8), 0));
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    source.read_exact(&mut [0; 3][..bom_bytes])?;
    if encoding == UTF_8 {
        return Ok(Box::new(source));
    }
    let decoder = Some(encoding.new_decoder_without_bom_handling());
    Ok(Box::new(BufReader::new(Transcoder { source, decoder, decoded: Cursor::default() })))
}

/// As [`decode`], for text in memory. Plain UTF-8 is not copied.
///
/// # Errors
/// If it is invalid UTF-16.
pub fn decode_bytes(text: Bytes) -> io::Result<Bytes> {
    if recognise(&text).is_none() {
        return Ok(text);
    }
    let mut decoded = Vec::new();
    decode(&text[..], None)?.read_to_end(&mut decoded)?;
    Ok(decoded.into())
}

struct Transcoder<R> {
    source: R,
    /// `None` after the end.
    decoder: Option<Decoder>,
    decoded: Cursor<String>,
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoded.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let (bytes, mut text) = (self.source.fill_buf()?, String::with_capacity(BUFFER_BYTES));
            let is_last = bytes.is_empty();
            let (result, read) = decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            if let DecoderResult::Malformed(..) = result {
                return Err(invalid(format!("it is not valid {}; save it as UTF-8", decoder.encoding().name())));
            }
            self.source.consume(read);
            self.decoded = Cursor::new(text);
            self.decoder.take_if(|_| is_last);
        }
        self.decoded.read(buffer)
    }
}

/// The lines of a decoded text. They end with LF, CR LF or CR.
pub struct TextLines<R> {
    source: R,
    line_bytes_max: usize,
    follows_cr: bool,
}

impl<R: BufRead> TextLines<R> {
    pub fn new(source: R, line_bytes_max: usize) -> TextLines<R> {
        TextLines { source, line_bytes_max, follows_cr: false }
    }

    /// The next line, which may be invalid UTF-8.
    ///
    /// # Errors
    /// As soon as the line is too long.
    pub fn next_bytes(&mut self) -> io::Result<Option<Vec<u8>>> {
        if std::mem::take(&mut self.follows_cr) && self.source.fill_buf()?.starts_with(b"\n") {
            self.source.consume(1);
        }
        let mut line = Vec::new();
        loop {
            let bytes = self.source.fill_buf()?;
            if bytes.is_empty() && line.is_empty() {
                return Ok(None);
            }
            let length = bytes.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(bytes.len());
            if line.len() + length > self.line_bytes_max {
                return Err(too_long(self.line_bytes_max));
            }
            line.extend_from_slice(&bytes[..length]);
            let end = bytes.get(length).copied();
            self.source.consume(length + usize::from(end.is_some()));
            if end.is_some() || length == 0 {
                self.follows_cr = end == Some(b'\r');
                // Files that were joined have several byte order marks.
                return Ok(Some(line.strip_prefix(BOM.as_bytes()).map(<[u8]>::to_vec).unwrap_or(line)));
            }
        }
    }
}

impl<R: BufRead> Iterator for TextLines<R> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<io::Result<String>> {
        let not_utf8 = |_| invalid("it is not UTF-8 or UTF-16; save it as UTF-8".to_owned());
        self.next_bytes().transpose().map(|line| String::from_utf8(line?).map_err(not_utf8))
    }
}

/// The whole text of a file, or of standard input for `-`. Each line ends with LF.
///
/// # Errors
/// Also as soon as the text is too long.
pub fn read_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    let mut text = String::new();
    for line in TextLines::new(decode(open(path)?, None)?, bytes_max) {
        text += &line?;
        if text.len() > bytes_max {
            return Err(too_long(bytes_max));
        }
        text.push('\n');
    }
    Ok(text)
}

fn too_long(bytes_max: usize) -> io::Error {
    invalid(format!("it is longer than the limit of {}", ByteSize(bytes_max as u64)))
}

fn invalid(why: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn lines(source: impl Read) -> io::Result<Vec<String>> {
        // The smallest buffer splits every character and line end.
        TextLines::new(BufReader::with_capacity(1, decode(source, None)?), 1000).collect()
    }

    proptest! {
        #[test]
        fn lines_are_the_same_however_they_are_saved(
            expected in proptest::collection::vec("[a-z][ a-zé世😀]{0,9}", 1..5),
            end in "\n|\r|\r\n",
            bom in "\u{feff}?",
            has_last_end: bool,
        ) {
            let text = bom + &expected.join(&end) + if has_last_end { &end } else { "" };
            let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
            for saved in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                prop_assert_eq!(&lines(&saved[..]).unwrap(), &expected);
            }
        }
    }

    #[test]
    fn damaged_and_endless_text_is_refused() {
        for damaged in [&b"Zo\xeb"[..], b"\xff\xfea\0b", b"\xff\xfea\0\0\xd8b\0", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(lines(damaged).unwrap_err().to_string().ends_with("save it as UTF-8"), "{damaged:?}");
        }
        assert!(lines(io::repeat(b'a')).unwrap_err().to_string().contains("limit"));
    }
}
