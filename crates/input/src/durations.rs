//! Lengths of time.

use std::time::Duration;

/// Parses durations such as `10s` or `500ms`.
///
/// # Errors
/// One line for the user.
pub fn duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| format!("{error}; write it as 500ms, 10s or 5m"))?;
    // humantime reads it as months.
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("M could mean minutes or months; write it as 30m or 30months".to_owned());
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a session that lives for 30 months instead of minutes.
    #[test]
    fn a_capital_m_is_refused() {
        for text in ["30M", "1h30M", "30 M 5s"] {
            assert!(duration(text).unwrap_err().contains("30m or 30months"), "{text}");
        }
        assert_eq!(duration("30m"), Ok(Duration::from_secs(1800)));
        assert!(duration("1month").unwrap() > Duration::from_secs(30 * 86_400));
    }
}
