//! The headers that a server adds to the head of a response.

use std::cell::RefCell;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, header};
use http_body::Body;
use meridian_control_node::sys;
use meridian_edge_semantics::date::{FIXDATE_LEN, format_unix_seconds};

/// Number of cached dates; a new one replaces the old one in its slot.
const SLOTS: usize = 256;

thread_local! {
    /// Formatted dates, by Unix time.
    static DATES: RefCell<[(u64, [u8; FIXDATE_LEN]); SLOTS]> =
        const { RefCell::new([(0, *b"Thu, 01 Jan 1970 00:00:00 GMT"); SLOTS]) };
}

/// Writes the HTTP date for a Unix time.
#[inline]
pub fn write_date(out: &mut Vec<u8>, seconds: u64) {
    DATES.with_borrow_mut(|dates| {
        let slot = usize::try_from(seconds).unwrap_or_default() % SLOTS;
        let (cached, text) = dates.get_mut(slot).expect("there are as many places as that");
        if *cached != seconds {
            (*cached, *text) = (seconds, format_unix_seconds(seconds));
        }
        out.extend_from_slice(text);
    });
}

/// Adds `Date`, and the length of `body` if it is known, as hyper does over HTTP/1.
pub fn complete_headers(headers: &mut HeaderMap, body: &impl Body) {
    headers.entry(header::DATE).or_insert_with(|| {
        let mut text = Vec::with_capacity(FIXDATE_LEN);
        write_date(&mut text, sys::wall().as_secs());
        HeaderValue::from_maybe_shared(Bytes::from(text)).expect("a date is visible text")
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
    fn cached_dates_equal_formatted_ones() {
        for seconds in [0, 1, 5, 5, 5 + SLOTS as u64, 5, u64::MAX, i64::MAX as u64] {
            let mut date = Vec::new();
            write_date(&mut date, seconds);
            assert_eq!(date, format_unix_seconds(seconds));
        }
    }
}
