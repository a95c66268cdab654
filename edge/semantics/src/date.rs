//! HTTP dates in the three formats of RFC 9110 §5.6.7, parsed case-insensitively (§4.2).
//!
//! # Invariants
//! - A zone other than GMT or a number out of range is invalid.
//! - The name of the day is ignored, even if it is wrong.
//! - A two-digit year resolves to at most 50 years after the time of parsing.

use std::cell::Cell;
use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::HeaderValue;

/// The mean Gregorian year.
const YEAR: Duration = Duration::from_secs(31_556_952);

/// The last second of the year 9999, the limit of an HTTP-date.
const MAX_DATE: Duration = Duration::from_secs(253_402_300_799);

/// Days from the last of February in the year 0 to the first of January 1970.
const DAYS_TO_1970: u64 = 719_469;

/// The length of an IMF-fixdate, the preferred format.
pub const FIXDATE_LEN: usize = 29;

thread_local! {
    /// The last formatted date and its text. Consecutive responses usually have the same date.
    static LATEST: Cell<Option<(SystemTime, [u8; FIXDATE_LEN])>> = const { Cell::new(None) };
}

/// Reads a date without a clock: two-digit years become 1970 to 2069.
pub(crate) fn parse(value: &[u8]) -> Option<SystemTime> {
    parse_at(value, UNIX_EPOCH + YEAR * 50)
}

/// Reads a date at `now`, which matters only for two-digit years.
pub fn parse_at(value: &[u8], now: SystemTime) -> Option<SystemTime> {
    if let Some((time, _)) = LATEST.get().filter(|(_, text)| text == value) {
        return Some(time);
    }
    let name = value.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
    let rest = value.get(name..).filter(|_| name > 0)?;
    match rest.split_first()? {
        (b',', rest) => parse_after_comma(rest, now),
        (b' ', rest) => parse_asctime(rest),
        _ => None,
    }
}

/// Parses the part after the comma of `Sun, 06 Nov 1994 08:49:37 GMT` or
/// `Sunday, 06-Nov-94 08:49:37 GMT`.
fn parse_after_comma(mut rest: &[u8], now: SystemTime) -> Option<SystemTime> {
    let rest = &mut rest;
    let [b' ', tens, ones, separator] = take_array(rest)? else { return None };
    let day = parse_digits([tens, ones])?;
    let month = parse_month(take_array(rest)?)?;
    (take_array(rest)? == [separator]).then_some(())?;
    let leading = parse_digits(take_array(rest)?)?;
    let year = match separator {
        b' ' => Some(leading * 100 + parse_digits(take_array(rest)?)?),
        b'-' => None,
        _ => return None,
    };
    let [b' '] = take_array(rest)? else { return None };
    let second = parse_time(take_array(rest)?)?;
    rest.eq_ignore_ascii_case(b" GMT").then_some(())?;
    let date = |year| build_time(year, month, day, second);
    match year {
        Some(year) => date(year),
        None => resolve_century(leading, date, now),
    }
}

/// Parses the part after the weekday of `Sun Nov  6 08:49:37 1994`.
fn parse_asctime(mut rest: &[u8]) -> Option<SystemTime> {
    let rest = &mut rest;
    let month = parse_month(take_array(rest)?)?;
    let [b' ', tens, ones, b' '] = take_array(rest)? else { return None };
    let day = parse_digits([if tens == b' ' { b'0' } else { tens }, ones])?;
    let second = parse_time(take_array(rest)?)?;
    let [b' '] = take_array(rest)? else { return None };
    let year = parse_digits(take_array(rest)?)? * 100 + parse_digits(take_array(rest)?)?;
    rest.is_empty().then(|| build_time(year, month, day, second))?
}

/// The date in the latest century that does not put it more than 50 years ahead.
fn resolve_century(
    year: u64,
    date: impl Fn(u64) -> Option<SystemTime>,
    now: SystemTime,
) -> Option<SystemTime> {
    let this_year = 1970 + now.duration_since(UNIX_EPOCH).ok()?.as_secs() / YEAR.as_secs();
    let this_century = this_year / 100 * 100;
    let latest = now.checked_add(YEAR * 50)?;
    let centuries = [this_century + 100, this_century, this_century - 100].into_iter();
    centuries.filter_map(|century| date(century + year)).find(|date| *date <= latest)
}

fn take_array<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(*taken)
}

fn parse_digits([tens, ones]: [u8; 2]) -> Option<u64> {
    let is_number = tens.is_ascii_digit() && ones.is_ascii_digit();
    is_number.then(|| u64::from(tens - b'0') * 10 + u64::from(ones - b'0'))
}

/// Parses a month name into its zero-based index.
fn parse_month(text: [u8; 3]) -> Option<u64> {
    const MONTHS: [&[u8; 3]; 12] = [
        b"jan", b"feb", b"mar", b"apr", b"may", b"jun", b"jul", b"aug", b"sep", b"oct", b"nov",
        b"dec",
    ];
    let text = text.map(|byte| byte.to_ascii_lowercase());
    MONTHS.iter().position(|name| **name == text).map(|month| month as u64)
}

/// Parses a time such as `08:49:37` into seconds since midnight.
fn parse_time([h, hour, b1, m, minute, b2, s, second]: [u8; 8]) -> Option<u64> {
    let hour = parse_digits([h, hour])?;
    let minute = parse_digits([m, minute])?;
    let second = parse_digits([s, second])?;
    let is_time = [b1, b2] == *b"::" && hour < 24 && minute < 60 && second < 60;
    is_time.then_some((hour * 60 + minute) * 60 + second)
}

fn build_time(year: u64, month: u64, day: u64, second: u64) -> Option<SystemTime> {
    let is_leap = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let length = match month {
        1 => 28 + u64::from(is_leap),
        3 | 5 | 8 | 10 => 30,
        _ => 31,
    };
    (year >= 1970 && (1..=length).contains(&day)).then_some(())?;
    // Count years from March, so that the leap day comes last.
    let (year, month) = if month < 2 { (year - 1, month + 10) } else { (year, month - 2) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + day;
    let days = days.checked_sub(DAYS_TO_1970)?;
    Some(UNIX_EPOCH + Duration::from_secs(days * 86_400 + second))
}

/// Whether `value` equals the output of [`format()`] for `time`.
pub(crate) fn is_formatted(value: &[u8], time: SystemTime) -> bool {
    format_bytes(time) == value
}

fn format_bytes(time: SystemTime) -> [u8; FIXDATE_LEN] {
    if let Some((_, text)) = LATEST.get().filter(|(cached, _)| *cached == time) {
        return text;
    }
    let date = httpdate::HttpDate::from(clamp_time(time));
    let mut text = [0; FIXDATE_LEN];
    // Cannot fail: every IMF-fixdate has this length.
    drop(write!(text.as_mut_slice(), "{date}"));
    LATEST.set(Some((date.into(), text))); // in whole seconds, as it would be parsed
    text
}

/// Converts a date to Unix seconds, if [`format_unix_seconds`] would reproduce exactly `value` from
/// them.
pub fn to_unix_seconds(value: &[u8]) -> Option<u64> {
    let time = Some(value).filter(|value| value.len() == FIXDATE_LEN).and_then(parse)?;
    let since = time.duration_since(UNIX_EPOCH).ok()?;
    is_formatted(value, time).then_some(since.as_secs())
}

/// Formats Unix seconds as an IMF-fixdate, capped at the year 9999.
pub fn format_unix_seconds(seconds: u64) -> [u8; FIXDATE_LEN] {
    format_bytes(UNIX_EPOCH + Duration::from_secs(seconds).min(MAX_DATE))
}

/// Formats an IMF-fixdate. Times out of range become the nearest valid date.
pub(crate) fn format(time: SystemTime) -> HeaderValue {
    HeaderValue::from_bytes(&format_bytes(time))
        .unwrap_or_else(|_| HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT"))
}

fn clamp_time(time: SystemTime) -> SystemTime {
    UNIX_EPOCH + time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO).min(MAX_DATE)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::wall;

    #[test]
    fn accepts_the_three_forms_in_any_case() {
        let rows = [
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(784_111_777)), // IMF-fixdate
            ("Sunday, 06-Nov-94 08:49:37 GMT", Some(784_111_777)), // RFC 850
            ("Sun Nov  6 08:49:37 1994", Some(784_111_777)),      // asctime
            ("SUN, 06 nov 1994 08:49:37 gMT", Some(784_111_777)), // §4.2
            ("sunday, 06-NOV-94 08:49:37 gmt", Some(784_111_777)),
            ("SUN NOV  6 08:49:37 1994", Some(784_111_777)),
            ("Thu, 01 Jan 1970 00:00:00 GMT", Some(0)),
            ("Mon, 06 Nov 1994 08:49:37 GMT", Some(784_111_777)), // it was a Sunday
            ("Monday, 06-Nov-94 08:49:37 GMT", Some(784_111_777)),
            ("Mon Nov  6 08:49:37 1994", Some(784_111_777)),
            ("So, 06 Nov 1994 08:49:37 GMT", Some(784_111_777)),
            ("Sun, 06-Nov-94 08:49:37 GMT", Some(784_111_777)), // the name's length is ignored, too
            ("Sun, 06 Nov 1994 08:49:37 UTC", None),
            ("Sun, 06 Nov 1994 08:49:37 +0000", None),
            ("Sun, 06 Nov 94 08:49:37 GMT", None),
            ("Sun 06 Nov 1994 08:49:37 GMT", None),
            ("Sun, 06  Nov  1994 08:49:37 GMT", None),
            ("Sun, 06-Nov-1994 08:49:37 GMT", None),
            ("Sun, 06 Nov 1994 08.49.37 GMT", None),
            ("Sun, 06 Nov 1994 8:49:37 GMT", None),
            ("Sun, 31 Feb 1994 08:49:37 GMT", None),
            ("Thursday, 31-Feb-94 08:49:37 GMT", None),
            ("Thu Feb 31 08:49:37 1994", None),
            ("Sun, 29 Feb 1900 08:49:37 GMT", None),
            ("Mon, 29 Feb 2100 08:49:37 GMT", None),
            ("Tue, 29 Feb 2000 08:49:37 GMT", Some(951_814_177)),
            ("Sun, 00 Nov 1994 08:49:37 GMT", None),
            ("Sun, 06 Nov 1994 24:49:37 GMT", None),
            ("Sun, 06 Nov 1994 25:49:37 GMT", None),
            ("Sun, 06 Nov 1994 08:60:37 GMT", None),
            ("Sun, 06 Nov 1994 08:49:60 GMT", None),
            ("Sun, 06 Nov 1969 08:49:37 GMT", None),
            ("Sunday, 06-Nov-94 25:49:37 GMT", None),
            ("Sun Nov  6 25:49:37 1994", None),
            ("Sun Nov  6 08:49:37 1994 GMT", None),
            ("Sun Nov 6 08:49:37 1994", None),
            (", 06 Nov 1994 08:49:37 GMT", None),
            ("06 Nov 1994 08:49:37 GMT", None),
            ("Sun, 06 Nov 1994 08:49:37 GMT ", None),
            ("0", None),
            ("-1", None),
            ("", None),
        ];
        for (text, want) in rows {
            let read = parse(text.as_bytes())
                .map(|time| time.duration_since(UNIX_EPOCH).unwrap().as_secs());
            assert_eq!(read, want, "{text:?}");
        }
    }

    #[test]
    fn two_digit_years_are_at_most_fifty_years_ahead() {
        let year = |time: Option<SystemTime>| {
            time.map(|time| httpdate::fmt_http_date(time).split(' ').nth(3).unwrap().to_owned())
        };
        let rows = [
            ("Thursday, 18-Aug-50 02:01:18 GMT", Some("2050")),
            ("Sunday, 06-Nov-94 08:49:37 GMT", Some("1994")),
            ("Saturday, 13-Nov-77 00:00:00 GMT", Some("2077")), // 50 years less a day ahead
            ("Wednesday, 01-Dec-77 00:00:00 GMT", Some("1977")), // though a Wednesday in 2077
            ("Thursday, 01-Dec-77 00:00:00 GMT", Some("1977")),
            ("Tuesday, 29-Feb-00 00:00:00 GMT", Some("2000")),
        ];
        for (text, want) in rows {
            assert_eq!(year(parse_at(text.as_bytes(), wall(0))).as_deref(), want, "{text:?}");
        }
    }

    #[test]
    fn clamps_times_that_are_out_of_range() {
        let rows = [
            (UNIX_EPOCH, "Thu, 01 Jan 1970 00:00:00 GMT"),
            (UNIX_EPOCH - Duration::from_secs(1), "Thu, 01 Jan 1970 00:00:00 GMT"),
            (UNIX_EPOCH + MAX_DATE, "Fri, 31 Dec 9999 23:59:59 GMT"),
            (UNIX_EPOCH + MAX_DATE + YEAR, "Fri, 31 Dec 9999 23:59:59 GMT"),
        ];
        for (time, want) in rows {
            assert_eq!(format(time), want);
        }
    }

    proptest! {
        #[test]
        fn reads_dates_that_httpdate_writes(
            seconds in 0..MAX_DATE.as_secs(), at in 0..29_usize, other in any::<u8>(),
        ) {
            let time = UNIX_EPOCH + Duration::from_secs(seconds);
            let mut text = httpdate::fmt_http_date(time).into_bytes();
            prop_assert_eq!(parse(&text), Some(time));
            prop_assert!(is_formatted(&text, time));
            text[at] = other;
            if let Some(time) = parse(&text) {
                let written = httpdate::fmt_http_date(time).into_bytes();
                prop_assert!(written[3..].eq_ignore_ascii_case(&text[3..]));
                prop_assert_eq!(is_formatted(&text, time), written == text);
            }
        }
    }
}
