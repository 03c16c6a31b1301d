//! Splits a table into rows and cells, and knows the line of each row.

use bytes::BytesMut;
use csv::{ByteRecord, ReaderBuilder};
use restore::key_lines::LINE_BYTES_MAX;
use std::io::{self, Read};

pub(super) struct Row {
    /// Where it begins.
    pub(super) line: u64,
    pub(super) cells: ByteRecord,
    /// For each cell, whether it is in quotes. `None` if a quote is misplaced.
    pub(super) quoting: Option<Vec<bool>>,
}

impl Row {
    /// For messages.
    pub(super) fn text(&self) -> String {
        self.cells.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(",")
    }
}

/// The rows that are not empty.
pub(super) struct Rows<R> {
    reader: csv::Reader<Recorded<R>>,
    line: u64,
    last_byte: u8,
}

impl<R: Read> Rows<R> {
    pub(super) fn new(source: R, delimiter: u8) -> Rows<R> {
        let source = Recorded { source, text: BytesMut::new() };
        let reader = ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(source);
        Rows { reader, line: 1, last_byte: 0 }
    }

    pub(super) fn next(&mut self) -> Result<Option<Row>, String> {
        loop {
            let (mut cells, start) = (ByteRecord::new(), self.reader.position().byte());
            if !self.reader.read_byte_record(&mut cells).map_err(|error| format!("line {}: {error}", self.line))? {
                return Ok(None);
            }
            let length = (self.reader.position().byte() - start) as usize;
            let text = self.reader.get_mut().text.split_to(length);
            let (empty_lines, text) = text.split_at(text.iter().take_while(|byte| b"\r\n".contains(byte)).count());
            let line = self.count_lines(empty_lines);
            self.count_lines(text);
            if !cells.as_slice().trim_ascii().is_empty() {
                return Ok(Some(Row { line, quoting: quoting(text, &cells), cells }));
            }
        }
    }

    /// The library knows only LF.
    fn count_lines(&mut self, text: &[u8]) -> u64 {
        for byte in text {
            self.line += u64::from(*byte == b'\r' || *byte == b'\n' && self.last_byte != b'\r');
            self.last_byte = *byte;
        }
        self.line
    }
}

/// Which cells are in quotes, if they would be written as this text. The library accepts any quotes, so one that is not closed would silently
/// swallow the next rows.
fn quoting(mut text: &[u8], cells: &ByteRecord) -> Option<Vec<bool>> {
    let is_quoted = |cell: &[u8]| {
        let quoted =
            || [b"\"", &cell.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..])[..], b"\""].concat();
        let has_quote = text.starts_with(b"\"");
        let rest = if has_quote { text.strip_prefix(&quoted()[..]) } else { text.strip_prefix(cell) }?;
        text = rest.get(1..).unwrap_or_default();
        Some(has_quote)
    };
    cells.iter().map(is_quoted).collect()
}

/// Keeps what was read until its row is complete.
struct Recorded<R> {
    source: R,
    text: BytesMut,
}

impl<R: Read> Read for Recorded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.len() > LINE_BYTES_MAX {
            let limit = LINE_BYTES_MAX >> 20;
            return Err(io::Error::other(format!(
                "the row is longer than the limit of {limit} MiB; is a quote not closed?"
            )));
        }
        self.source.read(buffer).inspect(|count| self.text.extend_from_slice(&buffer[..*count]))
    }
}
