//! What this viewleader says about itself.

use super::Introductions;
use viewcore::verdict::ignored_replication;
use wire::health::troubles_to_wire;
use wire::{MemberRole, v1};

impl Introductions {
    /// Answers another member. The roster is included only if the asking member has a different one.
    pub(crate) fn answer(&self, request: v1::IntroduceRequest) -> v1::Introduction {
        let roster = Some(self.tasks.to_json()).filter(|json| crc32c::crc32c(json) != request.roster_checksum);
        v1::Introduction { roster: roster.unwrap_or_default().into(), ..self.own() }
    }

    pub(crate) fn own(&self) -> v1::Introduction {
        let itself = self.group.describe_itself();
        let credentials = &self.environment.credentials;
        let started_by = v1::StartedBy { flags: self.environment.flags.clone(), ..self.started_by.clone().into() };
        let mut troubles = self.group.health().troubles();
        troubles.extend(self.replication.and_then(|given| ignored_replication(&self.group.state().borrow(), given)));
        v1::Introduction {
            lacks_majority: MemberRole::from_name(&itself.role).is_leader() && self.leader.borrow().is_none(),
            name: itself.name,
            role: itself.role,
            raft_term: itself.raft_term,
            last_applied: itself.last_applied,
            http_addresses: self.http_addresses.to_vec(),
            started_by: Some(started_by),
            trust_generation: credentials.generation(),
            certificate_expires_s: credentials.certificate().map_or(0, |certificate| certificate.expires_s),
            time_ms: self.environment.wall_clock_ms(),
            troubles: troubles_to_wire(troubles),
            roster: bytes::Bytes::new(),
            zone: self.zone.clone(),
            knows_groups: true,
            undialled: self.undialled.lock().clone(),
        }
    }
}
