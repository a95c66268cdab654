//! `Accept-Language` (RFC 9110 §12.5.4): whether two requests are equivalent, and which of a site's
//! languages matches a request best (RFC 4647 §3.4).
//!
//! # Invariants
//! - Case, whitespace, line breaks and the spelling of a weight are ignored; ranges are compared in
//!   the order of their weights.
//! - Comparing a request with a stored value does not allocate.
//! - Any value that is not a list of at most [`MAX_RANGES`] weighted ranges is compared as text.

use http::HeaderMap;
use http::header::{ACCEPT_LANGUAGE, CONTENT_LANGUAGE};

use crate::list;

/// Max ranges parsed from one request; browsers send about 5. A longer header is compared as text.
pub const MAX_RANGES: usize = 32;

/// How a site distinguishes requests by `Accept-Language`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LanguagePolicy {
    /// The order of ranges with equal weight matters. RFC 9110 §12.5.4 does not allow relying on
    /// it, but many origins do.
    pub order_matters: bool,
    /// A response with `Content-Language` also matches requests that prefer that language: the
    /// origin has it, and would choose it again.
    pub match_content: bool,
}

/// A language range and its weight in thousandths.
#[derive(Clone, Copy, Debug)]
struct Range<'a> {
    text: &'a [u8],
    weight: u16,
}

/// The ranges of one request by descending weight, without heap memory.
struct Ranges<'a> {
    all: [Range<'a>; MAX_RANGES],
    count: usize,
}

impl<'a> Ranges<'a> {
    /// Parses `Accept-Language`. `None` if it is not a list of at most `MAX_RANGES` weighted
    /// ranges.
    fn parse(request: &'a HeaderMap, policy: LanguagePolicy) -> Option<Self> {
        let mut ranges = Self { all: [Range { text: b"", weight: 0 }; MAX_RANGES], count: 0 };
        for line in request.get_all(ACCEPT_LANGUAGE) {
            for member in
                list::split_members(line.as_bytes()).filter(|member| !member.text.is_empty())
            {
                *ranges.all.get_mut(ranges.count)? = parse_range(member.text)?;
                ranges.count += 1;
            }
        }
        let sorted = ranges.all.get_mut(..ranges.count)?;
        // Insertion sort: stable, in place, and fast for so few.
        for end in 1..sorted.len() {
            let mut at = end;
            while let Some([before, here]) =
                at.checked_sub(1).and_then(|one| sorted.get_mut(one..=at))
                && policy.comes_first(here, before)
            {
                std::mem::swap(before, here);
                at -= 1;
            }
        }
        Some(ranges)
    }

    fn all(&self) -> &[Range<'a>] {
        self.all.get(..self.count).unwrap_or_default()
    }

    /// The range with the strictly highest weight, if there is one.
    fn preferred(&self) -> Option<&'a [u8]> {
        match self.all() {
            [first, second, ..] if first.weight == second.weight => None,
            [first, ..] if first.weight > 0 && first.text != b"*" => Some(first.text),
            _ => None,
        }
    }
}

impl LanguagePolicy {
    fn comes_first(self, one: &Range<'_>, other: &Range<'_>) -> bool {
        one.weight > other.weight
            || (one.weight == other.weight
                && !self.order_matters
                && lower(one.text).lt(lower(other.text)))
    }
}

fn lower(text: &[u8]) -> impl Iterator<Item = u8> + '_ {
    text.iter().map(u8::to_ascii_lowercase)
}

/// Parses a range such as `de-CH;q=0.8`.
fn parse_range(member: &[u8]) -> Option<Range<'_>> {
    let mut parts = member.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let text = parts.next().filter(|text| *text == b"*" || is_tag(text))?;
    let weight = parts.next().map_or(Some(1000), parse_weight)?;
    parts.next().is_none().then_some(Range { text, weight })
}

/// Whether `text` is a language tag: subtags of 1 to 8 letters or digits between dashes, the first
/// with letters only (RFC 4647 §2.1).
fn is_tag(text: &[u8]) -> bool {
    let mut subtags = text.split(|byte| *byte == b'-');
    let sized = |subtag: &[u8]| (1..=8).contains(&subtag.len());
    subtags.next().is_some_and(|first| sized(first) && first.iter().all(u8::is_ascii_alphabetic))
        && subtags.all(|subtag| sized(subtag) && subtag.iter().all(u8::is_ascii_alphanumeric))
}

/// Parses a weight such as `q=0.25` into thousandths (RFC 9110 §12.4.2).
pub(crate) fn parse_weight(parameter: &[u8]) -> Option<u16> {
    let [b'q' | b'Q', b'=', value @ ..] = parameter else { return None };
    let (integer, fraction) = match value {
        [integer] => (integer, &[][..]),
        [integer, b'.', fraction @ ..] if fraction.len() <= 3 => (integer, fraction),
        _ => return None,
    };
    let thousandths =
        [100, 10, 1].into_iter().zip(fraction).try_fold(0, |sum, (unit, digit)| {
            digit.is_ascii_digit().then(|| sum + unit * u16::from(digit - b'0'))
        })?;
    match integer {
        b'0' => Some(thousandths),
        b'1' if thousandths == 0 => Some(1000),
        _ => None,
    }
}

/// `Accept-Language` of the stored response's request, and the language of the response.
#[derive(Clone, Debug)]
pub(crate) struct Languages {
    policy: LanguagePolicy,
    value: RequestValue,
    /// The response's single `Content-Language`, if the site matches by it.
    content: Option<Box<[u8]>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum RequestValue {
    Absent,
    /// In lower case, sorted according to the [`LanguagePolicy`].
    Ranges(Box<[(Box<[u8]>, u16)]>),
    /// Canonical text of any other value.
    Text(Box<[u8]>),
}

/// Compares only the policy and the request's value, not the language of the response.
impl PartialEq for Languages {
    fn eq(&self, other: &Self) -> bool {
        self.policy == other.policy && self.value == other.value
    }
}

impl Eq for Languages {}

impl Languages {
    /// Heap memory, in bytes.
    pub(crate) fn memory_size(&self) -> usize {
        let value = match &self.value {
            RequestValue::Absent => 0,
            RequestValue::Text(text) => text.len(),
            RequestValue::Ranges(ranges) => {
                size_of_val(&**ranges) + ranges.iter().map(|(text, _)| text.len()).sum::<usize>()
            }
        };
        value + self.content.as_ref().map_or(0, |content| content.len())
    }

    pub(crate) fn new(request: &HeaderMap, response: &HeaderMap, policy: LanguagePolicy) -> Self {
        let value = match Ranges::parse(request, policy) {
            _ if !request.contains_key(ACCEPT_LANGUAGE) => RequestValue::Absent,
            Some(ranges) => {
                let owned = |range: &Range<'_>| (lower(range.text).collect(), range.weight);
                RequestValue::Ranges(ranges.all().iter().map(owned).collect())
            }
            None => RequestValue::Text(canonical_text(request).collect()),
        };
        let content =
            list::single_value(response, &CONTENT_LANGUAGE).filter(|_| policy.match_content);
        let content = content.map(|line| line.as_bytes().trim_ascii()).filter(|tag| is_tag(tag));
        Self { policy, value, content: content.map(Into::into) }
    }

    /// An `Accept-Language` equivalent to that of the original request, if it had one.
    pub(crate) fn request_value(&self) -> Option<Vec<u8>> {
        match &self.value {
            RequestValue::Absent => None,
            RequestValue::Text(text) => Some(text.strip_suffix(b",").unwrap_or(text).to_vec()),
            RequestValue::Ranges(ranges) => {
                let members = ranges.iter().map(|(text, weight)| match weight {
                    1000.. => text.to_vec(),
                    weight => [text, format!(";q=0.{weight:03}").as_bytes()].concat(),
                });
                Some(members.collect::<Vec<_>>().join(&b", "[..]))
            }
        }
    }

    /// The language of the response, if it is used for matching.
    pub(crate) fn content(&self) -> Option<&[u8]> {
        self.content.as_deref()
    }

    pub(crate) fn matches(&self, request: &HeaderMap) -> bool {
        if !request.contains_key(ACCEPT_LANGUAGE) {
            return self.value == RequestValue::Absent;
        }
        let Some(ranges) = Ranges::parse(request, self.policy) else {
            return match &self.value {
                RequestValue::Text(stored) => canonical_text(request).eq(stored.iter().copied()),
                RequestValue::Absent | RequestValue::Ranges(_) => false,
            };
        };
        let same = match &self.value {
            RequestValue::Ranges(stored) => {
                let equals = |(range, (text, weight)): (&Range<'_>, &(Box<[u8]>, u16))| {
                    range.weight == *weight && range.text.eq_ignore_ascii_case(text)
                };
                stored.len() == ranges.count && ranges.all().iter().zip(stored).all(equals)
            }
            RequestValue::Absent | RequestValue::Text(_) => false,
        };
        let preferred = || ranges.preferred();
        same || self
            .content
            .as_deref()
            .is_some_and(|content| preferred().is_some_and(|tag| tag.eq_ignore_ascii_case(content)))
    }
}

/// Combines lines, removes whitespace around commas, and converts to lower case.
fn canonical_text(request: &HeaderMap) -> impl Iterator<Item = u8> + '_ {
    let lines = request.get_all(ACCEPT_LANGUAGE).iter();
    let members = lines.flat_map(|line| list::split_members(line.as_bytes()));
    members.flat_map(|member| member.text.iter().map(u8::to_ascii_lowercase).chain(*b","))
}

/// The index of the site's language that best matches `request`, by lookup (RFC 4647 §3.4). `None`
/// if no range matches, or the request has none.
pub fn lookup_language<'t>(
    request: &HeaderMap,
    mut site: impl Iterator<Item = &'t str> + Clone,
) -> Option<usize> {
    let policy = LanguagePolicy { order_matters: true, match_content: false };
    let ranges = Ranges::parse(request, policy)?;
    let rejected = |tag: &str| {
        let mut named = ranges.all().iter().filter(|range| range.weight == 0);
        named.any(|range| range.text.eq_ignore_ascii_case(tag.as_bytes()))
    };
    for range in ranges.all().iter().filter(|range| range.weight > 0 && range.text != b"*") {
        let mut wanted = Some(range.text);
        while let Some(text) = wanted {
            let same = |tag: &str| tag.as_bytes().eq_ignore_ascii_case(text) && !rejected(tag);
            if let Some(found) = site.clone().position(same) {
                return Some(found);
            }
            wanted = strip_subtag(text);
        }
    }
    // `*` covers every language that is not named: use the first that is not rejected.
    let any = ranges.all().iter().any(|range| range.weight > 0 && range.text == b"*");
    if any { site.position(|tag| !rejected(tag)) } else { None }
}

/// Removes the last subtag, and then a single letter at the end.
fn strip_subtag(text: &[u8]) -> Option<&[u8]> {
    let end = text.iter().rposition(|byte| *byte == b'-')?;
    let text = text.get(..end)?;
    match text {
        [rest @ .., b'-', _] => Some(rest),
        _ => Some(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    const BY_WEIGHT: LanguagePolicy = LanguagePolicy { order_matters: false, match_content: true };
    const BY_ORDER: LanguagePolicy = LanguagePolicy { order_matters: true, match_content: false };

    fn matches(reading: LanguagePolicy, first: &str, response: &str, next: &str) -> bool {
        let request = |value: &str| match value {
            "-" => HeaderMap::new(),
            value => headers(&format!("Accept-Language: {value}")),
        };
        Languages::new(&request(first), &headers(response), reading).matches(&request(next))
    }

    #[test]
    fn equivalent_lists_select_the_same_variant() {
        let rows = [
            // first, next, by order, by weight
            ("en, de", "en, de", true, true),
            ("en, de", "eN ,DE", true, true), // RFC 4647 §2
            ("en, de", "en\nAccept-Language: de", true, true),
            ("en, de", "en,,de,", true, true), // RFC 9110 §5.6.1.2
            ("en, de", "de, en", false, true), // RFC 9110 §12.5.4: cannot be relied upon
            ("en, de;q=0.5", "de;q=0.5, en", true, true), // weights are what orders them
            ("en, de;q=0.5", "en;q=1, de;Q=0.500", true, true),
            ("en, de;q=0.5", "en, de;q=0.6", false, false),
            ("en;q=0.5, de", "en, de;q=0.5", false, false),
            ("en, de", "en", false, false),
            ("en", "en, de", false, false),
            ("en, *;q=0", "en", false, false),
            ("en", "en-GB", false, false),
            ("en", "-", false, false),
            ("-", "en", false, false),
            ("-", "-", true, true),
            ("", "-", false, false), // empty is not absent
            ("", "", true, true),
            ("en;q=2, de", "en;q=2, de", true, true), // unreadable: as text
            ("en;q=2, de", "en;q=2,DE", true, true),
            ("en;q=2, de", "de, en;q=2", false, false),
            ("en;q=2, de", "en, de", false, false),
            ("e_n", "en", false, false),
        ];
        for (first, next, by_order, by_weight) in rows {
            assert_eq!(matches(BY_ORDER, first, "", next), by_order, "order {first:?} {next:?}");
            assert_eq!(matches(BY_WEIGHT, first, "", next), by_weight, "weight {first:?} {next:?}");
        }
    }

    #[test]
    fn content_language_answers_who_prefers_it() {
        let rows = [
            // Content-Language, next, selected
            ("de", "fr;q=0.5, de;q=1.0", true),
            ("de", "de", true),
            ("DE", "de, *;q=0.1", true),
            ("de", "de, fr", false), // equals: the origin may choose either
            ("de", "fr, de;q=0.9", false), // fr, if the origin has it
            ("de", "de-CH, de;q=0.9", false), // de-CH, if the origin has it
            ("de-CH", "de", false),  // de, if the origin has it
            ("de", "*", false),
            ("de", "de;q=0", false),
            ("de", "-", false),
            ("de, en", "de", false), // names the audience, not the negotiated language
            ("de\nContent-Language: en", "de", false),
            ("", "de", false),
        ];
        for (content, next, want) in rows {
            let response = format!("Content-Language: {content}");
            assert_eq!(matches(BY_WEIGHT, "en, de", &response, next), want, "{content} {next}");
            assert!(!matches(BY_ORDER, "en, de", &response, next), "{content} {next}");
        }
    }

    #[test]
    fn long_lists_are_compared_as_text() {
        let list = |count: usize, first: &str| {
            let mut all = vec![first.to_owned()];
            all.extend((1..count).map(|n| format!("x{}", "abcdefgh".get(..n % 8).unwrap())));
            all.join(", ")
        };
        for (count, folds) in [(MAX_RANGES, true), (MAX_RANGES + 1, false)] {
            let (one, other) = (list(count, "en;q=1"), list(count, "en"));
            assert!(matches(BY_ORDER, &one, "", &one), "{count}");
            assert_eq!(matches(BY_ORDER, &one, "", &other), folds, "{count}");
        }
    }

    #[test]
    fn lookup_shortens_ranges() {
        let site = ["en", "de", "de-CH", "zh-Hant"];
        let rows = [
            ("de", Some("de")),
            ("DE-ch", Some("de-CH")),
            ("de-CH-1996", Some("de-CH")),
            ("de-AT", Some("de")),
            ("fr, de;q=0.5", Some("de")),
            ("fr;q=0.5, de;q=0.2, en;q=0.9", Some("en")),
            ("zh-Hant-CN-x-private1-private2", Some("zh-Hant")), // RFC 4647 §3.4
            ("zh", None),                                        // lookup does not lengthen
            ("fr", None),
            ("*", Some("en")),
            ("fr, *;q=0.1", Some("en")),
            ("*, en;q=0", Some("de")),
            ("de-AT, de;q=0", None),
            ("de;q=0", None),
            ("", None),
            ("de;q=9", None),
        ];
        for (field, want) in rows {
            let request = headers(&format!("Accept-Language: {field}"));
            let found = lookup_language(&request, site.into_iter()).map(|at| site[at]);
            assert_eq!(found, want, "{field}");
        }
        assert_eq!(lookup_language(&HeaderMap::new(), site.into_iter()), None);
    }

    #[test]
    fn weights_have_at_most_three_digits() {
        let rows = [
            ("q=1", Some(1000)),
            ("q=1.000", Some(1000)),
            ("Q=0.5", Some(500)),
            ("q=0.05", Some(50)),
            ("q=0.001", Some(1)),
            ("q=0", Some(0)),
            ("q=0.", Some(0)),
            ("q=1.001", None),
            ("q=0.0001", None),
            ("q=2", None),
            ("q=-1", None),
            ("q=.5", None),
            ("q=", None),
            ("q = 1", None),
            ("x=1", None),
        ];
        for (parameter, want) in rows {
            assert_eq!(parse_weight(parameter.as_bytes()), want, "{parameter}");
        }
    }
}
