//! Clients that send a request as soon as the last one was answered, like those of `dhtctl bench`.

use crate::cpu_time::CpuTime;
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::time::{Duration, Instant};

/// Longer latencies count as this one.
pub(crate) const LATENCY_US_MAX: u64 = 600_000_000;
/// How many clients write the keys before they are read.
const FILLING_CLIENTS: usize = 64;
/// How long new servers may take until they serve.
const READY_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One client's connection.
pub(crate) trait Connection {
    /// Writes a key. The write must be replicated when this returns.
    async fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<()>;

    /// Reads a key, and returns the length of its value.
    async fn get(&mut self, key: &Bytes) -> Result<Option<usize>>;
}

pub(crate) struct Load {
    /// Whether to write or to read.
    pub(crate) writes: bool,
    pub(crate) clients: usize,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) value: Bytes,
    pub(crate) duration: Duration,
    /// The servers.
    pub(crate) pids: Vec<u32>,
}

impl Load {
    /// How many connections [`Load::run`] needs.
    pub(crate) fn connections(&self) -> usize {
        self.clients.max(FILLING_CLIENTS)
    }

    /// Measures, and returns the same JSON as `dhtctl bench`.
    pub(crate) async fn run<C: Connection>(&self, mut connections: Vec<C>) -> Result<Value> {
        if !self.writes {
            let count = connections.len();
            try_join_all(
                connections.iter_mut().zip(0..).map(|(connection, number)| self.fill(connection, number, count)),
            )
            .await?;
        }
        connections.truncate(self.clients);
        let latencies_us = RefCell::new(Histogram::new_with_max(LATENCY_US_MAX, 3)?);
        let cpu_time = CpuTime::start(&self.pids)?;
        let started = Instant::now();
        let until = started + self.duration;
        let clients = connections.iter_mut().zip(0..);
        try_join_all(clients.map(|(connection, number)| self.request(connection, number, until, &latencies_us)))
            .await?;
        Ok(results(&latencies_us.borrow(), started.elapsed(), cpu_time.elapsed_us()?))
    }

    /// Writes every key whose number divided by `count` leaves `number`.
    async fn fill(&self, connection: &mut impl Connection, number: usize, count: usize) -> Result<()> {
        for key in self.keys.iter().skip(number).step_by(count) {
            connection.put(key, &self.value).await?;
        }
        Ok(())
    }

    async fn request(
        &self,
        connection: &mut impl Connection,
        number: u64,
        until: Instant,
        latencies_us: &RefCell<Histogram<u64>>,
    ) -> Result<()> {
        let mut random = fastrand::Rng::with_seed(number);
        let mut sent_at = Instant::now();
        while sent_at < until {
            let key = &self.keys[random.usize(..self.keys.len())];
            if self.writes {
                connection.put(key, &self.value).await?;
            } else if connection.get(key).await? != Some(self.value.len()) {
                bail!("a key does not have the value that was written");
            }
            let now = Instant::now();
            latencies_us.borrow_mut().saturating_record((now - sent_at).as_micros() as u64);
            sent_at = now;
        }
        Ok(())
    }
}

/// The JSON of `dhtctl bench`.
pub(crate) fn results(latencies_us: &Histogram<u64>, elapsed: Duration, cpu_us: u64) -> Value {
    let operations = latencies_us.len() as f64;
    let ms = |quantile| latencies_us.value_at_quantile(quantile) as f64 / 1000.0;
    json!({
        "per_second": operations / elapsed.as_secs_f64(),
        "latency_ms": { "mean": latencies_us.mean() / 1000.0, "p50": ms(0.5), "p99": ms(0.99), "max": ms(1.0) },
        "servers_processor_us_per_operation": cpu_us as f64 / operations,
        // The first error ends the measurement.
        "errors": {},
    })
}

/// Repeats `attempt` until it succeeds, because the servers may have just been started.
pub(crate) async fn until_ready<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + READY_MAX;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
            outcome => {
                return outcome.with_context(|| format!("the servers are not ready after {} s", READY_MAX.as_secs()));
            }
        }
    }
}
