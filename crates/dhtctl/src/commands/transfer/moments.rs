//! The times of a backup's points, as people write and read them. All numbers are milliseconds since 1970.

use chrono::{DateTime, Days, FixedOffset, Local, LocalResult, NaiveDate, NaiveTime, TimeZone};

const ADVICE: &str = "write it as 2026-03-01T14:02Z, '2026-03-01 14:02 +0100', '14:02 UTC', 'yesterday 14:02', '10m ago', or in seconds since 1970";

pub(super) fn parse(text: &str) -> Result<u64, String> {
    parse_at(text, &Local::now())
}

fn parse_at<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<u64, String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let time_ms = if let Ok(time) = DateTime::parse_from_rfc3339(&text) {
        time.timestamp_millis()
    } else if let Some(time_ms) = unix_time_ms(&text) {
        time_ms
    } else if text == "now" {
        now.timestamp_millis()
    } else if let Some(age) = text.strip_suffix(" ago").or(Some(&text[..]).filter(|text| !text.contains([':', '-']))) {
        let age = daemon::settings::duration(age).map_err(|_| ADVICE)?;
        now.timestamp_millis().saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX))
    } else if let Some((text, zone)) = split_zone(&text) {
        local(text, &now.with_timezone(&zone))?
    } else {
        local(&text, now)?
    };
    u64::try_from(time_ms).map_err(|_| "that is before 1970".to_owned())
}

/// Seconds with ten digits and any fraction, as `date +%s.%N` prints them, or milliseconds with 13. Shorter numbers are more likely
/// an age without its unit, or a date without its dashes.
fn unix_time_ms(text: &str) -> Option<i64> {
    let number = text.strip_prefix('@').unwrap_or(text);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if !whole.chars().chain(fraction.chars()).all(|c| c.is_ascii_digit()) {
        return None;
    }
    match whole.len() {
        10 => format!("{whole}{fraction:0<3.3}").parse().ok(),
        13 => whole.parse().ok(),
        _ => None,
    }
}

/// The zone at the end: `Z`, `UTC`, `GMT`, `+01`, `+0100`, `+01:00`, or `UTC+1`.
fn split_zone(text: &str) -> Option<(&str, FixedOffset)> {
    let without_utc = |text: &str| -> Option<usize> {
        let upper = text.trim_end().to_ascii_uppercase();
        ["UTC", "GMT", "Z"].into_iter().find_map(|name| upper.strip_suffix(name)).map(|rest| rest.trim_end().len())
    };
    if let Some(length) = without_utc(text) {
        return Some((&text[..length], FixedOffset::east_opt(0)?));
    }
    // The dashes of a date come before the time's colon.
    let (rest, offset) = text.split_at(text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':'))?);
    let digits = offset[1..].replacen(':', "", 1);
    let number = digits.parse::<u16>().ok().filter(|_| digits.len() <= 4)?;
    let (hours, minutes) = if digits.len() <= 2 { (number, 0) } else { (number / 100, number % 100) };
    let seconds = 60 * (60 * i32::from(hours) + i32::from(minutes)) * if offset.starts_with('-') { -1 } else { 1 };
    let zone = FixedOffset::east_opt(seconds).filter(|_| minutes < 60)?;
    Some((&rest[..without_utc(rest).unwrap_or(rest.trim_end().len())], zone))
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
            ("8:50 UTC", 10),
            ("09:50 utc", 1390),
            ("2026-03-02T08:50Z", 10),
            ("2026-03-02T10:50+02:00", 10),
            ("2026-03-02 09:50:00 +0100", 10),
            ("2026-03-01 23:20-0930", 10),
            ("11:50 UTC+3", 10),
            ("1772441400", 10),
            ("@1772441400.000999", 10),
            ("1772441400000", 10),
        ] {
            assert_eq!(
                parse_at(text, &now),
                Ok((now.timestamp_millis() - minutes_ago * 60_000).cast_unsigned()),
                "{text}"
            );
        }
        for text in [
            "",
            "10",
            "25:00",
            "2026-03-02",
            "02.03.2026 09:50",
            "999y ago",
            "14:02 ago",
            "20260302",
            "9:50 CET",
            "9:50 +2500",
            "9:50 +0170",
            "9:50+",
            "ü:üZ",
        ] {
            assert!(parse_at(text, &now).is_err(), "{text}");
        }
    }
}
