//! The way from commands to the cluster: through the node's dispatcher.
//!
//! Client libraries repeat commands by themselves after a timeout. So every command is answered earlier, and says honestly what has
//! happened (P29, honest outcomes):
//! - `UNAVAILABLE …`: nothing was done.
//! - `UNKNOWN …`: the command may or may not have taken effect.
//!
//! No library knows these words, on purpose. After Redis's own, such as `LOADING` or `TRYAGAIN`, some send their whole pipeline
//! again, with the writes that have succeeded.

use crate::reply::Reply;
use crate::waits::{WAIT_MAX, Waits};
use bytes::Bytes;
use daemon::gate::Principal;
use dispatcher::memory::Held;
use dispatcher::{Answered, Backoff, Dispatcher, KeyCount, Operation, Pager, Patience, RangeReader, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::access::Action;
use types::{ErrorCode, PartitionCount, PartitionId, RangePart};

/// A single command is answered within this time. The shortest timeout of a library is 2 seconds.
pub(crate) const ANSWER_MAX: Duration = Duration::from_millis(1_500);
/// The same for pipelines, scripts and large transactions. Libraries that resend them wait for 5 seconds.
pub(crate) const BULK_ANSWER_MAX: Duration = Duration::from_secs(4);
/// P55 (slow disks): a command may wait for this many writes to the log, one after the other.
const WRITES_PER_ANSWER: u32 = 16;

/// A reply with the memory that it takes until it has left.
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    pub(crate) memory: Vec<Held>,
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Answer {
        Answer { reply, memory: Vec::new() }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// Where Redis clients connect.
    pub(crate) port: u16,
    pub(crate) may_delete_all: bool,
}

/// A large transaction gets more time.
#[derive(Clone, Copy)]
enum Size {
    Small,
    Large,
}

/// The way for one client.
#[derive(Clone)]
pub(crate) struct Gateway {
    dispatcher: Arc<Dispatcher>,
    pub(crate) settings: Settings,
    /// Who the client is.
    principal: Principal,
    /// Shared by all gateways of the connection.
    waits: Arc<Waits>,
    /// Replaces the usual time for each call.
    deadline: Option<Instant>,
}

impl Gateway {
    pub(crate) fn new(
        dispatcher: Arc<Dispatcher>,
        settings: Settings,
        principal: Principal,
        waits: Arc<Waits>,
    ) -> Gateway {
        Gateway { dispatcher, settings, principal, waits, deadline: None }
    }

    /// The same way for another client.
    pub(crate) fn for_principal(&self, principal: Principal) -> Gateway {
        Gateway::new(self.dispatcher.clone(), self.settings, principal, self.waits.clone())
    }

    /// The same way for a command whose calls must all end by this time.
    pub(crate) fn until(&self, deadline: Instant) -> Gateway {
        Gateway { deadline: Some(deadline), ..self.for_principal(self.principal.clone()) }
    }

    pub(crate) fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(crate) fn waits(&self) -> &Waits {
        &self.waits
    }

    pub(crate) fn peers(&self) -> Vec<dispatcher::Peer> {
        self.dispatcher.node.peers()
    }

    /// # Errors
    /// The reply if the client is no user of the cluster.
    pub(crate) fn check_user(&self) -> Result<(), Reply> {
        self.principal().clone().check(&Action::Look).map_err(|denied| Reply::error(format!("NOAUTH {denied}")))
    }

    /// # Errors
    /// The reply if no viewleader has accepted the node yet.
    pub(crate) fn status(&self) -> Result<Status, Reply> {
        let status = self.dispatcher.node.status();
        status.ok_or_else(|| failure(ErrorCode::Unavailable, "no viewleader has accepted this node yet"))
    }

    /// # Errors
    /// As [`Gateway::status`].
    pub(crate) fn partition_count(&self) -> Result<PartitionCount, Reply> {
        Ok(self.status()?.view.partition_count)
    }

    /// Has every write that was acknowledged before.
    ///
    /// # Errors
    /// If a partition can't be counted.
    pub(crate) async fn count_keys(&self) -> Result<KeyCount, Reply> {
        // It only reads, so a client that times out and repeats it does no harm.
        let mut backoff = Backoff::until(self.deadline.unwrap_or(Instant::now() + 2 * BULK_ANSWER_MAX));
        loop {
            let count = self.dispatcher.node.count_keys(self.partition_count()?.ids().collect()).await;
            if count.is_exact {
                return Ok(count);
            }
            if !backoff.pause().await {
                return Err(failure(ErrorCode::Unavailable, "some partitions do not count their keys in time"));
            }
        }
    }

    /// Milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.dispatcher.node.now_ms()
    }

    /// # Errors
    /// The reply that says why there is no answer.
    pub(crate) async fn call(&self, operation: Operation) -> Result<(dispatcher::Answer, Held), Reply> {
        let size = match operation.transaction() {
            Some(transaction) if !transaction.is_small() => Size::Large,
            _ => Size::Small,
        };
        match self.waits.is_pipelining() {
            // Boxed, so that the future of a plain command stays small.
            true => Box::pin(self.call_in_pipeline(operation, size)).await,
            false => self.dispatch(operation, self.patience(size)).await,
        }
    }

    /// As [`Gateway::call`], for commands that can still go one by one. Only a lost answer leads to another attempt.
    pub(crate) async fn try_call(&self, operation: Operation) -> Result<(dispatcher::Answer, Held), Reply> {
        let partitions = operation.partitions(self.partition_count()?);
        let patience = Patience { is_optional: true, ..self.patience_of(WAIT_MAX) };
        self.waits.watch(&self.principal, &partitions, self.dispatch(operation, patience)).await
    }

    async fn call_in_pipeline(&self, operation: Operation, size: Size) -> Result<(dispatcher::Answer, Held), Reply> {
        let partitions = self.partition_count().map(|count| operation.partitions(count)).unwrap_or_default();
        if let Some(silent) = self.waits.silent_among(&partitions).await.first() {
            return Err(no_answer_from(*silent));
        }
        self.waits.watch(&self.principal, &partitions, self.dispatch(operation, self.patience(size))).await
    }

    async fn dispatch(&self, operation: Operation, patience: Patience) -> Result<(dispatcher::Answer, Held), Reply> {
        let Answered { result, memory, .. } = self.dispatcher.call(&self.principal, operation, patience).await;
        result.map(|answer| (answer, memory)).map_err(|failed| self.reply_to(failed))
    }

    /// Begins to search for the keys with a prefix: in one partition, or in all that can have such keys.
    ///
    /// # Errors
    /// As [`Gateway::status`].
    pub(crate) fn search(&self, prefix: Bytes, only: Option<PartitionId>) -> Result<Pager, Reply> {
        Ok(self.range_reader()?.names(prefix, only))
    }

    /// What `choose` makes of the keys with a prefix, all of one instant. `None` if their replies would take more than `bytes_max`.
    ///
    /// # Errors
    /// As [`Gateway::call`].
    pub(crate) async fn choose_keys(
        &self,
        prefix: Bytes,
        choose: impl Fn(&Bytes) -> Option<Bytes>,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, Reply> {
        let reader = self.range_reader()?;
        let chosen = reader.chosen_names(prefix, choose, |name| name.len() + size_of::<Reply>(), bytes_max);
        self.waits.watch(&self.principal, &BTreeSet::new(), chosen).await.map_err(|error| self.reply_to(error.into()))
    }

    fn range_reader(&self) -> Result<RangeReader, Reply> {
        let gateway = self.clone();
        let reader = self.dispatcher.range_reader(self.principal.clone(), move || gateway.patience(Size::Small));
        reader.map_err(|failed| self.reply_to(failed))
    }

    /// More keys, as one list for each partition that was read. `None` at the end. A key keeps the whole message that it arrived
    /// in, so copy the keys that you keep.
    ///
    /// # Errors
    /// As [`Gateway::call`].
    pub(crate) async fn next_keys(&self, search: &mut Pager) -> Result<Option<Vec<Vec<Bytes>>>, Reply> {
        let parts = self.waits.watch(&self.principal, &BTreeSet::new(), search.next_of_all()).await;
        let parts = parts.map_err(|error| self.reply_to(error.into()))?;
        let keys_of = |part: RangePart| part.page.items.into_iter().map(|item| item.name).collect();
        Ok(parts.map(|parts| parts.into_iter().map(keys_of).collect()))
    }

    fn patience(&self, size: Size) -> Patience {
        let left = self.deadline.map(|deadline| deadline - Instant::now());
        self.patience_of(match size {
            Size::Large => left.unwrap_or(BULK_ANSWER_MAX),
            Size::Small if self.waits.is_pipelining() => self.waits.wait_max().min(left.unwrap_or(Duration::MAX)),
            Size::Small => left.unwrap_or(ANSWER_MAX),
        })
    }

    fn patience_of(&self, time: Duration) -> Patience {
        let for_slow_disks = (self.dispatcher.node.write_time() * WRITES_PER_ANSWER).min(BULK_ANSWER_MAX);
        Patience { retries: time, answer: time.max(for_slow_disks), is_optional: false }
    }

    fn reply_to(&self, dispatcher::Failure { code, message, .. }: dispatcher::Failure) -> Reply {
        let mut principal = self.principal.clone();
        let is_anonymous = code == ErrorCode::Refused && !principal.is_unlimited() && principal.is_unknown();
        if is_anonymous { Reply::error(format!("NOAUTH {message}")) } else { failure(code, &message) }
    }
}

/// The reply to a command that was not sent.
pub(crate) fn no_answer_from(partition: PartitionId) -> Reply {
    failure(ErrorCode::Unavailable, &format!("{partition} doesn't answer; see dhtctl status"))
}

/// The reply to a command that was not done, or whose outcome is unknown.
pub(crate) fn failure(code: ErrorCode, message: &str) -> Reply {
    Reply::error(match code {
        ErrorCode::Unknown => format!("UNKNOWN {message}"),
        ErrorCode::Invalid => format!("ERR {message}"),
        ErrorCode::DiskFull => format!("OOM {message}"),
        ErrorCode::Refused => format!("NOPERM {message}"),
        ErrorCode::Internal | ErrorCode::WrongCluster => format!("ERR {message}"),
        ErrorCode::NotPrimary
        | ErrorCode::Unavailable
        | ErrorCode::Overloaded
        | ErrorCode::DeadlineExceeded
        | ErrorCode::StampTooOld
        | ErrorCode::ShuttingDown
        | ErrorCode::Damaged
        | ErrorCode::SnapshotLost
        | ErrorCode::NotBootstrapped
        | ErrorCode::NoLeader
        | ErrorCode::Conflict => format!("UNAVAILABLE nothing was done, try again: {message}"),
    })
}
