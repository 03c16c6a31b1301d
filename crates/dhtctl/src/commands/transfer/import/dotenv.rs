//! `.env` files: lines of `NAME=value`.
//!
//! The format has many dialects. This reads what Docker Compose and python-dotenv agree on. It expands no variables, because the
//! environment of the import is not that of the program.

use super::sink::{Found, NOT_UTF8, Sink};
use super::table::{self, DELIMITERS};
use bytes::Bytes;
use restore::key_lines::{KeyLine, LINE_BYTES_MAX};
use std::io::{BufRead, Read};
use std::path::Path;

const NO_ASSIGNMENT: &str = "it is not NAME=value; correct it, or put a # before it";
const NOT_CLOSED: &str = "a quote is not closed, or text follows it; put quotes around the whole value";
const NOT_EXPANDED: &str = "the value refers to a variable or a command, which import doesn't expand; write it out, or keep it in single quotes";

/// Whether the file is called `.env`, `prod.env` or `.env.local`.
pub(super) fn is_named(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.ends_with(".env") || name.starts_with(".env.")
}

/// How much the beginning of a file looks like this format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Likeness {
    None,
    /// Each line also has two cells, as in `cn=ann,1`.
    AlsoATable,
    Certain,
}

pub(super) fn likeness(head: &[u8]) -> Likeness {
    let lines = head.split(|byte| b"\r\n".contains(byte)).map(<[u8]>::trim_ascii);
    let lines = Vec::from_iter(lines.filter(|line| !is_blank(line)));
    let is_assignment = lines.first().is_some_and(|line| assignment(&String::from_utf8_lossy(line)).is_some());
    // The last line of a long file's head is cut off.
    let whole = &lines[..lines.len().saturating_sub(usize::from(head.len() >= table::HEAD_BYTES))];
    let is_quoted = |line: &[u8]| assignment(&String::from_utf8_lossy(line)).is_some_and(|it| quote_of(it.1).is_some());
    let splits = |delimiter: &u8| whole.iter().all(|line| line.contains(delimiter) && !is_quoted(line));
    match is_assignment && table::declared_delimiter(head).is_none() {
        false => Likeness::None,
        true if DELIMITERS.iter().any(splits) => Likeness::AlsoATable,
        true => Likeness::Certain,
    }
}

pub(super) fn read(text: impl BufRead, sink: &Sink) -> Result<(), String> {
    sink.send(Found::Format("dotenv"));
    let mut lines = Lines { text, number: 0 };
    while let Some(line) = lines.next()? {
        let number = lines.number;
        // Files that were joined have several byte order marks.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        if is_blank(line) {
            continue;
        }
        let entry = match std::str::from_utf8(line).map(assignment) {
            Ok(Some((name, rest))) => value(rest, &mut lines)?.map(|value| (name, value)),
            Ok(None) => Err(NO_ASSIGNMENT),
            Err(_) => Err(NOT_UTF8),
        };
        let key_line = entry.map_err(str::to_owned).and_then(|(name, Value { text, may_name_a_variable })| {
            if may_name_a_variable && !sink.skips(number) {
                sink.remark(format!("warning: line {number}: the $ is stored as it is; single quotes confirm that"));
            }
            KeyLine::new(Bytes::copy_from_slice(name.as_bytes()), Some(text.into()), None, 0)
        });
        sink.key("line", number, key_line)?;
    }
    Ok(())
}

/// Whether the text is empty, or a comment.
fn is_blank(text: &[u8]) -> bool {
    matches!(text.trim_ascii_start(), [] | [b'#', ..])
}

/// The name, and all that follows the `=`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once('=')?;
    let name = name.trim();
    let name = name.strip_prefix("export").filter(|it| it.starts_with([' ', '\t'])).map_or(name, str::trim_start);
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.-/".contains(c));
    is_name.then_some((name, rest))
}

fn quote_of(rest: &str) -> Option<char> {
    rest.trim_start().chars().next().filter(|first| ['"', '\''].contains(first))
}

#[derive(Default)]
struct Value {
    text: String,
    /// It has a `$NAME`, which some dialects expand.
    may_name_a_variable: bool,
}

impl Value {
    /// Adds a character outside single quotes.
    fn push(&mut self, character: char, next: Option<char>) -> Result<(), &'static str> {
        match (character, next) {
            ('$', Some('{' | '(')) => return Err(NOT_EXPANDED),
            ('$', Some(next)) => self.may_name_a_variable |= next.is_ascii_alphabetic() || next == '_',
            _ => {}
        }
        self.text.push(character);
        Ok(())
    }
}

/// Reads the value that begins in `rest`. A quoted one may continue in the next lines. The outer error ends the file, and the inner one
/// concerns only this value.
fn value(rest: &str, lines: &mut Lines<impl BufRead>) -> Result<Result<Value, &'static str>, String> {
    let Some(quote) = quote_of(rest) else { return Ok(unquoted(rest)) };
    let (mut value, mut line, mut fault) = (Value::default(), rest.trim_start()[1..].to_owned(), Ok(()));
    loop {
        let mut characters = line.chars().peekable();
        while let Some(character) = characters.next() {
            let next = characters.peek().copied();
            if character == quote {
                let is_closed = is_blank(String::from_iter(characters).as_bytes());
                return Ok(if is_closed { fault.map(|()| value) } else { Err(NOT_CLOSED) });
            } else if quote == '\'' {
                value.text.push(character);
            } else if let Some(meant) = next.filter(|_| character == '\\').and_then(unescape) {
                value.text.push(meant);
                characters.next();
            } else {
                fault = fault.and(value.push(character, next));
            }
        }
        value.text.push('\n');
        match lines.next()?.filter(|_| value.text.len() <= LINE_BYTES_MAX).map(String::from_utf8) {
            Some(Ok(next)) => line = next,
            Some(Err(_)) => return Ok(Err(NOT_UTF8)),
            None => return Ok(Err(NOT_CLOSED)),
        }
    }
}

/// A `#` begins a comment only after a space.
fn unquoted(rest: &str) -> Result<Value, &'static str> {
    let comment = rest.match_indices('#').map(|(at, _)| at).find(|at| rest[..*at].ends_with(char::is_whitespace));
    let text = rest[..comment.unwrap_or(rest.len())].trim();
    if text.starts_with(['`', '“', '„', '‘']) {
        return Err("the value begins with a backtick or a typographic quote; put it in straight quotes");
    }
    let (mut value, mut characters) = (Value::default(), text.chars().peekable());
    while let Some(character) = characters.next() {
        value.push(character, characters.peek().copied())?;
    }
    Ok(value)
}

/// What a backslash and this character mean in double quotes. Before other characters, it stays.
fn unescape(character: char) -> Option<char> {
    match character {
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        '"' | '\\' | '$' => Some(character),
        _ => None,
    }
}

/// The lines of a text, which may end with LF, CRLF or CR.
struct Lines<R> {
    text: R,
    /// Of the last line that was read.
    number: u64,
}

impl<R: BufRead> Lines<R> {
    fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        self.number += 1;
        let (mut line, number) = (Vec::new(), self.number);
        let unreadable = |error| format!("line {number}: can't read the input: {error}");
        while let Some(byte) = (&mut self.text).bytes().next().transpose().map_err(unreadable)? {
            if byte == b'\r' && self.text.fill_buf().map_err(unreadable)?.starts_with(b"\n") {
                continue;
            } else if byte == b'\r' || byte == b'\n' {
                return Ok(Some(line));
            } else if line.len() == LINE_BYTES_MAX {
                return Err(format!("line {number} is longer than the limit of {} MiB", LINE_BYTES_MAX >> 20));
            }
            line.push(byte);
        }
        Ok(Some(line).filter(|line| !line.is_empty()))
    }
}
