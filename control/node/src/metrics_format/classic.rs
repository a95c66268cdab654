//! Converts OpenMetrics to the older Prometheus text format, version 0.0.4.
//!
//! | OpenMetrics | here |
//! | --- | --- |
//! | counters and info metrics have a suffix that their family lacks | the family has it, too |
//! | `_created`, and `_gsum` and `_gcount` of gauge histograms | separate gauge families |
//! | `stateset`, `info`, `unknown` | `gauge`, `gauge`, `untyped` |
//! | timestamps in seconds | in milliseconds |
//! | `# UNIT`, `# EOF`, exemplars | omitted |
//!
//! Names, labels and values stay as they are, down to `le="1.0"`: another spelling is another
//! series.

use std::fmt::Write;

/// Suffixes of samples that classic types do not have.
const SPLIT_SUFFIXES: [&str; 3] = ["_created", "_gcount", "_gsum"];

/// Converts OpenMetrics text to the classic format.
pub(super) fn from_open_metrics(open_metrics: &str) -> String {
    let mut text = String::with_capacity(open_metrics.len() + open_metrics.len() / 8);
    let mut family = Family::default();
    for line in open_metrics.lines() {
        let Some(comment) = line.strip_prefix("# ") else {
            family.add_sample(line, &mut text);
            continue;
        };
        let mut words = comment.splitn(3, ' ');
        let (Some(keyword), Some(name)) = (words.next(), words.next()) else { continue };
        let value = words.next().unwrap_or_default();
        if name != family.name {
            family.finish(&mut text);
            family = Family { name, ..Family::default() };
        }
        match keyword {
            "HELP" => family.help = value,
            "TYPE" => family.kind = value,
            _ => {}
        }
    }
    family.finish(&mut text);
    text
}

/// The family that is being read.
#[derive(Default)]
struct Family<'t> {
    name: &'t str,
    /// The family's OpenMetrics type.
    kind: &'t str,
    help: &'t str,
    has_metadata: bool,
    /// Samples to write afterwards as separate families, each with its suffix.
    split_off: Vec<(&'static str, Sample<'t>)>,
}

impl<'t> Family<'t> {
    fn add_sample(&mut self, line: &'t str, text: &mut String) {
        let Some(sample) = Sample::parse(line) else { return };
        let suffix = sample.name.strip_prefix(self.name).unwrap_or_default();
        if let Some(suffix) = SPLIT_SUFFIXES.into_iter().find(|split_off| *split_off == suffix) {
            self.split_off.push((suffix, sample));
            return;
        }
        self.write_metadata_once(text);
        sample.write(text);
    }

    /// Writes name, help and type, once.
    fn write_metadata_once(&mut self, text: &mut String) {
        if std::mem::replace(&mut self.has_metadata, true) {
            return;
        }
        let (suffix, kind) = match self.kind {
            "counter" => ("_total", "counter"),
            "info" => ("_info", "gauge"),
            "gauge" | "stateset" => ("", "gauge"),
            "histogram" | "gaugehistogram" => ("", "histogram"),
            "summary" => ("", "summary"),
            _ => ("", "untyped"),
        };
        self.write_metadata(suffix, kind, text);
    }

    fn write_metadata(&self, suffix: &str, kind: &str, text: &mut String) {
        let name = self.name;
        if name.is_empty() {
            return; // samples before any family
        }
        if !self.help.is_empty() {
            text.extend(["# HELP ", name, suffix, " "]);
            unescape_quotes(self.help, text);
            text.push('\n');
        }
        text.extend(["# TYPE ", name, suffix, " ", kind, "\n"]);
    }

    /// Writes the rest of the family. A family without samples keeps its metadata.
    fn finish(&mut self, text: &mut String) {
        self.write_metadata_once(text);
        let split_off = std::mem::take(&mut self.split_off);
        for suffix in SPLIT_SUFFIXES {
            let mut samples = split_off.iter().filter(|(other, _)| *other == suffix).peekable();
            if samples.peek().is_some() {
                self.write_metadata(suffix, "gauge", text);
            }
            for (_, sample) in samples {
                sample.write(text);
            }
        }
    }
}

/// A line `name{labels} value time # {labels} value time`, without the exemplar at its end.
struct Sample<'t> {
    name: &'t str,
    /// The name with its labels.
    series: &'t str,
    value: &'t str,
    /// Timestamp in seconds.
    time: Option<&'t str>,
}

impl<'t> Sample<'t> {
    fn parse(line: &'t str) -> Option<Self> {
        let (series, rest) = line.split_at_checked(series_length(line))?;
        let name = series.split('{').next()?;
        let mut words = rest.split_ascii_whitespace().take_while(|word| *word != "#");
        Some(Self { name, series, value: words.next()?, time: words.next() })
    }

    fn write(&self, text: &mut String) {
        text.extend([self.series, " ", self.value]);
        if let Some(seconds) = self.time.and_then(|time| time.parse::<f64>().ok()) {
            // Writing to a `String` cannot fail.
            write!(text, " {:.0}", seconds * 1_000.0).ok();
        }
        text.push('\n');
    }
}

/// The length of the name and labels at the start of `line`. Label values are quoted, and may
/// contain spaces.
fn series_length(line: &str) -> usize {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let end = line.bytes().position(|byte| {
        if is_escaped {
            is_escaped = false;
            return false;
        }
        is_escaped = byte == b'\\';
        is_quoted ^= byte == b'"';
        byte == b' ' && !is_quoted
    });
    end.unwrap_or(line.len())
}

/// Appends a help text. Only OpenMetrics escapes quotes in it.
fn unescape_quotes(help: &str, text: &mut String) {
    let mut chars = help.chars();
    while let Some(current) = chars.next() {
        let next = if current == '\\' { chars.next() } else { None };
        if next != Some('"') {
            text.push(current);
        }
        text.extend(next);
    }
}

#[cfg(test)]
mod tests {
    use super::from_open_metrics;

    /// OpenMetrics, and the same in the classic format.
    const ROWS: [(&str, &str); 9] = [
        (
            "# HELP a_bytes Sent.\n# TYPE a_bytes counter\n# UNIT a_bytes bytes\na_bytes_total{to=\"b\"} 5\n\
             a_bytes_created{to=\"b\"} 1520430000.123\na_bytes_total{to=\"c\"} 6\na_bytes_created{to=\"c\"} 7\n# EOF\n",
            "# HELP a_bytes_total Sent.\n# TYPE a_bytes_total counter\na_bytes_total{to=\"b\"} 5\na_bytes_total{to=\"c\"} 6\n\
             # HELP a_bytes_created Sent.\n# TYPE a_bytes_created gauge\na_bytes_created{to=\"b\"} 1520430000.123\n\
             a_bytes_created{to=\"c\"} 7\n",
        ),
        (
            "# TYPE a histogram\n# HELP a Time.\na_sum 0.5\na_count 2\na_bucket{le=\"1.0\"} 2 # {trace_id=\"ab\"} 0.2 1.5\n\
             a_bucket{le=\"+Inf\"} 2\n# EOF\n",
            "# HELP a Time.\n# TYPE a histogram\na_sum 0.5\na_count 2\na_bucket{le=\"1.0\"} 2\na_bucket{le=\"+Inf\"} 2\n",
        ),
        (
            "# TYPE build info\nbuild_info{version=\"1.0\"} 1\n# TYPE on stateset\non{on=\"yes\"} 1\n# EOF\n",
            "# TYPE build_info gauge\nbuild_info{version=\"1.0\"} 1\n# TYPE on gauge\non{on=\"yes\"} 1\n",
        ),
        (
            "# TYPE a gaugehistogram\na_bucket{le=\"+Inf\"} 4\na_gcount 4\na_gsum 9\n# EOF\n",
            "# TYPE a histogram\na_bucket{le=\"+Inf\"} 4\n# TYPE a_gcount gauge\na_gcount 4\n# TYPE a_gsum gauge\na_gsum 9\n",
        ),
        (
            "# TYPE a summary\na{quantile=\"0.5\"} NaN\n# TYPE b unknown\nb -Inf 12.3456 # {} 1\n# EOF\n",
            "# TYPE a summary\na{quantile=\"0.5\"} NaN\n# TYPE b untyped\nb -Inf 12346\n",
        ),
        // No suffix of a type: a gauge may be called so.
        ("# TYPE a_created gauge\na_created 3\n# EOF\n", "# TYPE a_created gauge\na_created 3\n"),
        // Families without samples.
        ("# TYPE a gauge\n# TYPE b counter\n# EOF\n", "# TYPE a gauge\n# TYPE b_total counter\n"),
        // Text of users in labels.
        (
            "# TYPE a gauge\na{b=\"} 7 # {c=\\\"\\\\\"} 8 # {} 1\n# EOF\n",
            "# TYPE a gauge\na{b=\"} 7 # {c=\\\"\\\\\"} 8\n",
        ),
        (
            "# HELP a \\\"b\\\" \\\\\" \\n.\n# TYPE a gauge\n# EOF\n",
            "# HELP a \"b\" \\\\\" \\n.\n# TYPE a gauge\n",
        ),
    ];

    #[test]
    fn converts_each_type() {
        for (open_metrics, classic) in ROWS {
            assert_eq!(from_open_metrics(open_metrics), classic, "{open_metrics}");
        }
    }

    #[test]
    fn cut_text_does_no_harm() {
        for (text, _) in ROWS {
            for end in 0..text.len() {
                let classic = from_open_metrics(&text[..end]);
                assert!(!classic.contains("# EOF"), "{text}");
            }
        }
    }
}
