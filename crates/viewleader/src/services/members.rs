//! Adding and removing viewleaders.

use super::{LeadersService, no_leader};
use crate::raft::NotChanged;
use tonic::Request;
use types::{ClusterId, ErrorCode, ProtocolLevel};
use viewcore::protocol_level::check_admits;
use wire::connection::check_address;
use wire::convert::{cluster_to_wire, error};
use wire::timing::COMMIT_WAIT_MAX;
use wire::v1;

/// The longest host name, and a port.
const ADDRESS_BYTES_MAX: usize = 260;

impl LeadersService {
    pub(super) async fn add_member(&self, request: Request<v1::JoinRequest>) -> v1::JoinReply {
        let refused = |error| v1::JoinReply { error: Some(error), ..Default::default() };
        if let Err(why) = check_request(request.get_ref()) {
            return refused(error(ErrorCode::Invalid, why));
        }
        let reply = self.at_leader(
            request,
            |request| self.admit(request),
            |mut leader, request| async move { leader.join(request).await },
        );
        reply.await.unwrap_or_else(refused)
    }

    async fn admit(&self, request: v1::JoinRequest) -> Result<v1::JoinReply, v1::Error> {
        // The new member remembers the cluster, so that it is never taken for a member of another one.
        let cluster = self.group.state().borrow().cluster();
        if cluster == ClusterId::NONE {
            let why = "the cluster is still being created; try again in a moment";
            return Err(error(ErrorCode::NotBootstrapped, why));
        }
        let level = self.group.state().borrow().level();
        check_admits(level, ProtocolLevel(request.protocol_level))
            .map_err(|refusal| error(refusal.code(), refusal.to_string()))?;
        let group = self.group.clone();
        let admit = async move { group.admit_member(request.directory, &request.address).await };
        let member = in_background(admit).await.map_err(|why| reason(&why))?;
        let known = |(id, address)| v1::Member { id, address, ..Default::default() };
        let members = self.group.addresses().into_iter().map(known).collect();
        Ok(v1::JoinReply { error: None, member, cluster: cluster_to_wire(cluster), members })
    }

    pub(super) async fn answer_remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> v1::RemoveMemberReply {
        let reply = self.at_leader(
            request,
            |request| async move {
                let group = self.group.clone();
                let removed = in_background(async move { group.remove_member(request.member).await }).await;
                removed.map(|()| v1::RemoveMemberReply { error: None }).map_err(|why| reason(&why))
            },
            |mut leader, request| async move { leader.remove_member(request).await },
        );
        reply.await.unwrap_or_else(|error| v1::RemoveMemberReply { error: Some(error) })
    }
}

fn check_request(request: &v1::JoinRequest) -> Result<(), String> {
    if request.directory == 0 {
        return Err("the request lacks the ID of the new member's data directory".into());
    }
    let is_printable = request.address.chars().all(|c| c.is_ascii_graphic());
    if !is_printable || request.address.len() > ADDRESS_BYTES_MAX {
        return Err(format!("invalid address {:.80?}; write it as HOST:PORT", request.address));
    }
    check_address(&request.address)
}

/// Runs a change in a task of its own, so that it finishes even if the client disconnects, and waits for it.
async fn in_background<T: Send + 'static>(
    change: impl Future<Output = Result<T, NotChanged>> + Send + 'static,
) -> Result<T, NotChanged> {
    match tokio::time::timeout(COMMIT_WAIT_MAX, tokio::spawn(change)).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(error)) => Err(NotChanged::Busy(format!("the change of the members failed: {error}"))),
        Err(_) => Err(NotChanged::Busy("the change of the members is still in progress".into())),
    }
}

fn reason(why: &NotChanged) -> v1::Error {
    match why {
        NotChanged::NotLeader => no_leader(),
        NotChanged::Refused(why) => error(ErrorCode::Refused, why),
        NotChanged::Busy(_) => error(ErrorCode::Unavailable, why.to_string()),
    }
}
