//! Requests and results as JSON, in the words that `dhtctl` and the storage nodes' HTTP interface share.
//!
//! Keys and values are strings. Bytes that are not UTF-8 are written as `{"base64": "…"}`.

mod transactions;
mod values;

pub use transactions::{fence, results, transaction, transaction_request};
pub use values::{JsonKey, JsonValue, encoded_bytes, from_base64, to_bytes};

use crate::keys::ttls::Ttl;
use crate::keys::watch::WatchEvent;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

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
