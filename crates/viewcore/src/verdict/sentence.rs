//! A verdict, and how its parts are put together.

use super::facts::{Facts, Node};
use crate::words::list;

/// The severity of a verdict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    Fine,
    /// Users notice nothing yet, but an operator should act, or at least know about it.
    Care,
    /// Users notice it.
    Bad,
}

impl Level {
    pub const ALL: [Level; 3] = [Level::Fine, Level::Care, Level::Bad];

    /// The level's name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Level::Fine => "fine",
            Level::Care => "care",
            Level::Bad => "bad",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verdict {
    pub level: Level,
    pub sentence: String,
    /// What it means for users.
    pub meaning: String,
    /// What to do.
    pub advice: String,
    /// The command that does it; empty if there is none.
    pub command: String,
    /// What happens then, or what else can be done; may be empty.
    pub afterwards: String,
}

/// A verdict without advice. [`Verdict::advise`] and [`Verdict::then`] add the rest.
pub(super) fn said(level: Level, sentence: impl Into<String>, meaning: impl Into<String>) -> Verdict {
    let (sentence, meaning) = (sentence.into(), meaning.into());
    Verdict { level, sentence, meaning, advice: String::new(), command: String::new(), afterwards: String::new() }
}

impl Verdict {
    pub(super) fn advise(self, advice: impl Into<String>, command: impl Into<String>) -> Verdict {
        Verdict { advice: advice.into(), command: command.into(), ..self }
    }

    pub(super) fn then(self, afterwards: impl Into<String>) -> Verdict {
        Verdict { afterwards: afterwards.into(), ..self }
    }
}

/// The most nodes that a sentence names.
const NAMED_MAX: usize = 4;

/// `n1, n2 and n3`, and the matching verb: `is` or `are`.
pub(super) fn named<'a>(nodes: impl Iterator<Item = &'a Node>) -> (String, &'static str) {
    let names: Vec<String> = nodes.map(|node| node.id.to_string()).collect();
    (list(&names, NAMED_MAX, "nodes"), if names.len() == 1 { "is" } else { "are" })
}

/// P56 (all right): users notice nothing only if every partition is known to be served.
pub(super) fn what_users_notice(facts: &Facts) -> &'static str {
    if facts.partitions.unserved == 0 { "Users notice nothing." } else { "Requests for some keys have to wait." }
}

/// What happens if one more storage node fails.
pub(super) fn next_failure(facts: &Facts) -> &'static str {
    match facts.tolerates {
        0 if facts.partitions.incomplete == facts.partitions.all => "If another node fails now, reads and writes stop.",
        0 => "If another node fails now, some keys can't be read or written.",
        _ if facts.partitions.unsettled > 0 || facts.awaits_reports() => "Stop no other node until all have caught up.",
        _ => "Another node could fail as well.",
    }
}

/// What happens if one more viewleader fails.
pub(super) fn next_viewleader_failure(facts: &Facts) -> &'static str {
    let voters = facts.viewleaders.iter().filter(|viewleader| !viewleader.is_joining).count();
    let working = facts.viewleaders.iter().filter(|viewleader| viewleader.counts()).count();
    match working.saturating_sub(1) > voters / 2 {
        true => "Another viewleader could fail as well.",
        false => "If another one fails now, locks and leases can't change, and failed nodes aren't replaced.",
    }
}
