//! What clients of Redis send: requests, which may arrive in pieces, and patterns for keys.

use crate::Target;
use bytes::{Bytes, BytesMut};
use redis::Value;

#[path = "../../../../../crates/redis-front/src/glob.rs"]
mod glob;
#[expect(dead_code, reason = "only the decoder is used here")]
#[path = "../../../../../crates/redis-front/src/request_parser.rs"]
mod request_parser;

use request_parser::RequestParser;

pub(super) const TARGET: Target = Target { name: "redis_requests", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nvalue\r\n*1\r\n$4\r\nPING\r\n",
        "*0\r\n*-1\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n",
        "set a \"b \\\"c\\\" \\x00\\n\" 'it\\'s'\r\nPING\r\n",
        "*2\r\n$3\r\nGET\r\n$1\r\na\r\n",
        "*3\r\n$3\r\nset\r\n$1\r\na\r\n$10\r\nsome value\r\n",
        "user:[^a-z]*\\*?",
    ];
    texts.map(|text| text.as_bytes().to_vec()).into()
}

/// Passes the input to a parser in pieces. Returns the requests, and whether the rest was refused.
fn parse(input: &[u8], piece: usize) -> (Vec<Vec<Bytes>>, bool) {
    let (mut parser, mut buffer, mut requests) = (RequestParser::default(), BytesMut::new(), Vec::new());
    for piece in input.chunks(piece) {
        buffer.extend_from_slice(piece);
        loop {
            match parser.take(&mut buffer) {
                Ok(Some(request)) => requests.push(request),
                Ok(None) => break,
                Err(_) => return (requests, true),
            }
        }
    }
    (requests, false)
}

fn check(input: &[u8]) {
    let (requests, is_refused) = parse(input, input.len().max(1));
    assert_eq!(parse(input, 7).0, requests, "the pieces in which a request arrives must not matter");
    // An established library must understand the first request in the same way.
    if let Some(first) = requests.first().filter(|_| input.starts_with(b"*") && !is_refused)
        && let Ok(Value::Array(theirs)) = redis::parse_redis_value(input)
        && !theirs.is_empty()
    {
        assert_eq!(&theirs, &first.iter().map(|word| Value::BulkString(word.to_vec())).collect::<Vec<_>>());
    }
    if let [length, rest @ ..] = input {
        let (pattern, text) = rest.split_at(rest.len().min(usize::from(*length)));
        let _fits = glob::fits(pattern, text);
        assert!(glob::fits(b"*", text) && text.starts_with(glob::prefix(text)));
    }
}
