//! What belongs to one body. A function that replaces the body usually copies the fields that describe it.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// Validators, digests, ranges.
static OF_BODY: [HeaderName; 8] = [
    header::ETAG,
    header::LAST_MODIFIED,
    header::ACCEPT_RANGES,
    header::CONTENT_RANGE,
    HeaderName::from_static("content-md5"),
    HeaderName::from_static("content-digest"),
    HeaderName::from_static("repr-digest"),
    HeaderName::from_static("digest"),
];

/// Fields of [`OF_BODY`] in the responses that a function has got.
#[derive(Debug, Default)]
pub(super) struct Originals(Vec<(HeaderName, HeaderValue)>);

impl Originals {
    /// Remembers those of a response.
    pub(super) fn note(&mut self, fields: &HeaderMap) {
        let found = fields.iter().filter(|(name, _)| OF_BODY.contains(name));
        self.0.extend(found.map(|(name, value)| (name.clone(), value.clone())));
    }

    /// Removes those that were copied to a response with another body.
    pub(super) fn remove_from(&self, fields: &mut HeaderMap) {
        for (name, value) in &self.0 {
            if fields.get(name) == Some(value) {
                fields.remove(name);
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
        let mut originals = Originals::default();
        originals.note(&fields(&[("etag", "\"a\""), ("repr-digest", "x"), ("last-modified", "y")]));
        let mut copied =
            fields(&[("etag", "\"a\""), ("repr-digest", "x"), ("content-type", "a/b")]);
        originals.remove_from(&mut copied);
        assert_eq!(copied, fields(&[("content-type", "a/b")]));
        let mut own = fields(&[("etag", "\"mine\""), ("last-modified", "z")]);
        originals.remove_from(&mut own);
        assert_eq!(own.len(), 2);
    }
}
