//! CSV and TSV, as spreadsheets save them and people type them.
//!
//! The row that names the columns `key` and `value` also tells the delimiter. Without such a row, exactly one delimiter must
//! give two columns.

use super::sink::{Found, NOT_UTF8, Sink};
use crate::commands::transfer::key_lines::{KeyLine, LINE_BYTES_MAX};
use bytes::{Bytes, BytesMut};
use csv::{ByteRecord, ReaderBuilder};
use std::io::{self, Read};

const DELIMITERS: [u8; 4] = *b"\t;,|";
/// How much is looked at to find the layout.
const HEAD_BYTES: usize = 64 << 10;
const HEAD_ROWS: usize = 30;
const UNKNOWN_LAYOUT: &str = "the format is not recognised; if it is a table, add a row that names the columns key and value; \
                              dhtctl import --help lists all formats";

pub(super) fn read(text: impl Read, sink: &Sink) -> Result<(), String> {
    let (head, text) =
        daemon::input::peek(text, HEAD_BYTES).map_err(|error| format!("can't read the input: {error}"))?;
    let layout = Layout::find(&head, sink)?;
    sink.send(Found::Format(if layout.delimiter == b'\t' { "TSV" } else { "CSV" }));
    let mut rows = Rows::new(text, layout.delimiter);
    while let Some(row) = rows.next()? {
        if Some(&row.cells) == layout.header.as_ref() {
            continue;
        } else if row.line < layout.first_line {
            sink.remark(format!("line {} is skipped as a title", row.line));
            continue;
        }
        let line = layout.key_line(&row);
        if line.as_ref().is_ok_and(|line| String::from_utf8_lossy(&line.key).trim().len() != line.key.len()) {
            sink.remark("warning: some keys begin or end with spaces, which are kept");
        }
        sink.key("line", row.line, line)?;
    }
    Ok(())
}

struct Layout {
    delimiter: u8,
    header: Option<ByteRecord>,
    /// Of each column, in lower case.
    names: Vec<String>,
    first_line: u64,
    /// The header has spaces after its delimiters, so those in other rows are no data either.
    is_padded: bool,
}

impl Layout {
    fn find(head: &[u8], sink: &Sink) -> Result<Layout, String> {
        let tables = DELIMITERS.map(|delimiter| {
            let mut rows = Rows::new(head, delimiter);
            (delimiter, std::iter::from_fn(|| rows.next().ok()?).take(HEAD_ROWS).collect::<Vec<_>>())
        });
        let rows = tables.iter().flat_map(|(delimiter, rows)| rows.iter().map(|row| (*delimiter, row)));
        let headers = rows.filter_map(|(delimiter, row)| Layout::of_header(delimiter, row));
        if let Some(layout) = headers.min_by_key(|layout| layout.first_line) {
            for (at, name) in layout.names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
                if !["key", "value", "ttl", "ttl_ms"].contains(&name.as_str()) {
                    sink.remark(format!("the column `{name:.40}` is ignored"));
                } else if layout.column(name) != Some(at) {
                    return Err(format!("line {}: the column `{name}` is there twice; rename one", layout.first_line));
                }
            }
            return Ok(layout);
        }
        let mut fitting = tables.iter().filter_map(|(delimiter, rows)| {
            let first = rows.iter().take(3).find(|row| row.cells.len() > 1)?;
            let has_two = rows.iter().all(|row| row.cells.iter().skip(2).all(<[u8]>::is_empty));
            let is_regular = rows.iter().rev().skip(1).all(|row| row.line < first.line || row.cells.len() > 1);
            (has_two && is_regular).then_some((*delimiter, first.line))
        });
        // A tab is rarely a part of a cell.
        let found = fitting.next().filter(|(delimiter, _)| *delimiter == b'\t' || fitting.next().is_none());
        let (delimiter, first_line) = found.ok_or(UNKNOWN_LAYOUT)?;
        sink.remark(format!(
            "warning: no row names the columns key and value, so the keys begin in line {first_line}; --from-line {} skips it",
            first_line + 1
        ));
        Ok(Layout { delimiter, header: None, names: vec!["key".into(), "value".into()], first_line, is_padded: false })
    }

    fn of_header(delimiter: u8, row: &Row) -> Option<Layout> {
        let name = |cell| {
            let cell = String::from_utf8_lossy(cell).to_lowercase();
            cell.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_")
        };
        let mut names: Vec<String> = row.cells.iter().map(name).collect();
        if !names.iter().any(|name| name == "key") {
            "key".clone_into(names.iter_mut().find(|name| *name == "name")?);
        }
        let is_padded = row.cells.iter().skip(1).all(|cell| cell.starts_with(b" "));
        let layout = Layout { delimiter, header: Some(row.cells.clone()), names, first_line: row.line, is_padded };
        layout.column("value").map(|_| layout)
    }

    fn column(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|known| known == name)
    }

    fn key_line(&self, row: &Row) -> Result<KeyLine, String> {
        if row.cells.iter().skip(self.names.len()).any(|cell| !cell.trim_ascii().is_empty()) {
            let delimiter = char::from(self.delimiter);
            return Err(format!(
                "it has more cells than there are columns; put double quotes around a cell with {delimiter:?}"
            ));
        }
        if !row.is_well_quoted || self.is_padded && row.cells.iter().any(|cell| cell.starts_with(b" \"")) {
            return Err(
                "a quote is not closed, or is not at the edge of its cell; write a quote in a cell as \"\"".to_owned()
            );
        }
        let cell = |name| {
            let cell = self.column(name).and_then(|at| row.cells.get(at));
            let text = cell.map(std::str::from_utf8).transpose().map_err(|_| NOT_UTF8);
            text.map(|text| text.map(|text| if self.is_padded { text.trim() } else { text }))
        };
        let ttl_ms = match (cell("ttl_ms")?.unwrap_or("").trim(), cell("ttl")?.unwrap_or("").trim()) {
            ("", "") => Ok(None),
            (ttl_ms, "") => ttl_ms.parse().map(Some).map_err(|_| format!("write `{ttl_ms:.40}` with digits only")),
            ("", ttl) => {
                daemon::settings::duration(ttl).map(|ttl| Some(ttl.as_millis().try_into().unwrap_or(u64::MAX)))
            }
            _ => Err("give ttl or ttl_ms, not both".to_owned()),
        };
        let ttl_ms = ttl_ms.map_err(|why| format!("the TTL is not understood: {why}"))?;
        let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
        KeyLine::new(bytes(cell("key")?.unwrap_or("")), cell("value")?.map(bytes), ttl_ms, 0)
    }
}

struct Row {
    /// Where it begins.
    line: u64,
    cells: ByteRecord,
    is_well_quoted: bool,
}

/// The rows that are not empty.
struct Rows<R> {
    reader: csv::Reader<Recorded<R>>,
    line: u64,
    last_byte: u8,
}

impl<R: Read> Rows<R> {
    fn new(source: R, delimiter: u8) -> Rows<R> {
        let source = Recorded { source, text: BytesMut::new() };
        let reader = ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(source);
        Rows { reader, line: 1, last_byte: 0 }
    }

    fn next(&mut self) -> Result<Option<Row>, String> {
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
                return Ok(Some(Row { line, is_well_quoted: is_well_quoted(text, &cells), cells }));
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

/// Whether the cells would be written as this text. The library accepts any quotes, so one that is not closed would silently
/// swallow the next rows.
fn is_well_quoted(mut text: &[u8], cells: &ByteRecord) -> bool {
    cells.iter().all(|cell| {
        let quoted =
            || [b"\"", &cell.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..])[..], b"\""].concat();
        let rest = if text.starts_with(b"\"") { text.strip_prefix(&quoted()[..]) } else { text.strip_prefix(cell) };
        text = rest.and_then(|rest| rest.get(1..)).unwrap_or_default();
        rest.is_some()
    })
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
