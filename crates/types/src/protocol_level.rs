//! The protocol level: what all servers of a cluster understand. P83 (protocol level).

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The release that introduced each level.
const NAMES: [&str; ProtocolLevel::NEWEST.0 as usize + 1] = ["0.7", "0.8"];

/// Which messages and stored formats a server understands. Each level includes those below it.
///
/// Compare [`View::level`](crate::View::level) with a constant before you send or store anything that is new in that level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct ProtocolLevel(pub u32);

impl ProtocolLevel {
    /// Release 0.7, which announces no level.
    pub const V0_7: ProtocolLevel = ProtocolLevel(0);
    /// Release 0.8.
    pub const V0_8: ProtocolLevel = ProtocolLevel(1);
    /// The highest level that this program understands.
    pub const NEWEST: ProtocolLevel = ProtocolLevel::V0_8;

    /// The number of the format in which files are written at this level. Releases up to 0.7 read only format 1.
    pub const fn format(self) -> u32 {
        self.0.saturating_add(1)
    }

    /// The level at which files have this format.
    pub const fn of_format(format: u32) -> ProtocolLevel {
        ProtocolLevel(format.saturating_sub(1))
    }
}

impl fmt::Display for ProtocolLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match NAMES.get(self.0 as usize) {
            Some(name) => f.write_str(name),
            None => write!(f, "#{}", self.0),
        }
    }
}

impl FromStr for ProtocolLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<ProtocolLevel, String> {
        let level = (0..).zip(NAMES).find(|(_, name)| *name == text.trim());
        level.map(|(number, _)| ProtocolLevel(number)).ok_or_else(|| format!("the levels are {}", NAMES.join(", ")))
    }
}
