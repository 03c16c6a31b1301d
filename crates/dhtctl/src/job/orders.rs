//! What the holder of a lock tells the guard of its job: lines on a pipe, which closes when the holder ends for any reason.

use client::BootInstant;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// No other client gets the lock before this time. `None`: the lock is lost.
    SafeUntil(Option<Instant>),
    /// End the job.
    Stop,
}

impl Order {
    /// Processes can't share an `Instant`. So a line has the time that is left, and the wall clock to tell how long the line has
    /// waited.
    pub(super) fn send(self, pipe: &mut impl Write) {
        let line = match self {
            Order::SafeUntil(until) => {
                let sent_ms = wall_clock_ms();
                let left = until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()));
                format!("{} {sent_ms}\n", left.as_millis())
            }
            Order::Stop => "stop\n".to_owned(),
        };
        // If the guard has ended, the holder learns that from its exit status.
        let _ended = pipe.write_all(line.as_bytes());
    }
}

/// What the guard has been told so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Orders {
    pub(super) safe_until: BootInstant,
    /// The holder wants the job to end, or has ended itself.
    pub(super) stop: bool,
}

/// Waits for the first order, and follows the others on a thread.
pub(super) fn follow(pipe: &Path) -> io::Result<watch::Receiver<Orders>> {
    let mut lines = BufReader::new(std::fs::File::open(pipe)?).lines().map_while(Result::ok);
    let safe_until = lines.next().and_then(|line| read_time(&line)).ok_or(io::ErrorKind::UnexpectedEof)?;
    let (told, orders) = watch::channel(Orders { safe_until, stop: false });
    std::thread::Builder::new().spawn(move || {
        for line in lines {
            told.send_modify(|orders| match read_time(&line) {
                Some(until) => orders.safe_until = until,
                None => orders.stop = true,
            });
        }
        told.send_modify(|orders| orders.stop = true);
    })?;
    Ok(orders)
}

fn read_time(line: &str) -> Option<BootInstant> {
    let (left_ms, sent_ms) = line.split_once(' ')?;
    let now = BootInstant::now();
    let waited_ms = wall_clock_ms().saturating_sub(sent_ms.parse().ok()?);
    Some(now + Duration::from_millis(left_ms.parse::<u64>().ok()?.saturating_sub(waited_ms)))
}

fn wall_clock_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}
