//! Where requests wait before their replica sees them. To the replica, such a request has merely arrived later.
//!
//! `requests/admission.rs` decides which requests wait, and checks each request again when it leaves. Waiting requests count as
//! pending for their clients, which bounds their memory.

use crate::basics::clock::Moment;
use crate::messaging::client_request::ClientRequest;
use crate::messaging::reply_to::ReplyTo;
use crate::store::engine_threads::prefetcher::{Prefetch, Prefetcher};
use std::collections::BTreeMap;
use wire::timing::HOLD_MAX_MS;

/// The shard checks this often while requests wait for the disk. Otherwise a slow read would delay the reads behind it.
const RECHECK_EVERY_MS: u64 = 1;

/// What a request waits for, in the order of the checks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reason {
    /// Writes arrive faster than the engine takes them. [`crate::store::write_pace`] decides when that is.
    Engine,
    /// Another thread brings the request's records into the engine's caches. A replica reads its state in the middle of a step,
    /// and the whole shard would wait for the disk meanwhile.
    Disk,
    /// A backup looks for a position in each partition that belongs to the same instant: see `client/src/admin/one_instant.rs`.
    Backup,
    /// The viewleaders have to confirm that they issued the write's fencing token. A partition that accepted a made-up token
    /// would reject all later holders of the lock. This costs the first write after a grant one round trip.
    FencingToken,
}

struct Limits {
    wait_ms: u64,
    requests: usize,
    /// Limit on the bytes of keys and values.
    bytes: usize,
}

impl Reason {
    const ALL: [Reason; 4] = [Reason::Engine, Reason::Disk, Reason::Backup, Reason::FencingToken];

    fn limits(self) -> Limits {
        match self {
            // After the wait, the write continues, and is refused if the memory is full.
            Reason::Engine => Limits { wait_ms: 500, requests: usize::MAX, bytes: usize::MAX },
            // Beyond these limits, the shard reads from the disk itself, perhaps for all requests without a break. That slows
            // down clients that send too much, and a disk that hangs stops the shard, so that other nodes take over.
            Reason::Disk => Limits { wait_ms: 500, requests: 1024, bytes: usize::MAX },
            // Beyond these limits, and those for fencing tokens, writes are refused. Clients repeat them.
            Reason::Backup => Limits { wait_ms: HOLD_MAX_MS, requests: 8192, bytes: 16 << 20 },
            Reason::FencingToken => Limits { wait_ms: 1_000, requests: 1024, bytes: 16 << 20 },
        }
    }
}

pub(super) struct Parked {
    pub(super) reply_to: ReplyTo,
    pub(super) request: ClientRequest,
    pub(super) reason: Reason,
    since: Moment,
}

impl Parked {
    fn is_overdue(&self, now: Moment) -> bool {
        self.request.deadline.min(self.since.after_ms(self.reason.limits().wait_ms)) <= now
    }
}

#[derive(Default)]
struct Queue {
    /// By their numbers, which follow the order of arrival.
    parked: BTreeMap<u64, Parked>,
    bytes: usize,
}

/// The conditions that end the waits of requests.
pub(super) struct WaitConditions<F> {
    pub(super) is_stopping: bool,
    pub(super) engine_has_room: bool,
    pub(super) is_fence_settled: F,
}

pub(super) struct WaitingRoom {
    /// In the order of [`Reason`].
    queues: [Queue; Reason::ALL.len()],
    last_number: u64,
    prefetcher: Prefetcher,
    /// The backup that holds writes, and until when.
    hold: Option<(u64, Moment)>,
}

impl WaitingRoom {
    pub(super) fn new(prefetcher: Prefetcher) -> WaitingRoom {
        WaitingRoom { queues: Default::default(), last_number: 0, prefetcher, hold: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        !Reason::ALL.into_iter().any(|reason| self.has_any(reason))
    }

    /// Whether no request waits and no thread reads. A thread may still read for a request that was overdue.
    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && !self.prefetcher.is_reading()
    }

    pub(super) fn has_any(&self, reason: Reason) -> bool {
        !self.queues[reason as usize].parked.is_empty()
    }

    pub(super) fn is_full(&self, reason: Reason) -> bool {
        let (queue, limits) = (&self.queues[reason as usize], reason.limits());
        queue.parked.len() >= limits.requests || queue.bytes >= limits.bytes
    }

    /// The backup that holds writes now.
    pub(super) fn holder(&self, now: Moment) -> Option<u64> {
        self.hold.filter(|(_, until)| now < *until).map(|(backup, _)| backup)
    }

    /// Holds writes for this backup, for at most [`HOLD_MAX_MS`]. `None` ends the hold.
    pub(super) fn hold_for(&mut self, backup: Option<u64>, now: Moment) {
        self.hold = backup.map(|backup| (backup, now.after_ms(HOLD_MAX_MS)));
    }

    pub(super) fn park(&mut self, reason: Reason, reply_to: ReplyTo, request: ClientRequest, now: Moment) {
        self.last_number += 1;
        let queue = &mut self.queues[reason as usize];
        queue.bytes += request.operation.bytes();
        queue.parked.insert(self.last_number, Parked { reply_to, request, reason, since: now });
    }

    /// Parks a request until these records are in memory.
    pub(super) fn prefetch(&mut self, records: Prefetch, reply_to: ReplyTo, request: ClientRequest, now: Moment) {
        self.park(Reason::Disk, reply_to, request, now);
        self.prefetcher.add(self.last_number, records);
    }

    /// When the shard has to call [`WaitingRoom::take_ready`], if that is before its next tick.
    pub(super) fn next_due(&self, now: Moment) -> Option<Moment> {
        self.has_any(Reason::Disk).then(|| now.after_ms(RECHECK_EVERY_MS))
    }

    /// The requests whose wait is over, or has lasted too long. Each queue gives about `bytes_max` at most.
    pub(super) fn take_ready(
        &mut self,
        now: Moment,
        conditions: &WaitConditions<impl Fn(&ClientRequest) -> bool>,
        bytes_max: usize,
    ) -> Vec<Parked> {
        let mut ready = Vec::new();
        // Requests that wait for the disk or for a fencing token may leave out of order.
        for number in self.prefetcher.take_done() {
            ready.extend(self.queues[Reason::Disk as usize].parked.remove(&number));
        }
        let is_settled = |parked: &Parked| (conditions.is_fence_settled)(&parked.request);
        let fencing_tokens = &mut self.queues[Reason::FencingToken as usize].parked;
        ready.extend(
            fencing_tokens.extract_if(.., |_, it| is_settled(it) || it.is_overdue(now)).map(|(_, parked)| parked),
        );
        for reason in Reason::ALL {
            let is_over = conditions.is_stopping
                || match reason {
                    Reason::Engine => conditions.engine_has_room,
                    Reason::Backup => self.holder(now).is_none(),
                    Reason::Disk | Reason::FencingToken => false,
                };
            let (queue, mut bytes) = (&mut self.queues[reason as usize].parked, 0);
            while bytes < bytes_max
                && let Some(oldest) = queue.first_entry().filter(|oldest| is_over || oldest.get().is_overdue(now))
            {
                if reason == Reason::Disk {
                    self.prefetcher.cancel(*oldest.key());
                }
                bytes += oldest.get().request.operation.bytes();
                ready.push(oldest.remove());
            }
        }
        for parked in &ready {
            self.queues[parked.reason as usize].bytes -= parked.request.operation.bytes();
        }
        ready
    }

    /// Call this in each burst, after its last new request.
    pub(super) fn start_prefetching(&self, now: Moment) {
        if let Some((_, oldest)) = self.queues[Reason::Disk as usize].parked.first_key_value() {
            self.prefetcher.start_threads(oldest.since.after_ms(RECHECK_EVERY_MS) < now);
        }
    }
}
