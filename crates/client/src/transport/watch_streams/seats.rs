//! Distributes what arrives on one stream to the watches that have a seat on it.
//!
//! The stream's task never waits for a watch. What can gather in a watch's inbox is bounded all the same: the node sends it no more
//! than a window of changes that it has not handled, and it has at most one report of progress waiting.
//!
//! The node sends positions once for the stream. They are kept here, and passed on to a few watches at a time. A watch that loses
//! its subscription asks for the newest ones.

use super::batches::{NodeEvent, Positions};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::{ErrorCode, PartitionId, Seq};
use wire::v1;

/// So many watches get the positions at a time, at most this often.
const PROGRESS_WATCHES: usize = 128;
const PROGRESS_PAUSE: Duration = Duration::from_millis(500);
/// A stream without watches stays open for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// An event, with the number of its connection.
pub(crate) type Arrival = (u64, NodeEvent);

/// Where a watch gets the events of one stream.
#[derive(Debug)]
pub(crate) struct Inbox {
    pub(crate) arrivals: mpsc::UnboundedSender<Arrival>,
    /// The watch's own number for this stream.
    pub(crate) connection: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rank {
    Ordinary,
    /// It may use the node's reserve of memory. It also gets positions at once, because a backup's next point waits for them.
    Essential,
}

#[derive(Debug, Default)]
pub(super) struct Seats {
    /// By the watch's number on this stream.
    watches: BTreeMap<u64, Seated>,
    /// The numbers of the [essential](Rank::Essential) ones.
    essential: BTreeSet<u64>,
    last_number: u64,
    progress: Progress,
    /// The watch that has had the last turn to get the positions.
    last_in_turn: u64,
    /// When a watch last got them in its turn.
    last_turn_at: Option<Instant>,
    idle_since: Option<Instant>,
    has_ended: bool,
}

#[derive(Debug, Default)]
struct Progress {
    positions: Positions,
    /// Counts the changes of `positions`.
    version: u64,
}

#[derive(Debug)]
struct Seated {
    inbox: Inbox,
    /// The version of the last positions that it was sent, and whether it has yet to handle them.
    version: u64,
    has_progress_waiting: bool,
}

impl Seated {
    fn send(&self, event: NodeEvent) {
        // Fails if the watch is just ending.
        let _dropped = self.inbox.arrivals.send((self.inbox.connection, event));
    }

    fn is_due(&self, progress: &Progress) -> bool {
        self.version != progress.version && !self.has_progress_waiting
    }

    /// Sends the positions, unless the watch has got them.
    fn send_progress(&mut self, progress: &Progress) {
        if self.version != progress.version {
            self.version = progress.version;
            self.has_progress_waiting = true;
            self.send(NodeEvent::Progress(progress.positions.clone()));
        }
    }
}

/// What a part is about.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    /// The position of a partition's live subscriptions.
    Position,
    /// The same, and they end.
    PartitionEnd,
    /// A subscription of the watch with this number.
    Changes(u64),
    /// That watch ends at this node.
    WatchEnd(u64),
}

impl Subject {
    fn of(part: &v1::WatchPart) -> Subject {
        match part.watch {
            0 if part.end.is_some() => Subject::PartitionEnd,
            0 => Subject::Position,
            number if part.ends_watch => Subject::WatchEnd(number),
            number => Subject::Changes(number),
        }
    }
}

impl Seats {
    /// Returns the watch's number.
    pub(super) fn add(&mut self, inbox: Inbox, rank: Rank) -> u64 {
        self.last_number += 1;
        self.idle_since = None;
        let seated = Seated { inbox, version: self.progress.version, has_progress_waiting: false };
        self.watches.insert(self.last_number, seated);
        if rank == Rank::Essential {
            self.essential.insert(self.last_number);
        }
        self.last_number
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.watches.remove(&number);
        self.essential.remove(&number);
    }

    /// Each watch gets what concerns it, in the stream's order. Consecutive parts with the same subject become one event.
    pub(super) fn distribute(&mut self, v1::WatchBatch { epoch, parts }: v1::WatchBatch) {
        let mut parts = parts.into_iter().peekable();
        while let Some(subject) = parts.peek().map(Subject::of) {
            let run = std::iter::from_fn(|| parts.next_if(|part| Subject::of(part) == subject)).collect();
            self.distribute_run(subject, run, epoch);
        }
        for number in &self.essential {
            if let Some(seated) = self.watches.get_mut(number).filter(|seated| seated.is_due(&self.progress)) {
                seated.send_progress(&self.progress);
            }
        }
        self.send_progress_in_turn();
    }

    fn distribute_run(&mut self, subject: Subject, parts: Vec<v1::WatchPart>, epoch: u64) {
        let positions = parts.iter().map(|part| (PartitionId(part.partition), Seq(part.through)));
        match subject {
            Subject::Position => {
                Arc::make_mut(&mut self.progress.positions).extend(positions);
                self.progress.version += 1;
            }
            Subject::PartitionEnd => {
                let ended: Positions = Arc::new(positions.collect());
                Arc::make_mut(&mut self.progress.positions).retain(|partition, _| !ended.contains_key(partition));
                for seated in self.watches.values() {
                    seated.send(NodeEvent::Ended(ended.clone()));
                }
            }
            Subject::Changes(number) => self.send_to(number, NodeEvent::Batch(v1::WatchBatch { epoch, parts })),
            Subject::WatchEnd(number) => {
                if let Some(v1::watch_part::End::Error(error)) = parts.into_iter().next().and_then(|part| part.end) {
                    self.send_to(number, NodeEvent::Refused(ErrorCode::from_number(error.code), error.message));
                }
            }
        }
    }

    fn send_to(&self, number: u64, event: NodeEvent) {
        if let Some(seated) = self.watches.get(&number) {
            seated.send(event);
        }
    }

    fn send_progress_in_turn(&mut self) {
        if self.progress.version == 0 || self.last_turn_at.is_some_and(|at| at.elapsed() < PROGRESS_PAUSE) {
            return;
        }
        let from_next = self.watches.range(self.last_in_turn + 1..).chain(self.watches.range(..=self.last_in_turn));
        let in_turn: Vec<u64> = from_next.take(PROGRESS_WATCHES).map(|(number, _)| *number).collect();
        for number in in_turn {
            self.last_in_turn = number;
            if let Some(seated) = self.watches.get_mut(&number).filter(|seated| seated.is_due(&self.progress)) {
                seated.send_progress(&self.progress);
                self.last_turn_at = Some(Instant::now());
            }
        }
    }

    /// Puts the newest positions into the watch's inbox, unless it has got them.
    pub(super) fn request_progress(&mut self, number: u64) {
        if let Some(seated) = self.watches.get_mut(&number) {
            seated.send_progress(&self.progress);
        }
    }

    pub(super) fn handled_progress(&mut self, number: u64) {
        let Some(seated) = self.watches.get_mut(&number) else { return };
        seated.has_progress_waiting = false;
        if self.essential.contains(&number) {
            seated.send_progress(&self.progress);
        }
    }

    /// Whether the stream has had no watch for long.
    pub(super) fn is_abandoned(&mut self) -> bool {
        self.watches.is_empty() && self.idle_since.get_or_insert_with(Instant::now).elapsed() >= IDLE_MAX
    }

    /// Sends each watch the last positions, and why the stream has ended.
    pub(super) fn end(&mut self, why: &NodeEvent) {
        self.has_ended = true;
        for mut seated in std::mem::take(&mut self.watches).into_values() {
            seated.send_progress(&self.progress);
            seated.send(why.clone());
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }
}
