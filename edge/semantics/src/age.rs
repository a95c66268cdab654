//! The age of a response on arrival (§4.2.3), and its `Age` header (§5.1).
//!
//! [`crate::stored::StoredHead::current_age`] computes the age from then on.

use std::time::{Duration, SystemTime};

use http::header::{AGE, DATE, HeaderMap};

use crate::date;
use crate::exchange::ExchangeTimes;
use crate::list::{self, parse_delta_seconds};
use crate::lookup::list_lines;
use crate::time::MAX_DELTA;

/// `age_value`: the first member of the first `Age` header; zero if that is invalid (§5.1).
pub fn age_value(response: &HeaderMap) -> Duration {
    let first = list_lines(response, &AGE)
        .next()
        .and_then(|line| list::split_members(line.as_bytes()).next());
    first.and_then(|member| parse_delta_seconds(member.text)).unwrap_or(Duration::ZERO)
}

/// `date_value`: when the response was generated. Falls back to `received` if `Date` is absent,
/// repeated or invalid (RFC 9110 §6.6.1).
pub fn date_value(response: &HeaderMap, received: SystemTime) -> SystemTime {
    let line = list::single_value(response, &DATE);
    line.and_then(|line| date::parse_at(line.as_bytes(), received)).unwrap_or(received)
}

/// `corrected_initial_age`: the age of the response at the moment it was received; `date` is its
/// [`date_value`].
pub fn initial_age(response: &HeaderMap, date: SystemTime, times: &ExchangeTimes) -> Duration {
    let apparent_age = if times.is_age_reliable {
        Duration::ZERO
    } else {
        times.received.wall.duration_since(date).unwrap_or(Duration::ZERO)
    };
    let response_delay = times.received.mono.saturating_duration_since(times.sent.mono);
    let corrected_age_value = age_value(response).saturating_add(response_delay);
    apparent_age.max(corrected_age_value).min(MAX_DELTA)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, exchange_at, headers, secs, wall};

    #[test]
    fn reads_only_the_first_valid_age() {
        // §5.1. Reading a malformed Age as "very old" would refuse responses that may be reused.
        let rows = [
            ("", 0),
            ("Age: 0", 0),
            ("Age: 7200", 7200),
            ("Age: 007200", 7200),
            ("Age: 2147483649", 1 << 31),
            ("Age: 99999999999999999999", 1 << 31),
            ("Age: 7200, 0", 7200),
            ("Age: 0, 7200", 0),
            ("Age: 7200\nAge: 0", 7200),
            ("Age: 0\nAge: 7200", 0),
            ("Age: abc, 7200", 0),
            ("Age: -7200", 0),
            ("Age: 7200.0", 0),
            ("Age: 7200;foo=bar", 0),
            ("Age: ", 0),
        ];
        for (response, want) in rows {
            assert_eq!(age_value(&headers(response)), secs(want), "{response:?}");
        }
    }

    #[test]
    fn initial_age_is_the_greater_of_both_estimates() {
        // §4.2.3; response at second 10, Date relative to second 0
        let rows = [
            ("Date: @10", 10, 0),
            ("Date: @10", 7, 3),         // the delay counts without any field
            ("Date: @4", 10, 6),         // apparent age
            ("Date: @4\nAge: 5", 10, 6), // apparent age is greater
            ("Date: @4\nAge: 5", 8, 7),  // Age and delay are greater
            ("Date: @90", 10, 0),        // an origin's fast clock does not make the age negative
            ("Date: @90\nAge: 5", 10, 5),
            ("Date: rubbish\nAge: 5", 10, 5),
            ("Age: 5", 10, 5),
            ("Date: @-9999\nDate: @10", 10, 0), // a repeated Date is invalid
            ("Date: @10\nAge: 2147483648", 0, 1 << 31),
        ];
        for (response, sent, want) in rows {
            let times = ExchangeTimes { sent: at(sent), ..exchange_at(10) };
            let fields = headers(response);
            let date = date_value(&fields, times.received.wall);
            assert_eq!(initial_age(&fields, date, &times), secs(want), "{response:?}, {sent}");
        }
    }

    #[test]
    fn clocks_that_are_behind_do_not_age_direct_responses() {
        for (response, want) in [("Date: @-900", 3), ("Date: @-900\nAge: 5", 8), ("Date: @90", 3)] {
            let times = ExchangeTimes { sent: at(7), is_age_reliable: true, ..exchange_at(10) };
            let fields = headers(response);
            let date = date_value(&fields, times.received.wall);
            assert_eq!(initial_age(&fields, date, &times), secs(want), "{response:?}");
        }
    }

    #[test]
    fn missing_date_counts_as_the_time_of_arrival() {
        assert_eq!(date_value(&headers("Date: @-5"), wall(0)), wall(-5));
        assert_eq!(date_value(&headers(""), wall(0)), wall(0));
        assert_eq!(date_value(&headers("Date: yesterday"), wall(0)), wall(0));
    }
}
