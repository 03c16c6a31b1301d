//! `.env` files: lines of `NAME=value`.
//!
//! The format has many dialects. This reads the values that Docker Compose and python-dotenv agree on, and refuses the others. It
//! expands no variables, because the environment of the import is not that of the program.

use super::sink::{Found, Sink};
use super::table::{self, DELIMITERS};
use bytes::Bytes;
use daemon::input::TextLines;
use restore::key_lines::{KeyLine, LINE_BYTES_MAX};
use std::io::BufRead;
use std::path::Path;

const NO_ASSIGNMENT: &str = "it is not NAME=value; correct it, or put a # before it";
const NOT_CLOSED: &str = "a quote is not closed, or text follows it; put quotes around the whole value";
const NOT_EXPANDED: &str = "the value refers to a variable, which import doesn't expand; write it out";
const DOLLAR: &str =
    "the value refers to a variable or a command, for some programs; write it out, or use single quotes to keep the $";
const TWO_BACKSLASHES: &str = r"programs disagree on \\ in single quotes; use double quotes, where \\ is one backslash";
const ESCAPE: &str = r"programs disagree on \', \$ and \0 in double quotes; use single quotes, or \\ for a backslash";
const COMMENT: &str =
    "programs disagree on whether this # begins a comment; put the value in quotes, also if it is empty";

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
    let mut lines = Lines { lines: TextLines::new(text, LINE_BYTES_MAX), number: 0 };
    while let Some(line) = lines.next()? {
        let number = lines.number;
        if is_blank(line.as_bytes()) {
            continue;
        }
        let entry = match assignment(&line) {
            Some((name, rest)) => value(rest, &mut lines)?.map(|value| (name, value)),
            None => Err(NO_ASSIGNMENT),
        };
        let key_line = entry
            .map_err(str::to_owned)
            .and_then(|(name, text)| KeyLine::new(Bytes::copy_from_slice(name.as_bytes()), Some(text.into()), None, 0));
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

/// Reads the value that begins in `rest`. A quoted one may continue in the next lines. The outer error ends the file, and the inner one
/// concerns only this value.
fn value(rest: &str, lines: &mut Lines<impl BufRead>) -> Result<Result<String, &'static str>, String> {
    let Some(quote) = quote_of(rest) else { return Ok(unquoted(rest)) };
    let (mut written, mut line) = (String::new(), rest.trim_start()[1..].to_owned());
    loop {
        if let Some((last, after)) = split_at_quote(&line, quote) {
            let is_closed = is_blank(after.as_bytes());
            return Ok(if is_closed { quoted(&(written + last), quote) } else { Err(NOT_CLOSED) });
        }
        written.extend([line.as_str(), "\n"]);
        match lines.next()?.filter(|_| written.len() <= LINE_BYTES_MAX) {
            Some(next) => line = next,
            None => return Ok(Err(NOT_CLOSED)),
        }
    }
}

/// The text before and after the closing quote. In both kinds of quotes, the character after a backslash closes nothing.
fn split_at_quote(line: &str, quote: char) -> Option<(&str, &str)> {
    let mut characters = line.char_indices();
    while let Some((at, character)) = characters.next() {
        if character == quote {
            return Some((&line[..at], &line[at + 1..]));
        } else if character == '\\' {
            characters.next();
        }
    }
    None
}

/// What the text between two quotes means.
fn quoted(written: &str, quote: char) -> Result<String, &'static str> {
    let (mut text, mut characters) = (String::new(), written.chars());
    while let Some(character) = characters.next() {
        match if character == '\\' { characters.next() } else { None } {
            None => text.push(character),
            Some(escaped) => match unescape(escaped, quote)? {
                Some(meant) => text.push(meant),
                None => text.extend([character, escaped]),
            },
        }
    }
    check_dollars(&text, Some(quote))?;
    Ok(text)
}

/// What a backslash and this character mean. `None` if both stay.
fn unescape(character: char, quote: char) -> Result<Option<char>, &'static str> {
    Ok(Some(match (quote, character) {
        _ if character == quote => quote,
        ('\'', '\\') => return Err(TWO_BACKSLASHES),
        ('"', '\'' | '$' | '0') => return Err(ESCAPE),
        ('"', '\\') => '\\',
        ('"', 'a') => '\x07',
        ('"', 'b') => '\x08',
        ('"', 'f') => '\x0c',
        ('"', 'n') => '\n',
        ('"', 'r') => '\r',
        ('"', 't') => '\t',
        ('"', 'v') => '\x0b',
        _ => return Ok(None),
    }))
}

/// Both programs begin a comment at a space and a `#` after a value. Only python-dotenv does so after other blanks, or without a value.
fn unquoted(rest: &str) -> Result<String, &'static str> {
    let text = rest.trim_start();
    let text = text.split_once(" #").map_or(text, |(value, _)| value).trim_end();
    let with_blanks = &rest[..rest.len() - rest.trim_start().len() + text.len()];
    if with_blanks.match_indices('#').any(|(at, _)| with_blanks[..at].ends_with(char::is_whitespace)) {
        return Err(COMMENT);
    } else if text.starts_with(['`', '“', '„', '‘']) {
        return Err("the value begins with a backtick or a typographic quote; put it in straight quotes");
    }
    check_dollars(text, None)?;
    Ok(text.to_owned())
}

/// python-dotenv expands `${NAME}` even in single quotes. Outside them, Compose also replaces `$NAME` and `$$`, and a shell `$(COMMAND)`.
fn check_dollars(text: &str, quote: Option<char>) -> Result<(), &'static str> {
    let is_special = |next: char| next.is_ascii_alphabetic() || "_${(".contains(next);
    if text.split_once("${").is_some_and(|(_, rest)| rest.contains('}')) {
        Err(NOT_EXPANDED)
    } else if quote != Some('\'') && text.match_indices('$').any(|(at, _)| text[at + 1..].starts_with(is_special)) {
        Err(DOLLAR)
    } else {
        Ok(())
    }
}

/// Counts the lines, because a value may take several.
struct Lines<R> {
    lines: TextLines<R>,
    /// Of the last line that was read.
    number: u64,
}

impl<R: BufRead> Lines<R> {
    fn next(&mut self) -> Result<Option<String>, String> {
        self.number += 1;
        self.lines.next().transpose().map_err(|error| format!("line {}: {error}", self.number))
    }
}
