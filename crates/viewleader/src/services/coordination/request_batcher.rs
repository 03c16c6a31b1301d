//! Commits many clients' requests together.
//!
//! Requests that arrive at the same time become one command, so they need only one fsync. Renewals of leases are not
//! urgent. They wait for a moment, so that one command can renew many leases. A slow commit doesn't hold up the next
//! one: see [`Rounds`].

use super::super::{propose, unexpected};
use crate::raft::Group;
use crate::rounds::Rounds;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use types::{ErrorCode, LeaseId};
use viewcore::coordination::{self, Outcome, Request};
use viewcore::{Command, Done};
use wire::convert::error;
use wire::v1;

/// The most requests that wait. Streams wait when the queue is full.
const WAITING_MAX: usize = 4096;
/// The most changes in one command. With the longest names and values, they take about 2 MiB.
const BATCH_MAX: usize = 1024;
/// How long a renewal waits for others to share its command.
const RENEWAL_DELAY: Duration = Duration::from_millis(50);
/// The most leases that one command renews.
const RENEWED_MAX: usize = 65_536;
/// The longest wait for a commit. Without a majority, a command would take forever.
const PROPOSE_WAIT_MAX: Duration = Duration::from_secs(5);

type Answer<T> = oneshot::Sender<Result<T, v1::Error>>;
type Renewal = (Vec<LeaseId>, Answer<Vec<LeaseId>>);

enum Waiting {
    Change(Request, Answer<Outcome>),
    Renewal(Vec<LeaseId>, Answer<Vec<LeaseId>>),
}

/// Sends requests to the task that proposes them. Clones share it. The task ends with the last clone.
#[derive(Clone)]
pub(super) struct RequestBatcher {
    waiting: mpsc::Sender<Waiting>,
}

impl RequestBatcher {
    pub(super) fn start(group: Group) -> RequestBatcher {
        let (waiting, queue) = mpsc::channel(WAITING_MAX);
        tokio::spawn(run(group, queue));
        RequestBatcher { waiting }
    }

    /// Commits a request and returns its outcome.
    ///
    /// # Errors
    /// The request had no effect, or its effect is unknown.
    pub(super) async fn submit(&self, request: Request) -> Result<Outcome, v1::Error> {
        self.ask(|answer| Waiting::Change(request, answer)).await
    }

    /// Renews leases, and returns those that have already ended.
    ///
    /// # Errors
    /// It is unknown whether the leases were renewed.
    pub(super) async fn keep_alive(&self, leases: Vec<LeaseId>) -> Result<Vec<LeaseId>, v1::Error> {
        self.ask(|answer| Waiting::Renewal(leases, answer)).await
    }

    async fn ask<T>(&self, waiting: impl FnOnce(Answer<T>) -> Waiting) -> Result<T, v1::Error> {
        let (answer, answered) = oneshot::channel();
        let stopping = || error(ErrorCode::ShuttingDown, "this viewleader is stopping; ask another one");
        self.waiting.send(waiting(answer)).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }
}

async fn run(group: Group, mut queue: mpsc::Receiver<Waiting>) {
    let mut arrived = Vec::new();
    let mut changes = Vec::new();
    let mut renewals = Vec::new();
    let mut renew_at = Instant::now();
    let mut commits = Rounds::default();
    loop {
        commits.ready().await;
        tokio::select! {
            count = queue.recv_many(&mut arrived, BATCH_MAX) => if count == 0 { return },
            () = sleep_until(renew_at), if !renewals.is_empty() => {}
        }
        for waiting in arrived.drain(..) {
            match waiting {
                Waiting::Change(request, answer) => changes.push((request, answer)),
                Waiting::Renewal(leases, answer) => {
                    if renewals.is_empty() {
                        renew_at = Instant::now() + RENEWAL_DELAY;
                    }
                    renewals.push((leases, answer));
                }
            }
        }
        if !changes.is_empty() || Instant::now() >= renew_at {
            let (renewals, renewed) = take_renewals(&mut renewals);
            commits.begin(commit(group.clone(), std::mem::take(&mut changes), renewals, renewed));
        }
    }
}

/// Takes the renewals for one command. Also returns all their leases, each as not renewed yet.
fn take_renewals(renewals: &mut Vec<Renewal>) -> (Vec<Renewal>, BTreeMap<LeaseId, bool>) {
    // Renewals whose clients have disconnected are dropped.
    renewals.retain(|(_, answer)| !answer.is_closed());
    let mut renewed = BTreeMap::new();
    let mut taken = 0;
    for (leases, _) in renewals.iter() {
        if renewed.len() >= RENEWED_MAX {
            break;
        }
        renewed.extend(leases.iter().map(|lease| (*lease, false)));
        taken += 1;
    }
    (renewals.drain(..taken).collect(), renewed)
}

async fn commit(
    group: Group,
    changes: Vec<(Request, Answer<Outcome>)>,
    renewals: Vec<Renewal>,
    mut renewed: BTreeMap<LeaseId, bool>,
) {
    let (requests, answers): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
    let requests = requests.into_iter().chain([Request::KeepAlive(renewed.keys().copied().collect())]).collect();
    let outcomes = match propose(&group, Command::Coordinate(requests), PROPOSE_WAIT_MAX).await {
        Ok(Done::Coordinated(outcomes)) => Ok(outcomes),
        Ok(other) => Err(unexpected(&other)),
        Err(error) => Err(error),
    };
    // Clients may have disconnected meanwhile, so sending an answer may fail.
    let mut outcomes = match outcomes {
        Ok(outcomes) => outcomes.into_iter(),
        Err(why) => {
            answers.into_iter().for_each(|answer| drop(answer.send(Err(why.clone()))));
            renewals.into_iter().for_each(|(_, answer)| drop(answer.send(Err(why.clone()))));
            return;
        }
    };
    for (answer, outcome) in answers.into_iter().zip(outcomes.by_ref()) {
        drop(answer.send(Ok(outcome)));
    }
    if let Some(Ok(coordination::Done::KeptAlive(alive))) = outcomes.next() {
        renewed.values_mut().zip(alive).for_each(|(renewed, alive)| *renewed = alive);
    }
    for (leases, answer) in renewals {
        let gone = leases.into_iter().filter(|lease| renewed.get(lease) == Some(&false)).collect();
        drop(answer.send(Ok(gone)));
    }
}
