//! The name of a namespace, and the keys that follow from it.

use std::fmt;
use std::str::FromStr;

/// All keys of all namespaces begin with this.
pub(super) const ROOT: &str = "_etcd/{";
const LENGTH_MAX: usize = 64;

/// 1 to 64 letters, digits, dots, dashes and underscores.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name(String);

impl Name {
    /// What the namespace's keys in the store begin with. Permissions for this prefix are those for the namespace.
    pub fn prefix(&self) -> String {
        format!("{ROOT}{self}}}/")
    }

    pub(super) fn of_key(key: &[u8]) -> Option<Name> {
        str::from_utf8(key).ok()?.strip_prefix(ROOT)?.split_once("}/")?.0.parse().ok()
    }
}

impl FromStr for Name {
    type Err = String;

    fn from_str(text: &str) -> Result<Name, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        match (1..=LENGTH_MAX).contains(&text.len()) && text.chars().all(is_allowed) {
            true => Ok(Name(text.to_owned())),
            false => Err(format!("a namespace's name has 1 to {LENGTH_MAX} letters, digits and `.`, `_`, `-`")),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
