//! Clients list keys that transactions move, share a semaphore, and keep caches with watches from the cursors of lists.
//!
//! - [`jobs`]: P75 (lists), with and without a hash tag. [`board`] says which lists and changes are possible.
//! - [`seats`]: a semaphore, for P76 (ranges in transactions)
//! - [`follower`]: P77 (shared watch streams), for both
//! - [`findings`]: each answer is judged when it arrives

mod board;
mod findings;
mod follower;
mod jobs;
mod pace;
mod seats;

use super::contract::never_read_back;
use super::{Workload, WorkloadClient};
use crate::error::Error;
use crate::random::Random;
use check::report::{Verdict, WorkloadResult};
use client::Client;
use findings::Findings;
use follower::follow;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use jobs::Jobs;
use seats::Seats;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

struct ListsWorkload {
    boards: [Jobs; 2],
    seats: Seats,
    is_read_back: AtomicBool,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    let boards = [Jobs::without_tag(prefix), Jobs::with_tag(prefix)];
    Arc::new(ListsWorkload { boards, seats: Seats::new(prefix), is_read_back: AtomicBool::new(false) })
}

impl ListsWorkload {
    fn findings(&self) -> [&Findings; 3] {
        [&self.boards[0].findings, &self.boards[1].findings, &self.seats.findings]
    }
}

impl Workload for ListsWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut fork = || WorkloadClient { random: Random::new(worker.random.next()), ..worker.clone() };
            // Two tasks take seats, so that even a single client races.
            let mut tasks = vec![self.seats.take(fork()).boxed(), self.seats.take(fork()).boxed()];
            tasks.push(follow(&self.seats, fork()).boxed());
            for jobs in &self.boards {
                let (mut poster, mover, reader, follower) = (fork(), fork(), fork(), fork());
                tasks.push(Box::pin(async move {
                    if jobs.post(&mut poster).await {
                        join_all([
                            jobs.shift(mover).boxed(),
                            jobs.read(reader).boxed(),
                            follow(jobs, follower).boxed(),
                        ])
                        .await;
                    }
                }));
            }
            join_all(tasks).await;
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            for jobs in &self.boards {
                jobs.read_back(client).await?;
            }
            self.is_read_back.store(true, Ordering::Relaxed);
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let findings = self.findings();
        let operations = findings.iter().map(|it| it.total()).sum();
        let anomalies: Vec<_> = findings.iter().flat_map(|it| it.anomalies()).collect();
        let mut judged = WorkloadResult::judged(name, operations, &anomalies);
        if judged.verdict != Verdict::Held {
            return judged;
        }
        if !self.is_read_back.load(Ordering::Relaxed) {
            return never_read_back(name, operations as usize);
        }
        match findings.iter().find_map(|it| it.lack()) {
            Some(lack) => (judged.verdict, judged.sentence) = (Verdict::LoadTooLow, lack),
            None => findings.iter().for_each(|it| judged.sentence += &format!("; {}", it.summary())),
        }
        judged
    }

    fn effects(&self) -> usize {
        self.findings().iter().map(|it| it.count_of(findings::Judged::Transaction) as usize).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use findings::Judged;

    /// Guards against a good verdict although one part of the workload has never been judged.
    #[test]
    fn each_part_must_have_judged_something() {
        let boards = [Jobs::without_tag(""), Jobs::with_tag("")];
        let lists = ListsWorkload { boards, seats: Seats::new(""), is_read_back: AtomicBool::new(true) };
        for findings in lists.findings() {
            for what in [Judged::Transaction, Judged::List, Judged::Change] {
                assert_eq!(lists.verdict("lists").verdict, Verdict::LoadTooLow);
                findings.note(what, 0, 1..2, Ok(()));
            }
        }
        assert_eq!(lists.verdict("lists").verdict, Verdict::Held);
        lists.seats.findings.note(Judged::List, 0, 1..2, Err("too many".to_owned()));
        assert_eq!(lists.verdict("lists").verdict, Verdict::Violated);
    }
}
