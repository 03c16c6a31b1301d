//! The times of a backup's points, as people write and read them. All numbers are milliseconds since 1970.

use chrono::{DateTime, Days, Local, LocalResult, NaiveDate, NaiveTime, TimeZone};

const ADVICE: &str = "write it as 2026-03-01T14:02:00Z, '2026-03-01 14:02', 'yesterday 14:02', 14:02 or '10m ago'";

pub(super) fn parse(text: &str) -> Result<u64, String> {
    parse_at(text, &Local::now())
}

fn parse_at<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<u64, String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let time_ms = if let Ok(time) = DateTime::parse_from_rfc3339(&text) {
        time.timestamp_millis()
    } else if text == "now" {
        now.timestamp_millis()
    } else if let Some(age) = text.strip_suffix(" ago").or(Some(&text[..]).filter(|text| !text.contains([':', '-']))) {
        let age = daemon::settings::duration(age).map_err(|_| ADVICE)?;
        now.timestamp_millis().saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX))
    } else {
        local(&text, now)?
    };
    u64::try_from(time_ms).map_err(|_| "that is before 1970".to_owned())
}

/// A time of day alone is its last occurrence.
fn local<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<i64, String> {
    let (day, time) = text.split_once([' ', 'T']).unwrap_or(("", text));
    let time = NaiveTime::parse_from_str(time, "%H:%M:%S%.f")
        .or_else(|_| NaiveTime::parse_from_str(time, "%H:%M"))
        .map_err(|_| ADVICE)?;
    let (today, yesterday) = (now.date_naive(), now.date_naive() - Days::new(1));
    let day = match day {
        "" if time <= now.time() => today,
        "today" => today,
        "" | "yesterday" => yesterday,
        date => NaiveDate::parse_from_str(date, "%Y-%m-%d").map_err(|_| ADVICE)?,
    };
    match now.timezone().from_local_datetime(&day.and_time(time)) {
        LocalResult::Single(time) => Ok(time.timestamp_millis()),
        _ => Err("the clocks were changed at that time; write it with its offset, as in 2026-10-25T02:30:00+02:00"
            .to_owned()),
    }
}

pub(super) fn now_ms() -> u64 {
    Local::now().timestamp_millis().try_into().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a time in the wrong zone or on the wrong day.
    #[test]
    fn all_forms_mean_what_people_expect() {
        let now = DateTime::parse_from_rfc3339("2026-03-02T10:00:00+01:00").unwrap();
        for (text, minutes_ago) in [
            ("2026-03-02T08:50:00Z", 10),
            ("2026-03-02 09:50:00.000+01:00", 10),
            ("2026-03-02 09:50", 10),
            ("2026-03-02T09:50:00", 10),
            ("9:50", 10),
            ("10:10", 1430),
            ("yesterday  09:50", 1450),
            (" 10m ago", 10),
            ("1h 10min ago", 70),
            ("2 days ago", 2880),
            ("10m", 10),
            ("now", 0),
        ] {
            assert_eq!(
                parse_at(text, &now),
                Ok((now.timestamp_millis() - minutes_ago * 60_000).cast_unsigned()),
                "{text}"
            );
        }
        for text in ["", "10", "25:00", "2026-03-02", "02.03.2026 09:50", "999y ago", "14:02 ago"] {
            assert!(parse_at(text, &now).is_err(), "{text}");
        }
    }
}
