//! The last introduction that this viewleader has received from one member.

use std::time::Duration;
use tokio::time::Instant;
use types::health::{self, Trouble};
use viewcore::notes::ViewleaderNotes;
use wire::convert::start_from_wire;
use wire::health::troubles_from_wire;
use wire::{MemberRole, v1};

/// A member counts as unreachable when it has not answered for this long. A busy member may fail to answer once.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Another member, or this one.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownMember {
    /// Its gRPC address.
    pub(crate) address: String,
    /// Its last answer. Before the first one, it has only what the notes say.
    pub(crate) introduction: v1::Introduction,
    /// When its last answer arrived.
    heard: Option<Instant>,
    /// P39 (an address is no identity): the last answer at its address came from a server of another cluster.
    pub(crate) has_foreign_server: bool,
    /// If the member leads: the log index that it had applied one answer earlier. A follower that keeps up has applied it by now.
    pub(super) applied_before: u64,
    /// The log index that this viewleader had applied two rounds before the member's last answer.
    due: u64,
}

impl KnownMember {
    fn hear(&mut self, introduction: v1::Introduction) {
        let has_led = self.is_reachable() && self.role().is_leader();
        self.applied_before = if has_led { &self.introduction } else { &introduction }.last_applied;
        (self.introduction, self.heard) = (introduction, Some(Instant::now()));
    }

    /// Ends a round of questions. `due` is the log index that this viewleader had applied two rounds earlier.
    pub(super) fn end_round(&mut self, answer: Option<v1::Introduction>, due: u64) {
        // After a single missed answer, the last one still counts, and must not be measured against a later index.
        if answer.is_some() || !self.is_heard() {
            self.due = due;
        }
        if let Some(introduction) = answer {
            self.hear(introduction);
        }
    }

    /// P62 (lasting knowledge): what the other members should know about this one. `None` if nothing is known.
    pub(super) fn notes(&self) -> Option<ViewleaderNotes> {
        let v1::Introduction { name, zone, http_addresses, started_by, .. } = self.introduction.clone();
        Some(ViewleaderNotes { name, zone, http_addresses, start: start_from_wire(started_by?) })
    }

    /// P62 (lasting knowledge): takes the settings from the notes, unless the member has answered since this viewleader started.
    pub(super) fn recall(&mut self, notes: Option<ViewleaderNotes>) {
        let introduction = |ViewleaderNotes { name, zone, http_addresses, start: (started_by, flags) }| {
            let started_by = Some(v1::StartedBy { flags, ..started_by.into() });
            v1::Introduction { name, zone, http_addresses, started_by, ..Default::default() }
        };
        if self.heard.is_none() {
            self.introduction = notes.map(introduction).unwrap_or_default();
        }
    }

    /// P56 (all right): whether the member is behind if it has applied this log index. The member's own word counts, not what Raft's
    /// leader believes about it.
    pub(crate) fn is_behind_at(&self, last_applied: u64) -> bool {
        last_applied < self.due
    }

    /// The role that is shown for the member, if it reports this role and this log index.
    pub(crate) fn shown_role(&self, role: &str, last_applied: u64) -> String {
        match MemberRole::from_name(role) {
            MemberRole::Follower if self.is_behind_at(last_applied) => MemberRole::Behind.name().to_owned(),
            _ => role.to_owned(),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn follower_at(last_applied: u64) -> Option<v1::Introduction> {
        Some(v1::Introduction { role: "follower".into(), last_applied, ..Default::default() })
    }

    /// Guards against an alarm for a busy follower that has missed one question, and against trusting one that has just returned.
    #[tokio::test(start_paused = true)]
    async fn a_follower_is_behind_if_it_lacks_what_was_due_at_its_answer() {
        let mut member = KnownMember::default();
        member.end_round(follower_at(10), 10);
        member.end_round(None, 20);
        assert_eq!(member.shown_role("follower", 10), "follower");
        member.end_round(follower_at(29), 30);
        assert_eq!(member.shown_role("follower", 29), "behind");
        assert_eq!(member.shown_role("leader", 29), "leader");

        tokio::time::sleep(SILENCE_MAX).await;
        member.end_round(None, 40);
        assert_eq!(member.shown_role("follower", 30), "behind");
        assert_eq!(member.shown_role("follower", 40), "follower");
    }
}
