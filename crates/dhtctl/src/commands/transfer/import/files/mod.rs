//! Unpacks a file, and recognises its format by its first bytes.

use super::dotenv::{self, Likeness};
use super::json;
use super::sink::Sink;
use super::table::{self, Columns};
use daemon::input::{self, Encoding, Text};
use flate2::read::MultiGzDecoder;
use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The beginnings of files that can't be imported, and what to do with them.
const OTHERS: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "a workbook or a ZIP archive; save it as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "a workbook; save it as CSV"),
    (b"\xfd7zXZ", "compressed with xz; unpack it"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; unpack it"),
    (b"BZh91AY", "compressed with bzip2; unpack it"),
    (b"REDIS00", "a dump of Redis; start a Redis with it, and use --from redis://HOST:PORT"),
];
/// These encodings are often valid UTF-8 too, and would give keys with zero bytes.
const ZERO_BYTES: &str = "the input begins with zero bytes among its letters, as UTF-32 does, or UTF-16 without a byte order mark; \
                          save it as UTF-8, or give --encoding utf-16le or --encoding utf-16be";
/// Enough to see the name of the first field.
const SIGNIFICANT_BYTES: usize = 10;
const HEAD_BYTES_MAX: u64 = 64 << 10;

/// What the user has said about a file.
#[derive(Clone, Default)]
pub(super) struct Hints {
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) no_header: bool,
    pub(super) columns: Columns,
    pub(super) is_dotenv: bool,
    pub(super) is_table: bool,
}

/// # Errors
/// One line that says what is wrong, and where.
pub(super) fn read(source: impl Read, hints: &Hints, sink: &Sink) -> Result<(), String> {
    let mut text = Text::new(unpack(source).map_err(unreadable)?, hints.encoding);
    read_any_format(&mut text, hints, sink).map_err(|why| match text.malformed_at() {
        // No program can tell which of the many older encodings a file has.
        Some((line, encoding)) => format!(
            "line {line}: it is not valid {}; name its encoding, for example --encoding windows-1252 for a western \
             European Excel, or utf-16le for UTF-16 without a byte order mark",
            encoding.name()
        ),
        None => why,
    })?;
    // Entries that `jq` has taken out of their answer end with the input.
    sink.end_etcd_answer()
}

fn read_any_format(mut text: impl BufRead, hints: &Hints, sink: &Sink) -> Result<(), String> {
    let (mut head, mut significant) = (Vec::new(), Vec::new());
    for byte in (&mut text).take(HEAD_BYTES_MAX).bytes() {
        head.push(byte.map_err(unreadable)?);
        significant.extend(head.last().filter(|byte| !byte.is_ascii_whitespace()));
        if significant.len() == SIGNIFICANT_BYTES {
            break;
        }
    }
    if significant.contains(&0) {
        return Err(ZERO_BYTES.to_owned());
    }
    if significant.is_empty() && (head.len() as u64) < HEAD_BYTES_MAX {
        // A command that fails prints nothing, and a pipe hides its exit code.
        sink.gap("everything, because the input is empty: check the command that has made it");
    }
    let is_indented = matches!(head.trim_ascii_start(), [b'{', b'\r' | b'\n', ..]);
    let begins = |text: &str| significant.starts_with(text.as_bytes());
    let is_line = [r#"{"key""#, r#"{"value""#, r#"{"ttl_ms""#, "{'", "{}", "{key:"].into_iter().any(begins);
    let text = Cursor::new(head).chain(text);
    let is_document = [r#"{"header""#, r#"{"kvs""#, r#"{"count""#, "[{", "[]", "[[", "[\""].into_iter().any(begins);
    let is_object = is_indented || begins("{\"") && !is_line;
    if (is_document || is_object || is_line) && hints.columns.are_named() {
        Err("the input is JSON, but --key-column and --value-column are for tables; rename its fields to key and value"
            .to_owned())
    } else if is_document {
        json::read_documents(text, sink)
    } else if is_object {
        json::read_objects(text, sink)
    } else if significant.is_empty() || is_line {
        json::read_lines(text, sink)
    } else if begins("```") {
        Err("line 1 is a Markdown fence; remove the lines with ```".to_owned())
    } else {
        // A key with a hash tag begins with a brace, too.
        read_table_or_dotenv(text, hints, begins("//") || begins("#"), sink)
    }
}

fn read_table_or_dotenv(text: impl Read, hints: &Hints, has_comment: bool, sink: &Sink) -> Result<(), String> {
    let (head, text) = input::peek(text, table::HEAD_BYTES).map_err(unreadable)?;
    match dotenv::likeness(&head) {
        _ if hints.no_header || hints.columns.are_named() => {}
        likeness if hints.is_dotenv || likeness == Likeness::Certain => {
            return dotenv::read(BufReader::new(text), sink);
        }
        Likeness::AlsoATable if !hints.is_table => {
            let why = "each line may be NAME=value, or a row of a table; give --dotenv for variables, or --no-header for a table";
            return Err(why.to_owned());
        }
        _ => {}
    }
    let advice = if has_comment { "; if the file is JSON, remove the comment at its top" } else { "" };
    table::read(text, hints.no_header, &hints.columns, sink).map_err(|why| why + advice)
}

pub(super) fn unreadable(error: impl Display) -> String {
    format!("can't read the input: {error}")
}

fn unpack<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (head, source) = input::peek(source, 7)?;
    match OTHERS.iter().find(|(magic, _)| head.starts_with(magic)) {
        Some((_, what)) => Err(io::Error::other(format!("it is {what}"))),
        None if head.starts_with(b"\x1f\x8b") => Ok(Box::new(MultiGzDecoder::new(source))),
        None => Ok(Box::new(source)),
    }
}

#[cfg(test)]
mod tests;
