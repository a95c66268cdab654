//! The `Retry-After` header of a response (RFC 9110 §10.2.3).

use std::time::{Duration, UNIX_EPOCH};

use http::header::{HeaderMap, RETRY_AFTER};

/// How long the server wants the client to wait. `wall` is the time since 1970.
pub fn parse_retry_after(headers: &HeaderMap, wall: Duration) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(Duration::from_secs(text.parse().unwrap_or(u64::MAX)));
    }
    let at = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(at.saturating_sub(wall))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_seconds_and_dates() {
        let rows = [
            ("120", Some(120)),
            ("99999999999999999999999", Some(u64::MAX)),
            ("Thu, 01 Jan 1970 00:02:00 GMT", Some(20)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", Some(0)),
            ("-1", None),
            ("", None),
        ];
        for (text, want) in rows {
            let headers = [(RETRY_AFTER, text.parse().unwrap())].into_iter().collect();
            let found = parse_retry_after(&headers, Duration::from_secs(100));
            assert_eq!(found, want.map(Duration::from_secs), "{text}");
        }
    }
}
