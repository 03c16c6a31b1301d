//! Clients of etcd's API use one namespace through two fronts, which are killed and paused on top of all other faults, also
//! both at once.
//!
//! - Reads, writes, deletes and comparisons of a few hot keys must be linearizable.
//! - Watchers move between the fronts, and must get every revision once and in order, also across compactions.
//! - A key on a lease must last for its TTL after each renewal, and must end when the renewals do.
//! - Writes that take long must get their turn beside the quick ones.

mod fronts;
mod history;
mod leases;
mod registers;
mod slow_writes;
mod watcher;

use super::{Workload, WorkloadClient};
use crate::error::Error;
use check::register::{STEPS_MAX, judge};
use check::report::{Verdict, WorkloadResult};
use client::Client;
use fronts::Fronts;
use futures::future::BoxFuture;
use history::History;
use std::sync::{Arc, OnceLock};

/// Faults make some slow writes fail. Of this many, most must succeed.
const SLOW_WRITES_JUDGED: usize = 12;

#[derive(Default)]
struct EtcdWorkload {
    fronts: OnceLock<Fronts>,
    history: History,
}

pub(super) fn make(_prefix: &str) -> Arc<dyn Workload> {
    Arc::new(EtcdWorkload::default())
}

impl Workload for EtcdWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        self.fronts.get_or_init(|| Fronts::start(&mut worker));
        self.history.records().writers += 1;
        Box::pin(async move {
            let (Some(fronts), history) = (self.fronts.get(), &self.history) else { return };
            let side_job = async {
                match worker.number % 4 {
                    0 | 2 => watcher::run(fronts, history, worker.clone()).await,
                    1 => leases::run(fronts, history, worker.clone()).await,
                    _ => slow_writes::run(fronts, history, worker.clone()).await,
                }
            };
            tokio::join!(registers::run(fronts, history, worker.clone()), side_job);
        })
    }

    fn read_back<'a>(&'a self, _client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async {
            let Some(fronts) = self.fronts.get() else { return Ok(()) };
            let outcome = registers::read_back(fronts, &self.history).await;
            fronts.stop();
            outcome
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let records = self.history.records();
        let mut result = judge(name, &records.operations, STEPS_MAX);
        let watches =
            WorkloadResult::judged(name, result.operations, &check::watches::check(&records.writes, &records.watches));
        let (slow, slow_done) = (records.slow_writes, records.slow_writes_done);
        if let Some(violation) = records.violations.first() {
            (result.verdict, result.sentence) = (Verdict::Violated, violation.clone());
        } else if slow >= SLOW_WRITES_JUDGED && 2 * slow_done < slow {
            let sentence = format!("only {slow_done} of {slow} slow writes got their turn");
            (result.verdict, result.sentence) = (Verdict::Violated, sentence);
        } else if watches.verdict != Verdict::Held {
            result = watches;
        } else if result.verdict == Verdict::Held {
            let changes: usize = records.watches.iter().map(|watch| watch.events.len()).sum();
            let (leases, faults) = (records.leases, self.fronts.get().map_or(0, Fronts::faults));
            result.sentence += &format!(
                "; {changes} changes watched, {leases} leases, {slow_done} of {slow} slow writes, {faults} fronts killed or paused"
            );
        }
        result
    }

    fn effects(&self) -> usize {
        self.history.records().watches.iter().map(|watch| watch.events.len()).sum()
    }
}
