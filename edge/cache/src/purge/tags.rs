//! The tags of a response, by which purges select it, and its groups, by which other responses of
//! its origin invalidate it.
//!
//! A value of a tag header is UTF-8 text, or ISO-8859-1 if its bytes are not UTF-8 (RFC 9110 §5.5
//! leaves it open). [`normalize_tag`] decides which text is a valid tag.

use std::borrow::Cow;
use std::iter;
use std::str::from_utf8;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use meridian_control_wire::tag::{InvalidTag, list_separators, normalize_tag};
use meridian_edge_base::message::header_kinds::SURROGATE_SOURCE;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::groups::{CACHE_GROUPS, parse_groups};
use meridian_edge_semantics::stored::StoredHead;

use crate::purge::epochs::{Epochs, Tags};
use crate::purge::selector::Resource;

/// Tag headers that earlier releases left among the client headers, where responses on disk still
/// have them.
const LEGACY_TAG_HEADERS: [&str; 2] = ["xkey", "x-cache-tags"];

/// Max tag headers in a combined response: half the number of headers that another edge accepts.
const MAX_HEADERS: usize = 128;
/// Max total size of those tag headers: half the response head size that another edge accepts.
const MAX_BYTES: usize = 32 * 1024;

/// Hashed tags and groups of a response that will be stored for `resource`. They include the groups
/// that a rule hides from clients.
pub fn hash_labels<'r>(
    epochs: &Epochs,
    resource: impl FnOnce() -> Resource<'r>,
    surrogate: &HeaderMap,
    head: &StoredHead,
) -> Tags {
    let tags = hash_all(epochs, resource, surrogate, &head.headers, &list_groups(head));
    let tags = if is_immutable(head.status, &head.headers) { tags.to_immutable() } else { tags };
    if head.is_outage_copy() { tags.to_outage_copy() } else { tags }
}

/// Whether `--except-immutable` keeps a response with these `headers`, as rules have left them.
///
/// Servers often set `immutable` for a whole folder, and so also on its errors, its redirects, and
/// the page that they send for a missing file. Kept, these would hide the new release.
pub fn is_immutable(status: StatusCode, headers: &HeaderMap) -> bool {
    matches!(status, StatusCode::OK | StatusCode::PARTIAL_CONTENT)
        && CacheControl::from_headers(headers).immutable
        && ContentKind::from_headers(headers) != ContentKind::Page
}

/// Like [`hash_labels`], for `headers` that no rule has edited.
pub fn hash_received_labels<'r>(
    epochs: &Epochs,
    resource: impl FnOnce() -> Resource<'r>,
    surrogate: &HeaderMap,
    headers: &HeaderMap,
) -> Tags {
    hash_all(epochs, resource, surrogate, headers, &parse_groups(headers, &CACHE_GROUPS))
}

/// The cache groups that the origin or a rule has given a response.
pub fn list_groups(head: &StoredHead) -> Vec<String> {
    let mut groups = parse_groups(&head.headers, &CACHE_GROUPS);
    if head.find_replaced(&CACHE_GROUPS).is_some() {
        groups.extend(parse_groups(&head.original_headers(), &CACHE_GROUPS));
    }
    groups
}

fn hash_all<'r>(
    epochs: &Epochs,
    resource: impl FnOnce() -> Resource<'r>,
    surrogate: &HeaderMap,
    headers: &HeaderMap,
    groups: &[String],
) -> Tags {
    let is_legacy = |name: &HeaderName| LEGACY_TAG_HEADERS.contains(&name.as_str());
    if groups.is_empty() && surrogate.is_empty() && !headers.keys().any(is_legacy) {
        return Tags::default();
    }
    let legacy =
        headers.iter().filter(|(name, _)| is_legacy(name) && !surrogate.contains_key(*name));
    let all = valid_tags(surrogate).chain(legacy.flat_map(|(name, line)| split_line(name, line)));
    epochs.hash_labels(all, &resource(), groups.iter().map(String::as_str))
}

pub fn valid_tags(surrogate: &HeaderMap) -> impl Iterator<Item = Cow<'_, str>> {
    raw_tags(surrogate).filter_map(|value| match value {
        Cow::Borrowed(text) => normalize_tag(text).ok().map(Cow::Borrowed),
        Cow::Owned(text) => normalize_tag(&text).ok().map(|tag| Cow::Owned(tag.to_owned())),
    })
}

/// The invalid tags of a response, each with the reason. No purge can match them.
pub fn invalid_tags(surrogate: &HeaderMap) -> impl Iterator<Item = (Cow<'_, str>, InvalidTag)> {
    raw_tags(surrogate).filter_map(|value| match normalize_tag(&value) {
        Ok(_) | Err(InvalidTag::Empty) => None,
        Err(reason @ (InvalidTag::TooLong(_) | InvalidTag::Control)) => Some((value, reason)),
    })
}

fn raw_tags(surrogate: &HeaderMap) -> impl Iterator<Item = Cow<'_, str>> {
    list_tag_lines(surrogate).flat_map(|(name, line)| split_line(name, line))
}

fn list_tag_lines(surrogate: &HeaderMap) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
    surrogate.iter().filter(|(name, _)| *name != "surrogate-control" && *name != SURROGATE_SOURCE)
}

fn split_line<'h>(
    name: &HeaderName,
    line: &'h HeaderValue,
) -> impl Iterator<Item = Cow<'h, str>> + use<'h> {
    let separators = list_separators(name.as_str());
    let words = line.as_bytes().split(move |byte| separators.contains(&char::from(*byte)));
    // Fastly allows commas within a tag, and Souin separates tags with them.
    let add_parts = |word: &'h [u8]| {
        let parts = word.contains(&b',').then(|| word.split(|byte| *byte == b','));
        iter::once(word).chain(parts.into_iter().flatten())
    };
    words.flat_map(add_parts).map(|value| decode_text(value.trim_ascii()))
}

pub fn decode_text(value: &[u8]) -> Cow<'_, str> {
    match from_utf8(value) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => Cow::Owned(value.iter().copied().map(char::from).collect()),
    }
}

/// The surrogate headers of a response combined from two parts: those of `new`, plus the tags of
/// `old`.
///
/// `None` if the combined tags are too many to send to another edge.
pub fn merge_tags(new: &HeaderMap, old: &HeaderMap) -> Option<HeaderMap> {
    let mut merged = new.clone();
    for (name, line) in list_tag_lines(old) {
        if !new.get_all(name).iter().any(|existing| existing == line) {
            merged.append(name.clone(), line.clone());
        }
    }
    let bytes: usize = merged.values().map(HeaderValue::len).sum();
    let fits = merged.len() <= MAX_HEADERS && bytes <= MAX_BYTES;
    // The limits apply only if the merge added headers.
    (fits || merged.len() == new.len()).then_some(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(lines: &[(&'static str, &[u8])]) -> HeaderMap {
        let mut fields = HeaderMap::new();
        for (name, value) in lines {
            fields.append(*name, HeaderValue::from_bytes(value).unwrap());
        }
        fields
    }

    #[test]
    fn each_tag_header_has_its_separators() {
        let fields = fields(&[
            ("surrogate-key", b"a  b"),
            ("surrogate-key", b"c,d\te"),
            ("cache-tag", b"f, g h,,"),
            ("xkey", b"i j,k"),
            ("surrogate-control", b"max-age=60"),
        ]);
        let want = ["a", "b", "c,d", "c", "d", "e", "f", "g h", "i", "j", "k"];
        assert_eq!(valid_tags(&fields).collect::<Vec<_>>(), want);
        assert_eq!(invalid_tags(&fields).count(), 0);
    }

    #[test]
    fn tags_are_utf_8_or_iso_8859_1() {
        let fields = fields(&[
            ("cache-tag", "sale, été".as_bytes()),
            ("cache-tag", b"\xe9t\xe9 \xe0 Paris,new"),
            ("surrogate-key", "日本 Ünicode".as_bytes()),
        ]);
        let want = ["sale", "été", "été à Paris", "new", "日本", "Ünicode"];
        assert_eq!(valid_tags(&fields).collect::<Vec<_>>(), want);
    }

    #[test]
    fn combined_parts_keep_all_tags_within_limits() {
        let line = |n: usize, length| format!("{n:0length$}");
        for (length, parts) in [(4, MAX_HEADERS), (1_000, MAX_BYTES / 1_000)] {
            let mut all = HeaderMap::new();
            for part in 0..parts {
                let new = fields(&[("surrogate-key", line(part, length).as_bytes())]);
                all = merge_tags(&new, &all).unwrap();
            }
            assert_eq!(valid_tags(&all).count(), parts);
            let last = fields(&[("surrogate-key", line(parts - 1, length).as_bytes())]);
            assert_eq!(merge_tags(&last, &all).map(|all| all.len()), Some(parts), "no new tag");
            let next = fields(&[("surrogate-key", line(parts, length).as_bytes())]);
            assert_eq!(
                merge_tags(&next, &all),
                None,
                "{parts} tags of {length} bytes, and one more"
            );
        }
        let large = fields(&[("cache-tag", &[b'x'; MAX_BYTES])]);
        assert_eq!(merge_tags(&large, &large), Some(large.clone()), "as its origin sent it");
    }

    #[test]
    fn invalid_tags_do_not_affect_others() {
        let long = "x".repeat(1_025);
        let fields = fields(&[
            ("surrogate-key", format!("a {long} b").as_bytes()),
            ("cache-tag", b"c\td, e\x92, f"),
        ]);
        assert_eq!(valid_tags(&fields).collect::<Vec<_>>(), ["a", "b", "f"]);
        let refused: Vec<_> = invalid_tags(&fields).collect();
        let want = [
            (long.as_str(), InvalidTag::TooLong(1_025)),
            ("c\td", InvalidTag::Control),
            ("e\u{92}", InvalidTag::Control),
        ];
        assert_eq!(refused, want.map(|(value, why)| (value.into(), why)));
    }
}
