//! Finds the [entries](entry) in lines, arrays and answers of etcd. Only one entry is in memory at a time.

use super::entry::{self, Fields, Store};
use super::sink::{Found, Sink};
use client::json::{encoded_bytes, to_bytes};
use daemon::input::TextLines;
use restore::key_lines::{KeyLine, LINE_BYTES_MAX};
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read};

pub(super) fn read_lines(text: impl BufRead, sink: &Sink) -> Result<(), String> {
    sink.send(Found::Format("JSON lines"));
    let mut is_first = true;
    for (number, line) in (1..).zip(TextLines::new(text, LINE_BYTES_MAX)) {
        let line = line.map_err(|error| format!("line {number}: {error}"))?;
        if line.trim_ascii().is_empty() {
            continue;
        }
        let (store, parsed) = entry::parse(line.as_bytes(), None, sink);
        if let Some(store) = store.filter(|_| is_first) {
            sink.send(Found::Format(store.name()));
        }
        is_first = false;
        sink.key("line", number, parsed).map_err(|why| {
            if serde_json::from_str::<IgnoredAny>(&line).is_err_and(|error| error.is_eof()) {
                format!("line {number} is cut off; get a complete copy of the file")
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
            end => return end.map(|()| entries.check_page(None)).map_err(|error| explain(&error)),
        }
    }
}

fn explain(error: &serde_json::Error) -> String {
    if error.is_eof() {
        format!("the JSON is cut off in line {}; get a complete copy of the file", error.line())
    } else {
        format!("the JSON is not understood: {:.300}", error.to_string())
    }
}

struct Entries<'a> {
    sink: &'a Sink,
    count: Cell<u64>,
    /// What was read since the last entry.
    bytes: Cell<usize>,
    /// The store whose answer or export is being read.
    store: Cell<Option<Store>>,
    /// How many keys must follow, if etcd's last answer was a page with `more`.
    keys_to_come: Cell<Option<u64>>,
    /// The error of an entry, without the place that serde adds.
    failure: Cell<Option<String>>,
}

impl Entries<'_> {
    fn new(sink: &Sink) -> Entries<'_> {
        let (count, bytes, store, keys_to_come, failure) = Default::default();
        Entries { sink, count, bytes, store, keys_to_come, failure }
    }

    fn limit(&self, source: impl Read) -> impl Read {
        BufReader::new(Limited { source, bytes: &self.bytes })
    }

    fn take(&self, entry: &RawValue) -> Result<(), String> {
        self.bytes.set(0);
        self.count.set(self.count.get() + 1);
        let (store, line) = entry::parse(entry.get().as_bytes(), self.store.get(), self.sink);
        if self.count.get() == 1 {
            self.sink.send(Found::Format(store.map_or("JSON", Store::name)));
        }
        self.sink.key("entry", self.count.get(), line)
    }

    /// An array is an export of Consul if its first entry is as Consul writes them. Then all others must be, too.
    fn take_from_array(&self, entry: &RawValue, is_first: bool) -> Result<(), String> {
        let is_of_consul = || entry::is_as_consul_exports(entry.get().as_bytes());
        match self.store.get() {
            None if is_first && self.sink.choices.entries.is_none() && is_of_consul() => {
                self.store.set(Some(Store::Consul));
            }
            Some(Store::Consul) if !is_of_consul() => {
                let number = self.count.get() + 1;
                return Err(format!(
                    "entry {number} differs from those before it, in which {}",
                    Store::Consul.doubt("flags")
                ));
            }
            _ => {}
        }
        self.take(entry)
    }

    /// Notes a gap unless an answer with `count` keys in its range continues the last one. The input's end has no `count`.
    fn check_page(&self, count: Option<u64>) {
        if self.keys_to_come.take().is_some_and(|to_come| Some(to_come) != count) {
            self.sink.gap("the keys after a page of etcd that has `more`: run etcdctl without --limit");
        }
    }

    /// Keeps the message from serde, which would add a place to it.
    fn fail<E: serde::de::Error>(&self, why: String) -> E {
        let error = E::custom(&why);
        self.failure.set(Some(why));
        error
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
        let (outer_store, entries_before) = (self.store.get(), self.count.get());
        while let Some(entry) = entries.next_element::<Box<RawValue>>()? {
            self.take_from_array(&entry, self.count.get() == entries_before)
                .map_err(|why| self.fail::<A::Error>(why))?;
        }
        self.store.set(outer_store);
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut answer: A) -> Result<(), A::Error> {
        self.store.set(Some(Store::Etcd));
        let (entries_before, mut has_more, mut count) = (self.count.get(), false, None);
        while let Some(field) = answer.next_key::<String>()? {
            match field.as_str() {
                "kvs" => answer.next_value_seed(self)?,
                "more" => has_more = answer.next_value()?,
                // etcd's HTTP gateway puts it in quotes.
                "count" => count = answer.next_value::<Box<RawValue>>()?.get().trim_matches('"').parse::<u64>().ok(),
                "header" => answer.next_value().map(|IgnoredAny| ())?,
                other => return Err(A::Error::unknown_field(other, &["header", "kvs", "more", "count"])),
            }
        }
        self.store.set(None);
        self.check_page(count);
        let taken = self.count.get() - entries_before;
        self.keys_to_come.set(has_more.then(|| count.unwrap_or(0).saturating_sub(taken)));
        self.sink.end_etcd_answer().map_err(|why| self.fail(why))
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
