//! Increments as programs send them: in scripts, in large transactions, and in pipelines that their library repeats.

use super::{Competition, RedisWorkload, RequestOutcome, WorkloadClient, outcome_of};
use check::counters::Action;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncCommands, FromRedisValue, Pipeline, RedisError, RedisResult, Value, cmd};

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
        let keys: Vec<String> = (0..MANY).map(|which| self.one_of_many(which)).collect();
        for key in &keys {
            transaction.incr(key, 1);
        }
        let sums = outcome_of::<Vec<i64>>(exec_reply(connection, transaction.atomic()).await);
        worker.count(&sums, called_us, worker.needs(&keys), Competition::None);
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
        worker.count(&sum, called_us, self.needs(worker, &[counter, other]), Competition::None);
        self.record(worker, counter, called_us, Action::Add(1), sum.checked());
        !matches!(sum, RequestOutcome::Unknown)
    }
}

/// Sends a transaction, and returns the reply to its `EXEC`. `Pipeline::query_async` would turn `UNKNOWN` into `ERR`.
async fn exec_reply<T: FromRedisValue>(connection: &mut impl ConnectionLike, transaction: &Pipeline) -> RedisResult<T> {
    let before_exec = 1 + transaction.len();
    let reply = connection.req_packed_commands(transaction, before_exec, 1).await?.pop();
    T::from_owned_redis_value(reply.unwrap_or(Value::Nil).extract_error()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Guards against a false violation: a transaction that took effect, but was recorded as not done.
    #[tokio::test]
    async fn an_unknown_outcome_of_exec_stays_unknown() {
        let (ours, mut server) = tokio::io::duplex(1024);
        tokio::spawn(async move {
            let mut buffer = [0; 1024];
            while let Ok(length @ 1..) = server.read(&mut buffer).await {
                for word in String::from_utf8_lossy(&buffer[..length]).lines() {
                    let reply = match word {
                        "CLIENT" | "MULTI" => "+OK\r\n",
                        "INCRBY" => "+QUEUED\r\n",
                        "EXEC" => "-UNKNOWN no answer\r\n",
                        _ => "",
                    };
                    server.write_all(reply.as_bytes()).await.unwrap();
                }
            }
        });
        let (mut connection, driver) = MultiplexedConnection::new(&Default::default(), ours).await.unwrap();
        tokio::spawn(driver);
        let reply = exec_reply::<Vec<i64>>(&mut connection, redis::pipe().incr("a", 1).atomic()).await;
        assert_eq!(reply.unwrap_err().code(), Some("UNKNOWN"));
    }
}
