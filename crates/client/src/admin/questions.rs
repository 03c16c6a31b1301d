//! Operators' questions to the viewleaders. They change nothing.

use crate::admin::order::Order;
use crate::admin::status::ClusterStatus;
use crate::error::Error;
use crate::keys::client::Client;
use crate::transport::hedged_call::CallFailure;
use crate::transport::leaders::{Leaders, check_error, check_refusal};
use types::View;
use types::access::Users;
use types::rebalance::Moves;
use wire::convert::apply_view_update;
use wire::old_servers::TOO_OLD;
use wire::v1;

impl Client {
    /// The state of the cluster, from the leading viewleader.
    ///
    /// # Errors
    /// As [`Leaders::status`].
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        let timeout = self.timeout();
        tokio::time::timeout(timeout, self.leaders().status()).await.unwrap_or_else(|_| {
            let why = format!("no answer within {} s", timeout.as_secs_f64());
            Err(Error::NoViewleader { addresses: self.leaders().addresses(), why })
        })
    }
}

impl Leaders {
    /// The state of the cluster, as the leading viewleader knows it.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn status(&self) -> Result<ClusterStatus, Error> {
        self.ask_for_status(|reply| reply.error.clone()).await
    }

    /// What one viewleader knows by itself. It also answers if the viewleaders have no majority.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn status_without_majority(&self) -> Result<ClusterStatus, Error> {
        // A storage node knows no members, and nothing else either.
        self.ask_for_status(|reply| reply.error.clone().filter(|_| reply.members.is_empty())).await
    }

    /// `failure` tells which answers don't count.
    async fn ask_for_status(&self, failure: fn(&v1::StatusReply) -> Option<v1::Error>) -> Result<ClusterStatus, Error> {
        self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::StatusRequest {});
            let reply = client.status(request).await.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(failure(&reply))?;
            ClusterStatus::try_from(reply).map_err(|error| CallFailure::Failed(error.to_string()))
        })
        .await
    }

    /// The newest view, confirmed by a majority of the viewleaders.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn confirmed_view(&self) -> Result<View, Error> {
        self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::GetViewRequest { have_epoch: 0, linearizable: true });
            let reply = client.get_view(request).await.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(reply.error)?;
            let failed = |why: String| CallFailure::Failed(why);
            let update = reply.update.ok_or_else(|| failed("the answer contains no view".to_owned()))?;
            apply_view_update(None, update).map_err(|error| failed(error.to_string()))
        })
        .await
    }

    /// The replicas that are moving or about to move, what blocks them, and what they lead to. With an order, the moves that it
    /// would cause.
    ///
    /// # Errors
    /// [`Error::NotDone`] if the order would be refused, with the reason; otherwise as [`Leaders::view`].
    pub async fn moves(&self, if_done: Option<&Order>) -> Result<Moves, Error> {
        let outcome = self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::MovesRequest { if_done: if_done.map(|order| order.0.clone()) });
            let reply = client.moves(request).await.map_err(|status| CallFailure::from(&status))?;
            let mut reply = reply.into_inner();
            if let Err(refused) = check_refusal(reply.error.take())? {
                return Ok(Err(refused));
            }
            let moves = Moves::try_from(reply).map_err(|error| CallFailure::Failed(error.to_string()))?;
            Ok(Ok(moves))
        });
        outcome.await?
    }

    /// The cluster's users, without their tokens.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn users(&self) -> Result<Users, Error> {
        self.list_users(false).await
    }

    pub(crate) async fn list_users(&self, with_token_hashes: bool) -> Result<Users, Error> {
        self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::ListUsersRequest { with_token_hashes });
            let reply = client.list_users(request).await.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(reply.error)?;
            if with_token_hashes && !reply.has_token_hashes {
                return Err(CallFailure::Failed(format!("the leading viewleader is {TOO_OLD}")));
            }
            Users::try_from(reply.users.unwrap_or_default()).map_err(|error| CallFailure::Failed(error.to_string()))
        })
        .await
    }
}
