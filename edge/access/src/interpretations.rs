//! The ways in which origins may interpret a path. A rule that protects a path must apply to each
//! interpretation, not only to the spelling that was received.
//!
//! Origins differ: some merge double slashes, decode `%2F`, decode twice, strip parameters after
//! `;`, treat `\` as `/`, or ignore case. So a protecting rule for `/staff/*` also applies to
//! `//staff/x`, `/staff%2Fx` and `/Staff/x`.
//!
//! This module does not pick the correct interpretation: a client must be allowed to access all of
//! them.

use std::borrow::Cow;
use std::iter;

use percent_encoding::percent_decode;

/// How many times an origin and the proxies in front of it may decode a path.
const MAX_DECODINGS: usize = 3;
/// Max length of an ambiguous path whose interpretations are computed.
const MAX_PATH_LEN: usize = 2_048;
/// Bytes at which some origins end a path once it is decoded.
const TERMINATORS: [u8; 3] = [0, b'?', b'#'];

/// The interpretations of a path, decoded and in lower case.
#[derive(Debug, PartialEq, Eq)]
pub struct Interpretations<'p> {
    /// The interpretation of most origins.
    first: Cow<'p, [u8]>,
    others: Vec<Vec<u8>>,
    /// The path is too long to compute all its interpretations.
    is_too_long: bool,
}

impl<'p> Interpretations<'p> {
    /// Computes the interpretations of `path`, which is normalised as in cache keys. An ordinary
    /// path is only scanned.
    pub fn new(path: &'p str) -> Self {
        let is_special = |at: usize, byte: u8| match byte {
            b'a'.. => false,
            b'/' => path.as_bytes().get(at + 1) == Some(&b'/'),
            _ => matches!(byte, b'%' | b';' | b'\\' | b'A'..=b'Z'),
        };
        if path.bytes().enumerate().any(|(at, byte)| is_special(at, byte)) {
            Self::from_special(path)
        } else {
            Self { first: Cow::Borrowed(path.as_bytes()), others: Vec::new(), is_too_long: false }
        }
    }

    fn from_special(path: &'p str) -> Self {
        let first = decode_lowercase(path);
        let is_plain = |pair: &[u8]| !matches!(pair, [b'/', b'/'] | [b'\\' | b';' | b'%', _]);
        let is_ambiguous = first.last().is_some_and(|last| matches!(last, b'\\' | b';'))
            || !first.windows(2).all(is_plain)
            || path.contains('%')
                && first.iter().any(|byte| *byte < b' ' || TERMINATORS.contains(byte))
            || path.contains("%2F");
        let is_too_long = is_ambiguous && path.len() > MAX_PATH_LEN;
        let others =
            if is_ambiguous && !is_too_long { list_alternatives(&first) } else { Vec::new() };
        Self { first, others, is_too_long }
    }

    /// All interpretations. Compare them with patterns that went through [`decode_lowercase`].
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        iter::once(&*self.first).chain(self.others.iter().map(Vec::as_slice))
    }

    /// Whether the path is too long to analyse, so that an origin may interpret it as any path.
    pub const fn is_too_long(&self) -> bool {
        self.is_too_long
    }

    /// Whether every interpretation satisfies the predicate.
    pub fn all(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        !self.is_too_long && self.iter().all(matches)
    }
}

/// Decodes a path or pattern once and converts it to lower case.
pub fn decode_lowercase(text: &str) -> Cow<'_, [u8]> {
    if !text.bytes().any(|byte| byte == b'%' || byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text.as_bytes());
    }
    let mut decoded: Vec<u8> = percent_decode(text.as_bytes()).collect();
    decoded.make_ascii_lowercase();
    Cow::Owned(decoded)
}

/// The other interpretations of a decoded path.
fn list_alternatives(first: &[u8]) -> Vec<Vec<u8>> {
    let mut found: Vec<Vec<u8>> = Vec::new();
    let mut add = |candidate: Vec<u8>| {
        if candidate != first && !found.contains(&candidate) {
            found.push(candidate);
        }
    };
    let mut text = first.to_vec();
    for _ in 0..MAX_DECODINGS {
        let end = text.iter().position(|byte| TERMINATORS.contains(byte));
        let truncated = end.and_then(|end| text.get(..end)).map(<[u8]>::to_vec);
        for text in [Some(&text), truncated.as_ref()].into_iter().flatten() {
            add(text.clone());
            for quirks in 0..8_u8 {
                add(resolve_segments(text, quirks & 1 > 0, quirks & 2 > 0, quirks & 4 > 0));
            }
        }
        let mut decoded: Vec<u8> = percent_decode(&text).collect();
        decoded.make_ascii_lowercase();
        if decoded == text {
            break;
        }
        text = decoded;
    }
    found
}

/// Resolves dot segments like an origin with these quirks.
fn resolve_segments(
    path: &[u8],
    strips_params: bool,
    backslash_is_slash: bool,
    merges_slashes: bool,
) -> Vec<u8> {
    let is_slash = |byte: &u8| *byte == b'/' || backslash_is_slash && *byte == b'\\';
    let mut segments: Vec<&[u8]> = Vec::new();
    let mut ends_in_slash = false;
    for segment in path.split(is_slash).skip(1) {
        let name =
            segment.split(|byte| *byte == b';').next().filter(|_| strips_params).unwrap_or(segment);
        ends_in_slash = matches!(name, b"." | b"..") || merges_slashes && name.is_empty();
        match name {
            b".." => drop(segments.pop()),
            _ if ends_in_slash => {}
            _ => segments.push(name),
        }
    }
    if ends_in_slash {
        segments.push(b"");
    }
    [b"/".as_slice(), &segments.join(&b'/')].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_be_below_staff(path: &str) -> bool {
        Interpretations::new(path).iter().any(|reading| reading.starts_with(b"/staff/"))
    }

    #[test]
    fn finds_what_origins_may_read() {
        let rows = [
            "/staff/x",
            "/Staff/x",
            "//staff/x",
            "///staff//x",
            "/staff%2Fx",
            "/staff%252Fx",
            "/%73taff/x",
            "/staff;v=1/x",
            "/;/staff/x",
            "/staff\\x",
            "/staff%5Cx",
            "/open/..%2Fstaff/x",
            "/open%2F..%2Fstaff%2Fx",
            "/open/..;/staff/x",
            "/open/%252E%252E/staff/x",
            "/open\\..\\staff\\x",
            "/staff%2F..;%2Fx",        // for an origin that keeps `..;`
            "/staff%2F%252E%252E%2Fx", // for one that decodes once
            "/staff/%00",
            "/staff/x%3Fy",
        ];
        for path in rows {
            assert!(may_be_below_staff(path), "{path}: {:?}", Interpretations::new(path));
        }
        for path in ["/", "/x/staff/", "/staffs/x", "/staff", "/a%20b", "/open/..%2Fx", "/st/aff/"]
        {
            assert!(!may_be_below_staff(path), "{path}: {:?}", Interpretations::new(path));
        }
    }

    #[test]
    fn usual_paths_have_one_reading() {
        for path in ["/", "/a/b.css", "/a%20b/%C3%A9", "/A/b", "/a..b/...", "/a:b@c,d=e+f"] {
            let readings = Interpretations::new(path);
            assert!(readings.others.is_empty() && !readings.is_too_long, "{path}: {readings:?}");
        }
        assert!(matches!(Interpretations::new("/a/b.css").first, Cow::Borrowed(_)));
    }

    #[test]
    fn what_opens_needs_every_reading() {
        let is_open = |path: &str| Interpretations::new(path).all(|one| one.starts_with(b"/open/"));
        assert!(is_open("/open/x") && is_open("/open//x") && is_open("/open/a%2Fb"));
        for path in ["/open/..%2Fstaff", "/open/..;/x", "/open/..\\x", "//open/x", "/x"] {
            assert!(!is_open(path), "{path}: {:?}", Interpretations::new(path));
        }
    }

    #[test]
    fn endless_paths_are_closed() {
        let long = format!("/{}", ";a/".repeat(MAX_PATH_LEN));
        let readings = Interpretations::new(&long);
        assert!(readings.is_too_long() && !readings.all(|_| true));
        let plain = format!("/{}", "a/".repeat(MAX_PATH_LEN));
        assert!(Interpretations::new(&plain).all(|_| true));
    }
}
