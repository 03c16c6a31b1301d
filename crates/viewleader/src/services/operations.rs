//! Operators' orders about storage nodes, and the progress of moves.

use super::order::Order;
use super::{LeadersService, no_leader, propose, unexpected};
use crate::leader_task::LeaderInput;
use crate::raft::NUMBERS_LOST_MAX;
use daemon::gate::Principal;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Request;
use types::access::{Permissions, UserChange};
use types::health::Task;
use types::{Caller, Duty, Epoch, ErrorCode, NodeId, Operation};
use viewcore::{ClusterState, Command, Done, Event, coordination};
use wire::convert::error;
use wire::timing::COMMIT_WAIT_MAX;
use wire::v1;
use wire::v1::operate_request::Operation as Wire;

/// How long a removal waits until the leader has declared the silent node dead.
const DEATH_WAIT_MAX: Duration = Duration::from_secs(2);

impl LeadersService {
    pub(super) async fn answer_operate(&self, request: Request<v1::OperateRequest>) -> v1::OperateReply {
        let caller = request.extensions().get::<Principal>().map(|principal| principal.connection().clone());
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
        let order = Order::of(request)?;
        if let Order::Duties(nodes, Duty::Removed) = &order {
            self.vouch_for_deaths(nodes).await;
        }
        // Orders must reach the log in the sequence in which their tickets were checked.
        let _permit = self.order_lock.lock().await;
        // An order without a ticket counts as the newest.
        let ticket = if ticket == 0 { self.issue_ticket() } else { ticket };
        if !self.tickets.lock().redeem(self.raft_term(), ticket) {
            let why = "this attempt came after a newer command or a change of leader; repeat the command";
            return Err(error(ErrorCode::Conflict, why));
        }
        if let Some(Caller::User(operator)) = caller
            && matches!(&order, Order::Single(command) if adds_only_others(command, &operator))
            && self.group.users().borrow().is_open()
        {
            // Adding the first user closes the cluster. An operator who does so with a certificate is added too, so as not to be
            // locked out.
            let permissions = Permissions::all();
            let add = UserChange::Add { name: operator, permissions, token: None };
            self.carry_out_order(&Order::Single(Command::Operate(Operation::ChangeUser(add)))).await?;
        }
        self.carry_out_order(&order).await
    }

    pub(super) fn issue_ticket(&self) -> u64 {
        self.tickets.lock().issue(self.raft_term())
    }

    fn raft_term(&self) -> u64 {
        self.group.leadership().borrow().raft_term
    }

    async fn carry_out_order(&self, order: &Order) -> Result<v1::OperateReply, v1::Error> {
        tracing::info!(operation = %order.words(), "an operator changes the cluster");
        // An order that would be refused does not go into the log, however long it is.
        let (commands, tried_out) = self.try_out(order).await?;
        let mut epoch = if commands.is_empty() { tried_out.epoch() } else { Epoch(0) };
        for (done, command) in commands.into_iter().enumerate() {
            epoch = self.commit(command).await.map_err(|mut error| {
                error.message +=
                    if done > 0 { "; other nodes of this order have changed already: see dhtctl nodes" } else { "" };
                error
            })?;
        }
        Ok(v1::OperateReply { error: None, epoch: epoch.0 })
    }

    /// Returns the order's commands, and the state after them.
    async fn try_out(&self, order: &Order) -> Result<(Vec<Command>, ClusterState), v1::Error> {
        let before = self.group.state().borrow().clone();
        let (commands, mut after) = (order.commands(&before), before.as_ref().clone());
        for command in &commands {
            after.apply(command).map_err(|refusal| error(refusal.code(), refusal.to_string()))?;
        }
        if let Order::Duties(_, Duty::Draining) = order {
            let memory = self.leader_memory().await.ok_or_else(no_leader)?;
            if let Some(why) = memory.leader.objection(memory.now_ms, &before, &after) {
                return Err(error(ErrorCode::Refused, why));
            }
        }
        Ok((commands, after))
    }

    async fn commit(&self, command: Command) -> Result<Epoch, v1::Error> {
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
            // P38 (tasks): the restored users may have locked the restore out, so that it can't report its end itself.
            self.introductions.tasks().finish(&Task::new(Task::RESTORE, ""));
        }
        if let Some(skip) = skip {
            propose(&self.group, Command::Coordinate(vec![skip]), COMMIT_WAIT_MAX).await?;
        }
        match outcome {
            Done::Operated(epoch) => Ok(epoch),
            other => Err(unexpected(&other)),
        }
    }

    /// P19 (failover): an operator's statement that a node is gone counts as evidence, if the node is silent. A node that still
    /// answers stays alive, and its removal is refused.
    async fn vouch_for_deaths(&self, nodes: &[NodeId]) {
        let mut state = self.group.state();
        // An empty node may be removed while it is alive.
        let is_in_the_way = |state: &ClusterState, node: NodeId| {
            state.is_alive(node) && state.configurations().any(|(_, configuration)| configuration.names(node))
        };
        let nodes = Vec::from_iter(nodes.iter().copied().filter(|node| is_in_the_way(&state.borrow(), *node)));
        if nodes.is_empty() {
            return;
        }
        let Some(leader) = self.leadership().await else { return };
        for node in &nodes {
            if leader.inputs.send(LeaderInput::Event(Event::Vouched(*node))).await.is_err() {
                return;
            }
        }
        let _in_time =
            timeout(DEATH_WAIT_MAX, state.wait_for(|state| !nodes.iter().any(|node| state.is_alive(*node)))).await;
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
        let state = match request.if_done {
            Some(if_done) => self.try_out(&Order::of(if_done)?).await?.1,
            None => self.group.state().borrow().as_ref().clone(),
        };
        Ok(memory.moves(state).await.into())
    }
}

/// Describes an order for the audit log.
pub(super) fn describe(request: &v1::OperateRequest) -> String {
    Order::of(request.clone()).map_or_else(|_| "an invalid order".to_owned(), |order| order.words())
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
