//! Operators' orders to the viewleaders.
//!
//! An order that arrives late could undo a newer one. So each attempt is sent to one viewleader only, with a ticket from
//! the leader. The leader refuses a ticket once it has accepted a newer one.

use crate::admin::order::Order;
use crate::error::Error;
use crate::transport::hedged_call::{CallFailure, in_time};
use crate::transport::leaders::{Leaders, check_error, check_refusal};
use std::time::Duration;
use tokio::time::Instant;
use tonic::transport::Channel;
use types::{Epoch, ErrorCode};
use wire::v1;
use wire::v1::leaders_client::LeadersClient;

/// How often an order is sent to viewleaders that then fail to answer it.
const FAILURES_MAX: usize = 3;
/// How long an order is repeated while the orders of other operators keep overtaking it.
const OVERTAKEN_MAX: Duration = Duration::from_secs(10);

impl Leaders {
    /// Executes an [`Order`] or an [`Operation`](types::Operation). Repeating it is harmless. Returns the epoch of the view in which it is done.
    ///
    /// # Errors
    /// [`Error::NotDone`] if the viewleaders refuse, with the reason. [`Error::CoordinationUnknown`] if they refuse after
    /// an attempt that may have taken effect. Otherwise as [`Leaders::view`], and the command may still be executed, but
    /// not after a later one.
    pub async fn operate(&self, order: impl Into<Order>) -> Result<Epoch, Error> {
        let Order(request) = order.into();
        let mut may_be_done = false;
        match self.repeat_order(&request, &mut may_be_done).await {
            Err(Error::NotDone { message, .. }) if may_be_done => Err(refused_after_lost_answer(&message)),
            outcome => outcome,
        }
    }

    /// Removes a viewleader from the group. Repeating it is harmless.
    ///
    /// # Errors
    /// [`Error::NotDone`] if the group refuses, with the reason; otherwise as [`Leaders::view`].
    pub async fn remove_member(&self, member: u64) -> Result<(), Error> {
        let outcome = self.ask_viewleaders(|mut client| async move {
            let request = self.request(v1::RemoveMemberRequest { member });
            let reply = client.remove_member(request).await.map_err(|status| CallFailure::from(&status))?;
            check_refusal(reply.into_inner().error)
        });
        outcome.await?
    }

    async fn repeat_order(&self, order: &v1::OperateRequest, may_be_done: &mut bool) -> Result<Epoch, Error> {
        let (started, mut failures) = (Instant::now(), 0);
        loop {
            let (mut viewleader, ticket) = self.draw_ticket().await?;
            let request = self.request(v1::OperateRequest { ticket, ..order.clone() });
            let reply = async { viewleader.operate(request).await.map_err(|status| (&status).into()) };
            let reply = in_time(&self.servers(), reply).await;
            let outcome = match reply.map(tonic::Response::into_inner) {
                Ok(reply) if is_overtaken(&reply) && started.elapsed() < OVERTAKEN_MAX => continue,
                Ok(reply) => check_refusal(reply.error).map(|accepted| accepted.map(|()| Epoch(reply.epoch))),
                Err(failure) => Err(failure),
            };
            failures += 1;
            match outcome {
                Ok(answer) => return answer,
                Err(CallFailure::Denied(message)) => return Err(Error::NotDone { code: ErrorCode::Refused, message }),
                Err(_) if failures < FAILURES_MAX => *may_be_done = true,
                Err(CallFailure::Failed(why)) => {
                    return Err(Error::ViewleaderUnavailable { addresses: self.addresses(), why });
                }
                Err(CallFailure::Unreachable(why) | CallFailure::Silent(why) | CallFailure::Untrusted(why)) => {
                    return Err(Error::NoViewleader { addresses: self.addresses(), why });
                }
                Err(CallFailure::NotAServer) => return Err(Error::NotAServer { address: self.addresses() }),
            }
        }
    }

    /// A viewleader that has just reached the leader, and a ticket.
    async fn draw_ticket(&self) -> Result<(LeadersClient<Channel>, u64), Error> {
        self.ask_viewleaders(|mut viewleader| async move {
            let request = self.request(v1::GetViewRequest { have_epoch: u64::MAX, linearizable: true });
            let reply = viewleader.get_view(request).await.map_err(|status| CallFailure::from(&status))?.into_inner();
            check_error(reply.error)?;
            Ok((viewleader, reply.ticket))
        })
        .await
    }
}

/// P29 (honest outcomes): the refusal proves nothing, because the earlier attempt may be the reason for it.
pub(crate) fn refused_after_lost_answer(refusal: &str) -> Error {
    let message =
        format!("an attempt got no clear answer and may have taken effect; the next one was refused: {refusal}");
    Error::CoordinationUnknown { message }
}

fn is_overtaken(reply: &v1::OperateReply) -> bool {
    reply.error.as_ref().is_some_and(|error| ErrorCode::from_number(error.code) == ErrorCode::Conflict)
}
