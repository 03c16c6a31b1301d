//! The steps that change whom the whole cluster trusts.
//!
//! Each step relies on the one before: a server that missed it would be locked out. So the leader refuses a step until every
//! server has the newest credentials. A server that is down has to return first, or be removed from the cluster.

use super::LeadersService;
use crate::identity::MemberId;
use std::collections::BTreeMap;
use std::time::Duration;
use types::ErrorCode;
use viewcore::SecurityOrder;
use wire::convert::error;
use wire::v1::{self, SecurityStep};

/// How long a step of a rotation waits for clients. They get new credentials from the viewleaders, but don't report when they use
/// them. A client whose viewleader has vanished needs this long to notice that and to ask another one.
const CLIENT_RENEWAL_WAIT: Duration = Duration::from_secs(4);

impl LeadersService {
    /// Takes a step, and returns the generation of the trust that it leads to.
    pub(super) async fn take_step(&self, step: i32) -> Result<u64, v1::Error> {
        let order = match SecurityStep::try_from(step).unwrap_or(SecurityStep::None) {
            SecurityStep::None => return Err(error(ErrorCode::Invalid, "unknown step")),
            // No server or client depends on the new authority yet, so this step need not wait.
            SecurityStep::AddAuthority => {
                return self.secure_order(SecurityOrder::AddAuthority(self.new_keys()?)).await;
            }
            SecurityStep::RequireEncryption => SecurityOrder::RequireEncryption,
            SecurityStep::UseNewAuthority => SecurityOrder::UseNewAuthority,
            SecurityStep::DropOldAuthority => SecurityOrder::DropOldAuthority,
        };
        let (generation, authorities) = {
            let state = self.group.state().borrow().clone();
            (state.security.generation(), state.security.trust().map_or(0, |trust| trust.authorities.len()))
        };
        let late = self.without_generation(generation).await;
        if !late.is_empty() {
            let why = format!(
                "these servers don't have their new credentials yet: {}; start those that are down, or remove them from the \
                 cluster",
                late.join(", ")
            );
            return Err(error(ErrorCode::Unavailable, why));
        }
        let is_rotating = authorities > 1;
        if is_rotating && self.generations.everywhere_for(generation) < CLIENT_RENEWAL_WAIT {
            return Err(error(
                ErrorCode::Unavailable,
                "clients are getting their new credentials; try again in a moment",
            ));
        }
        self.secure_order(order).await
    }

    /// The servers that don't use this generation of the trust, as far as this leader knows.
    async fn without_generation(&self, generation: u64) -> Vec<String> {
        let members: BTreeMap<MemberId, u64> = self.introductions.trust_generations().await;
        let members = members.into_iter().filter(|(_, has)| *has != generation);
        let members = members.map(|(member, _)| format!("viewleader {member}"));
        let state = self.group.state().borrow().clone();
        let known = self.generations.lock();
        let nodes = state.nodes().filter(|node| known.nodes.get(&node.id) != Some(&generation));
        nodes.map(|node| node.id.to_string()).chain(members).collect()
    }
}
