//! Operators' orders about storage nodes, and the progress of moves.

use super::{LeadersService, no_leader, propose, unexpected};
use crate::leader_task::LeaderInput;
use crate::raft::NUMBERS_LOST_MAX;
use daemon::gate::Visitor;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Request;
use types::access::{Permissions, UserChange};
use types::{Caller, Duty, ErrorCode, NodeId, Operation};
use viewcore::{ClusterState, Command, Done, Event, OrderTickets, coordination};
use wire::convert::error;
use wire::v1;

const OPERATE_WAIT_MAX: Duration = Duration::from_secs(4);
/// How long a removal waits until the leader has declared the silent node dead.
const DEATH_WAIT_MAX: Duration = Duration::from_secs(2);

impl LeadersService {
    pub(super) async fn answer_operate(&self, request: Request<v1::OperateRequest>) -> v1::OperateReply {
        let caller = request.extensions().get::<Visitor>().map(|visitor| visitor.connection().clone());
        let reply = self.at_leader(
            request,
            |request| self.operate(request, caller),
            |mut leader, request| async move { leader.operate(request).await },
        );
        reply.await.unwrap_or_else(|error| v1::OperateReply { error: Some(error), epoch: 0 })
    }

    async fn operate(
        &self,
        request: v1::OperateRequest,
        caller: Option<Caller>,
    ) -> Result<v1::OperateReply, v1::Error> {
        let ticket = request.ticket;
        let operation = operation(request)?;
        // Orders must reach the log in the sequence in which their tickets were checked.
        let _turn = self.order_turn.lock().await;
        // An order without a ticket counts as the newest.
        let ticket = if ticket == 0 { self.issue_ticket() } else { ticket };
        if !self.tickets().redeem(self.raft_term(), ticket) {
            let why = "this attempt came after a newer command or a change of leader; repeat the command";
            return Err(error(ErrorCode::Conflict, why));
        }
        if let (Operation::ChangeUser(UserChange::Add { name, .. }), Some(Caller::User(operator))) =
            (&operation, caller)
            && *name != operator
            && self.group.users().borrow().is_open()
        {
            // The first user closes the cluster. Whoever adds it with a certificate must not be locked out.
            let permissions = Permissions::all();
            self.carry_out_operation(Operation::ChangeUser(UserChange::Add {
                name: operator,
                permissions,
                token: None,
            }))
            .await?;
        }
        self.carry_out_operation(operation).await
    }

    pub(super) fn issue_ticket(&self) -> u64 {
        self.tickets().issue(self.raft_term())
    }

    fn tickets(&self) -> MutexGuard<'_, OrderTickets> {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn raft_term(&self) -> u64 {
        self.group.leadership().borrow().raft_term
    }

    async fn carry_out_operation(&self, operation: Operation) -> Result<v1::OperateReply, v1::Error> {
        tracing::info!(?operation, "an operator changes the cluster");
        if let Operation::SetDuty { node, duty: Duty::Removed } = operation {
            self.vouch_for_death(node).await;
        }
        let command = Command::Operate(operation);
        // An order that would be refused does not go into the log, however long it is.
        let mut tried_out = self.group.state().borrow().as_ref().clone();
        tried_out.apply(&command).map_err(|refusal| error(refusal.code(), refusal.to_string()))?;
        let lost_changes = matches!(command, Command::Operate(Operation::ContinueAfterLoss));
        let outcome = propose(&self.group, command, OPERATE_WAIT_MAX).await?;
        if lost_changes {
            let skip = Command::Coordinate(vec![coordination::Request::SkipNumbers(NUMBERS_LOST_MAX)]);
            propose(&self.group, skip, OPERATE_WAIT_MAX).await?;
        }
        match outcome {
            Done::Operated(epoch) => Ok(v1::OperateReply { error: None, epoch: epoch.0 }),
            other => Err(unexpected(&other)),
        }
    }

    /// P19 (failover): the operator's word that a node is gone is evidence, if the node is silent. A node
    /// that still answers stays alive, and its removal is refused.
    async fn vouch_for_death(&self, node: NodeId) {
        let mut state = self.group.state();
        let is_alive = |state: &ClusterState| state.node(node).is_some_and(|info| info.alive);
        if !is_alive(&state.borrow()) {
            return;
        }
        let Some(leader) = self.leadership().await else { return };
        if leader.inputs.send(LeaderInput::Event(Event::Vouched(node))).await.is_ok() {
            let _in_time = timeout(DEATH_WAIT_MAX, state.wait_for(|state| !is_alive(state))).await;
        }
    }

    pub(super) async fn answer_moves(&self, request: Request<v1::MovesRequest>) -> v1::MovesReply {
        let reply = self.at_leader(
            request,
            |request| self.moves(request),
            |mut leader, request| async move { leader.moves(request).await },
        );
        reply.await.unwrap_or_else(|error| v1::MovesReply { error: Some(error), ..Default::default() })
    }

    /// The moves as they are, or as they would be after an operation. The operation is tried out on a copy of the
    /// state.
    async fn moves(&self, request: v1::MovesRequest) -> Result<v1::MovesReply, v1::Error> {
        let memory = self.leader_memory().await.ok_or_else(no_leader)?;
        let mut state = self.group.state().borrow().as_ref().clone();
        if let Some(if_done) = request.if_done {
            let outcome = state.apply(&Command::Operate(operation(if_done)?));
            outcome.map_err(|refusal| error(refusal.code(), refusal.to_string()))?;
        }
        Ok(memory.leader.moves(memory.now_ms, &state).into())
    }
}

/// An order in the words of the audit log.
pub(super) fn describe(request: &v1::OperateRequest) -> String {
    match Operation::try_from(request.clone()) {
        Ok(Operation::ChangeUser(change)) => change.to_string(),
        Ok(operation) => format!("{operation:?}"),
        Err(_) => "an invalid order".to_owned(),
    }
}

pub(super) fn changes_user(request: &v1::OperateRequest) -> bool {
    matches!(Operation::try_from(request.clone()), Ok(Operation::ChangeUser(_)))
}

fn operation(request: v1::OperateRequest) -> Result<Operation, v1::Error> {
    Operation::try_from(request).map_err(|malformed| error(ErrorCode::Invalid, malformed.to_string()))
}
