//! Reads requests: lists of strings as client libraries send them (RESP), or a line of words as people type it.
//!
//! Everything has a limit, and a client that breaks the protocol is disconnected after an explanation. The fuzz target
//! `redis_requests` feeds this parser with garbage, and compares it with that of an established library.

use bytes::{Buf, Bytes, BytesMut};
use types::limits::{HASH_FIELDS_MAX, VALUE_BYTES_MAX};

/// Most strings in a request: enough for an `HSET` of the largest hash.
const ARGUMENTS_MAX: usize = 2 + 2 * HASH_FIELDS_MAX;
/// Longest string. Commands refuse values that are too long for a key, which is friendlier than a closed connection.
const ARGUMENT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// Longest request.
const REQUEST_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;
/// Longest line of words.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest line with a number.
const NUMBER_BYTES_MAX: usize = 32;
/// Shorter strings are copied. Otherwise they could keep the whole buffer in memory.
const COPIED_BYTES_MAX: usize = 4 << 10;

/// What the client did wrong. It can't be understood after this.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProtocolError(pub(crate) String);

fn error<T>(what: impl Into<String>) -> Result<T, ProtocolError> {
    Err(ProtocolError(what.into()))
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
                Some(count) if count <= ARGUMENTS_MAX as i64 => self.missing = usize::try_from(count).unwrap_or(0),
                _ => return error("invalid multibulk length"),
            }
        }
        while self.missing > 0 {
            let length = match self.length {
                Some(length) => length,
                None => {
                    let Some(length) = take_number(input, b'$')? else { return Ok(None) };
                    let length = length.and_then(|length| usize::try_from(length).ok());
                    let length = length
                        .filter(|length| *length <= ARGUMENT_BYTES_MAX && self.bytes + *length <= REQUEST_BYTES_MAX);
                    let Some(length) = length else { return error("invalid bulk length") };
                    *self.length.insert(length)
                }
            };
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
        Ok(Some(std::mem::take(&mut self.arguments)))
    }

    /// How many bytes a request takes of which only a part has arrived, as far as that is known. 0 between requests.
    pub(crate) fn bytes_begun(&self) -> usize {
        self.bytes + self.length.unwrap_or(0) + size_of_val(self.arguments.as_slice())
    }
}

/// Takes a line with a mark and a number off the input. The inner `None` stands for an invalid number.
fn take_number(input: &mut BytesMut, mark: u8) -> Result<Option<Option<i64>>, ProtocolError> {
    take_line(input, NUMBER_BYTES_MAX, |line| match line.first().copied().unwrap_or(b' ') {
        found if found == mark => Ok(number(&line[1..])),
        found => error(format!("expected '{}', got '{}'", char::from(mark), found.escape_ascii())),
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
            "*20003\r\n".to_owned(),
            "*x\r\n".to_owned(),
            "*1\r\n:5\r\n".to_owned(),
            "*1\r\n$-1\r\n".to_owned(),
            format!("*1\r\n${}\r\n", ARGUMENT_BYTES_MAX + 1),
            "*1\r\n$1\r\nabc\r\n".to_owned(),
            "x".repeat(LINE_BYTES_MAX + 1),
            format!("*{}", "1".repeat(NUMBER_BYTES_MAX + 1)),
        ] {
            assert!(all(wrong.as_bytes()).is_err(), "{:.40}", wrong);
        }
        let large = format!("${ARGUMENT_BYTES_MAX}\r\n{}\r\n", "x".repeat(ARGUMENT_BYTES_MAX));
        assert!(all(format!("*3\r\n{large}{large}$1\r\nx\r\n").as_bytes()).is_err());
        assert_eq!(all(b"*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n").unwrap(), [["PING"]]);
    }
}
