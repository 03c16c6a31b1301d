//! The part of the viewleaders' service that a storage node can answer: the view.
//!
//! This lets clients start while no viewleader runs, and from the address of any node. The node serves the newest view on its
//! disk, even before the viewleaders have accepted this start. That view may be old, which is safe: nodes refuse requests that
//! are not theirs, and name a newer view. Calls that only a viewleader can answer are refused with the viewleaders' addresses.

use daemon::gate::Principal;
use daemon::{Environment, KnownMarks};
use futures::Stream;
use futures::stream;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};
use types::{ClusterId, ErrorCode, NodeId, View};
use wire::convert::{cluster_to_wire, error};
use wire::v1;
use wire::v1::leader_message::Message as Down;
use wire::v1::leaders_server::Leaders;

/// What this node knows of the cluster.
#[derive(Clone)]
pub struct KnownView {
    /// The newest view on disk. Until there is one, this is a placeholder that belongs to no cluster.
    pub view: watch::Receiver<Arc<View>>,
    pub viewleaders: watch::Receiver<Vec<String>>,
    pub environment: Environment,
    pub marks: KnownMarks,
    /// The address that the node advertises in this start.
    pub address: String,
}

impl KnownView {
    /// P39 (an address is no identity): whether the view has this node's address. If not, the node has moved since that view,
    /// or runs on a copy of a data directory.
    fn fits(address: &str, view: &View) -> bool {
        view.nodes.values().any(|node| node.address == address)
    }

    fn refusal(&self, code: ErrorCode, what: &str) -> v1::Error {
        let viewleaders = self.viewleaders.borrow().join(", ");
        error(code, format!("this is a storage node, and {what}; ask a viewleader: {viewleaders}"))
    }

    fn only_viewleaders(&self) -> Option<v1::Error> {
        Some(self.refusal(ErrorCode::NoLeader, "only viewleaders can do this"))
    }
}

fn update(have: Option<&View>, view: &View) -> v1::ViewUpdate {
    let update = match have {
        Some(have) => v1::view_update::Update::Delta((&view.delta_from(have)).into()),
        None => v1::view_update::Update::Whole(view.into()),
    };
    v1::ViewUpdate { update: Some(update) }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Leaders for KnownView {
    type SessionStream = Answers<v1::LeaderMessage>;
    type WatchViewStream = Answers<v1::ViewUpdate>;

    async fn get_view(&self, request: Request<v1::GetViewRequest>) -> Result<Response<v1::GetViewReply>, Status> {
        let v1::GetViewRequest { have_epoch, linearizable } = request.into_inner();
        let view = self.view.borrow().clone();
        let mut reply = v1::GetViewReply {
            server_time_ms: self.environment.agreed_clock().now_ms(),
            member_addresses: self.viewleaders.borrow().clone(),
            ..Default::default()
        };
        if view.cluster == ClusterId::NONE {
            reply.error = Some(self.refusal(ErrorCode::NotBootstrapped, "it has not joined a cluster yet"));
            return Ok(Response::new(reply));
        }
        (reply.cluster, reply.epoch) = (cluster_to_wire(view.cluster), view.epoch.0);
        if linearizable || !KnownView::fits(&self.address, &view) {
            reply.error = Some(self.refusal(ErrorCode::NoLeader, "its view may not be the newest"));
        } else {
            reply.update = (view.epoch.0 > have_epoch).then(|| update(None, &view));
        }
        Ok(Response::new(reply))
    }

    async fn last_mark(&self, request: Request<v1::LastMarkRequest>) -> Result<Response<v1::LastMarkReply>, Status> {
        let cluster = cluster_to_wire(self.view.borrow().cluster);
        let mark = self.marks.of(NodeId(request.get_ref().node)).map(Into::into);
        Ok(Response::new(v1::LastMarkReply { cluster, mark, server_addresses: Vec::new() }))
    }

    /// Streams the view if it is newer than the caller's, and then every change.
    async fn watch_view(
        &self,
        request: Request<v1::WatchViewRequest>,
    ) -> Result<Response<Self::WatchViewStream>, Status> {
        let principal = Principal::of(&request)?;
        let have_epoch = request.into_inner().have_epoch;
        let start = (self.view.clone(), self.address.clone(), principal, None::<Arc<View>>);
        let updates = stream::unfold(start, move |(mut views, address, mut principal, sent)| async move {
            let sent_epoch = sent.as_ref().map_or(have_epoch, |sent| sent.epoch.0);
            let is_newer = |view: &Arc<View>| view.epoch.0 > sent_epoch && KnownView::fits(&address, view);
            // An error means that the node is ending.
            let view = views.wait_for(is_newer).await.ok()?.clone();
            principal.check_user().ok()?;
            let update = update(sent.as_deref(), &view);
            Some((Ok(update), (views, address, principal, Some(view))))
        });
        Ok(Response::new(Box::pin(updates)))
    }

    /// Redirects a storage node that wants to register to a viewleader.
    async fn session(&self, _: Request<Streaming<v1::NodeMessage>>) -> Result<Response<Self::SessionStream>, Status> {
        // The choice varies from call to call, because some viewleaders may be down.
        let viewleaders = self.viewleaders.borrow().clone();
        let index = self.environment.wall_clock_ms() as usize;
        let leader_address = viewleaders.get(index % viewleaders.len().max(1)).cloned().unwrap_or_default();
        let message = Down::NotLeader(v1::NotLeader { leader_address });
        let only = v1::LeaderMessage { message: Some(message) };
        Ok(Response::new(Box::pin(stream::iter([Ok(only)]))))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusReply>, Status> {
        Ok(Response::new(v1::StatusReply { error: self.only_viewleaders(), ..Default::default() }))
    }

    async fn join(&self, _: Request<v1::JoinRequest>) -> Result<Response<v1::JoinReply>, Status> {
        Ok(Response::new(v1::JoinReply { error: self.only_viewleaders(), ..Default::default() }))
    }

    async fn remove_member(
        &self,
        _: Request<v1::RemoveMemberRequest>,
    ) -> Result<Response<v1::RemoveMemberReply>, Status> {
        Ok(Response::new(v1::RemoveMemberReply { error: self.only_viewleaders() }))
    }

    async fn operate(&self, _: Request<v1::OperateRequest>) -> Result<Response<v1::OperateReply>, Status> {
        Ok(Response::new(v1::OperateReply { error: self.only_viewleaders(), ..Default::default() }))
    }

    async fn list_users(&self, _: Request<v1::ListUsersRequest>) -> Result<Response<v1::ListUsersReply>, Status> {
        Ok(Response::new(v1::ListUsersReply { error: self.only_viewleaders(), ..Default::default() }))
    }

    async fn audit(&self, _: Request<v1::AuditRequest>) -> Result<Response<v1::AuditReply>, Status> {
        Ok(Response::new(v1::AuditReply { error: self.only_viewleaders() }))
    }

    async fn report(&self, _: Request<v1::Program>) -> Result<Response<v1::ReportReply>, Status> {
        Ok(Response::new(v1::ReportReply { error: self.only_viewleaders(), ..Default::default() }))
    }

    async fn moves(&self, _: Request<v1::MovesRequest>) -> Result<Response<v1::MovesReply>, Status> {
        Ok(Response::new(v1::MovesReply { error: self.only_viewleaders(), ..Default::default() }))
    }
}
