//! Progress of long commands, for people only: nothing is shown unless stderr is a terminal.

use crate::terminal::waiting;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::time::Duration;

const REDRAW_EVERY: Duration = Duration::from_millis(200);

/// How far a command is. The line disappears when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    bar: ProgressBar,
}

impl Progress {
    pub(crate) fn hidden() -> Progress {
        Progress { bar: ProgressBar::hidden() }
    }

    /// Counts keys whose number is not known in advance.
    pub(crate) fn of_keys() -> Progress {
        Progress::new(ProgressBar::no_length(), "{spinner} {human_pos} keys, {per_sec}, {elapsed} {msg}")
    }

    /// Counts keys that go to stdout, if that is a file. Otherwise they may reach the terminal, and mix with the count.
    pub(crate) fn of_printed_keys() -> Progress {
        let is_file = std::fs::metadata("/dev/stdout").is_ok_and(|stdout| stdout.is_file());
        if is_file { Progress::of_keys() } else { Progress::hidden() }
    }

    /// Counts servers that have answered.
    pub(crate) fn of_servers() -> Progress {
        Progress::new(ProgressBar::no_length(), "{spinner} {pos} servers have answered")
    }

    /// Shows how much of `bytes` is done.
    pub(crate) fn of_bytes(bytes: u64) -> Progress {
        let template = "{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left {msg}";
        Progress::new(ProgressBar::new(bytes), template)
    }

    fn new(bar: ProgressBar, template: &str) -> Progress {
        if !waiting::take_terminal() {
            return Progress::hidden();
        }
        bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
        // Also while nothing arrives, so that the time goes on.
        bar.enable_steady_tick(REDRAW_EVERY);
        Progress { bar: bar.with_finish(ProgressFinish::AndClear) }
    }

    /// Adds to the total of [`Progress::of_bytes`].
    pub(crate) fn expect_more(&self, bytes: u64) {
        self.bar.inc_length(bytes);
    }

    pub(crate) fn add(&self, done: u64) {
        self.bar.inc(done);
    }

    /// Counts the bytes that are read from `source`.
    pub(crate) fn reading<R: std::io::Read>(self, source: R) -> impl std::io::Read {
        self.bar.wrap_read(source)
    }

    /// Says what is being done.
    pub(crate) fn say(&self, what: &'static str) {
        self.bar.set_message(what);
    }
}
