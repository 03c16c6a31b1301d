//! `string.find`, with the patterns of Lua 5.1's manual, section 5.4.1.
//!
//! Lua's own search can't be interrupted and recurses without a limit, so a short script could take a core forever, or end the node.
//!
//! Lua notices a mistake in a pattern only if the search gets that far. So here a malformed pattern ends the script without effect.

use super::meter::{self, refuse};
use mlua::{Lua, LuaString, MultiValue, Value};
use std::ops::Range;

/// The search recurses once for each item that repeats.
const REPEATS_MAX: usize = 200;
const CAPTURES_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 16 << 10;
/// Bytes that are compared between two looks at the clock.
const BYTES_PER_CHECK: usize = 10_000;

enum Item {
    Byte(Class),
    /// `?`, `*`, `+` or `-`.
    Repeat(Class, u8),
    /// The edges of the capture with this number.
    Open(usize),
    Close(usize),
    /// `%1`
    Again(usize),
    /// `%b()`
    Balanced(u8, u8),
    /// `%f[set]`
    Frontier(Class),
    End,
}

enum Class {
    Any,
    Only(u8),
    /// What follows a `%`.
    Escaped(u8),
    Set(Box<[bool; 256]>),
}

impl Class {
    /// Takes a class off the pattern.
    fn take(pattern: &mut &[u8]) -> mlua::Result<Class> {
        let class;
        (class, *pattern) = match *pattern {
            [] | [b'%'] => return Err(refuse("malformed pattern (ends with '%')")),
            [b'[', b'^', rest @ ..] => Class::set(rest, false)?,
            [b'[', rest @ ..] => Class::set(rest, true)?,
            [b'%', byte, rest @ ..] => (Class::Escaped(*byte), rest),
            [b'.', rest @ ..] => (Class::Any, rest),
            [byte, rest @ ..] => (Class::Only(*byte), rest),
        };
        Ok(class)
    }

    fn set(pattern: &[u8], includes: bool) -> mlua::Result<(Class, &[u8])> {
        let (mut set, mut left) = (Box::new([!includes; 256]), pattern);
        loop {
            let (bytes, class);
            (bytes, class, left) = match left {
                [] => return Err(refuse("malformed pattern (missing ']')")),
                [b']', rest @ ..] if left.len() < pattern.len() => return Ok((Class::Set(set), rest)),
                [b'%', byte, rest @ ..] => (0..=255, Class::Escaped(*byte), rest),
                [low, b'-', high, rest @ ..] if *high != b']' => (*low..=*high, Class::Any, rest),
                [byte, rest @ ..] => (*byte..=*byte, Class::Any, rest),
            };
            bytes.filter(|byte| class.has(*byte)).for_each(|byte| set[usize::from(byte)] = includes);
        }
    }

    fn has(&self, byte: u8) -> bool {
        let letter = match self {
            Class::Any => return true,
            Class::Only(only) => return byte == *only,
            Class::Set(set) => return set[usize::from(byte)],
            Class::Escaped(letter) => *letter,
        };
        let is_member = match letter.to_ascii_lowercase() {
            b'a' => byte.is_ascii_alphabetic(),
            b'c' => byte.is_ascii_control(),
            b'd' => byte.is_ascii_digit(),
            b'l' => byte.is_ascii_lowercase(),
            b'p' => byte.is_ascii_punctuation(),
            b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
            b'u' => byte.is_ascii_uppercase(),
            b'w' => byte.is_ascii_alphanumeric(),
            b'x' => byte.is_ascii_hexdigit(),
            b'z' => byte == 0,
            _ => return byte == letter,
        };
        is_member == letter.is_ascii_lowercase()
    }
}

/// The items, and for each capture whether it is `()`, which yields a position.
fn parse(mut pattern: &[u8]) -> mlua::Result<(Vec<Item>, Vec<bool>)> {
    let (mut items, mut captures, mut open, mut repeats) = (Vec::new(), Vec::new(), Vec::new(), 0);
    while !pattern.is_empty() {
        let (item, mut rest);
        (item, rest) = match pattern {
            [b'$'] => (Item::End, &[][..]),
            [b'(', rest @ ..] => {
                open.push(captures.len());
                captures.push(rest.starts_with(b")"));
                (Item::Open(captures.len() - 1), rest)
            }
            [b')', rest @ ..] => (Item::Close(open.pop().ok_or_else(|| refuse("invalid pattern capture"))?), rest),
            [b'%', b'b', first, last, rest @ ..] => (Item::Balanced(*first, *last), rest),
            [b'%', b'f', b'[', ..] => {
                rest = &pattern[2..];
                (Item::Frontier(Class::take(&mut rest)?), rest)
            }
            [b'%', b'b' | b'f', ..] => return Err(refuse("malformed pattern (incomplete '%b' or '%f')")),
            [b'%', digit @ b'0'..=b'9', rest @ ..] => match usize::from(digit.wrapping_sub(b'1')) {
                number if number < captures.len() && !open.contains(&number) => (Item::Again(number), rest),
                _ => return Err(refuse("invalid capture index")),
            },
            _ => match (Class::take(&mut pattern)?, pattern) {
                (class, [how @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => (Item::Repeat(class, *how), rest),
                (class, rest) => (Item::Byte(class), rest),
            },
        };
        repeats += usize::from(matches!(item, Item::Repeat(..)));
        items.push(item);
        pattern = rest;
    }
    if repeats > REPEATS_MAX || captures.len() > CAPTURES_MAX {
        return Err(refuse("pattern too complex"));
    }
    if open.is_empty() { Ok((items, captures)) } else { Err(refuse("unfinished capture")) }
}

struct Search<'a> {
    text: &'a [u8],
    captures: Vec<Range<usize>>,
    unchecked_bytes: usize,
}

impl Search<'_> {
    fn spend(&mut self, bytes: usize) -> mlua::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes > BYTES_PER_CHECK {
            self.unchecked_bytes = 0;
            meter::check()?;
        }
        Ok(())
    }

    /// Where these bytes end, if they are at this place.
    fn literal(&mut self, bytes: &[u8], at: usize) -> mlua::Result<Option<usize>> {
        self.spend(bytes.len())?;
        Ok(self.text[at..].starts_with(bytes).then_some(at + bytes.len()))
    }

    /// Where the items end, if they match at this place.
    fn items(&mut self, items: &[Item], mut at: usize) -> mlua::Result<Option<usize>> {
        self.spend(items.len())?;
        let text = self.text;
        for (index, item) in items.iter().enumerate() {
            let end = match item {
                Item::Repeat(class, how) => return self.repeat(class, *how, &items[index + 1..], at),
                Item::Byte(class) => text.get(at).filter(|byte| class.has(**byte)).map(|_| at + 1),
                Item::Open(number) => {
                    self.captures[*number].start = at;
                    Some(at)
                }
                Item::Close(number) => {
                    self.captures[*number].end = at;
                    Some(at)
                }
                Item::Again(number) => self.literal(&text[self.captures[*number].clone()], at)?,
                Item::Balanced(first, last) if text.get(at) == Some(first) => {
                    self.spend(text.len() - at)?;
                    let mut depth = 1;
                    let closes = |byte: &u8| {
                        depth += if byte == last { -1 } else { i32::from(byte == first) };
                        depth == 0
                    };
                    text[at + 1..].iter().position(closes).map(|inner| at + inner + 2)
                }
                Item::Balanced(..) => None,
                Item::Frontier(class) => {
                    let has = |at: usize| class.has(text.get(at).copied().unwrap_or(0));
                    (!has(at.wrapping_sub(1)) && has(at)).then_some(at)
                }
                Item::End => (at == text.len()).then_some(at),
            };
            let Some(end) = end else { return Ok(None) };
            at = end;
        }
        Ok(Some(at))
    }

    fn repeat(&mut self, class: &Class, how: u8, rest: &[Item], at: usize) -> mlua::Result<Option<usize>> {
        let fitting = self.text[at..].iter().take_while(|byte| class.has(**byte));
        let goes_on = |count: usize| self.items(rest, at + count).transpose();
        match how {
            b'-' => [0].into_iter().chain(fitting.zip(1..).map(|(_, count)| count)).find_map(goes_on),
            b'?' => (0..=fitting.take(1).count()).rev().find_map(goes_on),
            _ => (usize::from(how == b'+')..=fitting.count()).rev().find_map(goes_on),
        }
        .transpose()
    }
}

/// Returns the first and last position and the captures, or nil.
pub(super) fn find(
    lua: &Lua,
    (text, pattern, from, is_plain): (LuaString, LuaString, Option<f64>, bool),
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = from.map_or(1.0, f64::trunc);
    let from = (if from < 0.0 { text.len() as f64 + from } else { from - 1.0 } as usize).min(text.len());
    // In Lua 5.1, a zero byte ends a pattern.
    let pattern = &pattern[..pattern.iter().position(|byte| *byte == 0 && !is_plain).unwrap_or(pattern.len())];
    if !is_plain && pattern.len() > PATTERN_BYTES_MAX {
        return Err(refuse("pattern too complex"));
    }
    let is_anchored = !is_plain && pattern.starts_with(b"^");
    let (items, positions) = if is_plain { Default::default() } else { parse(&pattern[usize::from(is_anchored)..])? };
    let mut search = Search { text: &text, captures: vec![0..0; positions.len()], unchecked_bytes: 0 };
    for start in from..=if is_anchored { from } else { text.len() } {
        let Some(end) = if is_plain { search.literal(pattern, start) } else { search.items(&items, start) }? else {
            continue;
        };
        let position = |at: usize| Ok(Value::Number(at as f64));
        let captures = search.captures.into_iter().zip(positions).map(|(range, is_position)| match is_position {
            true => position(range.start + 1),
            false => lua.create_string(&text[range]).map(Value::String),
        });
        return [position(start + 1), position(end)].into_iter().chain(captures).collect();
    }
    Ok(MultiValue::from_iter([Value::Nil]))
}
