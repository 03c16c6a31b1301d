//! Requests and results as JSON, in the words that `dhtctl` and the storage nodes' HTTP interface share.
//!
//! Keys and values are strings. Bytes that are not UTF-8 are written as `{"base64": "…"}`.

mod transactions;
mod values;

pub use transactions::{TransactionRequest, fence, results, transaction, transaction_request, transaction_with_lists};
pub use values::{JsonKey, JsonValue, encoded_bytes, from_base64, to_bytes};

use crate::keys::ttls::Ttl;
use crate::keys::watch::WatchEvent;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Value, json};

/// Reads a JSON object.
///
/// # Errors
/// One line that names the field.
pub fn object<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T, String> {
    // serde_json would take a list for the fields in their order.
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err("it is not a JSON object".to_owned());
    }
    serde_json::from_slice(text).map_err(|error| {
        // Following the path is slower, so only a wrong text is read in this way.
        let again = serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(text));
        match again.err().filter(|found| found.inner().is_data() && found.path().iter().next().is_some()) {
            Some(found) => format!("`{}`: {error}", found.path().to_string().escape_debug()),
            None => error.to_string(),
        }
    })
}

/// A key or a value.
pub fn from_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!({ "base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// `ttl_ms` and `lease`. Both are null for a key that lives forever.
pub fn ttl(ttl: Ttl) -> Value {
    match ttl {
        Ttl::Forever => json!({ "ttl_ms": null, "lease": null }),
        Ttl::Left(left) => json!({ "ttl_ms": left.as_millis() as u64, "lease": null }),
        Ttl::Lease(lease) => json!({ "ttl_ms": null, "lease": lease.0 }),
    }
}

/// What a watch reports. `event` is one of `watching`, `present`, `set`, `deleted` and `restarted`. A change has `more` unless it
/// ends its transaction.
pub fn watch_event(event: &WatchEvent) -> Value {
    let (name, key, value, version) = match event {
        WatchEvent::Watching => return json!({ "event": "watching" }),
        WatchEvent::Restarted { partition } => return json!({ "event": "restarted", "partition": partition.0 }),
        WatchEvent::Present { key, value, version, .. } => ("present", key, Some(value), version),
        WatchEvent::Changed { key, value: Some(value), version, .. } => ("set", key, Some(value), version),
        WatchEvent::Changed { key, value: None, version, .. } => ("deleted", key, None, version),
    };
    let mut object = json!({ "event": name, "key": from_bytes(key), "version": version.0 });
    if let Some(value) = value {
        object["value"] = from_bytes(value);
    }
    if let WatchEvent::Changed { more: true, .. } = event {
        object["more"] = true.into();
    }
    object
}
