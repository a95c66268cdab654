//! Times in logs, as seconds since 1970.

use std::ops::Range;

use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::parsing::Parsed;
use time::{Date, Time, UtcOffset};

type Format = &'static [BorrowedFormatItem<'static>];

/// `01/02/2024` is missing, because it is ambiguous.
const DATE_FORMATS: [Format; 7] = [
    format_description!("[day padding:none]/[month repr:short case_sensitive:false]/[year]"),
    format_description!("[year]-[month padding:none]-[day padding:none]"),
    format_description!("[year]/[month padding:none]/[day padding:none]"),
    format_description!("[year].[month padding:none].[day padding:none]"),
    format_description!("[day padding:none].[month padding:none].[year]"),
    format_description!("[day padding:none] [month repr:short case_sensitive:false] [year]"),
    format_description!("[day padding:none]-[month repr:short case_sensitive:false]-[year]"),
];
const CLOCK_FORMAT: Format = format_description!(
    version = 2,
    "[hour padding:none]:[minute][optional [:[second][optional [.[subsecond]]]]]"
);
const ZONE_FORMAT: Format = format_description!(
    version = 2,
    "[offset_hour sign:mandatory][optional [:]][optional [[offset_minute]]]"
);

/// The value at the start of `text` in this format, and the rest.
fn parse_start<T: TryFrom<Parsed>>(text: &str, format: Format) -> Option<(T, &str)> {
    let mut parsed = Parsed::new();
    let rest = parsed.parse_items(text.as_bytes(), format).ok()?;
    Some((parsed.try_into().ok()?, text.get(text.len() - rest.len()..)?))
}

/// The largest timestamp that is read as seconds (the year 5138). Larger numbers are milliseconds,
/// microseconds or nanoseconds.
const MAX_SECONDS: f64 = 1e11;

/// The day numbers that spreadsheets give to the years 1990 to 2099.
const SERIAL_RANGE: Range<f64> = 32_874.0..73_051.0;

pub(crate) const SERIAL_DAYS: &str = "the times look like a spreadsheet's day numbers, such as \
    45292.5: format them as 2024-01-01 12:00:00, or write seconds from 0 in a column named t";

/// Parses a time in a log: a Unix timestamp, or a format of [`parse_datetime`].
pub(crate) fn parse_timestamp(text: &str) -> Option<f64> {
    let Ok(mut number) = text.parse::<f64>() else { return parse_datetime(text) };
    if !number.is_finite() || is_rounded_timestamp(text) {
        return None;
    }
    while number > MAX_SECONDS {
        number /= 1_000.0;
    }
    Some(number)
}

/// Whether `text` is a Unix timestamp that has lost its seconds, such as `1.70000E+09`.
pub(crate) fn is_rounded_timestamp(text: &str) -> bool {
    text.split_once(['e', 'E']).is_some_and(|(mantissa, _)| {
        let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
        digits < 10 && text.parse::<f64>().is_ok_and(|number| number >= 1e8)
    })
}

/// Whether the numbers among `values` are a spreadsheet's day numbers. If their column `has_seconds`
/// by its name, they must also be fractions of a day that stand for whole seconds.
pub(crate) fn are_serial_days(values: impl Iterator<Item = String>, has_seconds: bool) -> bool {
    let mut decimals = 0;
    let mut numbers = Vec::new();
    for value in values {
        let Ok(number) = value.parse::<f64>() else { continue };
        decimals = decimals.max(value.split_once('.').map_or(0, |(_, digits)| digits.len()));
        numbers.push(number);
    }
    let tolerance = (0..decimals).fold(86_400.0 / 2.0, |error, _| error / 10.0) + 1e-3;
    let is_whole = |days: &f64| (days * 86_400.0 - (days * 86_400.0).round()).abs() <= tolerance;
    !numbers.is_empty()
        && numbers.iter().all(|number| SERIAL_RANGE.contains(number))
        && (!has_seconds || decimals > 3 && numbers.iter().all(is_whole))
}

/// Parses a time such as `10/Oct/2000:13:55:36 -0700`, `2000-10-10T13:55:36.5-07:00` or
/// `10.10.2000 13:55`. Without a zone it is UTC.
pub(crate) fn parse_datetime(text: &str) -> Option<f64> {
    let (date, rest) = DATE_FORMATS.iter().find_map(|format| parse_start::<Date>(text, format))?;
    let clock = rest.trim_start_matches([':', 'T', ',', ' ']);
    let (time, zone) = parse_start::<Time>(clock, CLOCK_FORMAT)?;
    let moment = date.with_time(time).assume_offset(parse_utc_offset(zone.trim())?);
    Some(moment.unix_timestamp() as f64 + f64::from(moment.nanosecond()) / 1e9)
}

/// Parses `-0700`, `+05:30`, `+01` or `Z`.
fn parse_utc_offset(zone: &str) -> Option<UtcOffset> {
    if ["", "Z", "z", "UTC", "GMT"].contains(&zone) {
        return Some(UtcOffset::UTC);
    }
    let (offset, rest) = parse_start(zone, ZONE_FORMAT)?;
    rest.is_empty().then_some(offset)
}

#[cfg(test)]
mod tests {
    use super::{parse_datetime, parse_timestamp};

    #[test]
    fn reads_times_of_logs() {
        let rows = [
            ("01/Jan/1970:00:00:00 +0000", 0.0),
            ("10/Oct/2000:13:55:36 -0700", 971_211_336.0),
            ("2000-10-10T13:55:36-07:00", 971_211_336.0),
            ("2000-10-10 20:55:36", 971_211_336.0),
            ("2000/10/10 20:55:36.5", 971_211_336.5),
            ("10.10.2000 20:55", 971_211_300.0),
            ("10.10.2000, 20:55:36", 971_211_336.0),
            ("2000-10-10 21:55:36+01", 971_211_336.0),
            ("10-Oct-2000 20:55:36 UTC", 971_211_336.0),
            ("10 Oct 2000 20:55:36", 971_211_336.0),
            ("2000-10-10T20:55:36.000000Z", 971_211_336.0),
            ("29/Feb/2024:23:59:59 +0530", 1_709_231_399.0),
            ("01/Mar/1900:00:00:00 +0000", -2_203_891_200.0),
            ("971211336.5", 971_211_336.5),
            ("971211336500", 971_211_336.5),
            ("971211336500000000", 971_211_336.5),
        ];
        for (text, want) in rows {
            assert_eq!(parse_timestamp(text), Some(want), "{text}");
        }
        let rows = [
            "10/Foo/2000:13:55:36 -0700",
            "01/02/2024 10:00:00",
            "2024-02-31 10:00:00",
            "2024-13-01T10:00:00Z",
            "2024-01-01T10:00:00 CET",
            "2024-01-01",
            "10.0.0.1",
            "2024-01-01 10:00:00 PM",
            "now",
            "",
        ];
        for text in rows {
            assert_eq!(parse_datetime(text), None, "{text}");
        }
    }
}
