//! Keys as lines of JSON: the format of exports and backups.
//!
//! ```json
//! {"key":"greeting","value":"hello"}
//! {"key":"session","value":"ann","ttl_ms":60000}
//! {"key":{"base64":"/wA="},"value":{"base64":"gA=="}}
//! ```
//!
//! Bytes that are not UTF-8 are written in base64. A value that expires has its remaining time to live, `ttl_ms`, or the
//! `lease` that it depends on. Lines of a backup also have the `version` of the key in its old cluster, and no `value` if
//! the key was deleted.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use client::json::{JsonKey, JsonValue};
use daemon::plain_text::escape_json;
use serde::{Deserialize, Serialize};
use types::{LeaseId, Lifetime, Seq};
use wire::lifetimes::{lifetime_from_wire, lifetime_to_wire};
use wire::requests::{check_key, check_value};

/// The longest line that is read: a key and a value of the greatest length, with each byte escaped.
pub const LINE_BYTES_MAX: usize = 8 << 20;

/// A key as it was when the line was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyLine {
    pub key: Bytes,
    /// `None` if the key was deleted.
    pub value: Option<Bytes>,
    pub lifetime: Option<Lifetime>,
    /// Only in backups.
    pub version: Option<Seq>,
}

#[derive(Serialize)]
struct Written<'a> {
    key: Text<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Text<'a>>,
    #[serde(skip_serializing_if = "is_zero")]
    ttl_ms: u64,
    #[serde(skip_serializing_if = "is_zero")]
    lease: u64,
    #[serde(skip_serializing_if = "is_zero")]
    version: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    key: JsonKey,
    value: Option<JsonValue>,
    ttl_ms: Option<serde_json::Number>,
    lease: Option<u64>,
    version: Option<u64>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Text<'a> {
    Utf8(&'a str),
    Binary { base64: String },
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "for serde")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Parses a `ttl_ms`. It accepts `60000.0`, which data frame libraries write if some cells of the column are empty. It refuses `60.000`,
/// because that dot may be a thousands separator.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    let digits = text.strip_suffix(".0").or_else(|| text.strip_suffix(".00")).unwrap_or(text);
    digits.parse().map_err(|_| format!("write the ttl_ms `{text:.40}` with digits only"))
}

impl<'a> Text<'a> {
    fn new(bytes: &'a [u8]) -> Text<'a> {
        match std::str::from_utf8(bytes) {
            Ok(text) => Text::Utf8(text),
            Err(_) => Text::Binary { base64: BASE64_STANDARD.encode(bytes) },
        }
    }
}

impl KeyLine {
    /// # Errors
    /// A message of one line, if the store can't take the key, the value or the lifetime.
    pub fn new(key: Bytes, value: Option<Bytes>, ttl_ms: Option<u64>, lease: u64) -> Result<KeyLine, String> {
        check_key(&key).map_err(|error| error.to_string())?;
        check_value(value.as_deref().unwrap_or_default()).map_err(|error| error.to_string())?;
        match (ttl_ms, lease) {
            (Some(0), _) => Err("the TTL must be at least one millisecond; leave it out to keep the key".to_owned()),
            (Some(_), 1..) => Err("a value can have ttl_ms or a lease, not both".to_owned()),
            _ => Ok(KeyLine { key, value, lifetime: lifetime_from_wire(ttl_ms.unwrap_or(0), lease), version: None }),
        }
    }

    /// The line, with its line break.
    pub fn to_line(&self) -> String {
        let (ttl_ms, lease) = lifetime_to_wire(self.lifetime);
        let version = self.version.map_or(0, |version| version.0);
        let value = self.value.as_deref().map(Text::new);
        let fields = Written { key: Text::new(&self.key), value, ttl_ms, lease, version };
        let line = serde_json::to_string(&fields).expect("text and numbers always have a form in JSON");
        format!("{}\n", escape_json(&line))
    }

    /// Parses a line, with or without its line break.
    ///
    /// # Errors
    /// One line that says what is wrong.
    pub fn parse(line: &[u8]) -> Result<KeyLine, String> {
        // serde_json would also accept an array, as the fields in their order.
        if !line.trim_ascii_start().starts_with(b"{") {
            return Err("it is not a JSON object like {\"key\":\"k\",\"value\":\"v\"}".to_owned());
        }
        let Fields { key, value, ttl_ms, lease, version } = serde_json::from_slice(line).map_err(|error| {
            // The caller knows the number of the line.
            let why = error.to_string().replace(" at line 1 column ", " at column ");
            let advice =
                if why.starts_with("unknown field") { "; if a newer dhtctl has written it, use that one" } else { "" };
            format!("{why:.300}{advice}")
        })?;
        let ttl_ms = match ttl_ms {
            Some(number) => Some(milliseconds(&number.to_string())?),
            None => None,
        };
        let line = KeyLine::new(key.0, value.map(|value| value.0), ttl_ms, lease.unwrap_or(0))?;
        Ok(KeyLine { version: version.filter(|version| *version != 0).map(Seq), ..line })
    }

    /// Leases end with their cluster, so a value that depends on one can't be stored elsewhere.
    pub fn lease(&self) -> Option<LeaseId> {
        match self.lifetime {
            Some(Lifetime::Lease(lease)) => Some(lease),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against keys and values that change on their way through a file.
    #[test]
    fn a_line_is_read_as_it_was_written() {
        let line = |key: &'static [u8], value: Option<&'static [u8]>, lifetime, version| KeyLine {
            key: Bytes::from_static(key),
            value: value.map(Bytes::from_static),
            lifetime,
            version,
        };
        for (written, text) in [
            (line(b"a", Some(b"1"), None, None), r#"{"key":"a","value":"1"}"#),
            (line(b"\"\n\x7f\\", Some(b""), None, None), r#"{"key":"\"\n\u007f\\","value":""}"#),
            (
                line(&[0xff, 0], Some(&[0x80]), Some(Lifetime::Milliseconds(5)), None),
                r#"{"key":{"base64":"/wA="},"value":{"base64":"gA=="},"ttl_ms":5}"#,
            ),
            (line(b"a", None, None, Some(Seq(7))), r#"{"key":"a","version":7}"#),
            (line(b"a", Some(b"1"), Some(Lifetime::Lease(LeaseId(3))), None), r#"{"key":"a","value":"1","lease":3}"#),
        ] {
            assert_eq!(written.to_line(), format!("{text}\n"));
            assert_eq!(KeyLine::parse(written.to_line().as_bytes()), Ok(written));
        }
    }

    /// Guards against a mistake in a file that is stored in the cluster instead of reported.
    #[test]
    fn malformed_lines_are_refused() {
        for text in [
            "",
            "a",
            r#"["a", "1"]"#,
            r#"{"key":"","value":"1"}"#,
            r#"{"key":"a","valeu":"1"}"#,
            r#"{"key":"a","value":"1","ttl_ms":0}"#,
            r#"{"key":"a","value":{"base64":"?"}}"#,
            r#"{"key":"a","value":"1","ttl_ms":1,"lease":1}"#,
            r#"{"key":"a","value":"1"} x"#,
        ] {
            assert!(KeyLine::parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
