//! Clients that begin an operation as soon as their last one has ended.

use crate::cpu_time::CpuTime;
use crate::load::{LATENCY_US_MAX, results};
use anyhow::Result;
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use serde_json::Value;
use std::cell::RefCell;
use std::time::{Duration, Instant};

pub(super) struct Clients<'a, K> {
    /// One for each client.
    pub(super) stores: Vec<K>,
    pub(super) duration: Duration,
    /// The servers.
    pub(super) pids: &'a [u32],
}

impl<K> Clients<'_, K> {
    /// The operation gets a random number. Returns the same JSON as `dhtctl bench`.
    pub(super) async fn repeat(&self, operation: impl AsyncFn(&K, usize) -> Result<()>) -> Result<Value> {
        // The first operations open the connections, and don't count.
        try_join_all(self.stores.iter().zip(0..).map(|(store, number)| operation(store, number))).await?;
        let latencies_us = RefCell::new(Histogram::new_with_max(LATENCY_US_MAX, 3)?);
        let (cpu_time, started) = (CpuTime::start(self.pids)?, Instant::now());
        let client = async |(store, number): (&K, u64)| {
            let mut random = fastrand::Rng::with_seed(number);
            while started.elapsed() < self.duration {
                let began = Instant::now();
                operation(store, random.u32(..) as usize).await?;
                latencies_us.borrow_mut().saturating_record(began.elapsed().as_micros() as u64);
            }
            anyhow::Ok(())
        };
        try_join_all(self.stores.iter().zip(0..).map(client)).await?;
        Ok(results(&latencies_us.borrow(), started.elapsed(), cpu_time.elapsed_us()?))
    }
}
