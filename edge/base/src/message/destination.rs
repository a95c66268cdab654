//! The normalised URL of a request.
//!
//! Rules, access control, auth services, functions, the cache key and the origin take a
//! [`Destination`], so all of them see the same URL. Only signatures, logs and the escapes that
//! the origin gets come from the raw target that the client sent.

use std::borrow::Cow;

use http::{HeaderMap, Uri};
use meridian_edge_url::target::{list_odd_escapes, normalise, write_literal, write_path};

use crate::message::host;
use crate::message::unkeyed_input::is_ambiguous;

/// A target whose path has no dot segments and canonical percent-encoding (RFC 3986 §6.2.2).
#[derive(Debug, Clone)]
pub struct Destination<'a> {
    uri: &'a Uri,
    path: Cow<'a, str>,
    /// The path has no byte that normalisation or an origin treats specially.
    is_plain: bool,
}

impl<'a> Destination<'a> {
    /// Normalises the path of `uri`. A typical path is scanned once, and not copied.
    #[inline]
    pub fn resolve(uri: &'a Uri) -> Self {
        let path = uri.path();
        let is_plain = is_plain(path);
        let path = if is_plain { Cow::Borrowed(path) } else { normalize_path(path) };
        Self { uri, path, is_plain }
    }

    /// The URL as it was sent.
    pub const fn uri(&self) -> &'a Uri {
        self.uri
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// The query as it was sent. Compare its parameters after decoding them.
    #[inline]
    pub fn query(&self) -> Option<&'a str> {
        self.uri.query()
    }

    /// The host without its port.
    #[inline]
    pub fn host(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        host::host(self.uri, headers)
    }

    /// The host with its port.
    #[inline]
    pub fn authority(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        host::authority(self.uri, headers)
    }

    /// Whether some origins would still interpret the path differently, as they do for `..%2F` and
    /// `..;`.
    #[inline]
    pub fn is_ambiguous(&self) -> bool {
        !self.is_plain && is_ambiguous(self.uri.path())
    }

    /// The path and query that auth services and functions get.
    pub fn format_target(&self) -> String {
        let mut target = String::with_capacity(64);
        target.push_str(&self.path);
        if let Some(query) = self.query() {
            target.push('?');
            normalise(&mut target, query);
        }
        target
    }

    /// Like [`Self::format_target`], with the client's escapes, which an origin may have signed.
    /// `None`: they are the normal ones.
    ///
    /// If `has_path_rules`, the path keeps them only if it differs by the case of hex digits or by
    /// `%7E`. An origin that routes before it decodes would not read `/%70ublic` as the rules did.
    #[inline]
    pub fn format_literal_target(&self, has_path_rules: bool) -> Option<String> {
        if self.is_plain && self.query().is_none() {
            return None;
        }
        list_odd_escapes(self.uri.path_and_query()?.as_str()).next()?;
        let mut target = self.format_literal_path(has_path_rules);
        if let Some(query) = self.query() {
            target.push('?');
            write_literal(&mut target, query);
        }
        Some(target)
    }

    fn format_literal_path(&self, has_path_rules: bool) -> String {
        let mut literal = String::new();
        write_literal(&mut literal, self.uri.path());
        let mut with_dot_segments = String::new();
        normalise(&mut with_dot_segments, &literal);
        let has_escaped_name =
            || !literal.to_ascii_uppercase().replace("%7E", "~").eq_ignore_ascii_case(&self.path);
        if with_dot_segments != self.path
            || self.is_ambiguous()
            || has_path_rules && has_escaped_name()
        {
            return self.path().to_owned();
        }
        literal
    }

    /// The URL with another path and query at the same host. `None`: `target` is invalid.
    pub fn replace_target(&self, target: &str) -> Option<Uri> {
        let mut parts = self.uri.clone().into_parts();
        parts.path_and_query = Some(target.parse().ok()?);
        Uri::from_parts(parts).ok()
    }
}

#[inline]
fn is_plain(path: &str) -> bool {
    let mut previous = 0;
    path.bytes().all(|byte| {
        let before = std::mem::replace(&mut previous, byte);
        match byte {
            b'.' => !matches!(before, b'/' | b'.'),
            b'%' | b'"' | b'\\' | 0x80.. => false,
            _ => true,
        }
    })
}

/// Normalises a path, or a path pattern of a rule, like that of a [`Destination`].
pub fn normalize_path(path: &str) -> Cow<'_, str> {
    let has_escapes = !path.is_ascii() || path.contains(['%', '"']);
    if !has_escapes && !path.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Cow::Borrowed(path);
    }
    let mut normalized = String::with_capacity(path.len());
    write_path(&mut normalized, path);
    Cow::Owned(normalized)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_literal_target_is_the_same_url(target in r"(/|\.|a|\?|%2[eEfF]|%7[3eE]|~|ä){0,12}") {
            let Ok(uri) = format!("/{target}").parse::<Uri>() else { return Ok(()) };
            let destination = Destination::resolve(&uri);
            let Some(literal) = destination.format_literal_target(false) else { return Ok(()) };
            let literal: Uri = literal.parse().unwrap();
            let forwarded = Destination::resolve(&literal);
            prop_assert_eq!(forwarded.format_target(), destination.format_target());
        }

        #[test]
        fn the_quick_scan_changes_no_result(path in r"(/|\.|a|%2[eEfF]|%73|%|;|\\|ä){0,12}") {
            let Ok(uri) = format!("/{path}").parse::<Uri>() else { return Ok(()) };
            let mut normalized = String::new();
            write_path(&mut normalized, uri.path());
            let destination = Destination::resolve(&uri);
            prop_assert_eq!(destination.path(), normalized);
            prop_assert_eq!(destination.is_ambiguous(), is_ambiguous(uri.path()));
        }
    }
}
