//! `cjson.encode` and `cjson.decode`. Programs compare and hash the text, so it has cjson's own form.

use super::meter;
use super::values::DEPTH_MAX;
use mlua::{Error, Lua, LuaString, Table, Value};
use types::limits::VALUE_BYTES_MAX;

const TEXT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

fn check_length(bytes: usize) -> mlua::Result<()> {
    if bytes > TEXT_BYTES_MAX { Err(meter::refuse("JSON has at most 2 MiB")) } else { meter::check() }
}

fn deeper(depth: usize) -> mlua::Result<usize> {
    if depth == DEPTH_MAX { Err(meter::refuse("JSON has at most 100 nested tables")) } else { Ok(depth + 1) }
}

#[expect(clippy::needless_pass_by_value, reason = "Lua calls it")]
pub(super) fn decode(lua: &Lua, text: LuaString) -> mlua::Result<Value> {
    let text = text.as_bytes();
    check_length(text.len())?;
    // A zero byte ends the text, unless it comes so early that the text looks like UTF-16.
    let end = text.iter().position(|byte| *byte == 0).map_or(text.len(), |at| if at < 2 { 0 } else { at });
    let mut decoder = Decoder { lua, text: &text[..end], at: 0 };
    let value = decoder.value(0)?;
    if decoder.peek().is_none() { Ok(value) } else { Err(decoder.expected("the end")) }
}

/// cjson takes more than JSON: any bytes in strings, and all numbers that C can read. And the order in which fields enter a table
/// decides the order in which `encode` writes them.
struct Decoder<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
}

impl Decoder<'_> {
    fn expected(&self, what: &str) -> Error {
        Error::runtime(format!("Expected {what} at character {}", self.at + 1))
    }

    fn peek(&mut self) -> Option<u8> {
        self.at += self.text[self.at..].iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.text.get(self.at).copied()
    }

    fn takes(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn need(&mut self, byte: u8, what: &str) -> mlua::Result<()> {
        if self.takes(byte) { Ok(()) } else { Err(self.expected(what)) }
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        meter::check()?;
        match self.peek() {
            Some(b'"') => self.string().map(Value::String),
            Some(b'[') => self.table(b']', deeper(depth)?).map(Value::Table),
            Some(b'{') => self.table(b'}', deeper(depth)?).map(Value::Table),
            _ => self.word(),
        }
    }

    fn table(&mut self, end: u8, depth: usize) -> mlua::Result<Table> {
        self.at += 1;
        let (table, mut count) = (self.lua.create_table()?, 0);
        while !self.takes(end) {
            if count > 0 {
                self.need(b',', "comma or the end of the table")?;
            }
            count += 1;
            if end == b']' {
                table.raw_set(count, self.value(depth)?)?;
            } else {
                let name = self.string()?;
                self.need(b':', "colon")?;
                table.raw_set(name, self.value(depth)?)?;
            }
        }
        Ok(table)
    }

    fn word(&mut self) -> mlua::Result<Value> {
        let rest = &self.text[self.at..];
        let word =
            &rest[..rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count()];
        let value = match word {
            b"null" => Some(Value::NULL),
            b"true" | b"false" => Some(Value::Boolean(word == b"true")),
            [] | [b'.', ..] => None,
            _ => self.lua.coerce_number(Value::String(self.lua.create_string(word)?))?.map(Value::Number),
        };
        value.ok_or_else(|| self.expected("value")).inspect(|_| self.at += word.len())
    }

    fn string(&mut self) -> mlua::Result<LuaString> {
        self.need(b'"', "string")?;
        let mut bytes = Vec::new();
        loop {
            let mut length = 2;
            match &self.text[self.at..] {
                [] | [b'\\'] => return Err(self.expected("the end of the string")),
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let letter = self.escaped_letter().ok_or_else(|| self.expected("valid unicode escape code"))?;
                    bytes.extend(letter.encode_utf8(&mut [0; 4]).bytes());
                    length = 6 * letter.len_utf16();
                }
                [b'\\', code, ..] => {
                    let known = b"\"\\/btnfr".iter().position(|known| known == code);
                    bytes.push(b"\"\\/\x08\t\n\x0c\r"[known.ok_or_else(|| self.expected("valid escape code"))?]);
                }
                [byte, ..] => {
                    bytes.push(*byte);
                    length = 1;
                }
            }
            self.at += length;
        }
        self.at += 1;
        self.lua.create_string(bytes)
    }

    /// `\uXXXX`, or a pair of them.
    fn escaped_letter(&self) -> Option<char> {
        let units = self.text[self.at..].chunks_exact(6).map_while(|escape| {
            let digits = escape.strip_prefix(b"\\u").filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
            u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
        });
        char::decode_utf16(units).next()?.ok()
    }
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
            Value::Table(table) => self.table(&table, deeper(depth)?)?,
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
            if name.as_f64().is_some_and(|number| !number.is_finite()) {
                return Err(refusal("number: must not be NaN or Inf"));
            }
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
