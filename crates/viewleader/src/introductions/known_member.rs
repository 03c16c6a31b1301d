//! The last introduction that this viewleader has received from one member.

use std::time::Duration;
use tokio::time::Instant;
use types::health::{self, Trouble};
use wire::health::troubles_from_wire;
use wire::{MemberRole, v1};

/// A member counts as unreachable when it has not answered for this long. A busy member may fail to answer once.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Another member, or this one.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownMember {
    /// Its gRPC address.
    pub(crate) address: String,
    /// Its last answer.
    pub(crate) introduction: v1::Introduction,
    /// When its last answer arrived.
    heard: Option<Instant>,
    /// P39 (an address is no identity): the last answer at its address came from a server of another cluster.
    pub(crate) has_foreign_server: bool,
    /// If the member leads: the log index that it had applied one answer earlier. A follower that keeps up has applied it by now.
    pub(super) applied_before: u64,
}

impl KnownMember {
    pub(super) fn hear(&mut self, introduction: v1::Introduction) {
        let has_led = self.is_reachable() && self.role().is_leader();
        self.applied_before = if has_led { &self.introduction } else { &introduction }.last_applied;
        (self.introduction, self.heard) = (introduction, Some(Instant::now()));
    }

    pub(super) fn role(&self) -> MemberRole {
        MemberRole::from_name(&self.introduction.role)
    }

    fn is_heard(&self) -> bool {
        self.heard.is_some_and(|heard| heard.elapsed() < SILENCE_MAX)
    }

    /// Whether it answers and works.
    pub(crate) fn is_reachable(&self) -> bool {
        self.is_heard() && self.disabled().is_none()
    }

    /// Empty if the member is silent.
    pub(crate) fn troubles(&self) -> Vec<Trouble> {
        if self.is_heard() { troubles_from_wire(self.introduction.troubles.clone()) } else { Vec::new() }
    }

    /// Why the member is disabled although it answers; `None` if it works or is silent.
    pub(crate) fn disabled(&self) -> Option<String> {
        health::disabling(&self.troubles()).map(str::to_owned)
    }

    /// Where browsers reach its console; empty if unknown.
    pub(crate) fn http_address(&self) -> String {
        self.introduction.http_addresses.first().cloned().unwrap_or_default()
    }
}
