//! The headers of a request to an origin, as HTTP/1 text: they are written once, and hardly ever searched.
//!
//! # Invariants
//! - Every line is a valid header, so no value can begin another line.

use std::fmt;

use http::{HeaderMap, HeaderName, HeaderValue};
use meridian_edge_base::message::header_kinds::HeaderKinds;
use meridian_edge_cache::store::header_lines::{is_valid_value, parse_lines};
use meridian_edge_http::http1::writer::{split_lines, write_header};

/// Header lines in sending order. Names are in lower case.
#[derive(Clone, Default)]
pub struct RequestHeaderLines {
    text: Vec<u8>,
    /// The kinds of all headers ever added, which avoids most searches.
    kinds: HeaderKinds,
    /// Headers with secrets, which HTTP/2 must not index.
    sensitive: Vec<HeaderName>,
}

impl RequestHeaderLines {
    #[inline]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { text: Vec::with_capacity(bytes), ..Self::default() }
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.text
    }

    pub fn push(&mut self, name: &HeaderName, value: &HeaderValue) {
        self.kinds = self.kinds.union(HeaderKinds::from_name(name.as_str()));
        write_header(&mut self.text, name, value);
        if value.is_sensitive() {
            self.sensitive.push(name.clone());
        }
    }

    /// Adds a header whose value `write` appends. Returns `false`, and adds nothing, if the value
    /// is invalid.
    #[inline(always)]
    pub fn push_with(&mut self, name: &'static str, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let line = self.text.len();
        self.push_name(name);
        let value = self.text.len();
        write(&mut self.text);
        let is_valid = self.text.get(value..).is_some_and(is_valid_value);
        self.text.extend_from_slice(b"\r\n");
        if !is_valid {
            self.text.truncate(line);
        }
        is_valid
    }

    /// Like [`Self::push`] for a constant name and a value that is not sensitive.
    #[inline(always)]
    pub fn push_static(&mut self, name: &'static str, value: &HeaderValue) {
        self.push_name(name);
        self.text.extend_from_slice(value.as_bytes());
        self.text.extend_from_slice(b"\r\n");
    }

    #[inline(always)]
    fn push_name(&mut self, name: &'static str) {
        self.kinds = self.kinds.union(HeaderKinds::from_name(name));
        self.text.extend_from_slice(name.as_bytes());
        self.text.extend_from_slice(b": ");
    }

    /// Sets a header to a single value.
    pub fn set(&mut self, name: &HeaderName, value: &HeaderValue) {
        self.remove(name);
        self.push(name, value);
    }

    pub fn remove(&mut self, name: &HeaderName) {
        if self.get(name.as_str()).is_some() {
            self.retain(|other| other != name.as_str());
        }
    }

    /// Keeps the headers whose name satisfies `predicate`.
    pub fn retain(&mut self, predicate: impl Fn(&str) -> bool) {
        let mut text = Vec::with_capacity(self.text.capacity());
        for (name, value) in self.iter().filter(|(name, _)| predicate(name)) {
            for part in [name.as_bytes(), b": ", value, b"\r\n"] {
                text.extend_from_slice(part);
            }
        }
        self.text = text;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.filter_by_kind(HeaderKinds::default())
    }

    /// Iterates over all headers, or over none if no header of this `kind` was added. Callers must
    /// still filter by name.
    #[inline]
    pub(crate) fn filter_by_kind(&self, kind: HeaderKinds) -> impl Iterator<Item = (&str, &[u8])> {
        let mut lines = self.kinds.contains(kind).then(|| split_lines(&self.text));
        std::iter::from_fn(move || {
            let (name, value) = lines.as_mut()?.next()?;
            Some((str::from_utf8(name).ok()?, value))
        })
    }

    #[inline]
    pub fn get_all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let may_have = self.kinds.contains(HeaderKinds::from_name(name));
        let lines = split_lines(if may_have { &self.text } else { &[] });
        lines.filter(move |(other, _)| *other == name.as_bytes()).map(|(_, value)| value)
    }

    #[inline]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.kinds
            .contains(HeaderKinds::from_name(name))
            .then(|| split_lines(&self.text).find(|(other, _)| *other == name.as_bytes()))?
            .map(|(_, value)| value)
    }

    pub fn to_map(&self) -> Option<HeaderMap> {
        let mut map = parse_lines(&self.text)?;
        for (name, value) in &mut map {
            value.set_sensitive(self.sensitive.contains(name));
        }
        Some(map)
    }
}

impl Extend<(HeaderName, HeaderValue)> for RequestHeaderLines {
    fn extend<I: IntoIterator<Item = (HeaderName, HeaderValue)>>(&mut self, headers: I) {
        headers.into_iter().for_each(|(name, value)| self.push(&name, &value));
    }
}

/// Shows no values: they may be secrets.
impl fmt::Debug for RequestHeaderLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(|(name, _)| name)).finish()
    }
}

#[cfg(test)]
mod tests {
    use http::header::{ACCEPT, AUTHORIZATION, COOKIE};

    use super::*;

    fn build_lines(headers: &[(HeaderName, &'static str)]) -> RequestHeaderLines {
        let mut lines = RequestHeaderLines::default();
        lines.extend(
            headers.iter().map(|(name, text)| (name.clone(), HeaderValue::from_static(text))),
        );
        lines
    }

    #[test]
    fn changes_only_the_named_header() {
        let mut lines = build_lines(&[
            (COOKIE, "a"),
            (ACCEPT, "cookie: x"),
            (COOKIE, ""),
            (AUTHORIZATION, "b"),
        ]);
        assert_eq!(lines.get_all("cookie").collect::<Vec<_>>(), [&b"a"[..], b""]);
        assert_eq!(lines.get("authorization"), Some(&b"b"[..]));
        lines.set(&COOKIE, &HeaderValue::from_static("c"));
        lines.remove(&AUTHORIZATION);
        assert_eq!(lines.as_bytes(), b"accept: cookie: x\r\ncookie: c\r\n");
        assert_eq!(lines.get("authorization"), None);
    }

    #[test]
    fn refuses_values_that_could_begin_a_line() {
        for byte in u8::MIN..=u8::MAX {
            let mut lines = build_lines(&[(ACCEPT, "*/*")]);
            let value = [b'a', byte, b'b'];
            let is_added = lines.push_with("host", |into| into.extend(value));
            assert_eq!(is_added, HeaderValue::from_bytes(&value).is_ok(), "{byte}");
            assert_eq!(lines.to_map().unwrap().len(), 1 + usize::from(is_added), "{byte}");
        }
    }

    #[test]
    fn secrets_stay_sensitive_and_out_of_logs() {
        let (mut lines, mut secret) =
            (build_lines(&[(ACCEPT, "*/*")]), HeaderValue::from_static("s3cret"));
        secret.set_sensitive(true);
        lines.push(&AUTHORIZATION, &secret);
        let map = lines.to_map().unwrap();
        assert!(map[AUTHORIZATION].is_sensitive() && !map[ACCEPT].is_sensitive());
        assert_eq!(format!("{lines:?}"), r#"["accept", "authorization"]"#);
    }
}
