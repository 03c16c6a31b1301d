//! P110 (dialling): opens new connections to the other members, as a client would, and acts on what they report about this one.

use super::{Introductions, KnownMember};
use crate::identity::MemberId;
use daemon::health::Source;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Request;
use types::health::Severity;
use viewcore::dialling::{Dialling, Members, Standing, Witness};
use wire::v1::console_client::ConsoleClient;
use wire::{MemberRole, foreign_servers, v1};

/// Also the time that an attempt may take.
const DIAL_EVERY: Duration = Duration::from_secs(2);

impl Introductions {
    /// Never returns.
    pub(super) async fn keep_dialling(&self) {
        let mut ticks = tokio::time::interval(DIAL_EVERY);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let mut others = self.group.addresses();
            others.retain(|_, address| address != self.group.address());
            let answers = join_all(others.values().map(|address| self.dial(address))).await;
            let failed = others.into_keys().zip(answers).filter(|(_, answer)| answer.is_none());
            *self.undialled.lock() = failed.map(|(member, _)| member).collect();
        }
    }

    /// Makes a whole call, because a proxy or the kernel may accept connections for a server that never gets them.
    async fn dial(&self, address: &str) -> Option<()> {
        let mut client = ConsoleClient::new(self.group.network().trial_channel(address).ok()?);
        let request = Request::new(v1::IntroduceRequest { roster_checksum: crc32c::crc32c(&self.tasks.to_json()) });
        let answer = client.introduce(foreign_servers::for_cluster(self.group.cluster(), request));
        timeout(DIAL_EVERY, answer).await.ok()?.ok().map(drop)
    }

    /// Judges this member by the last introductions of the others.
    pub(super) fn review_dialling(&self, dialling: &mut Dialling, now_ms: u64) {
        let (known, own) = (self.members(), self.group.member());
        let witness = |(id, member): (&MemberId, &KnownMember)| Witness {
            id: *id,
            can_lead: member.role() == MemberRole::Follower && !member.is_behind_at(member.introduction.last_applied),
            undialled: member.introduction.undialled.iter().copied().collect(),
        };
        let witnesses = known.iter().filter(|(id, member)| **id != own && member.is_reachable()).map(witness).collect();
        let members =
            Members { own, leads: self.leader.borrow().is_some(), all: known.into_keys().collect(), witnesses };
        let standing = dialling.review(now_ms, &members);
        let what = "no other viewleader can open a new connection to it, so it leads only if no other one can; check its firewall, \
                    and the address that it advertises";
        let trouble = (standing != Standing::Dialable).then(|| Severity::Warning.because(what));
        self.group.health().set(Source::Dialling, trouble);
        self.group.set_standing(standing);
    }
}
