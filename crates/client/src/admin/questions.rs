//! Operators' questions to the viewleaders. They change nothing.

use crate::admin::order::{Order, name_earlier_version};
use crate::admin::status::{ClusterStatus, StatusDetails, VerifiedAt};
use crate::error::Error;
use crate::keys::client::Client;
use crate::transport::hedged_call::CallFailure;
use crate::transport::leaders::{Leaders, check_error, check_refusal};
use types::access::Users;
use types::placement::Outlook;
use types::rebalance::Moves;
use types::{Operation, View};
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
        Ok(self.status_with_verifications().await?.0)
    }

    /// As [`Leaders::status`], and when the storage nodes have last verified their data.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn status_with_verifications(&self) -> Result<(ClusterStatus, VerifiedAt), Error> {
        self.status_in_detail().await.map(|(status, details)| (status, details.verified_at))
    }

    /// As [`Leaders::status`], with what `dhtctl status` shows besides.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn status_in_detail(&self) -> Result<(ClusterStatus, StatusDetails), Error> {
        self.ask_for_status(|reply| reply.error.clone()).await
    }

    /// What one viewleader knows by itself. It also answers if the viewleaders have no majority.
    ///
    /// # Errors
    /// As [`Leaders::view`].
    pub async fn status_without_majority(&self) -> Result<ClusterStatus, Error> {
        // A storage node knows no members, and nothing else either.
        Ok(self.ask_for_status(|reply| reply.error.clone().filter(|_| reply.members.is_empty())).await?.0)
    }

    /// `failure` tells which answers don't count.
    async fn ask_for_status(
        &self,
        failure: fn(&v1::StatusReply) -> Option<v1::Error>,
    ) -> Result<(ClusterStatus, StatusDetails), Error> {
        self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::StatusRequest {});
            let reply = client.status(request).await.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(failure(&reply))?;
            let details = StatusDetails::of(&reply);
            let status = ClusterStatus::try_from(reply).map_err(|error| CallFailure::Failed(error.to_string()))?;
            Ok((status, details))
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

    /// The replicas that are moving or about to move, and what blocks them. With an operation, the moves that it would
    /// cause.
    ///
    /// # Errors
    /// [`Error::NotDone`] if the operation would be refused, with the reason; otherwise as [`Leaders::view`].
    pub async fn moves(&self, if_done: Option<&Operation>) -> Result<Moves, Error> {
        Ok(self.outlook(if_done.map(Order::from).as_ref()).await?.0)
    }

    /// As [`Leaders::moves`], for any order, and with what the moves lead to.
    ///
    /// # Errors
    /// As [`Leaders::moves`].
    pub async fn outlook(&self, if_done: Option<&Order>) -> Result<(Moves, Outlook), Error> {
        let outcome = self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::MovesRequest { if_done: if_done.map(|order| order.0.clone()) });
            let reply = client.moves(request).await.map_err(|status| CallFailure::from(&status))?;
            let mut reply = reply.into_inner();
            if let Err(refused) = check_refusal(reply.error.take())? {
                return Ok(Err(name_earlier_version(refused)));
            }
            let outlook = reply.outlook.take().unwrap_or_default().into();
            let moves = Moves::try_from(reply).map_err(|error| CallFailure::Failed(error.to_string()))?;
            Ok(Ok((moves, outlook)))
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
