//! Increments as programs send them: in scripts, in large transactions, and in pipelines that their library repeats.

use super::{RedisWorkload, RequestOutcome, WorkloadClient, outcome_of};
use check::counters::Action;
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, RedisError, RedisResult, cmd};

/// Loses increments unless it is a transaction. The keys in `ARGV` are not declared.
const SCRIPT: &str = "
    for _, key in ipairs(ARGV) do redis.call('set', key, (redis.call('get', key) or 0) + 1) end
    return redis.call('incr', KEYS[1])";
/// The counters of a large transaction.
const MANY: usize = 1_100;
/// After these errors, redis-py or go-redis send the whole pipeline again.
const REPEATED_AFTER: [&str; 6] = ["LOADING", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN", "READONLY", "NOREPLICAS"];
const REPEATS_MAX: usize = 10;

impl RedisWorkload {
    pub(super) fn one_of_many(&self, which: usize) -> String {
        format!("{}redis-many-{which}", self.prefix)
    }

    pub(super) async fn increment_by_script(
        &self,
        worker: &mut WorkloadClient,
        connection: &mut MultiplexedConnection,
        keys: &[String; 2],
    ) -> bool {
        let (keys, called_us) = (&keys[..=worker.random.below(2)], worker.load.now_us());
        let sum = self.timed(worker, connection, keys, cmd("EVAL").arg(SCRIPT).arg(1).arg(keys)).await;
        if let RequestOutcome::Done(Some(sum)) = sum {
            self.record(worker, &keys[0], called_us, Action::Read(sum), check::Outcome::Done);
        }
        !matches!(sum, RequestOutcome::Unknown)
    }

    /// Increments counters that are always equal. The first one stands for all.
    pub(super) async fn increment_many(&self, worker: &WorkloadClient, connection: &mut MultiplexedConnection) -> bool {
        let (mut transaction, first, called_us) = (redis::pipe(), self.one_of_many(0), worker.load.now_us());
        for which in 0..MANY {
            transaction.incr(self.one_of_many(which), 1);
        }
        let sums = outcome_of::<Vec<i64>>(transaction.atomic().query_async(connection).await);
        worker.count(&sums, called_us, false);
        self.record(worker, &first, called_us, Action::Add(1), sums.checked());
        if let RequestOutcome::Done(sums) = &sums {
            // If they differ, the sum becomes one that no counter can have.
            let sum = sums.first().filter(|first| *sums == [**first; MANY]).map_or(i64::MIN, |sum| *sum);
            self.record(worker, &first, called_us, Action::Read(sum), check::Outcome::Done);
        }
        !matches!(sums, RequestOutcome::Unknown)
    }

    /// Increments one counter and reads another. It counts as one increment, however often the errors make it repeat.
    pub(super) async fn increment_in_pipeline(
        &self,
        worker: &WorkloadClient,
        connection: &mut MultiplexedConnection,
        [counter, other]: &[String; 2],
    ) -> bool {
        let (mut same, called_us, mut repeats) = (connection.clone(), worker.load.now_us(), 0);
        let is_repeated = |error: &RedisError| error.code().is_some_and(|code| REPEATED_AFTER.contains(&code));
        let sum = loop {
            let replies: [RedisResult<Option<i64>>; 2] =
                tokio::join!(connection.incr(counter, 1), same.get(other)).into();
            if repeats == REPEATS_MAX || !replies.iter().any(|reply| reply.as_ref().is_err_and(is_repeated)) {
                let [sum, _] = replies;
                break outcome_of(sum);
            }
            repeats += 1;
        };
        worker.count(&sum, called_us, false);
        self.record(worker, counter, called_us, Action::Add(1), sum.checked());
        !matches!(sum, RequestOutcome::Unknown)
    }
}
