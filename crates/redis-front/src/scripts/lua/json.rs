//! `cjson.encode` and `cjson.decode`. Programs compare and hash the text, so it has cjson's own form.

use super::meter;
use super::values::{DEPTH_MAX, list};
use mlua::{Error, Lua, LuaString, Table, Value};
use serde_json::Value as Json;
use types::limits::VALUE_BYTES_MAX;

const TEXT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// The parser's tree is not in Lua's memory, so it has a limit of its own.
const PARSED_BYTES_MAX: usize = 32 << 20;

/// What a byte of JSON can add to that tree.
fn parsed_bytes(byte: u8) -> usize {
    match byte {
        b'{' => 640,
        b'[' => 128,
        b',' | b':' => 64,
        _ => 1,
    }
}

fn check_length(bytes: usize) -> mlua::Result<()> {
    if bytes > TEXT_BYTES_MAX { Err(meter::refuse("JSON has at most 2 MiB")) } else { meter::check() }
}

#[expect(clippy::needless_pass_by_value, reason = "Lua calls it")]
pub(super) fn decode(lua: &Lua, text: LuaString) -> mlua::Result<Value> {
    let text = text.as_bytes();
    check_length(text.len())?;
    if text.iter().copied().map(parsed_bytes).sum::<usize>() > PARSED_BYTES_MAX {
        return Err(meter::refuse("the JSON has so many parts that it needs more than 32 MiB of memory"));
    }
    to_lua(lua, serde_json::from_slice(&text).map_err(|error| Error::runtime(format!("invalid JSON: {error}")))?)
}

fn to_lua(lua: &Lua, json: Json) -> mlua::Result<Value> {
    meter::check()?;
    Ok(match json {
        Json::Null => Value::NULL,
        Json::Bool(value) => Value::Boolean(value),
        Json::Number(number) => Value::Number(number.as_f64().unwrap_or(f64::NAN)),
        Json::String(text) => Value::String(lua.create_string(text)?),
        Json::Array(items) => list(lua, items.into_iter().map(|item| to_lua(lua, item)))?,
        Json::Object(fields) => {
            let table = lua.create_table()?;
            fields.into_iter().try_for_each(|(name, value)| table.raw_set(name, to_lua(lua, value)?))?;
            Value::Table(table)
        }
    })
}

pub(super) fn encode(lua: &Lua, value: Value) -> mlua::Result<LuaString> {
    let mut encoder = Encoder { lua, text: Vec::new() };
    encoder.value(value, 0)?;
    lua.create_string(encoder.text)
}

fn refusal(why: &str) -> Error {
    Error::runtime(format!("Cannot serialise {why}"))
}

struct Encoder<'a> {
    lua: &'a Lua,
    text: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: Value, depth: usize) -> mlua::Result<()> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.text.extend(b"null"),
            Value::Boolean(value) => self.text.extend(value.to_string().bytes()),
            Value::Number(number) if !number.is_finite() => return Err(refusal("number: must not be NaN or Inf")),
            Value::Integer(_) | Value::Number(_) => self.text.extend(&*self.lua.unpack::<LuaString>(value)?.as_bytes()),
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(_) if depth == DEPTH_MAX => return Err(refusal("table: excessive nesting")),
            Value::Table(table) => self.table(&table, depth + 1)?,
            other => return Err(refusal(&format!("{}: type not supported", other.type_name()))),
        }
        check_length(self.text.len())
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let length = array_length(table)?;
        self.text.push(if length > 0 { b'[' } else { b'{' });
        for index in 1..=length {
            self.value(table.raw_get(index)?, depth)?;
            self.text.push(b',');
        }
        for field in table.pairs::<Value, Value>().take_while(|_| length == 0) {
            let (name, value) = field?;
            let name = self.lua.coerce_string(name)?.ok_or_else(|| refusal("table: key must be a number or string"))?;
            self.string(&name.as_bytes())?;
            self.text.push(b':');
            self.value(value, depth)?;
            self.text.push(b',');
        }
        self.text.pop_if(|last| *last == b',');
        self.text.push(if length > 0 { b']' } else { b'}' });
        Ok(())
    }

    fn string(&mut self, bytes: &[u8]) -> mlua::Result<()> {
        check_length(self.text.len() + bytes.len())?;
        self.text.push(b'"');
        for &byte in bytes {
            match byte {
                b'"' | b'\\' | b'/' => self.text.extend([b'\\', byte]),
                b'\t' | b'\n' | b'\r' => self.text.extend(byte.escape_ascii()),
                8 => self.text.extend(b"\\b"),
                12 => self.text.extend(b"\\f"),
                _ if byte.is_ascii_control() => self.text.extend(format!("\\u{byte:04x}").bytes()),
                _ => self.text.push(byte),
            }
        }
        self.text.push(b'"');
        Ok(())
    }
}

/// The highest key, if all keys are positive integers. Otherwise 0.
fn array_length(table: &Table) -> mlua::Result<i64> {
    let (mut highest, mut count) = (0, 0);
    for field in table.pairs::<Value, Value>() {
        let (Value::Integer(index @ 1..), _) = field? else { return Ok(0) };
        (highest, count) = (highest.max(index), count + 1);
    }
    if highest > 10.max(2 * count) { Err(refusal("table: excessively sparse array")) } else { Ok(highest) }
}
