//! The name of a namespace, and the keys that follow from it.

use std::fmt;
use std::str::FromStr;
use types::namespaces::ROOT;

const LENGTH_MAX: usize = 64;

pub(super) const HEAD: &str = "head";
pub(super) const CONTENDED: &str = "contended";
pub(super) const TURNS: &str = "turns";

/// A kind of key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    Head,
    /// A piece of the log or of a checkpoint.
    Body,
    /// It only makes running fronts take turns, so it is not worth copying.
    Hint,
}

/// 1 to 64 letters, digits, dots, dashes and underscores.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name(String);

impl Name {
    /// What the namespace's keys in the store begin with. Permissions for this prefix are those for the namespace.
    pub fn prefix(&self) -> String {
        format!("{ROOT}{self}}}/")
    }

    /// The namespace that a key of the store belongs to, and what it is there.
    pub fn of_key(key: &[u8]) -> Option<(Name, Part)> {
        let key = str::from_utf8(key).ok()?;
        let (name, path) = key.strip_prefix(ROOT)?.split_once("}/")?;
        let part = match path {
            HEAD => Part::Head,
            CONTENDED | TURNS => Part::Hint,
            _ => Part::Body,
        };
        Some((name.parse().ok()?, part))
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Name, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if !(1..=LENGTH_MAX).contains(&text.len()) || !text.chars().all(is_allowed) {
            return Err(format!("a namespace's name has 1 to {LENGTH_MAX} letters, digits and `.`, `_`, `-`"));
        }
        Ok(Name(text.to_owned()))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
