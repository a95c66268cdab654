//! The delay before a retry: exponential backoff with full jitter, or the time that the origin
//! requests.
//!
//! Whether to retry at all is not decided here.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, header};
use meridian_edge_semantics::date::parse_at;

/// The range of delays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackoffSettings {
    /// Max delay before the first retry.
    pub(crate) base: Duration,
    /// Upper limit for any delay, including one that an origin requests.
    pub(crate) max: Duration,
}

/// The delay before the retry number `retry` (from 0); `random` is in `0.0..1.0`. `None`: the
/// origin requests a delay that is too long.
pub(crate) fn compute_delay(
    settings: &BackoffSettings,
    retry: u32,
    requested: Option<Duration>,
    random: f64,
) -> Option<Duration> {
    // Capping the exponent keeps the shift from overflowing.
    let ceiling = settings.base.saturating_mul(1 << retry.min(20)).min(settings.max);
    let jittered = ceiling.mul_f64(random.clamp(0.0, 1.0));
    match requested {
        Some(requested) if requested > settings.max => None,
        Some(requested) => Some(requested + jittered.min(settings.base)), // jitter spreads the clients
        None => Some(jittered),
    }
}

/// The delay in `Retry-After` (RFC 9110 §10.2.3).
pub(crate) fn parse_retry_after(headers: &HeaderMap, wall: SystemTime) -> Option<Duration> {
    let value = headers.get(header::RETRY_AFTER)?.to_str().ok()?.trim();
    if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        // Saturates on overflow.
        return Some(Duration::from_secs(value.parse().unwrap_or(u64::MAX)));
    }
    let date = parse_at(value.as_bytes(), wall)?;
    Some(date.duration_since(wall).unwrap_or(Duration::ZERO))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn limits_double_up_to_the_cap_with_full_jitter() {
        let settings = BackoffSettings { base: 100 * MILLI, max: 1_000 * MILLI };
        let rows = [
            (0, 0.0, 0),
            (0, 0.5, 50),
            (1, 0.5, 100),
            (2, 0.5, 200),
            (3, 0.5, 400),
            (4, 0.5, 500), // the cap
            (60, 0.5, 500),
            (u32::MAX, 0.0, 0),
        ];
        for (retry, chance, want) in rows {
            let got = compute_delay(&settings, retry, None, chance);
            assert_eq!(got, Some(want * MILLI), "{retry}, {chance}");
        }
    }

    #[test]
    fn follows_the_origin_or_does_not_retry() {
        let settings = BackoffSettings { base: 100 * MILLI, max: 2_000 * MILLI };
        let rows = [(0, Some(50)), (1_000, Some(1_050)), (2_000, Some(2_050)), (2_001, None)];
        for (asked, want) in rows {
            let got = compute_delay(&settings, 0, Some(asked * MILLI), 0.5);
            assert_eq!(got, want.map(|want| want * MILLI), "{asked}");
        }
    }

    #[test]
    fn reads_retry_after_as_seconds_or_date() {
        let wall = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
        let rows = [
            (None, None),
            (Some("120"), Some(120)),
            (Some("0"), Some(0)),
            (Some("Sun, 06 Nov 1994 08:49:47 GMT"), Some(10)),
            (Some("Sun, 06 Nov 1994 08:49:27 GMT"), Some(0)), // past
            (Some("Mon, 06 Nov 1994 08:49:47 GMT"), Some(10)), // wrong weekday
            (Some("Sunday, 06-Nov-94 08:49:47 GMT"), Some(10)),
            (Some("Sun, 31 Feb 1994 08:49:47 GMT"), None),
            (Some("99999999999999999999"), Some(u64::MAX)),
            (Some("-1"), None),
            (Some("+1"), None),
            (Some(""), None),
            (Some("soon"), None),
        ];
        for (field, want) in rows {
            let mut fields = HeaderMap::new();
            if let Some(field) = field {
                fields.insert(header::RETRY_AFTER, field.parse().unwrap());
            }
            assert_eq!(
                parse_retry_after(&fields, wall),
                want.map(Duration::from_secs),
                "{field:?}"
            );
        }
    }
}
