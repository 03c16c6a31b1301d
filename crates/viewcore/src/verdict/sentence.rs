//! A verdict, and how its parts are put together.

use super::claims::{Claims, Text};
use super::facts::Node;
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
    /// What these sentences promise.
    pub claims: Claims,
}

/// A verdict without advice. [`Verdict::advise`] and [`Verdict::then`] add the rest.
pub(super) fn said(level: Level, sentence: impl Into<Text>, meaning: impl Into<Text>) -> Verdict {
    let (sentence, meaning) = (sentence.into(), meaning.into());
    Verdict {
        level,
        sentence: sentence.words,
        meaning: meaning.words,
        advice: String::new(),
        command: String::new(),
        afterwards: String::new(),
        claims: sentence.claims.and(meaning.claims),
    }
}

impl Verdict {
    pub(super) fn advise(self, advice: impl Into<String>, command: impl Into<String>) -> Verdict {
        Verdict { advice: advice.into(), command: command.into(), ..self }
    }

    /// Advises to start a server again. Operators paste what stands below these words, so no other command may take that place.
    pub(super) fn advise_restart(self, words: &str, command: Option<String>) -> Verdict {
        match command {
            Some(command) => self.advise(format!("{words}:"), command),
            None => self.advise(format!("{words}, with the same settings and data directory."), ""),
        }
    }

    pub(super) fn then(self, afterwards: impl Into<Text>) -> Verdict {
        let Text { words, claims } = afterwards.into();
        Verdict { afterwards: words, claims: self.claims.and(claims), ..self }
    }
}

/// The most nodes that a sentence names.
const NAMED_MAX: usize = 4;

/// `n1, n2 and n3`, and the matching verb: `is` or `are`.
pub(super) fn named<'a>(nodes: impl Iterator<Item = &'a Node>) -> (String, &'static str) {
    let names: Vec<String> = nodes.map(|node| node.id.to_string()).collect();
    (list(&names, NAMED_MAX, "nodes"), if names.len() == 1 { "is" } else { "are" })
}
