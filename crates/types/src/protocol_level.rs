//! The protocol level: what all servers of a cluster understand. P83 (protocol level).

use serde::{Deserialize, Serialize};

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
}
