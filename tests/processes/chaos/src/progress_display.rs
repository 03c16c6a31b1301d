//! Shows the progress of a run on stderr: a line for each fault, and with `--live` the current load.

use crate::load_meter::SecondSummary;
use daemon::Failure;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use std::io::Write;
use std::time::{Duration, Instant};

/// How many seconds the throughput graph covers.
const HISTORY: usize = 32;
const REDRAW: Duration = Duration::from_millis(100);
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

#[derive(Debug)]
pub(crate) struct ProgressDisplay {
    began: Instant,
    bar: Option<ProgressBar>,
    now: Mutex<DisplayState>,
}

/// The contents of the live line.
#[derive(Clone, Debug, Default)]
struct DisplayState {
    fault: Option<(String, String, Instant)>,
    throughputs: Vec<u64>,
    last: SecondSummary,
    recovery: Option<Duration>,
}

impl ProgressDisplay {
    /// Creates the display. The live line needs a terminal.
    pub(crate) fn new(live: bool, began: Instant) -> ProgressDisplay {
        let bar = live.then(|| {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr_with_hz(10));
            if let Ok(style) = ProgressStyle::with_template("\n  {spinner:.cyan} {msg}") {
                bar.set_style(style.tick_chars("⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏ "));
            }
            bar.enable_steady_tick(REDRAW);
            bar
        });
        ProgressDisplay { began, bar, now: Mutex::default() }
    }

    /// Prints a line.
    pub(crate) fn say(&self, text: &str) {
        let line = format!("{:>7.1} s  {text}", self.began.elapsed().as_secs_f64());
        match &self.bar {
            Some(bar) => bar.println(line),
            None => {
                // It does not matter whether anybody reads this.
                let _unread = writeln!(std::io::stderr(), "{line}");
            }
        }
    }

    pub(crate) fn fault_begins(&self, kind: &str, target: &str) {
        self.with(|now| now.fault = Some((kind.to_owned(), target.to_owned(), Instant::now())));
    }

    pub(crate) fn fault_is_over(&self, line: &str, recovery: Option<Duration>) {
        self.with(|now| {
            now.fault = None;
            now.recovery = recovery.or(now.recovery);
        });
        self.say(line);
    }

    /// Adds a second to the graph.
    pub(crate) fn second(&self, last: SecondSummary) {
        self.with(|now| {
            now.last = last;
            now.throughputs.push(last.done);
            let surplus = now.throughputs.len().saturating_sub(HISTORY);
            now.throughputs.drain(..surplus);
        });
    }

    /// Removes the live line.
    pub(crate) fn close(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }

    fn with(&self, change: impl FnOnce(&mut DisplayState)) {
        let mut now = self.now.lock();
        change(&mut now);
        if let Some(bar) = &self.bar {
            bar.set_message(now.text());
        }
    }
}

impl DisplayState {
    fn text(&self) -> String {
        let most = self.throughputs.iter().copied().max().unwrap_or(0).max(1);
        let bar = |done: &u64| BARS[(done * (BARS.len() as u64 - 1) / most) as usize];
        let picture: String = self.throughputs.iter().map(bar).collect();
        let fault = match &self.fault {
            Some((kind, target, since)) => format!("{kind} of {target} for {:.0} s", since.elapsed().as_secs_f64()),
            None => "no fault".to_owned(),
        };
        let recovery =
            self.recovery.map_or(String::new(), |time| format!("  ·  last recovery {} ms", time.as_millis()));
        format!(
            "{picture:>width$}  {:>5} op/s  ·  p99 {:>6.1} ms  ·  {fault}{recovery}",
            self.last.done,
            self.last.p99_us as f64 / 1_000.0,
            width = HISTORY,
        )
    }
}

/// Writes to stdout. A closed pipe is not an error.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::unavailable(format!("cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against errors when the throughput is zero or at its maximum.
    #[test]
    fn the_live_line_shows_load_and_fault() {
        let display = ProgressDisplay::new(false, Instant::now());
        for done in [0, 50, 100] {
            display.second(SecondSummary { done, p99_us: 2_500, ..SecondSummary::default() });
        }
        display.fault_begins("kill", "s1");
        let text = display.now.lock().text();
        assert!(text.contains("▁▄█") && text.contains("100 op/s") && text.contains("2.5 ms"), "{text}");
        assert!(text.contains("kill of s1"), "{text}");
    }
}
