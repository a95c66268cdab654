//! Timestamps as stored and displayed: milliseconds since 1970, and RFC 3339.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_config::timestamp;

/// Now, in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

/// Formats `ms` since 1970 as RFC 3339, in UTC.
pub(crate) fn rfc3339(ms: u64) -> String {
    timestamp::format_millis(Duration::from_millis(ms))
}
