//! Reads one entry in JSON: ours, etcd's or Consul's.
//!
//! etcd and Consul encode with base64, and a filter such as `jq` can put their entries into any container. So an entry's own fields
//! tell its format. The look of a value never does: `5432` is valid base64, too. If the fields leave a doubt, the entry is refused.

use super::choices::Origin;
use super::sink::Sink;
use client::json::from_base64;
use restore::key_lines::KeyLine;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::time::Duration;

/// Another store whose entries are recognised.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    /// Encodes keys and values, and leaves out empty values.
    Etcd,
    /// Encodes values.
    Consul,
}

impl Store {
    pub(super) fn name(self) -> &'static str {
        match self {
            Store::Etcd => "etcd",
            Store::Consul => "Consul",
        }
    }

    /// A number in one of these fields marks an entry of this store.
    fn marks(self) -> &'static [&'static str] {
        match self {
            Store::Etcd => &["create_revision", "mod_revision", "createRevision", "modRevision"],
            Store::Consul => &["flags", "Flags", "CreateIndex", "ModifyIndex", "LockIndex"],
        }
    }

    fn is_mark(self, name: &str, json: &RawValue) -> bool {
        self.marks().contains(&name) && number(json).is_some()
    }

    fn mark_in<'a>(self, Fields(fields): &'a Fields<'_>) -> Option<&'a str> {
        fields.iter().find(|(name, json)| self.is_mark(name, json)).map(|(name, _)| name.as_str())
    }

    /// The store that has written the entry, going by its fields.
    ///
    /// # Errors
    /// If they don't tell.
    fn of(fields: &Fields<'_>) -> Result<Option<Store>, String> {
        if Store::Etcd.mark_in(fields).is_some() {
            return Ok(Some(Store::Etcd));
        }
        // Consul's values are never numbers, lists or objects.
        let Some(value) = fields.value().filter(|json| json.get().starts_with('"') || json.get() == "null") else {
            return Ok(None);
        };
        // Other programs have flags, too.
        let is_index =
            |(name, json): &(String, &RawValue)| name.ends_with("Index") && Store::Consul.is_mark(name, json);
        if fields.0.iter().any(is_index) {
            return Ok(Some(Store::Consul));
        }
        if let Some(mark) = Store::Consul.mark_in(fields) {
            return Err(Store::Consul.doubt(mark));
        }
        // A filter makes `null` of a field that it has misspelled.
        for store in [Store::Etcd, Store::Consul] {
            let spoiled = fields.0.iter().find(|(name, json)| store.marks().contains(&&**name) && json.get() == "null");
            if let Some((mark, _)) = spoiled.filter(|_| encoded("value", value, store, fields).is_ok()) {
                return Err(store.doubt(mark));
            }
        }
        Ok(None)
    }

    /// The error for an entry of which only this field suggests the store.
    pub(super) fn doubt(self, mark: &str) -> String {
        format!(
            "only `{mark}` suggests that it is from {}; give --entries {} to decode base64, or --entries plain to store the values as they are",
            self.name(),
            self.name().to_lowercase()
        )
    }
}

/// Whether the entry has just the fields that `consul kv export` writes, in their order.
pub(super) fn is_as_consul_exports(text: &[u8]) -> bool {
    let Ok(Fields(fields)) = serde_json::from_slice(text) else { return false };
    // Consul Enterprise adds these two.
    let names = fields.iter().map(|(name, _)| name.as_str()).filter(|name| !["namespace", "partition"].contains(name));
    names.eq(["key", "flags", "value"]) && number(fields[1].1).is_some() && fields[2].1.get().starts_with('"')
}

/// Returns the store that has written the entry, and its key. `known` is the store if the container tells it.
pub(super) fn parse(text: &[u8], known: Option<Store>, sink: &Sink) -> (Option<Store>, Result<KeyLine, String>) {
    let known = known.or(match sink.choices.entries {
        Some(Origin::Etcd) => Some(Store::Etcd),
        Some(Origin::Consul) => Some(Store::Consul),
        Some(Origin::Plain) | None => None,
    });
    let exported = KeyLine::parse(text);
    if exported.is_ok() && known.is_none() {
        return (None, exported);
    }
    let fields = match serde_json::from_slice::<Fields<'_>>(text) {
        Ok(fields) => fields,
        // The other error may blame a field that is allowed here.
        Err(error) if text.trim_ascii_start().starts_with(b"{") => {
            return (known, Err(error.to_string().replace(" at line 1 column ", " at column ")));
        }
        Err(_) => return (known, exported),
    };
    let is_told = known.is_some() || sink.choices.entries.is_some();
    match if is_told { Ok(known) } else { Store::of(&fields) } {
        Err(doubt) => (None, Err(doubt)),
        // The error names a column of the original text.
        Ok(None) if fields.0.iter().all(|(name, _)| is_ours(name)) => (None, exported),
        Ok(store) => (store, translate(&fields, store, sink)),
    }
}

fn is_ours(field: &str) -> bool {
    ["key", "value", "ttl_ms", "lease", "version"].contains(&field)
}

/// Rewrites the entry as a line of an export, and parses that. Any entry may have a `ttl`, and fields of its own.
fn translate(fields: &Fields<'_>, store: Option<Store>, sink: &Sink) -> Result<KeyLine, String> {
    let (mut exported, mut ignored, mut ttl_ms) = (Vec::new(), Vec::new(), None);
    for (name, json) in &fields.0 {
        match (store, name.as_str()) {
            (Some(Store::Etcd), "key" | "Key") => exported.push(encoded("key", json, Store::Etcd, fields)?),
            (Some(Store::Consul), "key" | "Key") => exported.push(format!("\"key\":{json}")),
            (Some(store), "value" | "Value") => exported.push(encoded("value", json, store, fields)?),
            // Only its presence counts: `jq` may have rounded the ID.
            (Some(Store::Etcd), "lease") if json.get() != "null" && number(json) != Some(0.0) => {
                exported.push("\"lease\":1".to_owned());
            }
            (Some(Store::Consul), "flags" | "Flags") if number(json) != Some(0.0) => {
                sink.remark("some keys have flags of Consul, which are not imported");
            }
            (Some(Store::Etcd), "lease" | "version") | (Some(Store::Consul), "Session") => {}
            (Some(store), name) if store.marks().contains(&name) => {}
            (_, name) if is_ours(name) => exported.push(format!("\"{name}\":{json}")),
            (_, name) if name.eq_ignore_ascii_case("ttl") => ttl_ms = ttl_to_ms(json)?,
            (_, name) => ignored.push(name),
        }
    }
    let mut line = KeyLine::parse(format!("{{{}}}", exported.join(",")).as_bytes())?;
    if store == Some(Store::Etcd) {
        sink.note_value(line.value.get_or_insert_default());
    }
    if !ignored.is_empty() {
        sink.ignores_fields(&ignored);
    }
    match (ttl_ms, line.lifetime) {
        (None, _) => Ok(line),
        // The sink leaves it out.
        (Some(_), Some(_)) if store == Some(Store::Etcd) && line.lease().is_some() => Ok(line),
        (Some(_), None) => KeyLine::new(line.key, line.value, ttl_ms, 0),
        (Some(_), Some(_)) => Err("give only one of ttl, ttl_ms and lease".to_owned()),
    }
}

/// A field that `store` has encoded, as an export writes it.
fn encoded(name: &str, json: &RawValue, store: Store, fields: &Fields<'_>) -> Result<String, String> {
    let text = serde_json::from_str::<Option<String>>(json.get()).ok().map(Option::unwrap_or_default);
    match (text.filter(|text| from_base64(text.as_bytes()).is_ok()), store.mark_in(fields)) {
        (Some(text), _) => Ok(format!(r#""{name}":{{"base64":"{text}"}}"#)),
        (None, Some(mark)) => Err(format!(
            "it has `{mark}` like an entry of {}, but its {name} is not base64; if the entries are decoded already, give \
             --entries plain",
            store.name()
        )),
        (None, None) => Err(format!("its {name} is not base64; import the entries of {} as they were", store.name())),
    }
}

/// Also in quotes, as etcd's HTTP gateway writes it.
fn number(json: &RawValue) -> Option<f64> {
    json.get().trim_matches('"').parse().ok().filter(|number: &f64| number.is_finite())
}

/// Seconds, or a text such as `30m`. Redis writes -1 for a key without a TTL.
fn ttl_to_ms(json: &RawValue) -> Result<Option<u64>, String> {
    let text = serde_json::from_str::<String>(json.get()).unwrap_or_else(|_| json.get().to_owned());
    let ttl = match (text.as_str(), text.parse::<f64>()) {
        ("null" | "" | "-1", _) => return Ok(None),
        (_, Ok(seconds)) => Duration::try_from_secs_f64(seconds).ok(),
        (_, Err(_)) => daemon::settings::duration(&text).ok(),
    };
    let ttl_ms = ttl.and_then(|ttl| ((ttl.as_micros() + 500) / 1000).try_into().ok());
    ttl_ms
        .map(Some)
        .ok_or_else(|| format!("the ttl `{text:.40}` is not understood; write seconds, or a time such as 30m"))
}

/// The fields of an object in their order, also those that come twice.
pub(super) struct Fields<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl Fields<'_> {
    fn value(&self) -> Option<&RawValue> {
        self.0.iter().find(|(name, _)| name == "value" || name == "Value").map(|(_, json)| *json)
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Fields(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self, A::Error> {
        std::iter::from_fn(|| object.next_entry().transpose()).collect::<Result<_, _>>().map(Fields)
    }
}
