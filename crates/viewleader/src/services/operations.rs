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
use types::health::Task;
use types::{Caller, Duty, ErrorCode, NodeId, Operation};
use viewcore::{ClusterState, Command, Done, Event, OrderTickets, coordination};
use wire::convert::error;
use wire::timing::COMMIT_WAIT_MAX;
use wire::v1;
use wire::v1::operate_request::Operation as Wire;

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
        let command = command(request)?;
        // Orders must reach the log in the sequence in which their tickets were checked.
        let _permit = self.one_order.lock().await;
        // An order without a ticket counts as the newest.
        let ticket = if ticket == 0 { self.issue_ticket() } else { ticket };
        if !self.tickets().redeem(self.raft_term(), ticket) {
            let why = "this attempt came after a newer command or a change of leader; repeat the command";
            return Err(error(ErrorCode::Conflict, why));
        }
        if let Some(Caller::User(operator)) = caller
            && adds_only_others(&command, &operator)
            && self.group.users().borrow().is_open()
        {
            // The first user closes the cluster. Whoever adds it with a certificate must not be locked out.
            let permissions = Permissions::all();
            let add = UserChange::Add { name: operator, permissions, token: None };
            self.carry_out_order(Command::Operate(Operation::ChangeUser(add))).await?;
        }
        self.carry_out_order(command).await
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

    async fn carry_out_order(&self, command: Command) -> Result<v1::OperateReply, v1::Error> {
        tracing::info!(operation = %words(&command), "an operator changes the cluster");
        if let Command::Operate(Operation::SetDuty { node, duty: Duty::Removed }) = command {
            self.vouch_for_death(node).await;
        }
        // An order that would be refused does not go into the log, however long it is.
        let mut tried_out = self.group.state().borrow().as_ref().clone();
        tried_out.apply(&command).map_err(|refusal| error(refusal.code(), refusal.to_string()))?;
        let skip = match command {
            Command::Operate(Operation::ContinueAfterLoss) => {
                Some(coordination::Request::SkipNumbers(NUMBERS_LOST_MAX))
            }
            Command::OffsetVersions(after) => Some(coordination::Request::RetireLeases(after)),
            _ => None,
        };
        let ends_restore = matches!(command, Command::AddUsers(_));
        let outcome = propose(&self.group, command, COMMIT_WAIT_MAX).await?;
        if ends_restore {
            // P38 (tasks): the users may have locked the restore out, so that it can't say this itself.
            self.introductions.tasks().finish(&Task::new(Task::RESTORE, ""));
        }
        if let Some(skip) = skip {
            propose(&self.group, Command::Coordinate(vec![skip]), COMMIT_WAIT_MAX).await?;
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
            let outcome = state.apply(&command(if_done)?);
            outcome.map_err(|refusal| error(refusal.code(), refusal.to_string()))?;
        }
        Ok(memory.leader.moves(memory.now_ms, &state).into())
    }
}

/// An order in the words of the audit log.
pub(super) fn describe(request: &v1::OperateRequest) -> String {
    command(request.clone()).map_or_else(|_| "an invalid order".to_owned(), |command| words(&command))
}

fn words(command: &Command) -> String {
    match command {
        Command::Operate(Operation::ChangeUser(change)) => change.to_string(),
        Command::Operate(operation) => format!("{operation:?}"),
        Command::AddUsers(users) => format!("restore {} users", users.iter().len()),
        command => format!("{command:?}"),
    }
}

pub(super) fn changes_user(request: &v1::OperateRequest) -> bool {
    matches!(request.operation, Some(Wire::ChangeUser(_) | Wire::AddUsers(_)))
}

fn adds_only_others(command: &Command, operator: &str) -> bool {
    match command {
        Command::Operate(Operation::ChangeUser(UserChange::Add { name, .. })) => name != operator,
        Command::AddUsers(users) => !users.is_open() && users.get(operator).is_none(),
        _ => false,
    }
}

fn command(request: v1::OperateRequest) -> Result<Command, v1::Error> {
    let command = match request.operation {
        Some(Wire::NumbersAfter(after)) => Ok(Command::OffsetVersions(after)),
        Some(Wire::AddUsers(users)) => users.try_into().map(Command::AddUsers),
        _ => request.try_into().map(Command::Operate),
    };
    command.map_err(|malformed| error(ErrorCode::Invalid, malformed.to_string()))
}
