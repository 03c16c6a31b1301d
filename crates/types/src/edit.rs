//! Edits: steps of a transaction whose effect depends on the key's current value, such as an increment.
//!
//! The primary computes the new value, and the log contains only the result. An edit sees the effects of the steps
//! before it, so a transaction can edit a key several times.

use crate::decimal::Decimal;
use crate::expiry::Lifetime;
use crate::limits::FIELD_OVERHEAD_BYTES;
use bytes::Bytes;

/// What an edit does to its key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Edit {
    /// Sets the value.
    Set {
        /// The new value.
        value: Bytes,
        /// How long it lives.
        lifetime: NewLifetime,
    },
    /// Deletes the key.
    Delete,
    /// Adds to a decimal integer. A key without a value counts as 0. The key keeps its lifetime.
    Add(i64),
    /// Adds to a decimal fraction. A key without a value counts as 0. The key keeps its lifetime.
    AddDecimal(Decimal),
    /// Adds bytes to the end of the value. The key keeps its lifetime.
    Append(Bytes),
    /// Replaces a part of the value. A value that is too short is filled with zero bytes. The key keeps its lifetime.
    Overwrite {
        /// Where the part begins.
        offset: u32,
        /// The new bytes.
        bytes: Bytes,
    },
    /// Gives an existing key another lifetime.
    Expire {
        /// The new lifetime.
        lifetime: Lifetime,
        /// Do it only in this case.
        only: OnlyIf,
    },
    /// Lets the key live forever.
    Persist,
    /// Changes fields of a [hash](crate::hash). A key without a value counts as an empty hash. The key keeps its lifetime.
    Hash(HashEdit),
    /// Applies the inner edit, but is refused if the key holds a hash.
    UnlessHash(Box<Edit>),
    /// P113 (idempotency keys): creates a [record](crate::idempotency). If it exists, the whole transaction is cancelled. Its result is
    /// that of a put.
    Once {
        /// At the transaction's home, the encoded outcome of the transaction is added to this.
        value: Bytes,
        /// How long the record lives.
        lifetime: Lifetime,
    },
}

/// What an edit does to a hash.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum HashEdit {
    /// Sets fields, given as names and values. Returns how many are new.
    Set(Vec<(Bytes, Bytes)>),
    /// Sets a field unless it exists.
    SetIfAbsent(Bytes, Bytes),
    /// Deletes fields, and the key with its last field. Returns how many existed.
    Delete(Vec<Bytes>),
    /// As [`Edit::Add`], for a field.
    Add(Bytes, i64),
    /// As [`Edit::AddDecimal`], for a field.
    AddDecimal(Bytes, Decimal),
}

impl HashEdit {
    fn bytes(&self) -> usize {
        let field = |name: &Bytes| FIELD_OVERHEAD_BYTES + name.len();
        match self {
            HashEdit::Set(fields) => fields.iter().map(|(name, value)| field(name) + value.len()).sum(),
            HashEdit::SetIfAbsent(name, value) => field(name) + value.len(),
            HashEdit::Delete(names) => names.iter().map(field).sum(),
            HashEdit::Add(name, _) | HashEdit::AddDecimal(name, _) => field(name),
        }
    }
}

/// The lifetime of a value that an edit sets.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum NewLifetime {
    /// It lives until it is replaced or deleted.
    Unlimited,
    /// It has the rest of the lifetime that the previous value had.
    Kept,
    /// It has a lifetime of its own.
    Begins(Lifetime),
}

/// When [`Edit::Expire`] applies, depending on the key's current lifetime. A key without one lives forever.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum OnlyIf {
    /// In any case.
    #[default]
    Always,
    /// If the key would live forever.
    Unlimited,
    /// If the key has a lifetime.
    Limited,
    /// If the key would expire earlier.
    Longer,
    /// If the key would expire later.
    Shorter,
}

impl OnlyIf {
    /// Whether the new lifetime replaces the current one. Both must have [begun](Lifetime::begin).
    pub fn allows(self, current: Option<Lifetime>, new: Lifetime) -> bool {
        // Nobody knows yet when a lease ends, so a key with one counts as living forever here.
        let end = |lifetime: Option<Lifetime>| match lifetime {
            Some(Lifetime::Until(time_ms)) => time_ms,
            _ => u64::MAX,
        };
        match self {
            OnlyIf::Always => true,
            OnlyIf::Unlimited => current.is_none(),
            OnlyIf::Limited => current.is_some(),
            OnlyIf::Longer => end(Some(new)) > end(current),
            OnlyIf::Shorter => end(Some(new)) < end(current),
        }
    }
}

/// Why an edit can't be applied to the current value. [`OnFailure`](crate::OnFailure) says what becomes of the other steps.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, thiserror::Error)]
#[repr(u8)]
pub enum EditError {
    /// The value is not a decimal integer from -2^63 to 2^63 - 1.
    #[error("the value is not an integer from -2^63 to 2^63 - 1")]
    NotAnInteger = 1,
    /// The value is not a decimal number with at most 38 digits.
    #[error("the value is not a decimal number with at most 38 digits")]
    NotADecimal = 2,
    /// The sum is out of range.
    #[error("the sum is out of range")]
    Overflow = 3,
    /// The new value would be longer than a value may be.
    #[error("the new value would be longer than 1 MiB")]
    TooLong = 4,
    /// The edit is for strings and the value is a hash, or the other way round.
    #[error("the value has the wrong type: a hash instead of a string, or a string instead of a hash")]
    WrongType = 5,
    /// The hash would exceed a limit.
    #[error("the hash would have more than 10,000 fields or 512 KiB")]
    HashTooLarge = 6,
    /// The value begins like a hash, but the rest is invalid.
    #[error("the value is a malformed hash")]
    MalformedHash = 7,
    /// The new string would be mistaken for a hash.
    #[error("a string cannot begin with the bytes that mark a hash")]
    ReservedPrefix = 8,
    /// The record of [`Edit::Once`] exists.
    #[error("a request with this idempotency key was carried out before")]
    Repeated = 9,
}

impl EditError {
    /// The error's number in messages and in the log.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The error with this number, if there is one.
    pub fn from_number(number: u8) -> Option<EditError> {
        use EditError::{
            HashTooLarge, MalformedHash, NotADecimal, NotAnInteger, Overflow, Repeated, ReservedPrefix, TooLong,
            WrongType,
        };
        [NotAnInteger, NotADecimal, Overflow, TooLong, WrongType, HashTooLarge, MalformedHash, ReservedPrefix, Repeated]
            .into_iter()
            .find(|error| error.number() == number)
    }
}

impl Edit {
    /// The size of the bytes that the edit contains.
    pub fn bytes(&self) -> usize {
        match self {
            Edit::Set { value: bytes, .. } | Edit::Append(bytes) | Edit::Overwrite { bytes, .. } => bytes.len(),
            Edit::Once { value, .. } => value.len(),
            Edit::Delete | Edit::Add(_) | Edit::AddDecimal(_) | Edit::Expire { .. } | Edit::Persist => 0,
            Edit::Hash(edit) => edit.bytes(),
            Edit::UnlessHash(edit) => edit.bytes(),
        }
    }

    /// A lifetime that begins with the edit.
    pub fn lifetime(&self) -> Option<Lifetime> {
        match self {
            Edit::Set { lifetime: NewLifetime::Begins(lifetime), .. }
            | Edit::Expire { lifetime, .. }
            | Edit::Once { lifetime, .. } => Some(*lifetime),
            Edit::UnlessHash(edit) => edit.lifetime(),
            _ => None,
        }
    }

    /// As [`Edit::lifetime`], to change it.
    pub fn lifetime_mut(&mut self) -> Option<&mut Lifetime> {
        match self {
            Edit::Set { lifetime: NewLifetime::Begins(lifetime), .. }
            | Edit::Expire { lifetime, .. }
            | Edit::Once { lifetime, .. } => Some(lifetime),
            Edit::UnlessHash(edit) => edit.lifetime_mut(),
            _ => None,
        }
    }
}
