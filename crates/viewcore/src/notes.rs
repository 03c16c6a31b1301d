//! P62 (lasting knowledge): the notes that a leader stores for its successor.
//!
//! A new leader learns the current state from heartbeats and reports. They don't say what happened earlier: since when a node has been
//! dead, how often a node has stalled or crashed, which group it is in, how a dead server was started, and which fronts there
//! were. So the leader keeps [`Notes`] in the [`Roster`](crate::tasks::Roster), which all members exchange and store.
//!
//! Notes are not in the Raft log, so those of the last second can be lost. Safety depends on none of them.

use crate::stalls::Stalls;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{NodeId, StartedBy};

/// A wall clock that has moved against the steady clock by less than this has not jumped.
const DRIFT_MAX_MS: u64 = 2_000;
/// While a node is dead, notes are written at least this often. If the notes are more than twice as old, there has been no leader
/// since.
const REFRESH_MS: u64 = 60_000;

/// One instant, as read from a member's steady clock and from the agreed time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Moment {
    /// The steady time, which the leader's methods take as `now_ms`. It must be large enough to express times before the member's start.
    pub steady_ms: u64,
    /// The agreed time of day, which relates the steady clocks of two members.
    pub agreed_ms: u64,
}

/// All times are by the steady clock of the member that wrote the notes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Notes {
    pub written: Moment,
    pub nodes: Vec<NodeNotes>,
    pub fronts: Vec<FrontNotes>,
    #[serde(default)]
    pub starts: Starts,
}

/// How a server was started, and with which flags.
pub type Start = (StartedBy, Vec<String>);

/// How the servers were last started. Only a running server says so, but operators need it when the server is dead.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Starts {
    pub nodes: BTreeMap<NodeId, Start>,
    /// By their Raft IDs.
    pub viewleaders: BTreeMap<u64, ViewleaderNotes>,
}

/// The settings of a viewleader. Those of a storage node are in the view.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ViewleaderNotes {
    pub name: String,
    pub zone: String,
    pub http_addresses: Vec<String>,
    pub start: Start,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeNotes {
    pub(crate) node: NodeId,
    pub(crate) dead_since_ms: Option<u64>,
    pub(crate) restarts_ms: Vec<u64>,
    pub(crate) crashes_ms: Vec<u64>,
    pub(crate) stalls: Stalls,
    /// P65 (groups): the number of the node's group, if there are several groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<u32>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FrontNotes {
    pub(crate) id: u64,
    pub(crate) address: String,
    /// When the front was first heard, unless it has taken the place of another front.
    pub(crate) new_since_ms: Option<u64>,
    /// When it was last heard, if it has died.
    pub(crate) dead_since_ms: Option<u64>,
    /// When it was last heard, if another front has started since. The newer front takes its place if this front turns out to be dead.
    #[serde(default)]
    pub(crate) silent_since_ms: Option<u64>,
    /// Always written as true. Without it, a leader of 0.7 would tell the fronts of 0.7 to keep the keys of failed `Lock` calls.
    #[serde(default)]
    pub(crate) notes_callers: bool,
}

impl Notes {
    /// Whether these notes must be stored in place of `stored`: their content differs, the wall clock has jumped, or a node is dead and
    /// a refresh is due.
    pub fn differ_from(&self, stored: &Notes) -> bool {
        let expected_ms = stored.written.convert(stored.written.steady_ms, self.written);
        let has_deaths = self.nodes.iter().any(|notes| notes.dead_since_ms.is_some());
        (&self.nodes, &self.fronts, &self.starts) != (&stored.nodes, &stored.fronts, &stored.starts)
            || expected_ms.abs_diff(stored.written.steady_ms) > DRIFT_MAX_MS
            || has_deaths && self.written.steady_ms.saturating_sub(expected_ms) >= REFRESH_MS
    }

    /// The time since these notes, if no leader has been there to renew them. It must not count toward `replace-after`: when a whole
    /// cluster starts again, the nodes that were stopped first are only starting too.
    pub(crate) fn unwatched_ms(&self, now: Moment) -> u64 {
        let age_ms = now.steady_ms - self.clock(now)(self.written.steady_ms);
        if age_ms > 2 * REFRESH_MS { age_ms } else { 0 }
    }

    /// Converts a time in these notes to the steady clock of `now`. The result is never in the future, even if a wall clock is wrong.
    pub(crate) fn clock(&self, now: Moment) -> impl Fn(u64) -> u64 + Copy {
        let written = self.written;
        move |at_ms| written.convert(at_ms, now).min(now.steady_ms)
    }
}

impl Moment {
    fn convert(self, at_ms: u64, other: Moment) -> u64 {
        let ahead = |moment: Moment| i128::from(moment.steady_ms) - i128::from(moment.agreed_ms);
        (i128::from(at_ms) - ahead(self) + ahead(other)).clamp(0, u64::MAX.into()) as u64
    }
}
