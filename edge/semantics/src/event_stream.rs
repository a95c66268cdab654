//! Recognises event streams by their media type. Unlike other responses without a length, they are
//! treated as streams even while they are being cached (`meridian_edge_upstream::body`), and their
//! duration does not reflect latency.

use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};

use crate::lookup::has_header;

/// Server-sent events and newline-delimited JSON.
const TYPES: [&[u8]; 2] = [b"text/event-stream", b"application/x-ndjson"];

/// Whether a response with these headers is an event stream. With `Content-Length` it is an
/// ordinary file.
pub fn is_event_stream(headers: &HeaderMap) -> bool {
    if has_header(headers, &CONTENT_LENGTH) {
        return false;
    }
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let media_type =
        content_type.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii();
    TYPES.iter().any(|stream| media_type.eq_ignore_ascii_case(stream))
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
