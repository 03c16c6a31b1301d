//! The one way to read keys and values from JSON.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use wire::requests::check_value;

const DEPTH_MAX: usize = 128;

/// A value: `{"base64": "…"}` for those bytes, or what [`to_bytes`] takes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JsonValue(pub Bytes);

/// A key: a string, a number, or `{"base64": "…"}`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JsonKey(pub Bytes);

impl<'de> Deserialize<'de> for JsonValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?;
        encoded_bytes(json).unwrap_or_else(|| to_bytes(json)).map(JsonValue).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for JsonKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = <&RawValue>::deserialize(deserializer)?;
        let key = match json.get().starts_with(|first: char| matches!(first, '"' | '-' | '0'..='9')) {
            true => to_bytes(json),
            false => encoded_bytes(json).unwrap_or_else(|| Err(r#"a key is a string or {"base64": "…"}"#.to_owned())),
        };
        key.map(JsonKey).map_err(D::Error::custom)
    }
}

/// The bytes of `{"base64": "…"}`; `None` for any other JSON.
pub fn encoded_bytes(json: &RawValue) -> Option<Result<Bytes, String>> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Encoded {
        base64: String,
    }
    let object = Some(json.get()).filter(|text| text.starts_with('{'))?;
    serde_json::from_str(object).ok().map(|Encoded { base64 }| from_base64(base64.as_bytes()))
}

/// Decodes base64 with the standard alphabet and padding.
///
/// # Errors
/// One line that says where it is invalid.
pub fn from_base64(text: &[u8]) -> Result<Bytes, String> {
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|error| format!("not base64: {error}"))
}

/// The bytes to store: a string as it is, and everything else as JSON text with sorted fields and without spaces. Numbers keep
/// their digits.
///
/// # Errors
/// One line if the value is too long or too deep.
pub fn to_bytes(json: &RawValue) -> Result<Bytes, String> {
    if json.get().starts_with('"') {
        return serde_json::from_str::<String>(json.get()).map(Bytes::from).map_err(|error| error.to_string());
    }
    // A list of small numbers takes many times its length while it is unpacked.
    check_value(json.get().as_bytes()).map_err(|error| error.to_string())?;
    let compact = compact(json, DEPTH_MAX).map_err(|error| error.to_string())?;
    Ok(Bytes::copy_from_slice(compact.get().as_bytes()))
}

/// `serde_json::Value` would round numbers.
fn compact(json: &RawValue, depth_left: usize) -> serde_json::Result<Box<RawValue>> {
    use serde_json::from_str;
    use serde_json::value::to_raw_value;
    let too_deep = || serde_json::Error::custom(format!("the value has more than {DEPTH_MAX} levels"));
    let below = |json| compact(json, depth_left.checked_sub(1).ok_or_else(too_deep)?);
    match json.get().as_bytes().first() {
        Some(b'"') => to_raw_value(&from_str::<String>(json.get())?),
        Some(b'[') => {
            let items = from_str::<Vec<&RawValue>>(json.get())?.into_iter().map(below);
            to_raw_value(&items.collect::<Result<Vec<_>, _>>()?)
        }
        Some(b'{') => {
            let fields = from_str::<BTreeMap<String, &RawValue>>(json.get())?.into_iter();
            let fields = fields.map(|(name, value)| Ok((name, below(value)?)));
            to_raw_value(&fields.collect::<serde_json::Result<BTreeMap<_, _>>>()?)
        }
        _ => Ok(json.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value(json: &str) -> Option<Bytes> {
        serde_json::from_str(json).ok().map(|JsonValue(bytes)| bytes)
    }

    #[test]
    fn json_is_stored_in_one_form_up_to_a_depth() {
        assert_eq!(value(r#"{ "b": [1, 2.50], "a": "\u00fc" }"#).unwrap(), r#"{"a":"ü","b":[1,2.50]}"#);
        let nested = |depth| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
        assert_eq!(value(&nested(DEPTH_MAX)).unwrap(), nested(DEPTH_MAX));
        assert_eq!(value(&nested(10_000)), None);
    }

    proptest! {
        #[test]
        fn printed_bytes_read_back(bytes: Vec<u8>, text: String) {
            for bytes in [bytes, text.into_bytes()] {
                prop_assert_eq!(value(&crate::json::from_bytes(&bytes).to_string()), Some(bytes.into()));
            }
        }

        #[test]
        fn numbers_keep_their_digits(number in r"-?[1-9][0-9]{0,30}(\.[0-9]{1,20})?([eE]-?[0-9]{1,3})?") {
            prop_assert_eq!(value(&format!("[ {number} ]")), Some(format!("[{number}]").into()));
        }
    }
}
