//! Maps a client's path to an object name: decoded once, and encoded once.

use std::borrow::Cow;

use meridian_edge_base::message::unkeyed_input::is_ambiguous;
use meridian_edge_cache::purge::selector::fold_prefix;
use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_decode_str, utf8_percent_encode,
};

/// The characters that Signature Version 4 encodes in a path.
const REQUEST_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Percent-decodes a path. `None` if it is not UTF-8, or a server might resolve it to a path
/// outside the prefix.
pub(super) fn decode_path(path: &str) -> Option<Cow<'_, str>> {
    let decoded = percent_decode_str(path).decode_utf8().ok()?;
    let has_dots = decoded.split('/').any(|segment| matches!(segment, "." | ".."));
    (!has_dots && !is_ambiguous(path)).then_some(decoded)
}

/// Whether a normalised path ends with a slash once it is decoded.
#[inline]
pub fn is_directory(path: &str) -> bool {
    path.ends_with('/') || path.ends_with("%2F")
}

pub(super) fn encode_name(name: &str) -> PercentEncode<'_> {
    utf8_percent_encode(name, REQUEST_ENCODE_SET)
}

/// One canonical form for all normalized paths that name the same object, such as `/a+b` and
/// `/a%2Bb`.
pub fn fold_path(path: &str) -> Cow<'_, str> {
    if decode_path(path).is_some() { fold_prefix(path) } else { path.into() }
}
