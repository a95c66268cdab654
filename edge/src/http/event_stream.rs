//! Recognises event streams by their type. Unlike other responses without a length, they are streams even while they
//! are being cached ([`crate::upstream::body`]), and their duration says nothing about latency.

use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};

/// Events for browsers, and JSON objects one by one.
const TYPES: [&[u8]; 2] = [b"text/event-stream", b"application/x-ndjson"];

/// Whether a response with these fields is an event stream. One with a length is a file.
pub(crate) fn is_event_stream(fields: &HeaderMap) -> bool {
    let said = fields.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let media_type = said.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    TYPES.iter().any(|stream| media_type.eq_ignore_ascii_case(stream))
        && !fields.contains_key(CONTENT_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognises_event_streams() {
        let rows = [
            ("text/event-stream", true),
            ("Text/Event-Stream; charset=utf-8", true),
            ("application/x-ndjson", true),
            ("text/event-streams", false),
            ("text/html", false),
            ("", false),
        ];
        for (value, want) in rows {
            let mut fields =
                HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(value))]);
            assert_eq!(is_event_stream(&fields), want, "{value}");
            fields.insert(CONTENT_LENGTH, HeaderValue::from_static("5"));
            assert!(!is_event_stream(&fields), "{value} of known length");
        }
        assert!(!is_event_stream(&HeaderMap::new()));
    }
}
