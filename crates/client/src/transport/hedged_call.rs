//! Calls that several servers can answer.
//!
//! Servers are asked one after the other. A refused connection costs nothing. A silent server costs
//! [`HEDGE_DELAY`], after which the next one is asked as well.

use crate::error::Error;
use crate::transport::server_list::{Server, ServerList};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::error::Error as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;
use types::access::Sender;
use types::{ClusterId, ErrorCode};
use wire::connection::{is_timed_out, is_untrusted, root_cause, status_text};
use wire::convert::cluster_from_wire;
use wire::foreign_servers::{self, Majority};
use wire::sender::signed;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;

const HEDGE_DELAY: Duration = Duration::from_millis(25);
/// How long [`newest_answer`] waits for more answers after the first one.
const GATHER_TIME: Duration = Duration::from_millis(50);

/// Why a server could not answer.
#[derive(Debug)]
pub(crate) enum CallFailure {
    Unreachable(String),
    /// A time limit has passed. The server may only be far away.
    Silent(String),
    /// Something else listens at the address.
    NotAServer,
    /// The server said why.
    Failed(String),
    /// The caller may not do this.
    Denied(String),
    /// The server runs, but this client doesn't trust its certificate.
    Untrusted(String),
}

impl CallFailure {
    fn said(&self) -> Option<String> {
        if let CallFailure::Failed(why) = self { Some(why.clone()) } else { None }
    }
}

impl From<&tonic::Status> for CallFailure {
    fn from(status: &tonic::Status) -> Self {
        match status.source() {
            _ if status.code() == tonic::Code::Unimplemented => CallFailure::NotAServer,
            _ if status.code() == tonic::Code::PermissionDenied => CallFailure::Denied(status_text(status)),
            Some(source) if is_untrusted(source) => CallFailure::Untrusted(root_cause(source)),
            Some(source) if wire::connection::speaks_another_protocol(source) => CallFailure::NotAServer,
            Some(source) if is_timed_out(source) => CallFailure::Silent(root_cause(source)),
            Some(source) => CallFailure::Unreachable(root_cause(source)),
            // The answer has no gRPC headers: it comes from another HTTP server.
            None if status.code() == tonic::Code::Unknown => CallFailure::NotAServer,
            None => CallFailure::Failed(status_text(status)),
        }
    }
}

/// Returns the first useful answer and the index of its server. Begins with the server at `start`.
pub(crate) async fn first_answer<T, F>(
    servers: &ServerList,
    start: usize,
    call: impl Fn(LeadersClient<Channel>) -> F,
) -> Result<(usize, T), Error>
where
    F: Future<Output = Result<T, CallFailure>>,
{
    let all = servers.all();
    let mut waiting = (0..all.len()).map(|index| (start + index) % all.len());
    let mut asked = FuturesUnordered::new();
    let mut failures: Vec<(usize, CallFailure)> = Vec::new();
    loop {
        if let Some(index) = waiting.next() {
            let answer = in_time(servers, call(all[index].client.clone()));
            asked.push(async move { (index, answer.await) });
        }
        let all_asked = waiting.len() == 0;
        tokio::select! {
            Some((index, answer)) = asked.next() => match answer {
                Ok(answer) => return Ok((index, answer)),
                Err(why) => {
                    tracing::debug!(address = %all[index].address, ?why, "no useful answer");
                    failures.push((index, why));
                    if failures.len() == all.len() {
                        return Err(common_error(servers, &failures));
                    }
                }
            },
            () = tokio::time::sleep(HEDGE_DELAY), if !all_asked => {}
        }
    }
}

/// P39 (an address is no identity): the cluster that most of the given servers belong to, and the index of one of them. `None` if
/// none has a cluster yet.
pub(crate) async fn majority(servers: &ServerList, sender: &Sender) -> Result<Option<(ClusterId, usize)>, Error> {
    let answers = Mutex::new(Vec::new());
    let ask = async |(index, server): (usize, &Server)| {
        let request = signed(sender, v1::GetViewRequest { have_epoch: u64::MAX, linearizable: false });
        let answer = in_time(servers, async {
            server.client.clone().get_view(request).await.map_err(|status| (&status).into())
        });
        let answer = answer.await.map(|reply| cluster_from_wire(&reply.get_ref().cluster).unwrap_or_default());
        // A server that denies the request may be the right one.
        let vote = if matches!(answer, Err(CallFailure::Denied(_))) {
            Some(ClusterId::NONE)
        } else {
            answer.as_ref().ok().copied()
        };
        answers.lock().unwrap_or_else(PoisonError::into_inner).push((index, answer));
        vote
    };
    let asked: Vec<_> = servers.all().iter().enumerate().map(&ask).collect();
    let majority = foreign_servers::majority(asked).await;
    let (mut named, mut failures) = (Vec::new(), Vec::new());
    for (index, answer) in answers.into_inner().unwrap_or_else(PoisonError::into_inner) {
        match answer {
            Ok(cluster) => named.push((cluster, index)),
            Err(failure) => failures.push((index, failure)),
        }
    }
    let is_denied = failures.iter().any(|(_, failure)| matches!(failure, CallFailure::Denied(_)));
    match majority {
        Majority::Of(cluster) => Ok(named.into_iter().find(|(of, _)| *of == cluster)),
        _ if named.is_empty() || is_denied => Err(common_error(servers, &failures)),
        Majority::Unknown => Ok(None),
        Majority::Split => {
            named.sort_by_key(|(_, index)| *index);
            let describe = |(cluster, index): (ClusterId, usize)| match cluster {
                ClusterId::NONE => format!("{} is new", servers.at(index).address),
                cluster => format!("{} is of cluster {cluster}", servers.at(index).address),
            };
            let servers_are = named.into_iter().map(describe).collect::<Vec<_>>().join(", ");
            let why = format!("no cluster has most of these addresses ({servers_are}), so correct --leaders");
            Err(Error::ViewleaderUnavailable { addresses: servers.addresses(), why })
        }
    }
}

/// Asks all servers at once, and returns the answer with the greatest rank.
pub(crate) async fn newest_answer<T, F, R: Ord>(
    list: &ServerList,
    servers: &[Server],
    call: impl Fn(LeadersClient<Channel>) -> F,
    rank: impl Fn(&T) -> R,
) -> Option<T>
where
    F: Future<Output = Result<T, CallFailure>>,
{
    let mut asked: FuturesUnordered<_> =
        servers.iter().map(|server| in_time(list, call(server.client.clone()))).collect();
    let mut newest: Option<T> = None;
    let mut until = Instant::now();
    loop {
        tokio::select! {
            answer = asked.next() => match answer {
                Some(Ok(answer)) => {
                    if newest.is_none() {
                        until = Instant::now() + GATHER_TIME;
                    }
                    if newest.as_ref().is_none_or(|newest| rank(newest) < rank(&answer)) {
                        newest = Some(answer);
                    }
                }
                Some(Err(why)) => tracing::debug!(?why, "no useful answer"),
                None => return newest,
            },
            () = sleep_until(until), if newest.is_some() => return newest,
        }
    }
}

pub(crate) async fn in_time<T>(
    servers: &ServerList,
    answer: impl Future<Output = Result<T, CallFailure>>,
) -> Result<T, CallFailure> {
    let too_late = || Err(CallFailure::Silent("no answer in time".to_owned()));
    let outcome = servers.in_time(Box::pin(answer)).await.unwrap_or_else(too_late);
    match &outcome {
        Ok(_) => servers.contact().note_answer(),
        Err(CallFailure::Silent(_)) => servers.contact().note_silence(),
        Err(_) => {}
    }
    outcome
}

/// One error for the failures of all servers: the one that helps most. What storage nodes say counts only if no
/// viewleader is known, because they can't answer most calls.
fn common_error(servers: &ServerList, failures: &[(usize, CallFailure)]) -> Error {
    let viewleaders = servers.viewleaders();
    let counts = |index: usize| viewleaders.is_empty() || index < viewleaders.len();
    let failures: Vec<&(usize, CallFailure)> = failures.iter().filter(|(index, _)| counts(*index)).collect();
    let addresses = servers.addresses();
    let denied = failures.iter().find_map(|(_, why)| match why {
        CallFailure::Denied(why) => Some(why.clone()),
        _ => None,
    });
    if let Some(message) = denied {
        return Error::NotDone { code: ErrorCode::Refused, message };
    }
    let untrusted: Vec<&String> = failures
        .iter()
        .filter_map(|(_, why)| if let CallFailure::Untrusted(why) = why { Some(why) } else { None })
        .collect();
    // A single foreign server is no reason to doubt the own certificate.
    if untrusted.len() > failures.len() / 2 {
        return Error::NotDone { code: ErrorCode::Refused, message: format!("{addresses}: {}", untrusted[0]) };
    }
    if let Some(why) = failures.iter().find_map(|(_, why)| why.said()) {
        return Error::ViewleaderUnavailable { addresses, why };
    }
    if let Some((index, _)) = failures.iter().find(|(_, why)| matches!(why, CallFailure::NotAServer)) {
        return Error::NotAServer { address: servers.at(*index).address.clone() };
    }
    // A server that answers says more than one that is down.
    let unreachable = untrusted.first().map(|why| (*why).clone()).or_else(|| {
        failures.iter().find_map(|(_, why)| match why {
            CallFailure::Unreachable(why) | CallFailure::Silent(why) => Some(why.clone()),
            _ => None,
        })
    });
    Error::NoViewleader { addresses, why: unreachable.unwrap_or_default() }
}
