//! Threads that bring records into the engine's caches for one shard. `shard/waiting_room.rs` explains why.
//!
//! Waking a thread costs about as much as a read from a fast disk, and answers are cheaper when they leave together. So a thread
//! goes from one job to the next by itself, and the shard is woken only when half of its jobs are done.

use super::{ReplyTo, reply};
use crate::messaging::shard_inbox::Completion;
use engine::{Engine, Keyspace};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use types::RecordKey;

const THREADS_MAX: usize = 16;
/// As long as the threads keep up, there is one thread for this many jobs.
const JOBS_PER_THREAD: usize = 4;

/// The records of one request.
#[derive(Debug)]
pub(crate) struct Prefetch {
    pub(crate) keyspace: Keyspace,
    pub(crate) keys: Vec<RecordKey>,
}

pub(crate) struct Prefetcher {
    shared: Arc<Shared>,
}

struct Shared {
    /// A thread holds the engine only while it reads, so that a node that stops can close it.
    engine: Weak<dyn Engine>,
    reply_to: ReplyTo,
    jobs: Mutex<Jobs>,
}

/// The shard's jobs, by the numbers that it gives them. The lowest number goes first.
#[derive(Debug, Default)]
struct Jobs {
    not_begun: BTreeMap<u64, Prefetch>,
    reading: usize,
    done: Vec<u64>,
    /// The shard was woken, and has not taken `done` since.
    has_woken: bool,
    threads: usize,
}

impl Jobs {
    fn open(&self) -> usize {
        self.not_begun.len() + self.reading
    }

    /// Returns how many more threads are needed, and counts them as started.
    fn add_threads(&mut self, is_late: bool) -> usize {
        let wanted = if is_late { self.open() } else { self.open().div_ceil(JOBS_PER_THREAD) };
        let missing = wanted.min(THREADS_MAX).saturating_sub(self.threads);
        self.threads += missing;
        missing
    }

    /// Takes a thread's next job. If there is none, the thread counts as ended.
    fn begin(&mut self) -> Option<(u64, Prefetch)> {
        let job = self.not_begun.pop_first();
        match job {
            Some(_) => self.reading += 1,
            None => self.threads -= 1,
        }
        job
    }

    /// Notes that a job is done. Returns whether the shard has to be woken.
    fn end(&mut self, number: u64) -> bool {
        self.reading -= 1;
        self.done.push(number);
        self.done.len() >= self.open() && !std::mem::replace(&mut self.has_woken, true)
    }
}

impl Prefetcher {
    pub(crate) fn new(engine: &Arc<dyn Engine>, reply_to: ReplyTo) -> Prefetcher {
        Prefetcher { shared: Arc::new(Shared { engine: Arc::downgrade(engine), reply_to, jobs: Mutex::default() }) }
    }

    /// Queues a job. It may not begin until [`Prefetcher::start_threads`] is called.
    pub(crate) fn add(&self, number: u64, prefetch: Prefetch) {
        self.shared.jobs.lock().not_begun.insert(number, prefetch);
    }

    /// Forgets the job, unless it has begun.
    pub(crate) fn cancel(&self, number: u64) {
        self.shared.jobs.lock().not_begun.remove(&number);
    }

    /// Starts the threads that the queued jobs need. With `is_late`, each job gets a thread of its own, up to [`THREADS_MAX`].
    pub(crate) fn start_threads(&self, is_late: bool) {
        let missing = self.shared.jobs.lock().add_threads(is_late);
        for _ in 0..missing {
            let shared = self.shared.clone();
            tokio::task::spawn_blocking(move || shared.work());
        }
    }

    pub(crate) fn take_done(&self) -> Vec<u64> {
        let mut jobs = self.shared.jobs.lock();
        jobs.has_woken = false;
        std::mem::take(&mut jobs.done)
    }

    /// Whether a thread holds the engine.
    pub(crate) fn is_reading(&self) -> bool {
        self.shared.jobs.lock().reading > 0
    }
}

impl Shared {
    fn work(&self) {
        loop {
            let Some((number, Prefetch { keyspace, keys })) = self.jobs.lock().begin() else { return };
            if let Some(engine) = self.engine.upgrade() {
                // The replica will meet the same error, and knows what to do about it.
                let _failed = keys.iter().try_for_each(|key| engine.get(keyspace, key).map(drop));
            }
            if self.jobs.lock().end(number) {
                reply(&self.reply_to, Completion::Prefetched);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Generation, PartitionId};

    fn waiting(count: u64) -> Jobs {
        let keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };
        let not_begun = (0..count).map(|number| (number, Prefetch { keyspace, keys: Vec::new() })).collect();
        Jobs { not_begun, ..Jobs::default() }
    }

    /// Guards against a slow disk that gets only a few reads at a time, and against a job for which no thread is left.
    #[test]
    fn late_jobs_get_more_threads() {
        let mut jobs = waiting(20);
        assert_eq!([false, false, true, true].map(|is_late| jobs.add_threads(is_late)), [5, 0, THREADS_MAX - 5, 0]);

        let mut jobs = waiting(1);
        assert_eq!(jobs.add_threads(false), 1);
        let (number, prefetch) = jobs.begin().unwrap();
        jobs.end(number);
        assert!(jobs.begin().is_none());
        jobs.not_begun.insert(number + 1, prefetch);
        assert_eq!(jobs.add_threads(false), 1, "the first thread has ended");
    }

    /// Guards against a wake-up for each read, and against a lone read that waits for the shard's timer.
    #[test]
    fn the_shard_is_woken_when_half_of_the_jobs_are_done() {
        let wakes = |count| {
            let mut jobs = waiting(count);
            jobs.add_threads(false);
            std::iter::from_fn(|| jobs.begin().map(|(number, _)| jobs.end(number))).collect::<Vec<_>>()
        };
        assert_eq!(wakes(1), [true]);
        assert_eq!(wakes(4), [false, true, false, false]);
    }
}
