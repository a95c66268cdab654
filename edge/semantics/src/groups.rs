//! Cache groups (RFC 9875).
//!
//! Parses the groups that a header names. Groups belong to one origin: the caller adds it when
//! comparing.
//!
//! # Invariants
//! - Names are compared byte for byte, case-sensitively (RFC 9875 §2.1).
//! - A header that is not a list of strings names no group (RFC 9651 §4.2).

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::lookup::has_header;
use crate::structured::{self, BareItem, Member};

/// The groups of a stored response (RFC 9875 §2).
pub const CACHE_GROUPS: HeaderName = HeaderName::from_static("cache-groups");

/// The groups that the response to an unsafe request invalidates (RFC 9875 §3).
pub const CACHE_GROUP_INVALIDATION: HeaderName =
    HeaderName::from_static("cache-group-invalidation");

/// Max groups read from one header; RFC 9875 §2 requires at least 32.
const MAX_GROUPS: usize = 128;

/// The groups listed in the header `name` of `response`.
pub fn parse_groups(response: &HeaderMap, name: &HeaderName) -> Vec<String> {
    if !has_header(response, name) {
        return Vec::new();
    }
    let text = |member| match member {
        Member::Item(BareItem::String(group)) => Some(group),
        Member::Item(
            BareItem::Integer(_) | BareItem::Boolean(_) | BareItem::Token(_) | BareItem::Other,
        )
        | Member::InnerList => None,
    };
    let members = structured::parse_list(response.get_all(name).iter()).unwrap_or_default();
    let groups = members.into_iter().map(text).collect::<Option<Vec<_>>>();
    let mut groups = groups.unwrap_or_default();
    groups.truncate(MAX_GROUPS);
    groups
}

/// Adds the groups of `old` to a response that is combined from both. `None` if there are too many.
pub fn merge_groups(response: &mut HeaderMap, old: &HeaderMap) -> Option<()> {
    let mut all = parse_groups(response, &CACHE_GROUPS);
    let own_count = all.len();
    for group in parse_groups(old, &CACHE_GROUPS) {
        if !all.contains(&group) {
            all.push(group);
        }
    }
    if all.len() == own_count {
        return Some(());
    }
    let quoted =
        |group: &String| format!("\"{}\"", group.replace('\\', "\\\\").replace('"', "\\\""));
    let list = all.iter().map(quoted).collect::<Vec<_>>().join(", ");
    let value = HeaderValue::try_from(list).ok().filter(|_| all.len() <= MAX_GROUPS)?;
    response.insert(CACHE_GROUPS, value);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    #[test]
    fn only_lists_of_strings_name_groups() {
        let rows: [(&str, &[&str]); 12] = [
            ("\"a\"", &["a"]),
            ("\"a\", \"B c\";x=1", &["a", "B c"]), // parameters are ignored
            ("\"a\"\nCache-Groups: \"b\"", &["a", "b"]),
            ("\"a\\\"b\"", &["a\"b"]),
            ("\"\"", &[""]),
            ("", &[]),
            ("a", &[]),
            ("\"a\", b", &[]), // one invalid member invalidates the field
            ("\"a\", (\"b\")", &[]),
            ("\"a\",", &[]),
            ("\"a", &[]),
            ("\"a\" \"b\"", &[]),
        ];
        for (field, want) in rows {
            let response = headers(&format!("Cache-Groups: {field}"));
            assert_eq!(parse_groups(&response, &CACHE_GROUPS), want, "{field}");
            assert!(parse_groups(&response, &CACHE_GROUP_INVALIDATION).is_empty());
        }
        let many = (0..200).map(|n| format!("\"{n}\"")).collect::<Vec<_>>().join(", ");
        let response = headers(&format!("Cache-Groups: {many}"));
        assert_eq!(parse_groups(&response, &CACHE_GROUPS).len(), MAX_GROUPS);
    }
    #[test]
    fn combined_responses_keep_the_groups_of_both() {
        let rows = [
            ("\"a\"", "\"b\", \"a\"", Some("\"a\", \"b\"")),
            ("\"a\";x=1", "\"a\"", Some("\"a\";x=1")),
            ("malformed", "\"q\\\"\\\\\"", Some("\"q\\\"\\\\\"")),
            ("\"a\"", "malformed", Some("\"a\"")),
        ];
        for (new, old, want) in rows {
            let mut response = headers(&format!("Cache-Groups: {new}"));
            let is_kept = merge_groups(&mut response, &headers(&format!("Cache-Groups: {old}")));
            let found = is_kept.map(|()| response[CACHE_GROUPS].to_str().unwrap());
            assert_eq!(found, want, "{new} and {old}");
        }
        let many = |from: usize, to: usize| {
            let list = (from..to).map(|n| format!("\"{n}\"")).collect::<Vec<_>>().join(", ");
            headers(&format!("Cache-Groups: {list}"))
        };
        assert!(merge_groups(&mut many(0, 100), &many(50, MAX_GROUPS)).is_some());
        assert!(merge_groups(&mut many(0, 100), &many(50, MAX_GROUPS + 1)).is_none());
    }
}
