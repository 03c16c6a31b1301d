//! The calls of the `Leaders` service: who may make each, and which module answers it.

use super::{LeadersService, operations, outcome, run_to_end};
use crate::certificates::Proof;
use crate::network::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use daemon::connections::ConnectionHandle;
use daemon::gate::Principal;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use types::NodeId;
use types::access::Action;
use wire::v1;
use wire::v1::leaders_server::Leaders;

#[tonic::async_trait]
impl Leaders for LeadersService {
    type SessionStream = ReceiverStream<Result<v1::LeaderMessage, Status>>;
    type WatchViewStream = ReceiverStream<Result<v1::ViewUpdate, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::NodeMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let sender = (Principal::of(&request)?, Proof::of(&request));
        if let Some(connection) = request.extensions().get::<ConnectionHandle>() {
            connection.close_when_silent(KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT);
        }
        Ok(Response::new(self.begin_session(request.into_inner(), sender)))
    }

    async fn last_mark(&self, request: Request<v1::LastMarkRequest>) -> Result<Response<v1::LastMarkReply>, Status> {
        self.check_not_moving()?;
        Ok(Response::new(self.answer_last_mark(NodeId(request.get_ref().node))))
    }

    async fn get_view(&self, request: Request<v1::GetViewRequest>) -> Result<Response<v1::GetViewReply>, Status> {
        Ok(Response::new(self.answer_view(request).await))
    }

    async fn watch_view(
        &self,
        request: Request<v1::WatchViewRequest>,
    ) -> Result<Response<Self::WatchViewStream>, Status> {
        self.check_not_moving()?;
        Ok(Response::new(self.watch(request.get_ref().have_epoch, Principal::of(&request)?)))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        let principal = Principal::of(&request)?;
        let what = format!("add viewleader at {}", request.get_ref().address);
        let service = self.clone();
        run_to_end(async move {
            let reply = service.add_member(request).await;
            principal.log_command(&what, outcome(reply.error.as_ref()));
            reply
        })
        .await
    }

    async fn remove_member(
        &self,
        request: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberReply>, Status> {
        let principal = Principal::of(&request)?;
        principal.refuse_storage_node("remove viewleaders")?;
        let what = format!("remove viewleader {}", request.get_ref().member);
        let service = self.clone();
        run_to_end(async move {
            let reply = service.answer_remove_member(request).await;
            principal.log_command(&what, outcome(reply.error.as_ref()));
            reply
        })
        .await
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        Ok(Response::new(self.answer_status(request).await))
    }

    async fn operate(&self, request: Request<v1::OperateRequest>) -> Result<Response<v1::OperateReply>, Status> {
        let principal = Principal::of(&request)?;
        if operations::changes_user(request.get_ref()) {
            principal.refuse_storage_node("change users")?;
        }
        let what = operations::describe(request.get_ref());
        let service = self.clone();
        run_to_end(async move {
            let reply = service.answer_operate(request).await;
            principal.log_command(&what, outcome(reply.error.as_ref()));
            reply
        })
        .await
    }

    async fn moves(&self, request: Request<v1::MovesRequest>) -> Result<Response<v1::MovesReply>, Status> {
        // A dry run reveals which users exist and what they may do.
        if request.get_ref().if_done.as_ref().is_some_and(operations::changes_user) {
            let checked = Principal::of(&request)?.check(&Action::Operate);
            checked.map_err(|denied| Status::permission_denied(denied.to_string()))?;
        }
        Ok(Response::new(self.answer_moves(request).await))
    }

    async fn audit(&self, request: Request<v1::AuditRequest>) -> Result<Response<v1::AuditReply>, Status> {
        let principal = Principal::of(&request)?;
        let v1::AuditRequest { command, failure, denials } = request.into_inner();
        if !command.is_empty() {
            principal.log_command(&command, if failure.is_empty() { Ok(()) } else { Err(&failure) });
        }
        for v1::Denial { who, from, what } in denials {
            principal.log_reported_denial(&who, from.parse().ok(), &what);
        }
        Ok(Response::new(v1::AuditReply::default()))
    }

    async fn report(&self, request: Request<v1::Program>) -> Result<Response<v1::ReportReply>, Status> {
        let reply = self.at_leader(
            request,
            |program| async { self.take_report(program) },
            |mut leader, request| async move { leader.report(request).await },
        );
        Ok(Response::new(
            reply.await.unwrap_or_else(|error| v1::ReportReply { error: Some(error), ..Default::default() }),
        ))
    }

    async fn list_users(&self, request: Request<v1::ListUsersRequest>) -> Result<Response<v1::ListUsersReply>, Status> {
        Ok(Response::new(self.answer_users(request).await))
    }
}
