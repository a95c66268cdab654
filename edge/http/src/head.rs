//! The headers that a server adds to the head of a response.

use std::cell::RefCell;
use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, HeaderValue, header};
use http_body::Body;
use meridian_control_node::sys;

thread_local! {
    /// The last date that was formatted, and its Unix time.
    static DATE: RefCell<(u64, String)> = const { RefCell::new((u64::MAX, String::new())) };
}

/// Passes the HTTP date of the Unix time `now`, which is formatted only once a second.
pub(crate) fn with_date<T>(now: Duration, read: impl FnOnce(&str) -> T) -> T {
    DATE.with_borrow_mut(|(seconds, text)| {
        if *seconds != now.as_secs() {
            (*seconds, *text) = (now.as_secs(), httpdate::fmt_http_date(UNIX_EPOCH + now));
        }
        read(text)
    })
}

/// Adds `Date`, and the length of `body` if it is known, as hyper does over HTTP/1.
pub fn complete_headers(headers: &mut HeaderMap, body: &impl Body) {
    headers.entry(header::DATE).or_insert_with(|| {
        with_date(sys::wall(), HeaderValue::from_str).expect("a date is visible text")
    });
    if !body.is_end_stream()
        && let Some(length) = body.size_hint().exact()
    {
        headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_changes_with_its_second() {
        for (millis, want) in [(0, "00 GMT"), (999, "00 GMT"), (1_000, "01 GMT"), (0, "00 GMT")] {
            let date = with_date(Duration::from_millis(millis), str::to_owned);
            assert_eq!(date, format!("Thu, 01 Jan 1970 00:00:{want}"));
        }
    }
}
