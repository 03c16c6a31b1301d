//! Splits text into lines. Unlike [`BufRead::lines`], it limits their length, and a lone CR ends a line too.

use crate::text::{Text, open};
use bytesize::ByteSize;
use std::io::{self, BufRead, ErrorKind};
use std::path::Path;

/// The lines of a [`Text`]. They end with LF, CR LF or CR. A line fails as soon as it is too long.
pub struct TextLines<R> {
    source: R,
    line_bytes_max: usize,
    follows_cr: bool,
}

impl<R: BufRead> TextLines<R> {
    pub fn new(source: R, line_bytes_max: usize) -> TextLines<R> {
        TextLines { source, line_bytes_max, follows_cr: false }
    }

    fn read_line(&mut self) -> io::Result<Option<String>> {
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
                let line = String::from_utf8(line).map_err(io::Error::other)?;
                // Files that were joined have several byte order marks.
                return Ok(Some(line.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(line)));
            }
        }
    }
}

impl<R: BufRead> Iterator for TextLines<R> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<io::Result<String>> {
        self.read_line().transpose()
    }
}

/// The whole text of a file, or of standard input for `-`. Each line ends with LF.
///
/// # Errors
/// Also as soon as the text is too long.
pub fn read_text(path: &Path, bytes_max: usize) -> io::Result<String> {
    let mut text = String::new();
    for line in TextLines::new(Text::new(open(path)?, None), bytes_max) {
        text += &line?;
        if text.len() > bytes_max {
            return Err(too_long(bytes_max));
        }
        text.push('\n');
    }
    Ok(text)
}

fn too_long(bytes_max: usize) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("it is longer than the limit of {}", ByteSize(bytes_max as u64)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::io::{BufReader, Read};

    fn lines(source: impl Read) -> io::Result<Vec<String>> {
        // The smallest buffer splits every character and line end.
        TextLines::new(BufReader::with_capacity(1, Text::new(source, None)), 1000).collect()
    }

    proptest! {
        #[test]
        fn lines_are_the_same_however_they_are_saved(
            expected in proptest::collection::vec("[a-z][ a-zé世😀]{0,9}", 1..5),
            end in "\n|\r|\r\n",
            has_last_end: bool,
        ) {
            let text = expected.join(&end) + if has_last_end { &end } else { "" };
            let marked = format!("\u{feff}{text}");
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
            for saved in [text.as_bytes(), marked.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
                prop_assert_eq!(&lines(saved).unwrap(), &expected);
            }
        }
    }

    #[test]
    fn an_endless_line_is_refused() {
        assert!(lines(io::repeat(b'a')).unwrap_err().to_string().contains("limit"));
    }

    /// `batch` executes these lines, and names the next one in its error.
    #[test]
    fn the_lines_before_a_damaged_one_are_read() {
        let mut lines = TextLines::new(Text::new(&b"a\nZo\xeb\nb\n"[..], None), 1000);
        assert_eq!(lines.next().unwrap().unwrap(), "a");
        assert!(lines.next().unwrap().is_err());
    }
}
