//! Keeps a stalled reader of the log from stopping the server. Lines wait in a queue, and a thread of their own writes them. If the
//! queue is full, new lines are dropped and counted.

use parking_lot::{Condvar, Mutex};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Room for about two thousand lines.
const WAITING_BYTES_MAX: usize = 256 << 10;
/// Below the size up to which a pipe keeps a write together, in case that several processes share it.
const WRITE_BYTES: usize = 4096;

/// Clones share the queue. Each call of [`Write::write`] must bring whole lines.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogQueue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<u8>,
    /// When the write began that is under way.
    writing_since: Option<Instant>,
    dropped: u64,
    last_drop: Option<Instant>,
}

impl State {
    fn drop_lines(&mut self, lines: &[u8]) {
        let count = lines.iter().filter(|byte| **byte == b'\n').count() as u64;
        (self.dropped, self.last_drop) = (self.dropped + count, Some(Instant::now()));
        metrics::counter!("log_lines_dropped_total").increment(count);
    }
}

impl LogQueue {
    /// # Errors
    /// If the thread can't be started.
    pub(crate) fn before(output: impl Write + Send + 'static) -> io::Result<LogQueue> {
        let queue = LogQueue::default();
        let of_thread = queue.clone();
        std::thread::Builder::new().name("log".to_owned()).spawn(move || of_thread.pass_on(output))?;
        Ok(queue)
    }

    fn pass_on(&self, mut output: impl Write) {
        loop {
            let mut state = self.0.state.lock();
            self.0.changed.wait_while(&mut state, |state| state.waiting.is_empty());
            let is_end = |byte: &u8| *byte == b'\n';
            let fitting = state.waiting.iter().take(WRITE_BYTES).rposition(is_end);
            let end = fitting.or_else(|| state.waiting.iter().position(is_end)).unwrap_or(state.waiting.len() - 1);
            let lines: Vec<u8> = state.waiting.drain(..=end).collect();
            state.writing_since = Some(Instant::now());
            drop(state);
            let written = output.write_all(&lines);
            let mut state = self.0.state.lock();
            state.writing_since = None;
            if written.is_err() {
                state.drop_lines(&lines);
            }
            self.0.changed.notify_all();
        }
    }

    /// Writes a last line even if the queue is full, and waits at most `patience` until everything is written.
    pub(crate) fn finish(&self, last_line: &str, patience: Duration) {
        let mut state = self.0.state.lock();
        state.waiting.extend_from_slice(last_line.as_bytes());
        self.0.changed.notify_all();
        let is_busy = |state: &mut State| !state.waiting.is_empty() || state.writing_since.is_some();
        self.0.changed.wait_while_for(&mut state, is_busy, patience);
    }

    /// For how long the present write has been waiting for the reader.
    pub(crate) fn blocked_for(&self) -> Duration {
        self.0.state.lock().writing_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// How many lines were dropped, and when the last one was.
    pub(crate) fn dropped(&self) -> Option<(u64, Instant)> {
        let state = self.0.state.lock();
        Some((state.dropped, state.last_drop?))
    }
}

impl Write for LogQueue {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let mut state = self.0.state.lock();
        if state.waiting.len() < WAITING_BYTES_MAX {
            state.waiting.extend_from_slice(lines);
            self.0.changed.notify_all();
        } else {
            state.drop_lines(lines);
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    /// Guards against a server that waits for the reader of its log, and against lines that vanish uncounted or in part.
    #[test]
    fn every_line_is_written_whole_or_counted() {
        const LINES: u64 = 20_000;
        let (reader, writer) = io::pipe().unwrap();
        let mut queue = LogQueue::before(writer).unwrap();
        for number in 0..LINES {
            queue.write_all(format!("{number:0>99}\n").as_bytes()).unwrap();
        }
        let (dropped, _) = queue.dropped().unwrap();
        queue.finish("end\n", Duration::from_millis(50));
        let lines = BufReader::new(reader).lines().map(Result::unwrap).take_while(|line| line != "end");
        assert_eq!(lines.filter(|line| line.len() == 99).count() as u64 + dropped, LINES);

        // The reader is gone now.
        queue.finish("lost\n", Duration::from_secs(60));
        assert_eq!(queue.dropped().unwrap().0, dropped + 1);
    }
}
