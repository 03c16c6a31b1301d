//! The view and its changes. Any member knows them.

use super::{LeadersService, view_update};
use daemon::gate::Principal;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};
use types::{ErrorCode, View};
use wire::convert::{cluster_to_wire, error};
use wire::v1;

/// Updates that wait for one watcher. Further changes are combined into the next update.
const UPDATES_WAITING_MAX: usize = 2;
const MOVING: &str = "this viewleader has a new address, and waits for a majority of the others";

impl LeadersService {
    /// P39 (an address is no identity): no client may learn the addresses in the view before this member's move is recorded.
    pub(super) fn check_not_moving(&self) -> Result<(), Status> {
        if self.group.is_moving() { Err(Status::unavailable(MOVING)) } else { Ok(()) }
    }

    pub(super) async fn answer_view(&self, request: Request<v1::GetViewRequest>) -> v1::GetViewReply {
        if !request.get_ref().linearizable {
            return self.known_view(request.get_ref());
        }
        let reply = self.at_leader(
            request,
            |asked| async move { Ok(v1::GetViewReply { ticket: self.issue_ticket(), ..self.known_view(&asked) }) },
            |mut leader, request| async move { leader.get_view(request).await },
        );
        let server_time_ms = self.environment.agreed_clock().now_ms();
        reply.await.unwrap_or_else(|error| v1::GetViewReply {
            error: Some(error),
            server_time_ms,
            ..Default::default()
        })
    }

    fn known_view(&self, asked: &v1::GetViewRequest) -> v1::GetViewReply {
        // The move is checked before the state is read, because it may be recorded in between.
        let is_moving = self.group.is_moving();
        let state = self.group.state().borrow().clone();
        let mut reply = v1::GetViewReply {
            server_time_ms: self.environment.agreed_clock().now_ms(),
            process: self.process,
            recovered_at: state.recovered_at().0,
            member_addresses: self.group.addresses().into_values().collect(),
            ..Default::default()
        };
        match state.view() {
            Some(view) => {
                reply.cluster = cluster_to_wire(view.cluster);
                if is_moving {
                    return v1::GetViewReply { error: Some(error(ErrorCode::NoLeader, MOVING)), ..reply };
                }
                reply.epoch = view.epoch.0;
                let have = self.recent_views.find(asked.have_epoch);
                reply.update = (view.epoch.0 > asked.have_epoch).then(|| view_update(have.as_deref(), view));
            }
            None => {
                let why = "the cluster is still being created; try again in a moment";
                reply.error = Some(error(ErrorCode::NotBootstrapped, why));
            }
        }
        reply
    }

    /// Sends the view if it is newer than `have_epoch`, and then every change, until the watcher or this member stops, or
    /// the watcher is no longer a user.
    pub(super) fn watch(
        &self,
        have_epoch: u64,
        mut principal: Principal,
    ) -> ReceiverStream<Result<v1::ViewUpdate, Status>> {
        let (out, updates) = mpsc::channel(UPDATES_WAITING_MAX);
        let mut state = self.group.state();
        let stopping = self.stopping.clone();
        let known = self.recent_views.find(have_epoch);
        tokio::spawn(async move {
            let mut sent: Option<Arc<View>> = known;
            loop {
                let view = state.borrow_and_update().view().cloned();
                if principal.check_user().is_err() {
                    return;
                }
                if let Some(view) = view
                    && view.epoch.0 > sent.as_ref().map_or(have_epoch, |sent| sent.epoch.0)
                {
                    let update = view_update(sent.as_deref(), &view);
                    if out.send(Ok(update)).await.is_err() {
                        return;
                    }
                    sent = Some(view);
                }
                tokio::select! {
                    changed = state.changed() => if changed.is_err() { return },
                    () = out.closed() => return,
                    () = stopping.cancelled() => return,
                }
            }
        });
        ReceiverStream::new(updates)
    }
}
