//! Formats Unix times as RFC 3339, in UTC.

use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999, the latest time that RFC 3339 can represent.
const MAX: Duration = Duration::new(253_402_300_799, 999_999_999);

/// `2026-12-24T08:00:00Z`.
pub fn format_seconds(time: Duration) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + time.min(MAX)).to_string()
}

/// `2026-12-24T08:00:00.250Z`.
pub fn format_millis(time: Duration) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + time.min(MAX)).to_string()
}

/// `2026-12-24`.
pub fn format_date(time: Duration) -> String {
    if time > MAX {
        return "an unknown day".to_owned();
    }
    format_seconds(time).split('T').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_with_each_precision() {
        let time = Duration::from_millis(86_461_250);
        assert_eq!(format_millis(time), "1970-01-02T00:01:01.250Z");
        assert_eq!(format_seconds(time), "1970-01-02T00:01:01Z");
        assert_eq!(format_date(time), "1970-01-02");
    }

    #[test]
    fn accepts_times_after_the_year_9999() {
        assert_eq!(format_millis(Duration::MAX), "9999-12-31T23:59:59.999Z");
        assert_eq!(format_seconds(Duration::MAX), "9999-12-31T23:59:59Z");
        assert_eq!(format_date(Duration::MAX), "an unknown day");
    }
}
