//! Acts on the viewleader's messages: views, users, certificates, and the answers to heartbeats and reports.

use super::Session;
use super::stream::SessionEnd;
use crate::control::ViewleaderEvent;
use crate::control::first_numbers::FirstNumbers;
use crate::messaging::reports::grants::GrantInput;
use replcore::{Event, VersionOffset};
use std::sync::Arc;
use types::access::Users;
use types::{Epoch, FencingToken, LeaseId, NodeId, PartitionId, Term, View};
use wire::convert::apply_view_update;
use wire::grant_questions::{answer_from_wire, places_from_wire};
use wire::v1;
use wire::v1::leader_message::Message as Down;

impl Session {
    /// Must run before the view of the same epoch is taken: the viewleaders conclude from this node's epoch that it knows the users.
    pub(super) async fn learn_users(&self, users: v1::Users) -> Result<(), SessionEnd> {
        let users = Users::try_from(users).map_err(|error| format!("malformed users: {error}"))?;
        self.users.learn(users).await;
        Ok(())
    }

    /// P34 (versions after a restore): must run before the node answers any request, or reports the epoch of a new offset.
    pub(super) async fn learn_version_offset(&mut self, version_offset: u64) {
        if version_offset > self.first_numbers.known.version_offset {
            self.fencing_tokens.forget_issued();
        }
        self.first_numbers.learn(FirstNumbers { version_offset, ..FirstNumbers::default() }).await;
        self.session_state.set_version_offset(VersionOffset(self.first_numbers.known.version_offset));
    }

    /// P5 (views move forward): an older view changes nothing.
    pub(super) async fn learn(&mut self, view: View) -> Result<(), SessionEnd> {
        if self.view.as_ref().is_some_and(|known| known.epoch > view.epoch) {
            return Ok(());
        }
        self.clocks.follow(self.identity.node, &view);
        let view = Arc::new(view);
        self.view = Some(view.clone());
        self.emit(ViewleaderEvent::View(view)).await
    }

    pub(super) async fn on_message(&mut self, message: Down, address: &str) -> Result<(), SessionEnd> {
        match message {
            Down::View(update) => {
                // If a delta does not fit, a new session begins with the whole view.
                let view = apply_view_update(self.view.as_deref(), update)
                    .map_err(|error| format!("a malformed view: {error}"))?;
                if Some(view.cluster) != self.view.as_ref().map(|known| known.cluster) {
                    return Err(SessionEnd::Broken("the view of another cluster".to_owned()));
                }
                self.learn(view).await
            }
            Down::Users(users) => self.learn_users(users).await,
            Down::VersionOffset(offset) => {
                self.learn_version_offset(offset).await;
                Ok(())
            }
            Down::Activated(v1::ActivatedReply { partition, term, accepted }) => {
                self.emit_for_replica(partition, Event::ActivationAnswered { term: Term(term), accepted }).await
            }
            Down::DamageNoted(v1::DamageNoted { partition, epoch }) => {
                self.emit_for_replica(partition, Event::DamageNoted { epoch: Epoch(epoch) }).await
            }
            Down::LeasesEnded(ended) => {
                self.emit(ViewleaderEvent::LeasesEnded(ended.leases.into_iter().map(LeaseId).collect())).await
            }
            Down::GrantAnswer(answer) => {
                let (number, answer) = answer_from_wire(answer);
                self.reports.grants.push(GrantInput::Answer(number, answer));
                Ok(())
            }
            Down::DeleteLeaseKeys(keys) => self.emit(ViewleaderEvent::DeleteLeaseKeys(places_from_wire(&keys))).await,
            Down::GrantsEnded(ended) => {
                // The flag is cleared first, so that the request of a partition that sets it from now on is not lost.
                self.fencing_tokens.set_wants_ended_grants(false);
                self.emit(ViewleaderEvent::GrantsEnded(ended.into())).await
            }
            Down::Heartbeat(reply) => {
                self.viewleaders.learn(&reply.member_addresses);
                self.session_state.set_sickness(reply.sickness);
                if reply.may_compact {
                    self.storage_report.compactor.permit();
                }
                self.clocks.receive(reply.clock_question, reply.clock_answer);
                let low = reply.low_space.into_iter().map(NodeId).collect();
                self.disk_space
                    .send_if_modified(|space| std::mem::replace(&mut space.low_elsewhere, low) != space.low_elsewhere);
                let tokens = v1::FencingTokens { retired: reply.tokens_retired, issued: reply.tokens_issued };
                self.learn_tokens(tokens, reply.token_answer).await
            }
            Down::FencingTokens(tokens) => self.learn_tokens(tokens, 0).await,
            Down::Credentials(credentials) => {
                let replaced = self.certificate.replace(credentials);
                replaced.map_err(|why| SessionEnd::Broken(format!("unusable credentials: {why}")))
            }
            // The next registration will show whether the refusal is permanent.
            Down::Refused(error) => Err(SessionEnd::Broken(error.message)),
            Down::NotLeader(not_leader) => Err(self.on_not_leader(&not_leader, address)),
            Down::Registered(_) | Down::KeptOut(_) => Err(SessionEnd::Broken("a second registration".to_owned())),
        }
    }

    /// The tokens answer the node's questions up to `answered`.
    async fn learn_tokens(&mut self, tokens: v1::FencingTokens, answered: u64) -> Result<(), SessionEnd> {
        self.first_numbers.learn(FirstNumbers { tokens_retired: tokens.retired, ..FirstNumbers::default() }).await;
        if self.fencing_tokens.learn(FencingToken(tokens.retired), FencingToken(tokens.issued), answered) {
            self.emit(ViewleaderEvent::FencingTokensIssued).await?;
        }
        Ok(())
    }

    pub(super) fn on_not_leader(&mut self, not_leader: &v1::NotLeader, address: &str) -> SessionEnd {
        // A leader that has lost its majority names itself.
        if not_leader.leader_address != address {
            self.viewleaders.set_leader(&not_leader.leader_address);
        }
        SessionEnd::Broken(match not_leader.leader_address.as_str() {
            "" => "it does not lead, and knows no leader".to_owned(),
            leader => format!("it does not lead; the leader may be at {leader}"),
        })
    }

    async fn emit_for_replica(&self, partition: u32, event: Event) -> Result<(), SessionEnd> {
        self.emit(ViewleaderEvent::ForReplica(PartitionId(partition), Box::new(event))).await
    }
}
