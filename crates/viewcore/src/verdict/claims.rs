//! P56 (all right): the promises of a verdict, both in words and as values.
//!
//! Operators read the words, and the simulator checks the values. A [`Text`] keeps them together: it can't be formatted into a string, so
//! a promise can't reach a verdict without its value.

use super::facts::Facts;

/// What a verdict promises. The default promises nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Claims {
    /// Every partition is served, so users notice nothing.
    pub is_served: bool,
    /// How many more storage nodes, and how many more viewleaders, may fail without harm.
    pub spare_nodes: usize,
    pub spare_viewleaders: usize,
    /// Any one zone may fail without harm.
    pub has_spare_zone: bool,
    /// Any one host may fail without harm.
    pub has_spare_host: bool,
    /// Replicas of dead nodes are still being rebuilt.
    pub is_rebuilding: bool,
}

impl Claims {
    pub(super) fn and(self, other: Claims) -> Claims {
        Claims {
            is_served: self.is_served || other.is_served,
            spare_nodes: self.spare_nodes.max(other.spare_nodes),
            spare_viewleaders: self.spare_viewleaders.max(other.spare_viewleaders),
            has_spare_zone: self.has_spare_zone || other.has_spare_zone,
            has_spare_host: self.has_spare_host || other.has_spare_host,
            is_rebuilding: self.is_rebuilding || other.is_rebuilding,
        }
    }

    /// The sentences that make these promises.
    pub(super) fn in_words(self, words: impl Into<String>) -> Text {
        Text { words: words.into(), claims: self }
    }
}

/// Sentences, and what they promise.
pub(super) struct Text {
    pub(super) words: String,
    pub(super) claims: Claims,
}

impl<Words: Into<String>> From<Words> for Text {
    fn from(words: Words) -> Text {
        Claims::default().in_words(words)
    }
}

impl Text {
    /// Appends more sentences.
    pub(super) fn and(self, next: impl Into<Text>) -> Text {
        let next = next.into();
        self.claims.and(next.claims).in_words(format!("{} {}", self.words, next.words))
    }
}

/// Sentences which promise that every partition is served.
pub(super) fn served(words: impl Into<String>) -> Text {
    Claims { is_served: true, ..Claims::default() }.in_words(words)
}

/// Users notice nothing only if every partition is known to be served.
pub(super) fn what_users_notice(facts: &Facts) -> Text {
    match facts.partitions.unserved {
        0 => served("Users notice nothing."),
        _ => "Requests for some keys have to wait.".into(),
    }
}

/// What happens if one more storage node fails.
pub(super) fn next_failure(facts: &Facts) -> Text {
    match facts.tolerates {
        0 if facts.partitions.incomplete == facts.partitions.all => {
            "If another node fails now, reads and writes stop.".into()
        }
        0 => "If another node fails now, some keys can't be read or written.".into(),
        _ if facts.partitions.unsettled > 0 || facts.awaits_reports() => {
            "Stop no other node until all have caught up.".into()
        }
        _ => Claims { spare_nodes: 1, ..Claims::default() }.in_words("Another node could fail as well."),
    }
}

/// What happens if one more viewleader fails.
pub(super) fn next_viewleader_failure(facts: &Facts) -> Text {
    let voters = facts.viewleaders.iter().filter(|viewleader| !viewleader.is_joining).count();
    let working = facts.viewleaders.iter().filter(|viewleader| viewleader.counts()).count();
    match working.saturating_sub(1) > voters / 2 {
        true => Claims { spare_viewleaders: 1, ..Claims::default() }.in_words("Another viewleader could fail as well."),
        false => "If another one fails now, locks and leases can't change, and failed nodes aren't replaced.".into(),
    }
}
