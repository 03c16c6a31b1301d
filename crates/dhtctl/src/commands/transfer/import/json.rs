//! The formats in JSON: ours, etcd's and Consul's. Only one entry is in memory at a time.

use super::sink::{Found, NOT_UTF8, Sink};
use client::json::{encoded_bytes, from_base64, to_bytes};
use daemon::input::TextLines;
use restore::key_lines::{KeyLine, LINE_BYTES_MAX};
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read};
use std::time::Duration;

pub(super) fn read_lines(text: impl BufRead, sink: &Sink) -> Result<(), String> {
    sink.send(Found::Format("JSON lines"));
    let mut lines = TextLines::new(text, LINE_BYTES_MAX);
    for number in 1.. {
        let Some(line) = lines.next_bytes().map_err(|error| format!("line {number}: {error}"))? else { break };
        if line.trim_ascii().is_empty() {
            continue;
        }
        sink.key("line", number, parse_entry(&line, sink)).map_err(|why| {
            if serde_json::from_slice::<IgnoredAny>(&line).is_err_and(|error| error.is_eof()) {
                format!("line {number} is cut off; get a complete copy of the file")
            } else if std::str::from_utf8(&line).is_err() {
                format!("line {number}: {NOT_UTF8}")
            } else {
                why
            }
        })?;
    }
    Ok(())
}

/// JSON lines that were indented, as by `jq`, or one object whose fields are the keys.
pub(super) fn read_objects(text: impl Read, sink: &Sink) -> Result<(), String> {
    let entries = Entries::new(sink);
    let objects = serde_json::Deserializer::from_reader(entries.limit(text)).into_iter::<Box<RawValue>>();
    let mut objects = objects.map(|object| object.map_err(|error| explain(&error)));
    let Some(first) = objects.next().transpose()? else { return Ok(()) };
    let is_of_entry = |name: &str| ["key", "value"].contains(&name.to_lowercase().as_str());
    match serde_json::from_str(first.get()) {
        Ok(Fields(fields)) if !fields.iter().any(|(name, _)| is_of_entry(name)) => match objects.next().transpose()? {
            Some(_) => {
                Err("there are several objects without the fields key and value; rename their fields".to_owned())
            }
            None => read_fields(fields, sink),
        },
        _ => entries.take(&first).and_then(|()| objects.try_for_each(|entry| entries.take(&entry?))),
    }
}

fn read_fields(fields: Vec<(String, &RawValue)>, sink: &Sink) -> Result<(), String> {
    sink.send(Found::Format("a JSON object"));
    (1..).zip(fields).try_for_each(|(number, (name, json))| {
        let value = encoded_bytes(json).map(|bytes| bytes.map(Some)).unwrap_or_else(|| match json.get() {
            "null" => Ok(None),
            // It may be one value, or hold more keys.
            nested if nested.starts_with(['{', '[']) => Err(format!(
                "the field `{name:.40}` has a list or an object; to store that as JSON text, write {{\"key\":…,\"value\":…}}"
            )),
            _ => to_bytes(json).map(Some),
        });
        sink.key("entry", number, value.and_then(|value| KeyLine::new(name.into(), value, None, 0)))
    })
}

/// A line of an export, or an entry that a person or another program has written. That may have a `ttl`, and fields of its own.
fn parse_entry(text: &[u8], sink: &Sink) -> Result<KeyLine, String> {
    let why = match KeyLine::parse(text) {
        Ok(line) => return Ok(line),
        Err(why) => why,
    };
    let Ok(Fields(fields)) = serde_json::from_slice(text) else { return Err(why) };
    let (mut exported, mut ignored, mut ttl_ms) = (Vec::new(), Vec::new(), None);
    for (name, json) in &fields {
        match name.as_str() {
            "key" | "value" | "ttl_ms" | "lease" | "version" => exported.push(format!("\"{name}\":{json}")),
            _ if name.eq_ignore_ascii_case("ttl") => ttl_ms = ttl_to_ms(json)?,
            _ => ignored.push(name.as_str()),
        }
    }
    if exported.len() == fields.len() {
        return Err(why);
    }
    let line = KeyLine::parse(format!("{{{}}}", exported.join(",")).as_bytes())?;
    if !ignored.is_empty() {
        sink.ignores_fields(&ignored);
    }
    match (ttl_ms, line.lifetime) {
        (None, _) => Ok(line),
        (Some(_), None) => KeyLine::new(line.key, line.value, ttl_ms, 0),
        (Some(_), Some(_)) => Err("give only one of ttl, ttl_ms and lease".to_owned()),
    }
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
struct Fields<'a>(Vec<(String, &'a RawValue)>);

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

/// Arrays of entries, and answers of etcd.
pub(super) fn read_documents(text: impl Read, sink: &Sink) -> Result<(), String> {
    sink.send(Found::Format("JSON"));
    let entries = Entries::new(sink);
    let mut documents = serde_json::Deserializer::from_reader(entries.limit(text));
    loop {
        entries
            .deserialize(&mut documents)
            .map_err(|error| entries.failure.take().unwrap_or_else(|| explain(&error)))?;
        match documents.end() {
            Err(error) if error.is_syntax() => {} // another document follows
            end => return end.map_err(|error| explain(&error)),
        }
    }
}

fn explain(error: &serde_json::Error) -> String {
    match error.to_string() {
        _ if error.is_eof() => format!("the JSON is cut off in line {}; get a complete copy of the file", error.line()),
        why if why.starts_with("invalid unicode code point") => format!("line {}: {NOT_UTF8}", error.line()),
        why => format!("the JSON is not understood: {why:.300}"),
    }
}

/// An entry of etcd or Consul. Both encode values, and leave out empty ones.
#[derive(Deserialize)]
struct ForeignEntry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Value")]
    value: Option<String>,
    /// All entries of Consul have this.
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    lease: Option<serde_json::Value>,
}

struct Entries<'a> {
    sink: &'a Sink,
    count: Cell<u64>,
    /// What was read since the last entry.
    bytes: Cell<usize>,
    is_etcd: Cell<bool>,
    /// The error of an entry, without the place that serde adds.
    failure: Cell<Option<String>>,
}

impl Entries<'_> {
    fn new(sink: &Sink) -> Entries<'_> {
        Entries { sink, count: Cell::new(0), bytes: Cell::new(0), is_etcd: Cell::new(false), failure: Cell::new(None) }
    }

    fn limit(&self, source: impl Read) -> impl Read {
        BufReader::new(Limited { source, bytes: &self.bytes })
    }

    fn take(&self, entry: &RawValue) -> Result<(), String> {
        self.bytes.set(0);
        self.count.set(self.count.get() + 1);
        let (format, line) = match serde_json::from_str::<ForeignEntry>(entry.get()) {
            foreign if self.is_etcd.get() => {
                ("etcd", foreign.map_err(|error| explain(&error)).and_then(|entry| self.of_etcd(entry)))
            }
            Ok(entry) if entry.flags.is_some() => ("Consul", self.of_consul(entry)),
            _ => ("JSON", parse_entry(entry.get().as_bytes(), self.sink)),
        };
        if self.count.get() == 1 {
            self.sink.send(Found::Format(format));
        }
        self.sink.key("entry", self.count.get(), line)
    }

    fn of_etcd(&self, entry: ForeignEntry) -> Result<KeyLine, String> {
        if entry.value.is_none() {
            self.sink.remark("some values are empty; if you used etcdctl with --keys-only, import again without it");
        }
        let value = from_base64(entry.value.unwrap_or_default().as_bytes())?;
        let has_lease = entry.lease.is_some_and(|lease| lease != 0 && lease != "0");
        KeyLine::new(from_base64(entry.key.as_bytes())?, Some(value), None, has_lease.into())
    }

    fn of_consul(&self, entry: ForeignEntry) -> Result<KeyLine, String> {
        if entry.flags != Some(0) {
            self.sink.remark("some keys have flags of Consul, which are not imported");
        }
        KeyLine::new(entry.key.into(), Some(from_base64(entry.value.unwrap_or_default().as_bytes())?), None, 0)
    }
}

impl<'de> DeserializeSeed<'de> for &Entries<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &Entries<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("an array of keys")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(entry) = entries.next_element::<Box<RawValue>>()? {
            self.take(&entry).inspect_err(|why| self.failure.set(Some(why.clone()))).map_err(A::Error::custom)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut answer: A) -> Result<(), A::Error> {
        self.is_etcd.set(true);
        while let Some(field) = answer.next_key::<String>()? {
            match field.as_str() {
                "kvs" => answer.next_value_seed(self)?,
                "more" => {
                    if answer.next_value()? {
                        self.sink.remark("etcd has more keys than these; use etcdctl without --limit");
                    }
                }
                "header" | "count" => answer.next_value().map(|IgnoredAny| ())?,
                other => return Err(A::Error::unknown_field(other, &["header", "kvs", "more", "count"])),
            }
        }
        self.is_etcd.set(false);
        Ok(())
    }
}

struct Limited<'a, R> {
    source: R,
    bytes: &'a Cell<usize>,
}

impl<R: Read> Read for Limited<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes.get() > LINE_BYTES_MAX {
            return Err(io::Error::other(format!("an entry is longer than the limit of {} MiB", LINE_BYTES_MAX >> 20)));
        }
        self.source.read(buffer).inspect(|count| self.bytes.set(self.bytes.get() + count))
    }
}
