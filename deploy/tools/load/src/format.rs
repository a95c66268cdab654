//! Formats the numbers of reports.

use bytesize::ByteSize;

pub(crate) fn placeholder() -> String {
    "-".to_owned()
}

/// A share in whole percent. Near 0 and 100 % it has a decimal, so that "few" never reads as "none".
pub(crate) fn format_share(share: f64) -> String {
    let percent = share * 100.0;
    if (percent > 0.0 && percent < 0.95) || (percent > 99.05 && percent < 100.0) {
        return format!("{:.1} %", percent.clamp(0.1, 99.9));
    }
    format!("{} %", percent.round() + 0.0) // adding zero turns -0 into 0
}

/// A share with two decimals, for tables that compare close values.
pub(crate) fn format_ratio(ratio: Option<f64>) -> String {
    ratio.map_or_else(placeholder, |ratio| format!("{:.2} %", ratio * 100.0))
}

/// A number with commas between its thousands.
pub(crate) fn format_thousands(count: u64) -> String {
    if count < 1_000 {
        return count.to_string();
    }
    format!("{},{:03}", format_thousands(count / 1_000), count % 1_000)
}

/// A number with its noun: `1 URL`, `1,500 URLs`.
pub(crate) fn format_count(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", format_thousands(count), if count == 1 { "" } else { "s" })
}

/// A duration with three digits.
pub(crate) fn format_duration(seconds: f64) -> String {
    match seconds {
        short if short < 0.01 => format!("{:.2} ms", short * 1e3),
        middle if middle < 0.1 => format!("{:.1} ms", middle * 1e3),
        long if long < 1.0 => format!("{:.0} ms", long * 1e3),
        seconds => format!("{seconds:.2} s"),
    }
}

/// A period in its largest whole unit, up to hours: `45 seconds`, `3 minutes`.
#[expect(clippy::cast_possible_truncation, reason = "rounded, and far below the limit")]
pub(crate) fn format_period(seconds: f64) -> String {
    let (length, unit) = match seconds {
        ..90.0 => (1.0, "second"),
        ..5_400.0 => (60.0, "minute"),
        _ => (3_600.0, "hour"),
    };
    format_count((seconds / length).round() as u64, unit)
}

pub(crate) fn format_bytes(bytes: u64) -> String {
    ByteSize::b(bytes).to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_values_briefly() {
        assert_eq!(
            [0.000_123, 0.0123, 0.123, 12.3].map(format_duration),
            ["0.12 ms", "12.3 ms", "123 ms", "12.30 s"]
        );
        assert_eq!([1023, 1536, 5 << 30].map(format_bytes), ["1023 B", "1.5 KiB", "5 GiB"]);
        assert_eq!([999, 1_002_003].map(format_thousands), ["999", "1,002,003"]);
        assert_eq!([Some(0.912_34), None].map(format_ratio), ["91.23 %", "-"]);
    }

    #[test]
    fn only_all_is_100_percent() {
        assert_eq!(
            [-0.001, 0.0, 0.000_01, 0.666, 0.999_99, 1.0].map(format_share),
            ["0 %", "0 %", "0.1 %", "67 %", "99.9 %", "100 %"]
        );
    }
}
