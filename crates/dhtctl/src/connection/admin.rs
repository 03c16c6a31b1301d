//! [`Admin`]: sends operators' commands to the viewleaders, within `--timeout`.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::parsers::NodeName;
use client::{ClusterStatus, Leaders, Moves, Order, Sender};
use daemon::{Exit, Failure};
use std::time::{Duration, Instant};
use types::access::Users;
use types::{Duty, Epoch, NodeId, NodeInfo, View};

/// The pause before [`Admin::with_retries`] asks again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long running storage nodes get to take notice of a change. They need a tenth of a second.
const NOTICE_MAX: Duration = Duration::from_secs(2);
const NOTICE_PAUSE: Duration = Duration::from_millis(40);

pub(crate) struct Admin {
    leaders: Leaders,
    timeout: Duration,
}

impl Admin {
    pub(crate) fn new(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Admin, Failure> {
        Ok(Admin { leaders: globals.leaders(flags)?, timeout: globals.timeout })
    }

    pub(crate) fn leaders(&self) -> &Leaders {
        &self.leaders
    }

    /// The fingerprint by which others recognise an encrypted cluster.
    pub(crate) fn authority(&self) -> Option<[u8; 32]> {
        self.leaders.connector().credentials.authority()
    }

    /// The same viewleaders, asked by somebody else.
    pub(crate) fn on_behalf_of(&self, sender: Sender) -> Admin {
        Admin { leaders: self.leaders.clone().on_behalf_of(sender), timeout: self.timeout }
    }

    async fn in_time<T>(&self, answer: impl Future<Output = Result<T, client::Error>>) -> Result<T, Failure> {
        match tokio::time::timeout(self.timeout, answer).await {
            Ok(answer) => answer.map_err(to_failure),
            Err(_) => Err(Failure::unavailable("the viewleaders did not answer in time; try a longer --timeout")),
        }
    }

    pub(crate) async fn operate(&self, order: impl Into<Order>) -> Result<Epoch, Failure> {
        match tokio::time::timeout(self.timeout, self.leaders.operate(order)).await {
            Ok(answer) => answer.map_err(to_failure),
            Err(_) => Err(Failure::new(
                Exit::Unknown,
                "the viewleaders did not answer in time, so the change may still happen; repeating it is harmless",
            )),
        }
    }

    pub(crate) async fn remove_viewleader(&self, member: u64) -> Result<(), Failure> {
        self.with_retries(async || self.in_time(self.leaders.remove_member(member)).await).await
    }

    pub(crate) async fn status(&self) -> Result<ClusterStatus, Failure> {
        self.in_time(self.leaders.status()).await
    }

    /// As [`Admin::status`], from a single viewleader if they have no majority.
    pub(crate) async fn status_without_majority(&self) -> Result<ClusterStatus, Failure> {
        self.in_time(self.leaders.status_without_majority()).await
    }

    pub(crate) fn partition_survey(&self) -> client::PartitionSurvey {
        self.leaders.partition_survey()
    }

    pub(crate) async fn users(&self) -> Result<Users, Failure> {
        self.in_time(self.leaders.users()).await
    }

    /// Waits until all running storage nodes know the changes up to this epoch. Returns the nodes that don't.
    pub(crate) async fn nodes_behind(&self, epoch: Epoch) -> Result<Vec<NodeId>, Failure> {
        let started = Instant::now();
        loop {
            let mut behind = self.status().await?.nodes;
            behind.retain(|node| node.epoch < epoch && node.info.duty != Duty::Removed);
            if started.elapsed() > NOTICE_MAX || !behind.iter().any(|node| node.info.alive) {
                return Ok(behind.iter().map(|node| node.info.id).collect());
            }
            tokio::time::sleep(NOTICE_PAUSE).await;
        }
    }

    pub(crate) async fn view(&self) -> Result<View, Failure> {
        self.in_time(self.leaders.view()).await
    }

    /// As [`Admin::view`], and known to be the newest.
    pub(crate) async fn confirmed_view(&self) -> Result<View, Failure> {
        self.in_time(self.leaders.confirmed_view()).await
    }

    /// The moves that are under way or planned.
    pub(crate) async fn moves(&self) -> Result<Moves, Failure> {
        self.in_time(self.leaders.moves(None)).await
    }

    /// The moves that would follow if the order were carried out.
    pub(crate) async fn moves_after(&self, order: &Order) -> Result<Moves, Failure> {
        self.in_time(self.leaders.moves(Some(order))).await
    }

    /// As [`Admin::moves`], for commands that must not fail because of an election.
    pub(crate) async fn moves_with_retries(&self) -> Result<Moves, Failure> {
        self.with_retries(async || self.moves().await).await
    }

    /// Repeats a request for up to `--timeout` while the viewleaders are unavailable, as during an election.
    pub(crate) async fn with_retries<T>(&self, ask: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
        let started = Instant::now();
        loop {
            match ask().await {
                Err(failure) if failure.exit == Exit::Unavailable && started.elapsed() < self.timeout => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    /// Waits until all data is where a view of at least this epoch wants it. The viewleaders may be unavailable for up to
    /// `--timeout`.
    pub(crate) async fn wait_until_complete(&self, since: Epoch, observe: impl FnMut(&Moves)) -> Result<(), Failure> {
        let moves = self.leaders.await_moves(since, self.timeout, observe).await.map_err(to_failure)?;
        match moves.complete {
            true => Ok(()),
            false => Err(Failure::unavailable("moves are paused; start them with: dhtctl rebalance resume")),
        }
    }

    /// Without duplicates.
    pub(crate) async fn node_ids(&self, names: &[NodeName]) -> Result<Vec<NodeId>, Failure> {
        let mut nodes = Vec::new();
        for name in names {
            let node = self.node_id(name).await?;
            nodes.extend((!nodes.contains(&node)).then_some(node));
        }
        Ok(nodes)
    }

    pub(crate) async fn node_id(&self, name: &NodeName) -> Result<NodeId, Failure> {
        match name {
            NodeName::Id(node) => Ok(*node),
            NodeName::Address(address) => node_at(self.view().await?.nodes.values(), address),
        }
    }
}

fn node_at<'a>(nodes: impl Iterator<Item = &'a NodeInfo>, address: &str) -> Result<NodeId, Failure> {
    let found: Vec<NodeId> = nodes.filter(|node| node.address == address).map(|node| node.id).collect();
    match found[..] {
        [node] => Ok(node),
        [] => Err(Failure::usage(format!("there is no storage node at {address}; dhtctl nodes lists them"))),
        [first, second, ..] => {
            Err(Failure::usage(format!("{first} and {second} both have the address {address}; use the node's ID")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Incarnation;

    /// Guards against an address that selects the wrong node.
    #[test]
    fn an_address_must_belong_to_one_node() {
        let node = |id, address: &str| NodeInfo {
            id: NodeId(id),
            address: address.into(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(1),
            alive: true,
            duty: Duty::Active,
        };
        let nodes = [node(1, "a:1"), node(2, "b:1"), node(3, "b:1")];
        assert_eq!(node_at(nodes.iter(), "a:1"), Ok(NodeId(1)));
        assert!(node_at(nodes.iter(), "b:1").unwrap_err().message.contains("n2 and n3"));
        assert_eq!(node_at(nodes.iter(), "c:1").unwrap_err().exit, Exit::Usage);
    }
}
