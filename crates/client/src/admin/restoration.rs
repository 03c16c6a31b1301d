//! What backups and restores need from the viewleaders. All of it needs the permission `operate`.

use crate::admin::order::Order;
use crate::error::Error;
use crate::transport::hedged_call::CallFailure;
use crate::transport::leaders::{Leaders, check_error};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::transport::Channel;
use types::Epoch;
use types::access::Users;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::operate_request::Operation;

const PROCESS_ANSWER_MAX: Duration = Duration::from_secs(1);

/// What tells a cluster's history from that of a copy, or from its own before a loss.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Lineage {
    /// The cluster's ID.
    pub cluster: types::ClusterId,
    /// The newest epoch.
    pub epoch: Epoch,
    /// It changes with each kind of `dhtctl recover`, after which partitions may use positions again.
    pub recovered_at: Epoch,
    /// The addresses of the viewleaders.
    pub viewleaders: Vec<String>,
    /// The time on which most hosts agree, in milliseconds since 1970.
    pub time_ms: u64,
}

impl Leaders {
    /// Confirmed by a majority of the viewleaders.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn lineage(&self) -> Result<Lineage, Error> {
        self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::GetViewRequest { have_epoch: u64::MAX, linearizable: true });
            let reply = client.get_view(request).await.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(reply.error)?;
            let cluster = wire::convert::cluster_from_wire(&reply.cluster);
            Ok(Lineage {
                cluster: cluster.map_err(|error| CallFailure::Failed(error.to_string()))?,
                epoch: Epoch(reply.epoch),
                recovered_at: Epoch(reply.recovered_at),
                viewleaders: reply.member_addresses,
                time_ms: reply.server_time_ms,
            })
        })
        .await
    }

    /// The random number that each viewleader has drawn at its start. Viewleaders that don't answer within a second are left out.
    pub async fn viewleader_processes(&self) -> BTreeSet<u64> {
        let ask = |mut client: LeadersClient<Channel>| async move {
            let request = self.request(v1::GetViewRequest { have_epoch: u64::MAX, linearizable: false });
            let reply =
                tokio::time::timeout(PROCESS_ANSWER_MAX, client.get_view(request)).await.ok()?.ok()?.into_inner();
            reply.error.is_none().then_some(reply.process)
        };
        let servers = self.servers();
        let answers = join_all(servers.viewleaders().iter().map(|server| ask(server.client.clone()))).await;
        answers.into_iter().flatten().collect()
    }

    /// The cluster's users with the hashes of their tokens.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn users_for_backup(&self) -> Result<Users, Error> {
        self.list_users(true).await
    }

    /// Adds those of the users whose names are free, all at once.
    ///
    /// # Errors
    /// As [`Leaders::operate`].
    pub async fn restore_users(&self, users: &Users) -> Result<Epoch, Error> {
        self.operate(Order::new(Operation::AddUsers(users.into()))).await
    }

    /// Makes all versions, positions of watches and new lease IDs greater than `number`. This also changes the versions of
    /// existing keys, so it is meant for a cluster without any.
    ///
    /// # Errors
    /// As [`Leaders::operate`].
    pub async fn begin_numbers_after(&self, number: u64) -> Result<Epoch, Error> {
        self.operate(Order::new(Operation::NumbersAfter(number))).await
    }
}
