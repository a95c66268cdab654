//! The two text formats of `/metrics`, and the content negotiation between them.
//!
//! Nodes write OpenMetrics; [`classic`] converts it to the older Prometheus format.
//!
//! # Invariants
//! - Without `Accept`, or with one that names neither format, the response is OpenMetrics.
//! - Both formats have the same series: a scraper that switches between them sees no change.

mod classic;

use http::HeaderMap;
use http::header::ACCEPT;

/// A metrics format, as a media type in `Accept`.
struct Format {
    kind: &'static str,
    subtype: &'static str,
    version: &'static str,
    content_type: &'static str,
}

const OPEN_METRICS: Format = Format {
    kind: "application",
    subtype: "openmetrics-text",
    version: "1.0.0",
    content_type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
};

const CLASSIC: Format = Format {
    kind: "text",
    subtype: "plain",
    version: "0.0.4",
    content_type: "text/plain; version=0.0.4; charset=utf-8",
};

/// The `Content-Type` and the body of the response to a request with these headers.
pub fn negotiate_format(request: &HeaderMap, open_metrics: String) -> (&'static str, String) {
    if prefers_classic(request) {
        (CLASSIC.content_type, classic::from_open_metrics(&open_metrics))
    } else {
        (OPEN_METRICS.content_type, open_metrics)
    }
}

fn prefers_classic(request: &HeaderMap) -> bool {
    let lines = request.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    let ranges: Vec<MediaRange<'_>> =
        lines.flat_map(|line| line.split(',')).map(MediaRange::parse).collect();
    let open = OPEN_METRICS.quality(&ranges);
    let classic = CLASSIC.quality(&ranges);
    // Browsers accept anything, but display only plain text: they save the other format as a file.
    let is_browser = ranges.iter().any(|range| range.is_type("text", "html"));
    classic > open || (is_browser && classic >= open)
}

/// A member of `Accept` (RFC 9110 §12.5.1).
struct MediaRange<'a> {
    kind: &'a str,
    subtype: &'a str,
    version: Option<&'a str>,
    quality: f32,
}

impl<'a> MediaRange<'a> {
    fn parse(member: &'a str) -> Self {
        let mut parts = member.split(';').map(str::trim);
        let (kind, subtype) =
            parts.next().and_then(|name| name.split_once('/')).unwrap_or_default();
        let mut range = Self { kind, subtype, version: None, quality: 1.0 };
        for (name, value) in parts.filter_map(|part| part.split_once('=')) {
            if name.eq_ignore_ascii_case("q") {
                range.quality = value.parse().unwrap_or(0.0);
            } else if name.eq_ignore_ascii_case("version") {
                range.version = Some(value.trim_matches('"'));
            }
        }
        range
    }

    fn is_type(&self, kind: &str, subtype: &str) -> bool {
        self.kind.eq_ignore_ascii_case(kind) && self.subtype.eq_ignore_ascii_case(subtype)
    }
}

impl Format {
    /// The q-value of the most specific range that includes this format, or 0.
    fn quality(&self, ranges: &[MediaRange<'_>]) -> f32 {
        let matching =
            ranges.iter().filter_map(|range| Some((self.specificity(range)?, range.quality)));
        let best = matching.max_by_key(|(specificity, _)| *specificity);
        best.map_or(0.0, |(_, quality)| quality)
    }

    /// The specificity of `range`, if it includes this format.
    fn specificity(&self, range: &MediaRange<'_>) -> Option<u8> {
        if range.is_type(self.kind, self.subtype) {
            return match range.version {
                None => Some(2),
                Some(version) => (version == self.version).then_some(3),
            };
        }
        if range.is_type(self.kind, "*") {
            return Some(1);
        }
        range.is_type("*", "*").then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use http::header::ACCEPT;

    use super::{CLASSIC, OPEN_METRICS, negotiate_format};

    #[test]
    fn answers_in_the_preferred_format() {
        let (open, classic) = (OPEN_METRICS.content_type, CLASSIC.content_type);
        let rows: [(&[&str], &str); 16] = [
            (&[], open),
            (&[""], open),
            (&["*/*"], open),
            (&["application/json"], open),
            // Prometheus 2.42, 3.0, and one that has OpenMetrics switched off
            (
                &[
                    "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,\
                   text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
                ],
                open,
            ),
            (
                &["application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.5,\
                   application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.3,\
                   text/plain;version=0.0.4;q=0.2,*/*;q=0.1"],
                open,
            ),
            (&["text/plain;version=0.0.4;q=1,*/*;q=0.1"], classic),
            (&["text/plain"], classic),
            (&["TEXT/Plain; Version=\"0.0.4\""], classic),
            (&["text/*, application/*;q=0.9"], classic),
            (&["application/openmetrics-text; version=0.0.1, text/plain;q=0.5"], classic),
            (&["application/openmetrics-text;q=0, */*"], classic),
            (&["text/plain;q=0, */*;q=0.1"], open),
            (&["text/plain;q=0.5", "application/openmetrics-text;q=0.6"], open),
            (&["text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"], classic),
            (&["text/html,application/openmetrics-text,*/*;q=0.8"], open),
        ];
        for (accept, want) in rows {
            let mut request = HeaderMap::new();
            for line in accept {
                request.append(ACCEPT, line.parse().unwrap());
            }
            let (content_type, text) =
                negotiate_format(&request, "# TYPE a unknown\na 1\n# EOF\n".to_owned());
            assert_eq!(content_type, want, "{accept:?}");
            assert_eq!(text.ends_with("# EOF\n"), want == open, "{accept:?}: {text}");
        }
    }
}
