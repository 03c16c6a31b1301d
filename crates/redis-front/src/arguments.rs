//! A command's arguments, and the errors that clients know.

use crate::reply::Reply;
use bytes::Bytes;
use dispatcher::Database;
use std::borrow::Cow;
use types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use types::{Decimal, hash};

/// Why a command is refused before it does anything: the text of an error reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Refusal(pub(crate) Cow<'static, str>);

impl From<&'static str> for Refusal {
    fn from(text: &'static str) -> Refusal {
        Refusal(text.into())
    }
}

impl From<Refusal> for Reply {
    fn from(Refusal(text): Refusal) -> Reply {
        Reply::Error(text)
    }
}

pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const RESERVED_PREFIX: &str = "ERR a string cannot begin with the bytes that mark a hash";

/// The words of a request; the first is the command.
#[derive(Clone)]
pub(crate) struct Arguments {
    words: std::vec::IntoIter<Bytes>,
    /// In small letters.
    pub(crate) command: &'static str,
    /// Milliseconds since 1970.
    pub(crate) now_ms: u64,
    /// Where its keys are.
    pub(crate) database: Database,
}

impl Arguments {
    pub(crate) fn new(words: Vec<Bytes>, command: &'static str, now_ms: u64, database: Database) -> Arguments {
        let mut words = words.into_iter();
        words.next();
        Arguments { words, command, now_ms, database }
    }

    /// How many are left.
    pub(crate) fn len(&self) -> usize {
        self.words.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.len() == 0
    }

    /// # Errors
    /// If there are no more.
    pub(crate) fn word(&mut self) -> Result<Bytes, Refusal> {
        self.words.next().ok_or(SYNTAX.into())
    }

    /// Skips the next word if it is this one, in any case.
    pub(crate) fn skip(&mut self, option: &str) -> bool {
        let is_next = self.words.as_slice().first().is_some_and(|word| word.eq_ignore_ascii_case(option.as_bytes()));
        is_next && self.words.next().is_some()
    }

    /// The next option in capital letters, or `None` at the end.
    pub(crate) fn option(&mut self) -> Option<String> {
        self.words.next().map(|word| String::from_utf8_lossy(&word).to_ascii_uppercase())
    }

    /// The key as it is stored.
    ///
    /// # Errors
    /// As [`stored_key`], or if there is none.
    pub(crate) fn key(&mut self) -> Result<Bytes, Refusal> {
        stored_key(self.database, self.word()?)
    }

    /// # Errors
    /// If it is not the number of a database, or there is none.
    pub(crate) fn database_number(&mut self) -> Result<Database, Refusal> {
        Database::new(self.integer()?).ok_or("ERR DB index is out of range".into())
    }

    /// A pattern or the name of a channel.
    ///
    /// # Errors
    /// If it is so long that matching it could keep the node busy, or there is none.
    pub(crate) fn pattern(&mut self) -> Result<Bytes, Refusal> {
        match self.word()? {
            pattern if pattern.len() > 2 * KEY_BYTES_MAX => Err("ERR a pattern has at most 2048 bytes".into()),
            pattern => Ok(pattern),
        }
    }

    /// All the rest.
    ///
    /// # Errors
    /// As [`Arguments::key`].
    pub(crate) fn keys(&mut self) -> Result<Vec<Bytes>, Refusal> {
        let mut keys = Vec::with_capacity(self.len());
        while !self.is_empty() {
            keys.push(self.key()?);
        }
        Ok(keys)
    }

    /// All the rest, unchecked.
    pub(crate) fn rest(self) -> Vec<Bytes> {
        self.words.collect()
    }

    /// # Errors
    /// If an odd number of words is left.
    pub(crate) fn check_pairs(&self) -> Result<(), Refusal> {
        if !self.len().is_multiple_of(2) {
            return Err(Refusal(format!("ERR wrong number of arguments for '{}' command", self.command).into()));
        }
        Ok(())
    }

    /// # Errors
    /// If it is too long, would be mistaken for a hash, or there is none.
    pub(crate) fn value(&mut self) -> Result<Bytes, Refusal> {
        let value = self.word()?;
        if value.len() > VALUE_BYTES_MAX {
            return Err("ERR string exceeds maximum allowed size (1 MiB)".into());
        }
        if hash::is_hash(&value) {
            return Err(RESERVED_PREFIX.into());
        }
        Ok(value)
    }

    /// # Errors
    /// If it is not an integer, or there is none.
    pub(crate) fn integer(&mut self) -> Result<i64, Refusal> {
        let word = self.word()?;
        let number = std::str::from_utf8(&word).ok().and_then(|word| word.parse().ok());
        number.ok_or(NOT_AN_INTEGER.into())
    }

    /// # Errors
    /// If it is not a decimal number, or there is none.
    pub(crate) fn decimal(&mut self) -> Result<Decimal, Refusal> {
        Decimal::parse(&self.word()?).ok_or("ERR value is not a valid float".into())
    }

    /// # Errors
    /// If it is not the cursor of a scan, or there is none.
    pub(crate) fn cursor(&mut self) -> Result<u64, Refusal> {
        let word = self.word()?;
        let cursor = std::str::from_utf8(&word).ok().and_then(|word| word.parse().ok());
        cursor.ok_or("ERR invalid cursor".into())
    }

    /// The error for a lifetime that makes no sense.
    pub(crate) fn invalid_lifetime(&self) -> Refusal {
        Refusal(format!("ERR invalid expire time in '{}' command", self.command).into())
    }
}

/// # Errors
/// If the name is empty or too long.
pub(crate) fn stored_key(database: Database, name: Bytes) -> Result<Bytes, Refusal> {
    let (bytes, key) = (name.len(), database.key(name));
    let limit = KEY_BYTES_MAX - (key.len() - bytes);
    match bytes {
        0 => Err("ERR the key is empty; keys have 1 to 1024 bytes".into()),
        _ if bytes > limit => Err(Refusal(format!("ERR the key has {bytes} bytes, the limit is {limit}").into())),
        _ => Ok(key),
    }
}

pub(crate) fn unknown_subcommand(word: &str, command: &str) -> Refusal {
    Refusal(format!("ERR unknown subcommand '{:.64}'. Try {command} HELP.", word.escape_default()).into())
}
