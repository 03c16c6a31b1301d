//! What HTTP requests contain: bodies, queries and cursors.
//!
//! Every body may have a `causal-context`, without meaning: see [`super::answer`].

use bytes::Bytes;
use client::json::{JsonValue, encoded_bytes, from_base64, to_bytes};
use serde::Deserialize;
use serde::de::{Error as _, IgnoredAny};
use serde_json::value::RawValue;
use types::{Fence, FencingToken};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PutBody<'a> {
    /// See [`bytes_of`].
    #[serde(borrow)]
    pub(super) value: Option<&'a RawValue>,
    /// Applies to `value` and `if_value`.
    pub(super) encoding: Option<Encoding>,
    /// How long the value lives. Excludes `lease`.
    pub(super) ttl_ms: Option<u64>,
    /// The value lives as long as this lease.
    pub(super) lease: Option<u64>,
    /// Write only if the key does not exist.
    #[serde(default)]
    pub(super) if_absent: bool,
    /// As [`DeleteBody::if_version`].
    #[serde(default, deserialize_with = "not_null")]
    pub(super) if_version: Option<u64>,
    /// As [`DeleteBody::if_value`].
    #[serde(borrow, default, deserialize_with = "not_null")]
    pub(super) if_value: Option<&'a RawValue>,
    /// As [`DeleteBody::fence`].
    #[serde(default, deserialize_with = "fence")]
    pub(super) fence: Option<Fence>,
    #[serde(default, rename = "causal-context")]
    _causal_context: IgnoredAny,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Encoding {
    Base64,
}

/// The bytes that a value stands for. `{"base64": "…"}` is encoded once, with or without `encoding`.
///
/// # Errors
/// One line if the value is too large, or its base64 is invalid.
pub(super) fn bytes_of(value: &RawValue, encoding: Option<Encoding>) -> Result<Bytes, String> {
    encoded_bytes(value).unwrap_or_else(|| match encoding {
        Some(Encoding::Base64) => from_base64(&to_bytes(value)?),
        None => to_bytes(value),
    })
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteBody {
    /// Only if the key has this version.
    #[serde(default, deserialize_with = "not_null")]
    pub(super) if_version: Option<u64>,
    /// Only if the key has this value, which is written as in [`PutBody::value`].
    #[serde(default, deserialize_with = "stored")]
    pub(super) if_value: Option<Bytes>,
    /// `"LOCK:TOKEN"`: refused if the lock is no longer held with this token. A lock's name may have colons too.
    #[serde(default, deserialize_with = "fence")]
    pub(super) fence: Option<Fence>,
    #[serde(default, rename = "causal-context")]
    _causal_context: IgnoredAny,
}

/// The body of a GET. Most have none.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GetBody {
    #[serde(rename = "causal-context")]
    _causal_context: IgnoredAny,
}

/// Which nodes shall be the members of the cluster.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ViewChangeBody {
    /// HTTP addresses, separated by commas.
    pub(super) view: String,
    /// Replicas of each partition. It stays as it is if this is missing.
    #[serde(rename = "repl-factor")]
    pub(super) replication: Option<u8>,
    #[serde(default, rename = "causal-context")]
    _causal_context: IgnoredAny,
}

/// Which keys to list.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Wanted {
    #[serde(default)]
    pub(super) prefix: String,
    pub(super) limit: Option<usize>,
    #[serde(default)]
    pub(super) cursor: String,
}

/// Which keys to list at one instant. An empty bound is none.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Listed {
    pub(super) prefix: String,
    pub(super) after: String,
    pub(super) before: String,
    pub(super) limit: Option<usize>,
    pub(super) descending: bool,
    pub(super) keys_only: bool,
    /// `first`, or the `next` of the page before.
    pub(super) page: Option<String>,
}

/// # Errors
/// One line that says what is wrong with the body, and what it should look like.
pub(super) fn parse<'a, T: Deserialize<'a>>(body: &'a [u8], example: &str) -> Result<T, String> {
    client::json::object(body).map_err(|why| format!("the body is not understood: {why}; send {example}"))
}

/// A program sends null if it has found no value or version. It does not mean to write without a condition.
fn not_null<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let null =
        || D::Error::custom("a condition is null (use `if_absent` for a key that must not exist, or leave it out)");
    Option::deserialize(deserializer)?.ok_or_else(null).map(Some)
}

fn stored<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Bytes>, D::Error> {
    Ok(not_null(deserializer)?.map(|JsonValue(bytes)| bytes))
}

/// What a fence means is checked later, where all requests are.
fn fence<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Fence>, D::Error> {
    let Some(text) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    let parts = text.rsplit_once(':').and_then(|(name, token)| Some((name, token.parse().ok()?)));
    let (name, token) = parts.ok_or_else(|| D::Error::custom("Fence is not NAME:TOKEN"))?;
    Ok(Some(Fence::new(name.to_owned(), FencingToken(token))))
}

/// The last key in hexadecimal: it fits into every URL.
pub(super) fn cursor_of(key: &[u8]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn key_of(cursor: &str) -> Option<Bytes> {
    let digits = cursor.as_bytes().chunks(2).map(|pair| {
        let pair = std::str::from_utf8(pair).ok().filter(|pair| pair.len() == 2 && !pair.starts_with('+'))?;
        u8::from_str_radix(pair, 16).ok()
    });
    digits.collect::<Option<Vec<u8>>>().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::limits::VALUE_BYTES_MAX;

    /// Guards against a fence that is ignored because it was not understood.
    #[test]
    fn a_fence_is_understood_or_refused() {
        let fence = |body: &str| parse::<DeleteBody>(body.as_bytes(), "").map(|body| body.fence);
        assert_eq!(fence("{}"), Ok(None));
        assert_eq!(fence(r#"{"causal-context": {"a": [1]}}"#), Ok(None));
        assert_eq!(fence(r#"{"fence": null}"#), Ok(None));
        assert_eq!(fence(r#"{"fence": "jobs:eu:7"}"#), Ok(Some(Fence::new("jobs:eu", FencingToken(7)))));
        for wrong in [
            "fence=jobs:7",
            "[]",
            "7",
            r#"{"fence": "jobs"}"#,
            r#"{"fence": "jobs:"}"#,
            r#"{"fence": 7}"#,
            r#"{"fence": "jobs:-1"}"#,
            r#"{"fence": {}}"#,
            r#"{"fences": "jobs:7"}"#,
            r#"{"fence": "jobs:7"} {}"#,
            r#"{"fence": "jobs:7", "fence": null}"#,
        ] {
            assert!(fence(wrong).is_err(), "{wrong}");
        }
    }

    /// Guards against values that are stored differently than before, and against long lists, which take much memory.
    #[test]
    fn values_are_text_or_json() {
        let stored = |body: &str| parse::<PutBody<'_>>(body.as_bytes(), "").map(|body| body.value.map(to_bytes));
        for (value, expected) in
            [(r#""a\n\u00fc""#, "a\nü"), ("7", "7"), (r#"{ "b": [1, 2.50], "a": null }"#, r#"{"a":null,"b":[1,2.50]}"#)]
        {
            assert_eq!(stored(&format!(r#"{{"value": {value}}}"#)), Ok(Some(Ok(expected.into()))));
        }
        assert_eq!(stored("{}"), Ok(None));
        assert_eq!(stored(r#"{"value": null}"#), Ok(None));
        let list = format!(r#"{{"value": [0{}]}}"#, ",0".repeat(VALUE_BYTES_MAX / 2));
        assert!(matches!(stored(&list), Ok(Some(Err(_)))));
    }

    /// Guards against keys after which a list can't be continued.
    #[test]
    fn every_key_has_a_cursor() {
        for key in [&b""[..], b"a", b"\x00\xff&=+", "ü".as_bytes()] {
            assert_eq!(key_of(&cursor_of(key)).unwrap(), key);
        }
        assert!(["1", "xy", "+1", "ü", "0ü"].into_iter().all(|wrong| key_of(wrong).is_none()));
    }
}
