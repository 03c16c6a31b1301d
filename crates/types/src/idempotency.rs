//! P113 (idempotency keys): the hidden keys that remember for a day what a request has done.
//!
//! A request writes two **records** in its own transaction. The place of its *key record* depends only on the user and the idempotency
//! key, so every other request with that key meets it. Its *outcome record* is at the transaction's home, because only the home learns that.

use bytes::Bytes;
use std::time::Duration;

/// What the names of all records begin with. It is no UTF-8, so no path, and no permission but that for all keys, can name it.
pub const ROOT: &[u8] = b"\xff\xffringleader/once/";
/// How long the records live.
pub const LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Longest idempotency key, in bytes.
pub const KEY_BYTES_MAX: usize = 255;
/// Longest value of a record without the outcome, which needs the rest of a value's limit.
pub const VALUE_BYTES_MAX: usize = 256;

/// Whether the key is a record.
pub fn is_record(key: &[u8]) -> bool {
    key.starts_with(ROOT)
}

/// The name of a request's key record.
pub fn key_record(user: &str, key: &str) -> Bytes {
    [ROOT, format!("key\0{user}\0{key}").as_bytes()].concat().into()
}

/// The name of a request's outcome record. `tag` chooses its partition.
pub fn outcome_record(user: &str, key: &str, tag: u32) -> Bytes {
    [ROOT, format!("{{{tag}}}\0{user}\0{key}").as_bytes()].concat().into()
}

/// Whether the key is a record of this user.
pub fn is_of(key: &[u8], user: &str) -> bool {
    let mut parts = key.strip_prefix(ROOT).unwrap_or_default().splitn(3, |byte| *byte == 0);
    parts.nth(1) == Some(user.as_bytes()) && parts.next().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a user who reaches the records of another by the choice of a key.
    #[test]
    fn a_record_has_one_user() {
        for name in [key_record("ann", "\0bob\0k"), outcome_record("ann", "\0bob\0k", 7)] {
            assert!(is_record(&name) && is_of(&name, "ann"));
            assert!(!is_of(&name, "bob") && !is_of(&name, "an") && !is_of(&name, ""));
        }
        assert!(!is_of(b"key\0ann\0k", "ann") && !is_of(ROOT, ""));
    }
}
