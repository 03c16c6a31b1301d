//! Carries out an operation for a client that has no library to retry for it.

use crate::cluster_client::ClusterClient;
use crate::hot_keys::{HotKeys, Running};
use crate::memory::{CALLS, Held, REQUESTS, SMALL_BYTES};
use crate::node::Node;
use crate::operation::{Operation, answer_bytes_max, is_repeatable_read, writes_namespace};
use crate::response::{Failure, Response, ResponseSlot};
use daemon::gate::Principal;
use parking_lot::Mutex;
use replcore::Answer;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use types::access::Action;
use types::{Condition, Epoch, ErrorCode, NodeId, PartitionId, RequestId, Stamp, Transaction, idempotency, namespaces};
use wire::requests::ClientOperation;
use wire::retries::{AttemptOutcome, settles_lost_attempts};

/// The pauses between attempts.
const PAUSES: wire::Backoff = wire::Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

pub struct Dispatcher {
    /// For everything but operations.
    pub node: Arc<dyn Node>,
    /// For watches, and orders to the viewleaders.
    pub cluster: Arc<ClusterClient>,
    /// P28 (request IDs): names this dispatcher as a client.
    client: u64,
    counter: AtomicU64,
    hot_keys: HotKeys,
    /// P113 (idempotency keys): a hash tag of each partition that has been a home.
    pub(crate) tags: Mutex<HashMap<PartitionId, u32>>,
}

/// How long a front's client waits.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// No attempt begins later.
    pub retries: Duration,
    /// No attempt lasts longer.
    pub answer: Duration,
    /// The front has another way to its goal. So the call ends at the first failure, unless an attempt may have taken effect.
    pub is_optional: bool,
}

/// The end of a call.
#[derive(Debug)]
pub struct Answered {
    /// The node that has answered the last attempt. 0 if none has.
    pub node: NodeId,
    /// P29 (honest outcomes): after any failure but [`ErrorCode::Unknown`], nothing was done.
    pub result: Result<Answer, Failure>,
    /// Keep this until the answer has left.
    pub memory: Held,
    /// P113 (idempotency keys): this is the answer to an earlier request.
    pub is_repeated: bool,
}

impl From<Failure> for Answered {
    fn from(failure: Failure) -> Answered {
        Answered { node: NodeId(0), result: Err(failure), memory: CALLS.take(0), is_repeated: false }
    }
}

impl Dispatcher {
    /// `client` must be a random number.
    pub fn new(node: Arc<dyn Node>, cluster: ClusterClient, client: u64) -> Dispatcher {
        Dispatcher {
            node,
            cluster: Arc::new(cluster),
            client,
            counter: AtomicU64::new(0),
            hot_keys: HotKeys::default(),
            tags: Mutex::default(),
        }
    }

    /// Sends an operation to its partition's primary.
    ///
    /// Repeats it while the partition changes hands, is overloaded, or another transaction has its keys. P28 (request IDs): also
    /// if the outcome is unknown, because the next attempt gets the answer to the first one.
    pub async fn call(&self, principal: &Principal, operation: Operation, patience: Patience) -> Answered {
        use ErrorCode::{Conflict, NoLeader, NotPrimary, Overloaded, StampTooOld, Unavailable, Unknown};
        let mut operation = operation.identified(|| self.next_identity());
        if let Err(malformed) = operation.check() {
            return Failure::new(ErrorCode::Invalid, malformed.to_string()).into();
        }
        if writes_namespace(&operation) {
            principal.log_denial(namespaces::READ_ONLY);
            return Failure::new(ErrorCode::Refused, namespaces::READ_ONLY).into();
        }
        let _running = match &mut operation {
            // P76 (ranges in transactions): only the home checks them.
            ClientOperation::Transact(transaction, _, _, ranges, ..) if ranges.is_empty() => {
                self.choose_home(principal, transaction)
            }
            _ => None,
        };
        let _request_memory = REQUESTS.take(operation.bytes());
        let began = Instant::now();
        let (deadline, mut backoff) = (began + patience.answer, Backoff::until(began + patience.retries));
        // Reads hold no memory while they wait, so those for an unavailable partition delay no others.
        let (mut reserves, mut reserved) = (!is_repeatable_read(&operation), None);
        let mut may_be_done = false;
        // The node's epoch before the latest attempt. It is only looked up once an attempt has failed.
        let mut epoch = None;
        loop {
            if reserves && reserved.is_none() {
                let Some(memory) = reserve(answer_bytes_max(&operation), deadline).await else {
                    return Failure::no_memory().into();
                };
                reserved = Some(memory);
            }
            let (slot, response) = ResponseSlot::new(reserves);
            self.node.attempt(principal, operation.clone(), deadline - Instant::now(), slot).await;
            let (Response { node, result }, memory) = response.await;
            let answered = |result| Answered { node, result, memory, is_repeated: false };
            let mut failure = match result {
                Ok(answer) if may_be_done && !settles_lost_attempts(&operation, attempt_outcome(&answer)) => {
                    let failure = Failure::new(Unknown, "the first attempt was not answered; read the key");
                    return answered(Err(failure));
                }
                Ok(answer) => return answered(Ok(answer)),
                Err(failure) => failure,
            };
            // There is nothing that a read could have done.
            if failure.code == Unknown && !operation.changes() {
                failure.code = Unavailable;
            }
            if failure.code == Unknown {
                may_be_done = true;
                operation.answer_was_lost();
            }
            let is_momentary = match failure.code {
                NotPrimary | Unavailable | NoLeader | Conflict | Unknown => self.node.status().is_some(),
                Overloaded => {
                    reserves = true;
                    true
                }
                StampTooOld if !may_be_done => restamp(&mut operation, failure.stamp),
                _ => false,
            };
            let gives_up = patience.is_optional && !may_be_done;
            if !is_momentary || gives_up || !self.pause(&mut backoff, &mut epoch).await {
                let code = if may_be_done { Unknown } else { failure.code };
                return answered(Err(Failure { code, ..failure }));
            }
        }
    }

    /// Waits before the next attempt, and updates `epoch`. Returns false if no time is left.
    ///
    /// P59 (known cures): a new view ends the pause, and the following pauses are short again.
    async fn pause(&self, backoff: &mut Backoff, epoch: &mut Option<Epoch>) -> bool {
        let newest = || self.node.status().map(|status| status.view.epoch);
        let Some(known) = epoch.or_else(newest) else { return backoff.pause().await };
        let has_time = tokio::select! {
            biased;
            has_time = backoff.pause() => has_time,
            () = self.node.newer_view(known) => {
                backoff.pauses.reset();
                true
            }
        };
        *epoch = newest();
        has_time
    }

    /// The first key chooses a transaction's home, so a condition that always holds can move it.
    pub(crate) fn choose_home(&self, principal: &Principal, transaction: &mut Transaction) -> Option<Box<Running<'_>>> {
        // P113 (idempotency keys): it was chosen before the records got their names.
        if idempotency::is_record(transaction.first_key()?) {
            return None;
        }
        let mut running = self.hot_keys.begin(transaction)?;
        if let Some(key) = running.hotter.take().filter(|key| principal.clone().may_see(&Action::Read(key))) {
            transaction.conditions.insert(0, (key, Condition::None));
        }
        Some(Box::new(running))
    }

    fn next_identity(&self) -> (RequestId, Stamp) {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        (RequestId { client: self.client, counter }, Stamp(self.node.now_ms()))
    }
}

/// Waits for memory, but only until the deadline: calls that hold some may be waiting for this one.
async fn reserve(bytes: usize, deadline: Instant) -> Option<Held> {
    if bytes < SMALL_BYTES { Some(CALLS.take(0)) } else { timeout_at(deadline, CALLS.reserve(bytes)).await.ok() }
}

/// P28 (request IDs): only for a write of which no attempt may have taken effect. Returns whether the operation has a stamp.
fn restamp(operation: &mut ClientOperation, suggested: Stamp) -> bool {
    let (ClientOperation::Mutate(.., stamp) | ClientOperation::Transact(.., stamp)) = operation else { return false };
    *stamp = suggested;
    true
}

fn attempt_outcome(answer: &Answer) -> AttemptOutcome<'_> {
    match answer {
        Answer::Written { .. } => AttemptOutcome::Written,
        Answer::Transacted { outcome, is_logged, .. } => AttemptOutcome::Transacted {
            succeeded: outcome.succeeded,
            results: &outcome.results,
            is_logged: *is_logged,
        },
        Answer::Fenced { .. } | Answer::LeaseEnded(_) => AttemptOutcome::GrantEnded,
        _ => AttemptOutcome::Unchanged,
    }
}

/// Growing pauses between attempts, until a deadline.
#[derive(Debug)]
pub struct Backoff {
    until: Instant,
    pauses: wire::Backoff,
}

impl Backoff {
    pub fn until(until: Instant) -> Backoff {
        Backoff { until, pauses: PAUSES }
    }

    /// Returns false at once if no time is left for another attempt.
    pub async fn pause(&mut self) -> bool {
        let pause = self.pauses.next_pause();
        let has_time = Instant::now() + pause < self.until;
        if has_time {
            tokio::time::sleep(pause).await;
        }
        has_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{KeyCount, Peer, Status};
    use daemon::gate::Gate;
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use std::collections::BTreeSet;
    use std::sync::Mutex;
    use types::{ClusterId, FencingToken, Mutation, MutationKind, PartitionCount, View};

    /// Gives these answers in turn, the last one for ever, and remembers what it was asked.
    struct Scripted {
        answers: Vec<Answer>,
        asked: Mutex<Vec<(ClientOperation, bool)>>,
        /// When the node gets its only new view.
        new_view_at: Instant,
    }

    const NEW_VIEW_AFTER: Duration = Duration::from_millis(70);
    const PATIENCE: Patience =
        Patience { retries: Duration::from_secs(1), answer: Duration::from_secs(1), is_optional: false };

    impl Node for Scripted {
        fn status(&self) -> Option<Status> {
            let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), 1);
            view.epoch = Epoch(u64::from(Instant::now() >= self.new_view_at));
            Some(Status { node: NodeId(1), view: Arc::new(view), uptime: Duration::ZERO })
        }

        fn newer_view(&self, than: Epoch) -> BoxFuture<'_, ()> {
            match than {
                Epoch(0) => tokio::time::sleep_until(self.new_view_at).boxed(),
                _ => std::future::pending().boxed(),
            }
        }

        fn now_ms(&self) -> u64 {
            1
        }

        fn attempt(&self, _: &Principal, asked: ClientOperation, _: Duration, slot: ResponseSlot) -> BoxFuture<'_, ()> {
            let mut all = self.asked.lock().unwrap();
            let result = match self.answers[all.len().min(self.answers.len() - 1)].clone() {
                Answer::Error(code) => Err(Failure { stamp: Stamp(2), ..Failure::new(code, "") }),
                answer => Ok(answer),
            };
            all.push((asked, slot.has_room(usize::MAX)));
            slot.fill(Response { node: NodeId(1), result });
            async {}.boxed()
        }

        fn peers(&self) -> Vec<Peer> {
            Vec::new()
        }

        fn count_keys(&self, _: BTreeSet<PartitionId>) -> BoxFuture<'_, KeyCount> {
            async { KeyCount::default() }.boxed()
        }
    }

    /// The result, and each attempt with whether it had reserved memory.
    async fn call(
        operation: Operation,
        answers: &[Answer],
    ) -> (Result<Answer, ErrorCode>, Vec<(ClientOperation, bool)>) {
        call_with(PATIENCE, operation, answers).await
    }

    async fn call_with(
        patience: Patience,
        operation: Operation,
        answers: &[Answer],
    ) -> (Result<Answer, ErrorCode>, Vec<(ClientOperation, bool)>) {
        let new_view_at = Instant::now() + NEW_VIEW_AFTER;
        let node = Arc::new(Scripted { answers: answers.to_vec(), asked: Mutex::default(), new_view_at });
        let cluster = ClusterClient::new(node.clone(), tokio::sync::watch::channel(Vec::new()).1, Default::default());
        let gate = Gate::new(tokio::sync::watch::channel(Arc::default()).1, |_| None, Default::default());
        let principal = gate.principal(&Default::default(), &Default::default()).unwrap();
        let answered = Dispatcher::new(node.clone(), cluster, 7).call(&principal, operation, patience).await;
        (answered.result.map_err(|failure| failure.code), node.asked.lock().unwrap().clone())
    }

    fn delete() -> Operation {
        let kind = MutationKind::Delete;
        Operation::Mutate(Mutation { key: "k".into(), kind, condition: Condition::None, fence: None })
    }

    /// Guards P28 and P29 against a write that is done twice, or is called not done although an attempt may have done it.
    #[tokio::test(start_paused = true)]
    async fn after_an_unknown_outcome_only_a_settling_answer_counts() {
        use ErrorCode::{DiskFull, StampTooOld, Unavailable, Unknown};
        let fenced = Answer::Fenced { newest: FencingToken(3) };
        let errors = [Unavailable, StampTooOld, DiskFull].map(|code| (Answer::Error(code), Err(Unknown)));
        for (second, expected) in
            [(Answer::NotFound, Err(Unknown)), (fenced.clone(), Ok(fenced))].into_iter().chain(errors)
        {
            let (result, asked) = call(delete(), &[Answer::Error(Unknown), second]).await;
            assert_eq!(result, expected);
            assert!(asked.len() > 1 && asked.iter().all(|attempt| *attempt == asked[0]), "{asked:?}");
        }
        assert_eq!(call(Operation::Get("k".into()), &[Answer::Error(Unknown)]).await.0, Err(Unavailable));
    }

    /// Guards P92 against a run that contends for locks, and against one whose lost answer is not fetched.
    #[tokio::test(start_paused = true)]
    async fn an_optional_call_is_repeated_only_after_a_lost_answer() {
        let optional = Patience { is_optional: true, ..PATIENCE };
        let fenced = Answer::Fenced { newest: FencingToken(3) };
        let answers = [Answer::Error(ErrorCode::Unknown), Answer::Error(ErrorCode::Conflict), fenced.clone()];
        assert_eq!(call_with(optional, delete(), &answers).await.0, Ok(fenced));
        assert_eq!(call_with(optional, delete(), &answers[1..]).await.0, Err(ErrorCode::Conflict));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_stamp_is_replaced_by_the_suggested_one() {
        let (result, asked) = call(delete(), &[Answer::Error(ErrorCode::StampTooOld), Answer::NotFound]).await;
        let stamps: Vec<_> = asked.iter().filter_map(|(attempt, _)| attempt.stamp()).collect();
        assert_eq!((result, stamps), (Ok(Answer::NotFound), vec![Stamp(1), Stamp(2)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_reserves_memory_only_after_it_has_found_none() {
        let answers = [Answer::Error(ErrorCode::Overloaded), Answer::Error(ErrorCode::Overloaded), Answer::NotFound];
        let (result, asked) = call(Operation::Get("k".into()), &answers).await;
        let reserved: Vec<bool> = asked.iter().map(|(_, is_reserved)| *is_reserved).collect();
        assert_eq!((result, reserved), (Ok(Answer::NotFound), vec![false, true, true]));
    }

    /// Guards P59 against a call that sleeps on although its partition has a new primary.
    #[tokio::test(start_paused = true)]
    async fn a_new_view_ends_the_pause() {
        // The sixth attempt fails after 62 ms, and the seventh meets a primary that is still taking over.
        let mut answers = vec![Answer::Error(ErrorCode::Unavailable); 7];
        answers.push(Answer::NotFound);
        let began = Instant::now();
        assert_eq!(call(delete(), &answers).await.0, Ok(Answer::NotFound));
        assert!(began.elapsed() < NEW_VIEW_AFTER + Duration::from_millis(5), "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn an_operation_beyond_the_limits_reaches_no_node() {
        assert_eq!(call(Operation::Get("".into()), &[]).await, (Err(ErrorCode::Invalid), vec![]));
    }
}
