//! Logs on stderr, as text or JSON. Logging never waits for the reader: see [`LogQueue`].

use crate::Error;
use crate::observation::log_queue::LogQueue;
use crate::plain_text::{escape_json, escape_line};
use parking_lot::Mutex;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tracing::field::Field;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::debug_fn;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::prelude::*;
use types::health::{Severity, Trouble};

/// How long the end of the process waits for the reader of the log.
const LAST_LINES_MAX: Duration = Duration::from_secs(2);
/// A reader that takes no line for this long is worth a notice.
const BLOCKED_MAX: Duration = Duration::from_secs(3);
/// For how long `dhtctl status` mentions dropped lines and errors.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);
/// The servers of a cluster usually start within this time of each other.
const START_TIME: Duration = Duration::from_secs(60);

static QUEUE: OnceLock<LogQueue> = OnceLock::new();
static BEGAN_AT: OnceLock<Instant> = OnceLock::new();
/// The message of the last error, without its fields: they may contain keys.
static LAST_ERROR: Mutex<Option<(String, Instant)>> = Mutex::new(None);

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum LogFormat {
    /// One readable line per event.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Whether this process has only just begun. Then a server that it has not reached yet is no reason for a warning.
pub fn is_starting() -> bool {
    BEGAN_AT.get().is_some_and(|at| at.elapsed() < START_TIME)
}

/// Starts logging. Without a `filter` (from `--log`), `RUST_LOG` applies; the default is `info`.
///
/// Only the first call in a process has an effect, which matters for tests.
///
/// # Errors
/// [`Error::LogFilter`] if the filter is invalid; [`Error::Thread`].
pub fn init(filter: Option<&str>, format: LogFormat) -> Result<(), Error> {
    let variable = std::env::var("RUST_LOG").unwrap_or_default();
    // RUST_LOG may be meant for another program.
    let (filter, ignored) = match (filter, parse_filter(filter.unwrap_or(&variable))) {
        (None, Err(error)) => (Targets::new().with_default(LevelFilter::INFO), Some(error)),
        (_, parsed) => (parsed?, None),
    };
    if QUEUE.get().is_some() {
        return Ok(());
    }
    let queue = LogQueue::before(io::stderr()).map_err(|source| Error::Thread { job: "writes the log", source })?;
    let queue = QUEUE.get_or_init(|| queue);
    BEGAN_AT.get_or_init(Instant::now);
    let layer = tracing_subscriber::fmt::layer();
    let layer = match format {
        LogFormat::Text => {
            let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
            layer.with_writer(|| queue.clone()).with_ansi(is_terminal).fmt_fields(fields()).boxed()
        }
        LogFormat::Json => layer.json().with_writer(|| PlainJson(queue.clone())).boxed(),
    };
    // The libraries log errors that mean nothing to operators, such as every unreachable member.
    let own_crates = ["daemon", "engine", "etcd_front", "redis_front", "storaged", "viewleader", "wal"];
    let errors = LastError.with_filter(Targets::new().with_targets(own_crates.map(|name| (name, LevelFilter::ERROR))));
    let outcome = tracing_subscriber::registry().with(layer.with_filter(filter)).with(errors).try_init();
    if outcome.is_err() {
        tracing::debug!("logging has already been started");
    }
    if let Some(error) = ignored {
        tracing::warn!(%error, "RUST_LOG is ignored");
    }
    Ok(())
}

/// Prints the last words of the process, after the lines that still wait. If that fails, there is no other place to report it.
pub(crate) fn finish(last_line: &str) {
    match QUEUE.get() {
        Some(queue) => queue.finish(last_line, LAST_LINES_MAX),
        None => drop(io::stderr().write_all(last_line.as_bytes())),
    }
}

/// What operators would miss if they only read `dhtctl status`, or only the log.
pub fn troubles() -> Vec<Trouble> {
    let is_recent = |at: &Instant| at.elapsed() < REMEMBERED_FOR;
    let unread = QUEUE.get().and_then(|queue| match queue.dropped().filter(|(_, last)| is_recent(last)) {
        Some((count, _)) => Some(format!("it has dropped {count} log lines that nobody read; check the log collector")),
        None if queue.blocked_for() < BLOCKED_MAX => None,
        None => Some("nobody reads its log, so lines will be dropped; check the log collector".to_owned()),
    });
    let error = LAST_ERROR.lock().clone().filter(|(_, at)| is_recent(at));
    let error = error.map(|(message, _)| format!("it has logged an error within the last 10 min: {message}"));
    unread.into_iter().chain(error).map(|what| Severity::Notice.because(what)).collect()
}

struct LastError;

impl<S: tracing::Subscriber> Layer<S> for LastError {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
            if field.name() == "message" {
                *LAST_ERROR.lock() = Some((format!("{value:?}"), Instant::now()));
            }
        });
    }
}

/// Crates whose name alone is a filter. Any other word is more likely a misspelt level, and would switch all logging off.
const CRATES: [&str; 16] = [
    "client",
    "daemon",
    "dhtctl",
    "dispatcher",
    "engine",
    "etcd_front",
    "h2",
    "hyper",
    "openraft",
    "redis_front",
    "sled",
    "storaged",
    "tonic",
    "viewleader",
    "wal",
    "wire",
];

/// `EnvFilter` would also filter by fields, but it pulls in a regular expression engine.
fn parse_filter(text: &str) -> Result<Targets, Error> {
    let level = |word: &str| {
        let word = word.trim();
        let level = if word.eq_ignore_ascii_case("warning") { "warn" } else { word };
        level.parse::<LevelFilter>().map_err(|_| Error::LogFilter {
            filter: format!("{text:.200}"),
            reason: format!("`{word:.50}` is not one of the levels off, error, warn, info, debug and trace"),
        })
    };
    let mut parts = text.split(',').map(str::trim).filter(|part| !part.is_empty()).peekable();
    if parts.peek().is_none() {
        return Ok(Targets::new().with_default(LevelFilter::INFO));
    }
    parts.try_fold(Targets::new(), |filter, part| match part.split_once('=') {
        Some((target, word)) => Ok(filter.with_target(target.trim(), level(word)?)),
        None if part.contains("::") || CRATES.contains(&part) => Ok(filter.with_target(part, LevelFilter::TRACE)),
        None => Ok(filter.with_default(level(part)?)),
    })
}

/// Escapes what could control the terminal of the log's reader. Each event arrives in one call.
struct PlainJson<W>(W);

impl<W: Write> Write for PlainJson<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        self.0.write_all(escape_json(&text).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// The longest text of a field. Longer ones are cut, so that clients can't fill the disk with a few events.
const FIELD_BYTES_MAX: usize = 8 << 10;

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(FIELD_BYTES_MAX)]
}

/// Writes an event's message and fields. They can come from the network, so an event stays on its line and can't control the
/// terminal.
fn fields() -> impl for<'writer> FormatFields<'writer> + Send + Sync + 'static {
    let field = debug_fn(|writer, field, value| {
        let text = format!("{value:?}");
        let text = shortened(&text);
        match field.name() {
            "message" => write!(writer, "{}", escape_line(text)),
            name => write!(writer, "{name}={}", escape_line(text)),
        }
    });
    field.delimited(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Guards against a filter that silently switches all logging off.
    #[test]
    fn a_filter_is_understood_or_refused() {
        for text in ["warning", "WARN", "", "off, storaged = Warning", "storaged"] {
            assert!(parse_filter(text).unwrap().would_enable("storaged", &tracing::Level::WARN), "{text}");
        }
        assert!(!parse_filter("warning").unwrap().would_enable("storaged", &tracing::Level::INFO));
        for text in ["verbose", "inof", "info,h2=loud"] {
            assert!(parse_filter(text).is_err(), "{text}");
        }
    }

    /// Guards against peers and clients that fake lines of the log, or control the terminal of its reader.
    #[test]
    fn an_event_stays_on_its_line() {
        let lines = Lines::default();
        let written = lines.clone();
        let layer = tracing_subscriber::fmt::layer().with_ansi(false).fmt_fields(fields());
        let subscriber = tracing_subscriber::registry().with(layer.with_writer(move || written.clone()));
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(why = %"x\nERROR fake \x1b[2J", count = 3, "a {} broke", "str\u{9b}eam");
        });
        let text = String::from_utf8(lines.0.lock().clone()).unwrap();
        assert!(text.ends_with("a str\\u{9b}eam broke why=x\\nERROR fake \\u{1b}[2J count=3\n"), "{text}");
        assert_eq!(text.lines().count(), 1, "{text}");

        lines.0.lock().clear();
        let written = lines.clone();
        let layer = tracing_subscriber::fmt::layer().json().with_writer(move || PlainJson(written.clone()));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            tracing::info!(why = "\u{9b}2J\u{202e}");
        });
        let text = String::from_utf8(lines.0.lock().clone()).unwrap();
        assert!(text.ends_with("}\n") && text.contains(r#""why":"\u009b2J\u202e""#), "{text}");
    }
}
