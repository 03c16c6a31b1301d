//! What the bucket has lost. A loss excuses only what it can explain, so the judge needs to know what was lost, and when.

use bytes::Bytes;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// The true time of the last one.
    pub(crate) last_ms: Option<u64>,
    /// The objects that are lost or damaged, as they were written.
    pub(crate) originals: BTreeMap<String, Bytes>,
    /// The true time of each object's first write.
    written_ms: BTreeMap<String, u64>,
}

impl Losses {
    pub(crate) fn note_write(&mut self, name: &str, now_ms: u64) {
        self.written_ms.entry(name.to_owned()).or_insert(now_ms);
    }

    pub(crate) fn add(&mut self, objects: impl IntoIterator<Item = (String, Bytes)>, now_ms: u64) {
        self.last_ms = Some(now_ms);
        for (name, bytes) in objects {
            self.originals.entry(name).or_insert(bytes);
        }
    }

    /// Whether they account for each object that a message calls damaged or missing.
    pub(crate) fn explain(&self, message: &str) -> bool {
        let Some(last_ms) = self.last_ms else { return false };
        // With a pack, the archive may lose the news that older ones are merged or have expired. Those then seem to be missing, too.
        let is_older = |name: &str| self.written_ms.get(name).is_none_or(|written_ms| *written_ms <= last_ms);
        // The error about a point that lacks a block may also name packs that have expired.
        let is_about_a_point = message.contains("can't be restored");
        names_before(" is damaged", message).all(|name| self.originals.contains_key(name))
            && (is_about_a_point || names_before(" is missing", message).all(is_older))
    }
}

/// The word before each place where the message has `words`.
fn names_before<'a>(words: &'a str, message: &'a str) -> impl Iterator<Item = &'a str> {
    message.match_indices(words).filter_map(|(at, _)| message[..at].rsplit(' ').next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use archive::Error::{Damaged, Missing};

    #[test]
    fn a_loss_explains_no_alarm_about_a_later_object() {
        let mut losses = Losses::default();
        losses.note_write("old.pack", 1);
        losses.note_write("lost.pack", 2);
        assert!(!losses.explain(&Missing("old.pack".into()).to_string()));

        losses.add([("lost.pack".to_owned(), Bytes::new())], 3);
        losses.note_write("new.pack", 4);
        let lost = Damaged("lost.pack".into());
        assert!(losses.explain(&format!("{lost}, and {}", Missing("old.pack".into()))));
        assert!(!losses.explain(&format!("{lost}, and {}", Damaged("old.pack".into()))));
        assert!(!losses.explain(&format!("{lost}, and {}", Missing("new.pack".into()))));
    }
}
