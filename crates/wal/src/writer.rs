//! Runs the log on its own thread, with group commit: everything that is waiting when a sync returns becomes the next
//! frame (P2, durable before answered).
//!
//! There is no timer. Under load the next group grows while the current sync runs, and a single submission doesn't wait
//! for others. Submitting never blocks, so callers must limit what they have in flight, using
//! [`WalCounters::waiting_bytes`].
//!
//! [`Writer::inline`] works without the thread. Simulations use it, because a sync must not take simulated time.

use crate::log::Wal;
use crate::records::Records;
use crate::{SegmentNumber, WalError};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Name of the writer thread.
const THREAD: &str = "wal-writer";
/// After this time, a write says nothing about the disk any more.
const RECENT: Duration = Duration::from_secs(1);

/// What the writer has done, and what is waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WalCounters {
    /// Groups made durable, including markers. Each takes one frame, one write and one sync.
    pub groups: u64,
    /// Submissions made durable.
    pub submissions: u64,
    /// Records made durable.
    pub records: u64,
    /// Bytes written in frames.
    pub bytes: u64,
    /// Bytes of submissions that are not durable yet.
    pub waiting_bytes: u64,
    /// Disk space of records that are not released, in bytes.
    pub retained_bytes: u64,
    /// The lowest segment that is not released.
    pub first_segment: SegmentNumber,
    /// The segment being written.
    pub current_segment: SegmentNumber,
}

/// A handle to the log. Clones share it. When the last one is dropped, the thread writes what is waiting, closes the
/// log and ends.
#[derive(Clone)]
pub struct Writer {
    owner: Arc<WriterOwner>,
}

struct WriterOwner {
    shared: Arc<SharedQueue>,
    work: WriterMode,
}

/// What carries out the writes.
enum WriterMode {
    Thread(Mutex<Option<JoinHandle<()>>>),
    /// The caller's own thread.
    Inline(Mutex<WriteWaiting>),
}

type WriteWaiting = Box<dyn FnMut(&SharedQueue) + Send>;

struct SharedQueue {
    queue: Mutex<SubmissionQueue>,
    wake: Condvar,
}

struct SubmissionQueue {
    submissions: Vec<Submission>,
    release: Option<SegmentNumber>,
    leave: Option<SegmentNumber>,
    /// The first frame of each segment that is not released, and then the next frame.
    frame_bounds: Vec<u64>,
    state: WriterState,
    /// Whether the thread is asleep and has to be woken.
    asleep: bool,
    counters: WalCounters,
    /// When the write that is under way began.
    writing_since: Option<Instant>,
    /// When the last one ended, and how long it took.
    last_write: Option<(Instant, Duration)>,
}

impl SubmissionQueue {
    fn is_idle(&self) -> bool {
        self.submissions.is_empty() && self.release.is_none()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriterState {
    Open,
    /// Nothing new is accepted. What is waiting is still written.
    Closing,
    Closed,
    /// Nothing is accepted or acknowledged any more.
    Failed,
}

struct Submission {
    records: Records,
    done: Box<dyn FnOnce(SegmentNumber) + Send>,
}

impl Writer {
    /// Starts the thread. If the log fails, the thread calls `on_failure` once. Nothing is acknowledged after that, and
    /// the process should exit with the error (P2, durable before answered).
    ///
    /// # Errors
    ///
    /// If the operating system can't start a thread.
    pub fn spawn(wal: Wal, on_failure: impl FnOnce(WalError) + Send + 'static) -> Result<Writer, WalError> {
        let shared = Arc::new(SharedQueue::of(&wal));
        let of_thread = shared.clone();
        let thread = std::thread::Builder::new()
            .name(THREAD.into())
            .spawn(move || of_thread.run(wal, on_failure))
            .map_err(|error| WalError::io("start a thread for", Path::new("the log"), error))?;
        Ok(Writer { owner: Arc::new(WriterOwner { shared, work: WriterMode::Thread(Mutex::new(Some(thread))) }) })
    }

    /// Like [`Writer::spawn`], but without a thread: the caller that submits also waits for the sync and runs `done`.
    /// If the last handle is dropped without [`Writer::shutdown`], the log looks as after a crash.
    pub fn inline(wal: Wal, on_failure: impl FnOnce(WalError) + Send + 'static) -> Writer {
        let shared = Arc::new(SharedQueue::of(&wal));
        let mut open = Some((wal, on_failure));
        let work = move |shared: &SharedQueue| {
            let Some((wal, _)) = &mut open else { return };
            let written = shared.write_waiting(wal, &mut Vec::new());
            let is_open = shared.lock().state == WriterState::Open;
            if let (true, Ok(())) = (is_open, &written) {
                return;
            }
            if let Some((wal, on_failure)) = open.take() {
                shared.end(wal, written, on_failure);
            }
        };
        Writer { owner: Arc::new(WriterOwner { shared, work: WriterMode::Inline(Mutex::new(Box::new(work))) }) }
    }

    /// Appends `records`. Once they are durable, the log's thread calls `done` with the segment of the first record.
    /// Calls are made in the order of submission. `done` must be quick, because the next sync waits for it.
    ///
    /// After a failure or a shutdown, `done` is dropped without being called.
    pub fn submit(&self, records: Records, done: impl FnOnce(SegmentNumber) + Send + 'static) {
        let submission = Submission { records, done: Box::new(done) };
        let mut queue = self.owner.shared.lock();
        if queue.state != WriterState::Open {
            // Dropping the closure may run other code, so not while holding the lock.
            drop(queue);
            drop(submission);
            return;
        }
        queue.counters.waiting_bytes += submission.records.bytes() as u64;
        queue.submissions.push(submission);
        self.owner.have_done(queue);
    }

    /// Releases all segments below `number`; see [`Wal::release_before`].
    pub fn release_before(&self, number: SegmentNumber) {
        let mut queue = self.owner.shared.lock();
        queue.release = queue.release.max(Some(number));
        self.owner.have_done(queue);
    }

    /// Writes nothing more to this segment, so that it can be released before it is full.
    pub fn leave_segment(&self, number: SegmentNumber) {
        let mut queue = self.owner.shared.lock();
        queue.leave = queue.leave.max(Some(number));
    }

    /// The numbers of the durable frames in a segment. `None` if it is released or not begun.
    pub fn durable_frames(&self, number: SegmentNumber) -> Option<Range<u64>> {
        let queue = self.owner.shared.lock();
        let index = usize::try_from(number.0.checked_sub(queue.counters.first_segment.0)?).ok()?;
        let [first, end] = *queue.frame_bounds.get(index..)?.first_chunk()?;
        Some(first..end)
    }

    /// Counts what has been done and what is waiting.
    pub fn counters(&self) -> WalCounters {
        self.owner.shared.lock().counters
    }

    /// How long the disk takes now: for the last write if that has just ended, or for the present one so far.
    pub fn write_time(&self) -> Duration {
        let queue = self.owner.shared.lock();
        let last = queue.last_write.filter(|(ended, _)| ended.elapsed() < RECENT).map(|(_, took)| took);
        queue.writing_since.map(|began| began.elapsed()).max(last).unwrap_or_default()
    }

    /// Writes what is waiting, closes the log cleanly and ends the thread. Must not be called from a `done`.
    ///
    /// # Errors
    ///
    /// [`WalError::Failed`] if the log has failed, now or earlier. `on_failure` got the reason.
    pub fn shutdown(&self) -> Result<(), WalError> {
        let closing = self.owner.shared.begin_closing();
        self.owner.have_done(closing);
        if let WriterMode::Thread(thread) = &self.owner.work
            && let Some(thread) = thread.lock().unwrap_or_else(PoisonError::into_inner).take()
            && thread.join().is_err()
        {
            return Err(WalError::Panicked { thread: THREAD });
        }
        match self.owner.shared.lock().state {
            WriterState::Failed => Err(WalError::Failed),
            _ => Ok(()),
        }
    }
}

impl WriterOwner {
    /// Makes the thread carry out what is queued, or does so itself.
    fn have_done(&self, queue: MutexGuard<'_, SubmissionQueue>) {
        match &self.work {
            WriterMode::Thread(_) => self.shared.wake_if_asleep(queue),
            WriterMode::Inline(work) => {
                drop(queue);
                // If the lock is taken, this call comes from a `done` or from another thread. Whoever holds the lock
                // looks at the queue again after releasing it.
                while let Ok(mut work) = work.try_lock() {
                    work(&self.shared);
                    drop(work);
                    let queue = self.shared.lock();
                    if queue.is_idle() || matches!(queue.state, WriterState::Closed | WriterState::Failed) {
                        break;
                    }
                }
            }
        }
    }
}

impl Drop for WriterOwner {
    fn drop(&mut self) {
        let closing = self.shared.begin_closing();
        self.shared.wake_if_asleep(closing);
    }
}

impl SharedQueue {
    fn of(wal: &Wal) -> SharedQueue {
        let counters = WalCounters {
            retained_bytes: wal.bytes(),
            first_segment: wal.first_segment(),
            current_segment: wal.current_segment(),
            ..WalCounters::default()
        };
        let queue = SubmissionQueue {
            submissions: Vec::new(),
            release: None,
            leave: None,
            frame_bounds: wal.first_frames().chain([wal.next_frame()]).collect(),
            state: WriterState::Open,
            asleep: false,
            counters,
            writing_since: None,
            last_write: None,
        };
        SharedQueue { queue: Mutex::new(queue), wake: Condvar::new() }
    }

    /// If the thread panics, the log ends, but the lock can still be used.
    fn lock(&self) -> MutexGuard<'_, SubmissionQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_if_asleep(&self, queue: MutexGuard<'_, SubmissionQueue>) {
        let asleep = queue.asleep;
        drop(queue);
        if asleep {
            self.wake.notify_one();
        }
    }

    fn begin_closing(&self) -> MutexGuard<'_, SubmissionQueue> {
        let mut queue = self.lock();
        if queue.state == WriterState::Open {
            queue.state = WriterState::Closing;
        }
        queue
    }

    fn run(&self, mut wal: Wal, on_failure: impl FnOnce(WalError)) {
        let outcome = catch_unwind(AssertUnwindSafe(|| self.write_until_closing(&mut wal)));
        self.end(wal, outcome.unwrap_or(Err(WalError::Panicked { thread: THREAD })), on_failure);
    }

    /// Closes the log, or reports why it failed.
    fn end(&self, wal: Wal, outcome: Result<(), WalError>, on_failure: impl FnOnce(WalError)) {
        let (outcome, wal) = match outcome {
            Ok(()) => (wal.close(), None),
            // Keeps the log open until the failure is reported, because closing waits for running file operations.
            Err(error) => (Err(error), Some(wal)),
        };
        let mut queue = self.lock();
        queue.state = if outcome.is_ok() { WriterState::Closed } else { WriterState::Failed };
        let never_acknowledged = std::mem::take(&mut queue.submissions);
        drop(queue);
        drop(never_acknowledged);
        if let Err(error) = outcome {
            on_failure(error);
        }
        drop(wal);
    }

    fn write_until_closing(&self, wal: &mut Wal) -> Result<(), WalError> {
        let mut batch = Vec::new();
        loop {
            self.write_waiting(wal, &mut batch)?;
            let mut queue = self.lock();
            while queue.is_idle() {
                if queue.state != WriterState::Open {
                    return Ok(());
                }
                queue.asleep = true;
                queue = self.wake.wait(queue).unwrap_or_else(PoisonError::into_inner);
                queue.asleep = false;
            }
        }
    }

    /// Writes and acknowledges until nothing is waiting. `batch` is a reusable buffer.
    fn write_waiting(&self, wal: &mut Wal, batch: &mut Vec<Submission>) -> Result<(), WalError> {
        loop {
            let release = {
                let (now, mut queue) = (Instant::now(), self.lock());
                if let Some(began) = queue.writing_since.take() {
                    queue.last_write = Some((now, now - began));
                }
                if queue.is_idle() {
                    return Ok(());
                }
                queue.writing_since = Some(now);
                std::mem::swap(&mut queue.submissions, batch);
                if let Some(number) = queue.leave.take() {
                    wal.leave_segment(number);
                }
                queue.release.take()
            };
            if let Some(number) = release {
                if batch.is_empty() {
                    wal.release_before(number)?;
                    self.publish(wal, 0, 0);
                } else {
                    wal.note_release(number);
                }
            }
            while !batch.is_empty() {
                self.write_group(wal, batch)?;
            }
        }
    }

    /// Writes as many submissions as fit into one frame, and acknowledges them.
    fn write_group(&self, wal: &mut Wal, batch: &mut Vec<Submission>) -> Result<(), WalError> {
        let mut bytes = batch[0].records.bytes();
        let mut count = 1;
        while let Some(next) = batch.get(count)
            && bytes + next.records.bytes() <= wal.frame_bytes_max()
        {
            bytes += next.records.bytes();
            count += 1;
        }
        let segment = match &batch[..count] {
            [one] => wal.append(&one.records)?,
            group => wal.append_group(group.iter().map(|submission| &submission.records))?,
        };
        self.publish(wal, count, bytes);
        for submission in batch.drain(..count) {
            (submission.done)(segment);
        }
        Ok(())
    }

    fn publish(&self, wal: &Wal, submissions: usize, bytes: usize) {
        let work = wal.work();
        let SubmissionQueue { counters, frame_bounds, .. } = &mut *self.lock();
        frame_bounds.clear();
        frame_bounds.extend(wal.first_frames().chain([wal.next_frame()]));
        counters.groups = work.frames;
        counters.submissions += submissions as u64;
        counters.records = work.records;
        counters.bytes = work.bytes;
        counters.waiting_bytes -= bytes as u64;
        counters.retained_bytes = wal.bytes();
        counters.first_segment = wal.first_segment();
        counters.current_segment = wal.current_segment();
    }
}
