//! The short way for the most common commands: a single read or write whose first attempt succeeds.
//!
//! Such a command is sent at once, and its answer arrives in the connection's outbox. It needs no future. If anything gets in
//! its way, it continues like any other command, with [`Gateway::call_again`].

use super::gateway::{Answer, Gateway, SentCall};
use super::plan::{MakeReply, Plan};
use super::read_turns::ReadTurns;
use super::single_request::SingleRequest;
use crate::mail::outbox::client::ClientOutbox;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use wire::v1;
use wire::v1::response::Result as Outcome;

pub(super) struct DirectCommand {
    pub(super) gateway: Arc<Gateway>,
    pub(super) request: SingleRequest,
    pub(super) reply: MakeReply,
    pub(super) call: SentCall,
}

impl DirectCommand {
    /// Sends the command under this number.
    ///
    /// # Errors
    /// Returns the arguments if the plan is no single read or write, or if it would have to wait. Nothing was sent then.
    #[allow(clippy::result_large_err, reason = "smaller than the command")]
    pub(super) fn send(
        gateway: Arc<Gateway>,
        plan: Plan,
        turns: &mut ReadTurns,
        outbox: &Arc<ClientOutbox>,
        number: u64,
    ) -> Result<DirectCommand, (Arc<Gateway>, Plan)> {
        let sent = plan.single_step().and_then(|step| {
            let request = SingleRequest::of(step, &gateway)?;
            Some((gateway.send(request.operation.clone(), turns, outbox, number)?, request))
        });
        let Some((call, request)) = sent else { return Err((gateway, plan)) };
        Ok(DirectCommand { gateway, request, reply: plan.reply, call })
    }

    /// The answer, after the first attempt.
    ///
    /// # Errors
    /// The further attempts, if the first one has failed.
    pub(super) fn end(self) -> Result<Answer, BoxFuture<'static, Answer>> {
        let DirectCommand { gateway, request, reply, call } = self;
        let (deadline, (response, memory)) = (call.deadline, call.end());
        let failed = match response {
            Some(v1::Response { result: Some(outcome), .. }) if !matches!(outcome, Outcome::Error(_)) => {
                let reply = request.result(outcome).map_or_else(|error| error, |result| reply(vec![result]));
                return Ok(Answer { reply, memory });
            }
            failed => failed,
        };
        let again = async move {
            let (outcome, memory) = gateway.call_again(request.operation.clone(), deadline, failed).await?;
            Ok(Answer { reply: reply(vec![request.result(outcome)?]), memory: vec![memory] })
        };
        Err(again.map(|answer: Result<_, super::reply::Reply>| answer.unwrap_or_else(Answer::from)).boxed())
    }
}
