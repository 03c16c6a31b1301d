//! Prepares segments before they are needed and recycles them afterwards, away from the writer.
//!
//! A new segment starts as a temporary file. It is filled with zeros in small steps, each of them synced, so that no
//! large write-back delays the writer's own syncs. Between the steps the disk belongs to the writer: see [`Pace`]. Then
//! the segment gets its header, and once that is durable, its name.
//!
//! A released segment of full size becomes a spare. A spare becomes a segment again by getting a new header and name,
//! without being filled. Each rename and removal is made durable before the next one, so that a crash leaves no gap in
//! the numbers.

use crate::direct_file::aligned;
use crate::files::{File, Files};
use crate::format::{SECTOR_BYTES, SegmentHeader};
use crate::{SegmentNumber, WalError};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Name of the helper thread.
const THREAD: &str = "wal-segments";
/// After each step of filling a segment, the helper thread rests this many times as long as the step took.
const REST_FACTOR: u32 = 3;
/// It never rests longer than this.
const REST_MAX: Duration = Duration::from_millis(100);

/// The kinds of files in the log's directory, told apart by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileKind {
    /// A segment that is ready or in use.
    Segment,
    /// A released segment, kept for reuse.
    Spare,
    /// A segment that was still being filled.
    Unfinished,
}

impl FileKind {
    const ALL: [FileKind; 3] = [FileKind::Segment, FileKind::Spare, FileKind::Unfinished];

    fn extension(self) -> &'static str {
        match self {
            FileKind::Segment => "wal",
            FileKind::Spare => "spare",
            FileKind::Unfinished => "tmp",
        }
    }

    /// The path of such a file in `directory`.
    pub(crate) fn path(self, directory: &Path, number: SegmentNumber) -> PathBuf {
        directory.join(format!("{:012}.{}", number.0, self.extension()))
    }

    /// Kind and number of a file. `None` if it doesn't belong to the log.
    pub(crate) fn parse(name: &str) -> Option<(FileKind, SegmentNumber)> {
        let (stem, extension) = name.split_once('.')?;
        let kind = FileKind::ALL.into_iter().find(|kind| kind.extension() == extension)?;
        if stem.len() < 12 || !stem.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        Some((kind, SegmentNumber(stem.parse().ok()?)))
    }
}

/// An open segment. Its full length, header and directory entry are durable.
pub(crate) struct Segment {
    pub(crate) number: SegmentNumber,
    pub(crate) bytes: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn File>,
}

/// How fast new segments are filled. The writer orders them long before it needs them, so there is time to let its own
/// syncs go first. But a fast writer would catch up with that, and wait.
#[derive(Default)]
struct Pace {
    is_awaited: AtomicBool,
    /// The writer will soon need the segments up to this number.
    needed_soon: AtomicU64,
    /// No new segment is needed any more.
    is_stopped: AtomicBool,
}

impl Pace {
    /// Rests after a step for this segment that has taken `worked`. Unparking the thread ends the rest.
    fn rest(&self, number: SegmentNumber, worked: Duration) {
        let is_urgent = self.is_awaited.load(Ordering::Relaxed) || number.0 <= self.needed_soon.load(Ordering::Relaxed);
        if !is_urgent && !self.is_stopped.load(Ordering::Relaxed) {
            std::thread::park_timeout((worked * REST_FACTOR).min(REST_MAX));
        }
    }
}

/// Prepares and recycles segments, on whichever thread it is called.
pub(crate) struct SegmentPool {
    files: Arc<dyn Files>,
    directory: PathBuf,
    log_id: u64,
    /// The number of the next segment. One that could not be prepared leaves no gap.
    next: SegmentNumber,
    /// Only segments of this size are kept as spares.
    full_bytes: u64,
    spares_max: usize,
    fill_step_bytes: u64,
    spares: Vec<(PathBuf, u64)>,
    /// Whether a sync of the directory has failed. No later sync proves anything, so no more segments can be prepared
    /// (P2, durable before answered).
    directory_in_doubt: bool,
    pace: Arc<Pace>,
    /// Whether the pool works on a thread of its own, which may rest.
    has_thread: bool,
}

impl SegmentPool {
    /// A pool whose first new segment gets the number `next`.
    pub(crate) fn new(
        files: Arc<dyn Files>,
        directory: &Path,
        log_id: u64,
        next: SegmentNumber,
        options: &crate::WalOptions,
    ) -> SegmentPool {
        SegmentPool {
            files,
            directory: directory.to_path_buf(),
            log_id,
            next,
            full_bytes: options.segment_bytes,
            spares_max: options.spares_max,
            fill_step_bytes: options.fill_step_bytes,
            spares: Vec::new(),
            directory_in_doubt: false,
            pace: Arc::default(),
            has_thread: false,
        }
    }

    /// Takes over a spare from an earlier run. Removes it if it is too small or if there are enough.
    pub(crate) fn adopt_spare(&mut self, path: PathBuf) -> Result<(), WalError> {
        let file = self.files.open(&path).map_err(|error| WalError::io("open", &path, error))?;
        let bytes = file.length().map_err(|error| WalError::io("read the length of", &path, error))?;
        if bytes == self.full_bytes && self.spares.len() < self.spares_max {
            self.spares.push((path, bytes));
            return Ok(());
        }
        self.files.remove(&path).map_err(|error| WalError::io("remove", &path, error))
    }

    /// Prepares the next segment, with at least `bytes`. `None` if it was told to stop.
    pub(crate) fn prepare(&mut self, bytes: u64) -> Result<Option<Segment>, WalError> {
        let number = self.next;
        let spare = self.spares.iter().position(|&(_, spare_bytes)| spare_bytes >= bytes);
        let (source, file, bytes) = match spare.map(|at| self.spares.swap_remove(at)) {
            Some((path, bytes)) => {
                let file = self.files.open(&path).map_err(|error| WalError::io("open", &path, error))?;
                (path, file, bytes)
            }
            None => {
                let path = FileKind::Unfinished.path(&self.directory, number);
                match self.create_filled(&path, bytes) {
                    Ok(Some(file)) => (path, file, bytes),
                    outcome => {
                        // A half-filled segment is useless, and on a full disk its space isn't.
                        if let Err(error) = self.files.remove(&path) {
                            tracing::warn!(file = %path.display(), %error, "cannot remove an unfinished log segment");
                        }
                        return outcome.map(|_| None);
                    }
                }
            }
        };
        let mut header = [0; SECTOR_BYTES as usize];
        let encoded = SegmentHeader { log_id: self.log_id, number, bytes }.encode();
        header[..encoded.len()].copy_from_slice(&encoded);
        file.write_at(&header, 0).map_err(|error| WalError::io("write", &source, error))?;
        file.sync_data().map_err(|error| WalError::io("sync", &source, error))?;
        let path = FileKind::Segment.path(&self.directory, number);
        self.files.rename(&source, &path).map_err(|error| WalError::io("rename", &source, error))?;
        self.sync_directory()?;
        self.next = number.next();
        Ok(Some(Segment { number, bytes, path, file }))
    }

    /// Turns a segment that is no longer needed into a spare, or removes it.
    pub(crate) fn release(&mut self, number: SegmentNumber, bytes: u64) -> Result<(), WalError> {
        let path = FileKind::Segment.path(&self.directory, number);
        if bytes == self.full_bytes && self.spares.len() < self.spares_max {
            let spare = FileKind::Spare.path(&self.directory, number);
            self.files.rename(&path, &spare).map_err(|error| WalError::io("rename", &path, error))?;
            self.spares.push((spare, bytes));
        } else {
            self.files.remove(&path).map_err(|error| WalError::io("remove", &path, error))?;
        }
        self.sync_directory()
    }

    /// Creates a file of `bytes` zeros. `None` if it was told to stop.
    fn create_filled(&self, path: &Path, bytes: u64) -> Result<Option<Box<dyn File>>, WalError> {
        let file = self.files.create(path).map_err(|error| WalError::io("create", path, error))?;
        let mut buffer = Vec::new();
        let zeros = aligned(&mut buffer, self.fill_step_bytes.min(bytes) as usize);
        let mut filled = 0;
        while filled < bytes {
            if self.pace.is_stopped.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let began = Instant::now();
            let step = (zeros.len() as u64).min(bytes - filled);
            file.write_at(&zeros[..step as usize], filled).map_err(|error| WalError::io("fill", path, error))?;
            filled += step;
            // P55 (slow disks): a writer that waits has no syncs to be delayed. The sync of the header covers the rest.
            if !self.pace.is_awaited.load(Ordering::Relaxed) {
                file.sync_data().map_err(|error| WalError::io("sync", path, error))?;
            }
            if self.has_thread {
                self.pace.rest(self.next, began.elapsed());
            }
        }
        Ok(Some(file))
    }

    fn sync_directory(&mut self) -> Result<(), WalError> {
        if self.directory_in_doubt {
            return Err(WalError::Failed);
        }
        self.files.sync_directory(&self.directory).map_err(|error| {
            self.directory_in_doubt = true;
            WalError::io("sync", &self.directory, error)
        })
    }
}

enum SegmentOrder {
    Prepare { bytes: u64 },
    Release { number: SegmentNumber, bytes: u64 },
}

/// The writer's side of the pool: the writer orders segments ahead, and takes them in the same order.
pub(crate) struct SegmentPreparer {
    mode: PreparerMode,
    pace: Arc<Pace>,
    /// How many segments have been ordered and not taken yet.
    ordered: usize,
}

enum PreparerMode {
    /// Orders are carried out at once. So file operations happen in the same order in every run.
    Inline { pool: SegmentPool, ready: VecDeque<Result<Segment, WalError>>, failure: Option<WalError> },
    /// A helper thread carries out orders.
    Thread {
        /// `None` once stopped.
        jobs: Option<Sender<SegmentOrder>>,
        ready: Receiver<Result<Segment, WalError>>,
        failure: Arc<Mutex<Option<WalError>>>,
        thread: Option<JoinHandle<()>>,
    },
}

impl SegmentPreparer {
    pub(crate) fn inline(pool: SegmentPool) -> SegmentPreparer {
        let pace = pool.pace.clone();
        let mode = PreparerMode::Inline { pool, ready: VecDeque::new(), failure: None };
        SegmentPreparer { mode, pace, ordered: 0 }
    }

    pub(crate) fn spawn(mut pool: SegmentPool) -> Result<SegmentPreparer, WalError> {
        pool.has_thread = true;
        let pace = pool.pace.clone();
        let directory = pool.directory.clone();
        let (jobs, job_queue) = channel();
        let (ready_queue, ready) = channel();
        let failure = Arc::new(Mutex::new(None));
        let failure_slot = failure.clone();
        let thread = std::thread::Builder::new()
            .name(THREAD.into())
            .spawn(move || work(pool, &job_queue, &ready_queue, &failure_slot))
            .map_err(|error| WalError::io("start a thread for", &directory, error))?;
        let mode = PreparerMode::Thread { jobs: Some(jobs), ready, failure, thread: Some(thread) };
        Ok(SegmentPreparer { mode, pace, ordered: 0 })
    }

    /// How many segments have been ordered and not taken yet.
    pub(crate) fn ordered(&self) -> usize {
        self.ordered
    }

    /// This segment is filled without rests from now on, unless it is ready.
    pub(crate) fn hurry(&self, number: SegmentNumber) {
        self.pace.needed_soon.store(number.0, Ordering::Relaxed);
    }

    /// Orders another segment.
    pub(crate) fn order(&mut self, bytes: u64) {
        self.ordered += 1;
        match &mut self.mode {
            PreparerMode::Inline { pool, ready, .. } => ready.extend(pool.prepare(bytes).transpose()),
            PreparerMode::Thread { jobs, .. } => send(jobs.as_ref(), SegmentOrder::Prepare { bytes }),
        }
    }

    /// Returns the segment that was ordered first, and waits for it if it isn't ready.
    pub(crate) fn take(&mut self) -> Result<Segment, WalError> {
        assert!(self.ordered > 0, "a segment is taken only after it was ordered");
        self.ordered -= 1;
        match &mut self.mode {
            PreparerMode::Inline { ready, .. } => ready.pop_front().unwrap_or(Err(WalError::Failed)),
            PreparerMode::Thread { ready, failure, thread, .. } => {
                if let Ok(outcome) = ready.try_recv() {
                    return outcome;
                }
                self.pace.is_awaited.store(true, Ordering::Relaxed);
                thread.iter().for_each(|thread| thread.thread().unpark());
                let outcome = ready.recv();
                self.pace.is_awaited.store(false, Ordering::Relaxed);
                // An error means that the thread has ended: after a failure, which it left behind, or by a panic.
                outcome.unwrap_or_else(|_| Err(take_failure(failure).unwrap_or(WalError::Panicked { thread: THREAD })))
            }
        }
    }

    /// Passes on a segment that is no longer needed. Must be called in ascending order.
    pub(crate) fn release(&mut self, number: SegmentNumber, bytes: u64) {
        match &mut self.mode {
            PreparerMode::Inline { pool, failure, .. } => {
                if failure.is_none() {
                    *failure = pool.release(number, bytes).err();
                }
            }
            PreparerMode::Thread { jobs, .. } => send(jobs.as_ref(), SegmentOrder::Release { number, bytes }),
        }
    }

    /// Returns the error if a release has failed since the last call.
    pub(crate) fn check(&mut self) -> Result<(), WalError> {
        let failure = match &mut self.mode {
            PreparerMode::Inline { failure, .. } => failure.take(),
            PreparerMode::Thread { failure, .. } => take_failure(failure),
        };
        failure.map_or(Ok(()), Err)
    }
}

impl Drop for SegmentPreparer {
    /// Leaves no thread behind that still works in the directory. The next start finishes what is left undone.
    fn drop(&mut self) {
        self.pace.is_stopped.store(true, Ordering::Relaxed);
        if let PreparerMode::Thread { jobs, thread, .. } = &mut self.mode {
            drop(jobs.take());
            let Some(thread) = thread.take() else { return };
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!(thread = THREAD, "the thread panicked");
            }
        }
    }
}

fn work(
    mut pool: SegmentPool,
    jobs: &Receiver<SegmentOrder>,
    ready: &Sender<Result<Segment, WalError>>,
    failure: &Mutex<Option<WalError>>,
) {
    for job in jobs {
        if pool.pace.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        match job {
            SegmentOrder::Prepare { bytes } => {
                let Some(outcome) = pool.prepare(bytes).transpose() else { return };
                if let Err(error) = &outcome {
                    tracing::warn!(%error, segment = pool.next.0, "cannot prepare the next log segment; trying again when it is needed");
                }
                if ready.send(outcome).is_err() {
                    return;
                }
            }
            SegmentOrder::Release { number, bytes } => {
                if let Err(error) = pool.release(number, bytes) {
                    *failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
                    return;
                }
            }
        }
    }
}

/// If the thread has ended, it left its reason in the failure slot. The writer checks that before each frame.
fn send(jobs: Option<&Sender<SegmentOrder>>, job: SegmentOrder) {
    if jobs.is_none_or(|jobs| jobs.send(job).is_err()) {
        tracing::debug!(thread = THREAD, "the thread has ended; ignoring the order");
    }
}

fn take_failure(failure: &Mutex<Option<WalError>>) -> Option<WalError> {
    failure.lock().unwrap_or_else(PoisonError::into_inner).take()
}
