//! Refuses commands that don't exist here, and counts them by name: the metrics show what people miss.

use crate::arguments::Refusal;
use bytes::Bytes;
use metrics::counter;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Only so many names are counted, because clients choose them.
const NAMES_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 32;
/// The most bytes of arguments that the reply repeats.
const SHOWN_BYTES_MAX: usize = 128;

static NAMES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The error that clients know from Redis. `words` are not empty.
pub(crate) fn refuse(words: &[Bytes]) -> Refusal {
    counter!("storaged_redis_unknown_commands_total", "command" => counted_name(&words[0])).increment(1);
    let mut shown = String::new();
    for word in &words[1..] {
        if shown.len() >= SHOWN_BYTES_MAX {
            break;
        }
        let word = &word[..word.len().min(SHOWN_BYTES_MAX - shown.len())];
        shown += &format!("'{}' ", word.escape_ascii());
    }
    let name = &words[0][..words[0].len().min(SHOWN_BYTES_MAX)];
    Refusal(format!("ERR unknown command '{}', with args beginning with: {shown}", name.escape_ascii()).into())
}

fn counted_name(name: &[u8]) -> String {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    let name = match std::str::from_utf8(name) {
        Ok(name) if name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| is_word(&byte)) => {
            name.to_ascii_lowercase()
        }
        _ => return "other".to_owned(),
    };
    // Nothing that runs under the lock leaves the set half-changed.
    let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
    if names.contains(&name) || names.len() < NAMES_MAX && names.insert(name.clone()) {
        return name;
    }
    "other".to_owned()
}
