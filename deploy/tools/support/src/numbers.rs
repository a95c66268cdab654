//! Formats counts, shares, durations and sizes for the output of commands.

use std::time::SystemTime;

use bytesize::ByteSize;

/// Formats a count with its noun: `1 edge`, `2 edges`.
pub fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The time of a report: `2026-01-31 12:00 UTC`.
pub fn format_now() -> String {
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace('T', " ");
    format!("{} UTC", now.rsplit_once(':').map_or("", |(minute, _)| minute))
}

pub fn format_percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

pub fn format_millis(millis: f64) -> String {
    format!("{millis:.1} ms")
}

pub fn format_micros(micros: u64) -> String {
    let millis = micros as f64 / 1_000.0;
    if millis < 1_000.0 { format_millis(millis) } else { format!("{:.1} s", millis / 1_000.0) }
}

/// A rounded number of bytes.
pub fn format_size(bytes: u64) -> String {
    ByteSize::b(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::format_size;

    #[test]
    fn rounds_sizes() {
        let rows = [(0, "0 B"), (1_023, "1023 B"), (1_536, "1.5 KiB"), (3 << 30, "3.0 GiB")];
        for (bytes, want) in rows {
            assert_eq!(format_size(bytes), want);
        }
    }
}
