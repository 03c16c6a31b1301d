//! Times.

use chrono::{DateTime, Local, SecondsFormat};

/// In local time. `--at` takes it, and chooses the same point.
pub fn time_text(time_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(time_ms.try_into().unwrap_or(i64::MAX)).unwrap_or_default();
    time.with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Millis, true)
}
