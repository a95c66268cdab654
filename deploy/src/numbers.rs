//! Formats counts, shares, durations and sizes for the output of commands.

use std::time::SystemTime;

use bytesize::ByteSize;

/// Formats a count with its noun: `1 edge`, `2 edges`.
pub(crate) fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The time of a report: `2026-01-31 12:00 UTC`.
pub(crate) fn format_now() -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace('T', " ");
    format!("{} UTC", now.rsplit_once(':').map_or("", |(minute, _)| minute))
}

pub(crate) fn format_percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

pub(crate) fn format_millis(millis: f64) -> String {
    format!("{millis:.1} ms")
}

pub(crate) fn format_micros(micros: u64) -> String {
    let millis = micros as f64 / 1_000.0;
    if millis < 1_000.0 { format_millis(millis) } else { format!("{:.1} s", millis / 1_000.0) }
}

/// Rounds the durations that `Debug` has written into `text`, such as `136.124516ms`, to three
/// digits. A duration is a whole word, or the whole value of a `name=value` field.
pub(crate) fn round_durations(text: &str) -> String {
    let words = text.split(' ').map(|word| round_duration(word).unwrap_or_else(|| word.to_owned()));
    words.collect::<Vec<_>>().join(" ")
}

fn round_duration(word: &str) -> Option<String> {
    let (name, value) = word.split_at_checked(word.find('=').map_or(0, |index| index + 1))?;
    let (number, rest) = value.split_at_checked(value.find(|c| !matches!(c, '0'..='9' | '.'))?)?;
    let (whole, fraction) = number.split_once('.')?;
    let decimals = 3_usize.saturating_sub(whole.len());
    let unit = rest.trim_end_matches([',', ';', ':', ')', '}', '"']);
    if !["s", "ms", "µs"].contains(&unit) || fraction.len() <= decimals {
        return None;
    }
    Some(format!("{name}{:.decimals$}{rest}", number.parse::<f64>().ok()?))
}

/// A rounded number of bytes.
pub(crate) fn format_size(bytes: u64) -> String {
    ByteSize::b(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::{format_size, round_durations};

    #[test]
    fn rounds_only_durations() {
        let text = "after 1.999999s: unheard=136.124516ms wait=12.3456µs";
        assert_eq!(round_durations(text), "after 2.00s: unheard=136ms wait=12.3µs");
        let others = "2s  1.5s 10.0.0.1:80 1.2.3456s ratio=0.123456 url=/a?t=1.23456s 1.23456sec";
        assert_eq!(round_durations(others), others);
    }

    #[test]
    fn rounds_sizes() {
        let rows = [(0, "0 B"), (1_023, "1023 B"), (1_536, "1.5 KiB"), (3 << 30, "3.0 GiB")];
        for (bytes, want) in rows {
            assert_eq!(format_size(bytes), want);
        }
    }
}
