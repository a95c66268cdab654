//! Headers that are valid for one body only. A function that replaces the body usually copies them.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// Validators, digests, ranges.
static BODY_HEADERS: [HeaderName; 8] = [
    header::ETAG,
    header::LAST_MODIFIED,
    header::ACCEPT_RANGES,
    header::CONTENT_RANGE,
    HeaderName::from_static("content-md5"),
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
];

/// The [`BODY_HEADERS`] of the responses that a function has received.
#[derive(Debug, Default)]
pub(super) struct BodyHeaders(Vec<(HeaderName, HeaderValue)>);

impl BodyHeaders {
    /// Records the body headers of a response.
    pub(super) fn record(&mut self, headers: &HeaderMap) {
        let found = headers.iter().filter(|(name, _)| BODY_HEADERS.contains(name));
        self.0.extend(found.map(|(name, value)| (name.clone(), value.clone())));
    }

    /// Removes the recorded headers from a response with another body.
    pub(super) fn remove_from(&self, headers: &mut HeaderMap) {
        for (name, value) in &self.0 {
            if headers.get(name) == Some(value) {
                headers.remove(name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(lines: &[(&'static str, &str)]) -> HeaderMap {
        let field = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), value.parse::<HeaderValue>().unwrap())
        };
        lines.iter().map(field).collect()
    }

    #[test]
    fn another_body_loses_copied_validators_alone() {
        let mut originals = BodyHeaders::default();
        originals.record(&fields(&[
            ("etag", "\"a\""),
            ("repr-digest", "x"),
            ("last-modified", "y"),
        ]));
        let mut copied =
            fields(&[("etag", "\"a\""), ("repr-digest", "x"), ("content-type", "a/b")]);
        originals.remove_from(&mut copied);
        assert_eq!(copied, fields(&[("content-type", "a/b")]));
        let mut own = fields(&[("etag", "\"mine\""), ("last-modified", "z")]);
        originals.remove_from(&mut own);
        assert_eq!(own.len(), 2);
    }
}
