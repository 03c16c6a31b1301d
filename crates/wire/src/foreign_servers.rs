//! P39 (an address is no identity): an address of the cluster may have been given to a server of another one, a *foreign server*.
//!
//! A process that doesn't know its cluster yet asks all its addresses, and follows the [`majority`]. From then on it names the
//! cluster in every call, and foreign servers refuse.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::codegen::http::HeaderMap;
use tonic::{Request, Status};
use types::ClusterId;

const HEADER: &str = "ringleader-cluster";
/// A TLS handshake with a foreign server fails with these words, too.
const REFUSAL: &str = "the server belongs to another cluster";
/// How long silent addresses are waited for after the first answer, unless they can't change the result.
const GRACE: Duration = Duration::from_millis(700);

/// Names the cluster that the call is meant for. With [`ClusterId::NONE`], any server may answer.
pub fn for_cluster<T>(cluster: ClusterId, mut request: Request<T>) -> Request<T> {
    if let Some(value) = Some(cluster).filter(|it| *it != ClusterId::NONE).and_then(|it| it.to_string().parse().ok()) {
        request.metadata_mut().insert(HEADER, value);
    }
    request
}

/// Whether a call is meant for one cluster only.
pub fn names_a_cluster<T>(request: &Request<T>) -> bool {
    request.metadata().contains_key(HEADER)
}

/// Checks that a call is meant for the server's cluster.
///
/// # Errors
/// The answer to a call for another one.
pub fn check(headers: &HeaderMap, own: ClusterId) -> Result<(), Status> {
    match headers.get(HEADER) {
        Some(wanted) if *wanted != own.to_string() => Err(refusal(own)),
        _ => Ok(()),
    }
}

/// What a server of the cluster `own` answers to a call for another one.
pub fn refusal(own: ClusterId) -> Status {
    Status::failed_precondition(format!("{REFUSAL}, {own}"))
}

/// Whether a call has failed because a foreign server got it.
pub fn is_from_foreign_server(status: &Status) -> bool {
    crate::connection::status_text(status).starts_with(REFUSAL)
}

/// Which cluster a list of addresses belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Majority {
    /// Most of the servers that answer belong to this one.
    Of(ClusterId),
    /// No server has named a cluster.
    Unknown,
    /// No cluster has most of the servers.
    Split,
}

/// Waits for the answers of all addresses until the result is certain. An answer is `None` if the address can't be reached, and
/// [`ClusterId::NONE`] if the server doesn't name its cluster.
pub async fn majority(answers: impl IntoIterator<Item = impl Future<Output = Option<ClusterId>>>) -> Majority {
    let mut answers: FuturesUnordered<_> = answers.into_iter().collect();
    let (mut votes, mut deadline) = (BTreeMap::new(), None);
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, answers.next()).await.ok().flatten(),
            None => answers.next().await,
        };
        let Some(answer) = next else { return count(&votes, 0) };
        if let Some(cluster) = answer {
            *votes.entry(cluster).or_default() += 1;
            deadline.get_or_insert_with(|| Instant::now() + GRACE);
        }
        if let certain @ Majority::Of(_) = count(&votes, answers.len()) {
            return certain;
        }
    }
}

/// `unheard` servers count as if they were of another cluster. Servers without a cluster win no vote, because they are new. But
/// if they are more, they are about to found the cluster that the addresses stand for.
fn count(votes: &BTreeMap<ClusterId, usize>, unheard: usize) -> Majority {
    let named = || votes.iter().filter(|(cluster, _)| **cluster != ClusterId::NONE);
    let Some((cluster, most)) = named().max_by_key(|(_, count)| **count) else { return Majority::Unknown };
    let others = named().map(|(_, count)| count).sum::<usize>() - most + unheard;
    let new = votes.get(&ClusterId::NONE).copied().unwrap_or(0) + unheard;
    if *most > others && *most >= new { Majority::Of(*cluster) } else { Majority::Split }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each answer is a cluster and its delay in milliseconds.
    async fn of(answers: &[(Option<u128>, u64)]) -> (Majority, u128) {
        let began = Instant::now();
        let answers = answers.iter().map(async |(cluster, after_ms)| {
            tokio::time::sleep(Duration::from_millis(*after_ms)).await;
            cluster.map(ClusterId)
        });
        (majority(answers).await, began.elapsed().as_millis())
    }

    /// Guards against following the fastest server, and against waiting for a dead one although the result is certain.
    #[tokio::test(start_paused = true)]
    async fn most_of_the_answering_servers_decide() {
        let ours = Majority::Of(ClusterId(1));
        assert_eq!(of(&[(Some(2), 0), (Some(1), 50), (Some(1), 90)]).await, (ours, 90));
        assert_eq!(of(&[(Some(1), 0), (Some(1), 10), (None, 3_000)]).await, (ours, 10));
        assert_eq!(of(&[(Some(1), 0), (None, 3_000), (None, 3_000)]).await, (ours, GRACE.as_millis()));
        assert_eq!(of(&[(Some(1), 0), (Some(0), 0), (None, 0)]).await.0, ours);
        assert_eq!(of(&[(Some(1), 0), (Some(2), 10), (None, 0)]).await.0, Majority::Split);
        assert_eq!(of(&[(Some(2), 0), (Some(0), 10), (Some(0), 10)]).await.0, Majority::Split);
        assert_eq!(of(&[(Some(0), 0), (None, 0)]).await.0, Majority::Unknown);
    }
}
