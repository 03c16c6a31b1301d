//! Reads requests: lists of strings as client libraries send them (RESP), or a line of words as people type it.
//!
//! Everything has a limit, and a client that breaks the protocol is disconnected after an explanation. The fuzz target
//! `redis_requests` feeds this parser with garbage, and compares it with that of an established library.

use bytes::{Buf, Bytes, BytesMut};
use types::limits::{TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};

/// Most strings in a request.
const ARGUMENTS_MAX: usize = 1 << 16;
/// Longest string. Commands refuse values that are too long for a key, with an error of their own.
const ARGUMENT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// Longest request.
const REQUEST_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + VALUE_BYTES_MAX;
/// A larger length or count is garbage, also for Redis.
const NUMBER_MAX: i64 = 512 << 20;
/// Longest line of words.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest line with a number.
const NUMBER_BYTES_MAX: usize = 32;
/// Shorter strings are copied. Otherwise they could keep the whole buffer in memory.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// What the client did wrong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ProtocolError {
    /// It can't be understood after this.
    Broken(String),
    /// The request was read to its end and dropped. The next one can follow.
    TooLarge,
}

fn error<T>(what: impl Into<String>) -> Result<T, ProtocolError> {
    Err(ProtocolError::Broken(what.into()))
}

/// The part of a request that has arrived.
#[derive(Debug, Default)]
pub(crate) struct RequestParser {
    arguments: Vec<Bytes>,
    bytes: usize,
    /// Strings that have not arrived.
    missing: usize,
    /// The length of the next one, if that has arrived.
    length: Option<usize>,
    /// The rest is dropped as it arrives.
    is_too_large: bool,
}

impl RequestParser {
    /// Takes the next request off the input. Returns `None` until it is complete. A request has at least one string.
    pub(crate) fn take(&mut self, input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        while self.missing == 0 {
            if input.first().is_some_and(|first| *first != b'*') {
                let Some(words) = take_line(input, LINE_BYTES_MAX, words)? else { return Ok(None) };
                match words {
                    words if words.is_empty() => continue,
                    words => return Ok(Some(words)),
                }
            }
            let Some(count) = take_number(input, b'*')? else { return Ok(None) };
            match count {
                Some(count) if count <= NUMBER_MAX => self.missing = usize::try_from(count).unwrap_or(0),
                _ => return error("invalid multibulk length"),
            }
            self.is_too_large = self.missing > ARGUMENTS_MAX;
        }
        while self.missing > 0 {
            let mut length = match self.length {
                Some(length) => length,
                None => {
                    let Some(length) = take_number(input, b'$')? else { return Ok(None) };
                    let length = length.filter(|length| *length <= NUMBER_MAX).and_then(|it| usize::try_from(it).ok());
                    let Some(length) = length else { return error("invalid bulk length") };
                    self.is_too_large |= length > ARGUMENT_BYTES_MAX || self.bytes + length > REQUEST_BYTES_MAX;
                    *self.length.insert(length)
                }
            };
            if self.is_too_large {
                let dropped = length.min(input.len());
                input.advance(dropped);
                length = *self.length.insert(length - dropped);
                self.arguments.clear();
            }
            if input.len() < length + 2 {
                return Ok(None);
            }
            let argument = match length {
                0..=COPIED_BYTES_MAX => {
                    let copy = Bytes::copy_from_slice(&input[..length]);
                    input.advance(length);
                    copy
                }
                _ => input.split_to(length).freeze(),
            };
            if !input.starts_with(b"\r\n") {
                return error("a string is longer than its length says");
            }
            input.advance(2);
            self.arguments.push(argument);
            self.bytes += length;
            self.missing -= 1;
            self.length = None;
        }
        self.bytes = 0;
        let arguments = std::mem::take(&mut self.arguments);
        if std::mem::take(&mut self.is_too_large) { Err(ProtocolError::TooLarge) } else { Ok(Some(arguments)) }
    }

    /// How much room the input needs for the string that is arriving.
    pub(crate) fn bytes_awaited(&self) -> usize {
        if self.is_too_large { LINE_BYTES_MAX } else { self.length.unwrap_or(0) }
    }

    /// How many bytes a request takes of which only a part has arrived, as far as that is known. 0 between requests.
    pub(crate) fn bytes_begun(&self) -> usize {
        self.bytes + self.bytes_awaited() + size_of_val(self.arguments.as_slice())
    }
}

/// Takes a line with a type byte and a number off the input. The inner `None` stands for an invalid number.
fn take_number(input: &mut BytesMut, type_byte: u8) -> Result<Option<Option<i64>>, ProtocolError> {
    take_line(input, NUMBER_BYTES_MAX, |line| match line.first().copied().unwrap_or(b' ') {
        found if found == type_byte => Ok(number(&line[1..])),
        found => error(format!("expected '{}', got '{}'", char::from(type_byte), found.escape_ascii())),
    })
}

/// Takes a line off the input, and parses it without its end.
fn take_line<T>(
    input: &mut BytesMut,
    bytes_max: usize,
    parse: impl FnOnce(&[u8]) -> Result<T, ProtocolError>,
) -> Result<Option<T>, ProtocolError> {
    let Some(end) = input.iter().take(bytes_max + 1).position(|byte| *byte == b'\n') else {
        return if input.len() > bytes_max { error("a line is too long") } else { Ok(None) };
    };
    let line = &input[..end];
    let parsed = parse(line.strip_suffix(b"\r").unwrap_or(line));
    input.advance(end + 1);
    parsed.map(Some)
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Splits a line as Redis does. Words may be quoted: `"a \"b\" \x00"`, `'it\'s'`.
fn words(line: &[u8]) -> Result<Vec<Bytes>, ProtocolError> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let mut word = Vec::new();
        if matches!(first, b'"' | b'\'') {
            rest = quoted(rest, &mut word)?;
            if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                return error("unbalanced quotes in request");
            }
        } else {
            let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
            word.extend_from_slice(&rest[..end]);
            rest = &rest[end..];
        }
        // A browser can be made to send HTTP requests with lines that look like commands.
        if words.is_empty() && (word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")) {
            return error("this port speaks Redis, not HTTP");
        }
        words.push(Bytes::from(word));
        rest = rest.trim_ascii_start();
    }
    Ok(words)
}

/// Reads a quoted word, and returns what follows it.
fn quoted<'a>(text: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    let quote = text[0];
    let mut rest = &text[1..];
    loop {
        rest = match rest {
            [byte, rest @ ..] if *byte == quote => return Ok(rest),
            [b'\\', b'x', high, low, rest @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
                word.push(digit(*high) << 4 | digit(*low));
                rest
            }
            [b'\\', escaped, rest @ ..] if quote == b'"' => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                rest
            }
            [b'\\', b'\'', rest @ ..] => {
                word.push(b'\'');
                rest
            }
            [byte, rest @ ..] => {
                word.push(*byte);
                rest
            }
            [] => return error("unbalanced quotes in request"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(input: &[u8]) -> Result<Vec<Vec<Bytes>>, ProtocolError> {
        let (mut parser, mut input, mut requests) = (RequestParser::default(), BytesMut::from(input), Vec::new());
        while let Some(request) = parser.take(&mut input)? {
            requests.push(request);
        }
        Ok(requests)
    }

    #[test]
    fn a_line_of_words_is_a_request() {
        let words = |line: &str| all(line.as_bytes()).map(|requests| requests.concat());
        assert_eq!(
            words("\r\n  set a  \"b \\\"c\\\" \\x00\\n\" 'it\\'s'\r\n").unwrap(),
            ["set", "a", "b \"c\" \0\n", "it's"]
        );
        for wrong in ["set \"a", "set \"a\"b\n", "set 'a\n", "POST / HTTP/1.1\r\n", "Host: localhost\r\n"] {
            assert!(words(&format!("{wrong}\n")).is_err(), "{wrong}");
        }
    }

    /// Guards against requests that take a node's memory before anybody checks them.
    #[test]
    fn everything_has_a_limit() {
        for wrong in [
            format!("*{}\r\n", NUMBER_MAX + 1),
            "*x\r\n".to_owned(),
            "*1\r\n:5\r\n".to_owned(),
            "*1\r\n$-1\r\n".to_owned(),
            format!("*1\r\n${}\r\n", NUMBER_MAX + 1),
            "*1\r\n$1\r\nabc\r\n".to_owned(),
            "x".repeat(LINE_BYTES_MAX + 1),
            format!("*{}", "1".repeat(NUMBER_BYTES_MAX + 1)),
        ] {
            assert!(all(wrong.as_bytes()).is_err(), "{:.40}", wrong);
        }
        assert_eq!(all(b"*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n").unwrap(), [["PING"]]);
    }

    /// Guards against the bytes of an oversized value being kept, or taken for commands.
    #[test]
    fn an_oversized_request_is_skipped() {
        for (count, length) in [(1, 10 * REQUEST_BYTES_MAX / 4), (12, ARGUMENT_BYTES_MAX), (ARGUMENTS_MAX + 1, 2)] {
            let string = format!("${length}\r\n{}\r\n", "x\n".repeat(length / 2));
            let (mut parser, mut input, mut taken) = (RequestParser::default(), BytesMut::new(), Vec::new());
            for piece in format!("*{count}\r\n{}PING\r\n", string.repeat(count)).as_bytes().chunks(9_999) {
                input.extend_from_slice(piece);
                taken.extend(std::iter::from_fn(|| parser.take(&mut input).transpose()));
                assert!(parser.bytes_begun() <= REQUEST_BYTES_MAX && input.len() <= ARGUMENT_BYTES_MAX + 1);
            }
            assert_eq!(taken, [Err(ProtocolError::TooLarge), Ok(vec!["PING".into()])]);
        }
    }
}
