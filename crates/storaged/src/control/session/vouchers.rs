//! P86 (exact fences): fetches the other viewleaders' word that they follow the leader, and passes it on.
//!
//! The leader needs a majority's word for each question about grants. If it asks the members itself, the answer takes a second round
//! trip. The voucher of a member in this node's zone arrives just after the question. The node doesn't need to know which member that is: the
//! others' vouchers are merely late.

use super::Session;
use super::stream::{send, spare_room};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use wire::v1::node_message::Message as Up;
use wire::v1::raft_client::RaftClient;
use wire::{connection, v1};

/// How long a call may take, and the pause after one has failed.
const PATIENCE: Duration = Duration::from_secs(1);

impl Session {
    /// Fetches vouchers for the session with `leader`, until the result is dropped.
    pub(super) fn fetch_vouchers(&self, leader: &str, up: &mpsc::Sender<v1::NodeMessage>) -> JoinSet<()> {
        let (mut members, connector) =
            (self.viewleaders.subscribe_to_members(), self.certificate.connector.expecting_viewleader());
        let (leader, up, reports) = (leader.to_owned(), up.clone(), self.reports.clone());
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let mut fetching = JoinSet::new();
                for address in members.borrow_and_update().iter().filter(|address| **address != leader) {
                    let Ok(endpoint) = connection::endpoint(address) else { continue };
                    let member = RaftClient::new(connector.connect_lazy(&endpoint.keep_alive_while_idle(false)));
                    fetching.spawn(fetch_from(member, reports.grants.wants_vouchers.subscribe(), up.clone()));
                }
                if members.changed().await.is_err() {
                    return;
                }
            }
        });
        task
    }
}

async fn fetch_from(
    mut member: RaftClient<Channel>,
    mut wanted: watch::Receiver<u64>,
    up: mpsc::Sender<v1::NodeMessage>,
) {
    while wanted.changed().await.is_ok() {
        // A voucher is good only for the questions that were sent before it was asked for.
        let question = *wanted.borrow_and_update();
        match timeout(PATIENCE, member.vouch(v1::LeaderVoucherRequest {})).await {
            Ok(Ok(reply)) if spare_room(&up) > 0 => {
                // Without it, the leader's own confirmation counts.
                let _ended =
                    send(&up, Up::LeaderVoucher(v1::LeaderVoucher { question, body: Some(reply.into_inner()) }));
            }
            _ => sleep(PATIENCE).await,
        }
    }
}
