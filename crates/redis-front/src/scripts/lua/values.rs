//! Redis's conversions between replies and Lua's values.

use super::meter::{self, refuse};
use super::numbers;
use crate::reply::{Reply, decode_strings};
use bytes::Bytes;
use mlua::{Lua, LuaString, Table, Value};
use types::limits::TRANSACTION_BYTES_MAX;

/// Of tables in a reply or in JSON.
pub(super) const DEPTH_MAX: usize = 100;

/// The bytes that may still leave Lua. A small table can name a long string, or another table, very often.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) -> mlua::Result<()> {
        let left = self.0.checked_sub(bytes);
        self.0 = left.ok_or_else(|| refuse("a command or the reply is larger than 8 MiB"))?;
        Ok(())
    }

    fn copy(&mut self, text: &LuaString) -> mlua::Result<Bytes> {
        let bytes = text.as_bytes();
        self.take(bytes.len()).map(|()| Bytes::copy_from_slice(&bytes))
    }

    /// The text of an error or a status. It ends at a zero byte.
    fn line(&mut self, text: &LuaString) -> mlua::Result<String> {
        let line = self.copy(text)?.into_iter().take_while(|byte| *byte != 0).collect();
        String::from_utf8(line).map_err(|_| refuse("the text of an error or a status is not UTF-8"))
    }
}

/// The words of a command.
pub(super) fn words(list: &Table) -> mlua::Result<Vec<Bytes>> {
    let mut room = Room(TRANSACTION_BYTES_MAX);
    let mut word = |value| match value {
        Value::Integer(number) => Ok(numbers::text(number as f64).into()),
        Value::Number(number) => Ok(numbers::text(number).into()),
        Value::String(text) => room.copy(&text),
        _ => Err(refuse("a command has a word that is no string")),
    };
    list.sequence_values().map(|value| value.and_then(&mut word)).collect()
}

/// A table of values that are made one by one.
pub(super) fn list(lua: &Lua, values: impl Iterator<Item = mlua::Result<Value>>) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    (1..).zip(values).try_for_each(|(index, value): (usize, _)| table.raw_set(index, value?))?;
    Ok(Value::Table(table))
}

pub(super) fn strings(lua: &Lua, strings: impl Iterator<Item = impl AsRef<[u8]>>) -> mlua::Result<Value> {
    list(lua, strings.map(|string| lua.create_string(string).map(Value::String)))
}

pub(super) fn from_reply(lua: &Lua, reply: &Reply) -> mlua::Result<Value> {
    let tagged = |tag: &str, text: &str| lua.create_table_from([(tag, text)]).map(Value::Table);
    match reply {
        Reply::Simple(text) => tagged("ok", text),
        Reply::Status(text) => tagged("ok", text),
        Reply::Error(text) => tagged("err", text),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bytes(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Null | Reply::NullList => Ok(Value::Boolean(false)),
        Reply::List(replies) => list(lua, replies.iter().map(|reply| meter::check().and(from_reply(lua, reply)))),
        Reply::Strings { encoded, .. } => strings(lua, decode_strings(encoded)),
        Reply::Map(_) | Reply::Push(_) | Reply::Several(_) => Err(refuse("a command gave a reply that Lua can't take")),
    }
}

pub(super) fn to_reply(value: &Value) -> mlua::Result<Reply> {
    convert(value, 0, &mut Room(TRANSACTION_BYTES_MAX))
}

fn convert(value: &Value, depth: usize, room: &mut Room) -> mlua::Result<Reply> {
    room.take(size_of::<Reply>())?;
    Ok(match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(*number),
        Value::Number(number) => Reply::Integer(numbers::truncate(*number)),
        Value::String(text) => Reply::Bytes(room.copy(text)?),
        Value::Table(_) if depth == DEPTH_MAX => return Err(refuse("the reply has more than 100 nested tables")),
        Value::Table(table) => convert_table(table, depth, room)?,
        _ => Reply::Null,
    })
}

fn convert_table(table: &Table, depth: usize, room: &mut Room) -> mlua::Result<Reply> {
    if let Value::String(text) = table.raw_get("err")? {
        return Ok(Reply::error(room.line(&text)?));
    }
    if let Value::String(text) = table.raw_get("ok")? {
        return Ok(Reply::Status(room.line(&text)?));
    }
    for kind in ["double", "map", "set", "big_number", "verbatim_string"] {
        if !table.raw_get::<Value>(kind)?.is_nil() {
            return Err(refuse(&format!("a script can't return RESP3's type {kind}; return a string or a list")));
        }
    }
    table.sequence_values().map(|value| convert(&value?, depth + 1, room)).collect::<Result<_, _>>().map(Reply::List)
}
