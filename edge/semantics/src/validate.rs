//! Validators (RFC 9110 §8.8), preconditions (RFC 9110 §13), and the headers of a 304.
//!
//! # Invariants
//! - An invalid tag or date is ignored and matches nothing.
//! - An origin evaluates all conditions. A cache evaluates `If-None-Match` and `If-Modified-Since`
//!   (§4.3.2), and the other two only for a range, which the client joins to bytes that it has.

use std::time::SystemTime;

use http::Method;
use http::header::{
    self, DATE, ETAG, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_MODIFIED_SINCE,
    IF_NONE_MATCH, IF_UNMODIFIED_SINCE, LAST_MODIFIED,
};

use crate::time::HttpDate;
use crate::{date, list};

/// An entity-tag (RFC 9110 §8.8.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntityTag {
    /// `W/`: equivalent, but not necessarily identical.
    pub weak: bool,
    /// The text between the quotes. It has no escapes.
    pub opaque: Box<[u8]>,
}

impl EntityTag {
    /// Creates a strong tag. `None` if `opaque` contains quotes, spaces or control characters.
    pub fn strong(opaque: &str) -> Option<Self> {
        let opaque = opaque.as_bytes();
        opaque
            .iter()
            .all(|byte| is_etagc(*byte))
            .then(|| Self { weak: false, opaque: opaque.into() })
    }

    /// Reads exactly one tag.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let (tag, rest) = Tag::parse_first(text)?;
        rest.is_empty().then(|| Self { weak: tag.weak, opaque: tag.opaque.into() })
    }

    /// Strong comparison: both tags are strong and equal (RFC 9110 §8.8.3.2).
    pub fn strong_eq(&self, other: &Self) -> bool {
        !self.weak && !other.weak && self.opaque == other.opaque
    }

    /// Weak comparison: the tags are equal, ignoring `W/` (RFC 9110 §8.8.3.2).
    pub fn weak_eq(&self, other: &Self) -> bool {
        self.opaque == other.opaque
    }

    /// The header value.
    pub fn to_value(&self) -> HeaderValue {
        let mut text = Vec::with_capacity(self.opaque.len() + 4);
        text.extend_from_slice(if self.weak { b"W/\"" } else { b"\"" });
        text.extend_from_slice(&self.opaque);
        text.push(b'"');
        // Fails only for tags built from bytes that are invalid in a header.
        HeaderValue::from_maybe_shared(text).unwrap_or_else(|_| HeaderValue::from_static("W/\"\""))
    }
}

/// A tag that borrows from a header.
#[derive(Clone, Copy)]
pub(crate) struct Tag<'a> {
    pub(crate) weak: bool,
    pub(crate) opaque: &'a [u8],
}

impl<'a> Tag<'a> {
    fn parse_first(text: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (weak, quoted) = match text.strip_prefix(b"W/") {
            Some(quoted) => (true, quoted),
            None => (false, text),
        };
        let opened = quoted.strip_prefix(b"\"")?;
        let end = opened.iter().position(|byte| *byte == b'"')?;
        let (opaque, closing) = opened.split_at_checked(end)?;
        let is_valid = opaque.iter().all(|byte| is_etagc(*byte));
        is_valid.then_some((Self { weak, opaque }, closing.get(1..)?))
    }
}

fn is_etagc(byte: u8) -> bool {
    byte == 0x21 || (0x23..=0x7e).contains(&byte) || byte >= 0x80
}

/// The validators of a representation, for conditional requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Validators {
    /// `ETag`.
    pub etag: Option<EntityTag>,
    /// `Last-Modified`.
    pub last_modified: Option<HttpDate>,
    /// `Date`: when the origin sent the representation. `last_modified` is a strong validator if it
    /// is at least a second older (RFC 9110 §8.8.2.2). A cache falls back to this date if there is
    /// no `last_modified` (§4.3.2). An origin that reads its own files uses the current time.
    pub date: Option<HttpDate>,
}

fn parse_date_header(response: &HeaderMap, name: &HeaderName) -> Option<SystemTime> {
    list::single_value(response, name).and_then(|line| date::parse(line.as_bytes()))
}

impl Validators {
    /// Reads the validators from response headers, ignoring repeated or malformed ones.
    pub fn from_headers(response: &HeaderMap) -> Self {
        Self::with_date(response, parse_date_header(response, &DATE))
    }

    /// Like [`Self::from_headers`], with a known date.
    pub(crate) fn with_date(response: &HeaderMap, date: Option<SystemTime>) -> Self {
        let etag =
            list::single_value(response, &ETAG).and_then(|line| EntityTag::parse(line.as_bytes()));
        let last_modified = parse_date_header(response, &LAST_MODIFIED).map(HttpDate::from);
        Self { etag, last_modified, date: date.map(HttpDate::from) }
    }

    /// Whether there is nothing to validate with.
    pub fn is_empty(&self) -> bool {
        self.etag.is_none() && self.last_modified.is_none()
    }

    /// Headers that make an upstream request conditional on these validators (§4.3.1). They replace
    /// the client's own conditions, which are about the client's copy.
    pub fn conditional_headers(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let tag = self.etag.as_ref().map(|etag| (IF_NONE_MATCH, etag.to_value()));
        let time = self.last_modified;
        tag.into_iter().chain(time.map(|time| (IF_MODIFIED_SINCE, date::format(time.get()))))
    }

    /// Whether a 304 to a request with these validators confirms this representation (§4.3.4). If
    /// not, the stored response must not be freshened: drop it and retry without conditions.
    ///
    /// Tags are compared weakly: the request had only one tag, and servers that compress on the fly
    /// sometimes weaken it.
    pub fn is_confirmed_by(&self, not_modified: &HeaderMap) -> bool {
        let theirs = Self::from_headers(not_modified);
        match (&self.etag, &theirs.etag) {
            (Some(ours), Some(theirs)) => ours.weak_eq(theirs),
            (None, Some(_)) => false,
            (_, None) => match (self.last_modified, theirs.last_modified) {
                (Some(ours), Some(theirs)) => ours == theirs,
                (None, _) | (_, None) => true,
            },
        }
    }

    /// Whether a 200 to HEAD describes the same representation (§4.3.5): its tag, date and length,
    /// where present, are equal.
    pub fn matches_head(&self, response: &HeaderMap, length: u64) -> bool {
        let theirs = Self::from_headers(response);
        let same_tag = match (&self.etag, &theirs.etag) {
            (Some(ours), Some(theirs)) => ours.weak_eq(theirs),
            (None, Some(_)) => false,
            (_, None) => !response.contains_key(ETAG),
        };
        let same_date = !response.contains_key(LAST_MODIFIED)
            || (theirs.last_modified.is_some() && self.last_modified == theirs.last_modified);
        let declared = list::single_value(response, &header::CONTENT_LENGTH);
        let same_length = !response.contains_key(header::CONTENT_LENGTH)
            || declared.and_then(|declared| list::parse_decimal(declared.as_bytes()))
                == Some(length);
        same_tag && same_date && same_length
    }

    /// Whether both have the same validators, or none.
    pub fn is_same_version(&self, other: &Self) -> bool {
        self.etag == other.etag && self.last_modified == other.last_modified
    }

    /// Whether `time` equals the modification date, and that date is strong.
    pub(crate) fn is_strong_date(&self, time: HttpDate) -> bool {
        self.last_modified == Some(time) && self.date.is_some_and(|date| date > time)
    }
}

/// The result of a request's conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// Respond as if there were no conditions.
    Proceed,
    /// Respond with 304.
    NotModified,
    /// Respond with 412.
    Failed,
}

/// Evaluates conditions like an origin, in the order of RFC 9110 §13.2.2. Call it only if the
/// response would otherwise be 2xx (RFC 9110 §13.2.1).
pub fn precondition_at_origin(
    method: &Method,
    request: &HeaderMap,
    validators: &Validators,
) -> Precondition {
    if has_changed(request, validators) {
        return Precondition::Failed;
    }
    check_not_modified(method, request, validators, validators.last_modified)
}

/// Whether `If-Match` or `If-Unmodified-Since` fails (steps 1 and 2 of RFC 9110 §13.2.2).
fn has_changed(request: &HeaderMap, validators: &Validators) -> bool {
    if request.contains_key(IF_MATCH) {
        return !any_tag(request, &IF_MATCH, |tag| strong_match(validators, tag));
    }
    let since = condition_date(request, &IF_UNMODIFIED_SINCE, validators);
    since.zip(validators.last_modified).is_some_and(|(since, modified)| modified > since)
}

/// Whether a request is for a range, and has `If-Match` or `If-Unmodified-Since`.
pub fn has_range_condition(method: &Method, request: &HeaderMap) -> bool {
    request.contains_key(header::RANGE)
        && *method == Method::GET
        && (request.contains_key(IF_MATCH) || request.contains_key(IF_UNMODIFIED_SINCE))
}

/// Whether a conditional range request gets 412 instead of a part of `response`, which has these
/// `validators`.
pub fn fails_range_condition(
    request: &HeaderMap,
    response: &HeaderMap,
    validators: &Validators,
) -> bool {
    // Some origins send tags without quotes. Their clients could otherwise never resume.
    let malformed = list::single_value(response, &ETAG).filter(|_| validators.etag.is_none());
    let is_named =
        malformed.zip(list::single_value(request, &IF_MATCH)).is_some_and(|(ours, theirs)| {
            !ours.as_bytes().starts_with(b"W/")
                && ours.as_bytes() == strip_quotes(theirs.as_bytes())
        });
    !is_named && has_changed(request, validators)
}

fn strip_quotes(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(text)
}

/// Whether `If-Match` names the tag of these validators. `*` names none.
pub fn is_named_by_if_match(request: &HeaderMap, validators: &Validators) -> bool {
    let mut tags = request.get_all(IF_MATCH).iter().flat_map(|line| Tags(line.as_bytes()));
    tags.any(|(_, tag)| tag.is_some_and(|tag| strong_match(validators, tag)))
}

/// Evaluates conditions like a cache: ignores `If-Match` and `If-Unmodified-Since`, and uses `Date`
/// if there is no `Last-Modified` (§4.3.2).
pub fn precondition_at_cache(
    method: &Method,
    request: &HeaderMap,
    validators: &Validators,
) -> Precondition {
    check_not_modified(method, request, validators, validators.last_modified.or(validators.date))
}

/// Evaluates `If-None-Match` and `If-Modified-Since` (steps 3 and 4 of RFC 9110 §13.2.2).
fn check_not_modified(
    method: &Method,
    request: &HeaderMap,
    validators: &Validators,
    modified: Option<HttpDate>,
) -> Precondition {
    let is_get_or_head = *method == Method::GET || *method == Method::HEAD;
    if request.contains_key(IF_NONE_MATCH) {
        return match any_tag(request, &IF_NONE_MATCH, |tag| weak_match(validators, tag)) {
            false => Precondition::Proceed,
            true if is_get_or_head => Precondition::NotModified,
            true => Precondition::Failed,
        };
    }
    let Some(since) = condition_date(request, &IF_MODIFIED_SINCE, validators) else {
        return Precondition::Proceed;
    };
    match modified {
        Some(modified) if is_get_or_head && modified <= since => Precondition::NotModified,
        Some(_) | None => Precondition::Proceed,
    }
}

/// Parses the date in a conditional header. A two-digit year is resolved relative to the response's
/// date.
fn condition_date(
    request: &HeaderMap,
    name: &HeaderName,
    validators: &Validators,
) -> Option<HttpDate> {
    let line = list::single_value(request, name)?.as_bytes();
    let time = match validators.date.or(validators.last_modified) {
        Some(near) => date::parse_at(line, near.get()),
        None => date::parse(line),
    };
    time.map(HttpDate::from)
}

fn strong_match(validators: &Validators, tag: Tag<'_>) -> bool {
    let ours = validators.etag.as_ref();
    ours.is_some_and(|ours| !ours.weak && !tag.weak && *ours.opaque == *tag.opaque)
}

fn weak_match(validators: &Validators, tag: Tag<'_>) -> bool {
    validators.etag.as_ref().is_some_and(|ours| *ours.opaque == *tag.opaque)
}

/// Whether a tag of the list matches; `*` matches any existing representation.
pub(crate) fn any_tag(
    request: &HeaderMap,
    name: &HeaderName,
    mut matches: impl FnMut(Tag<'_>) -> bool,
) -> bool {
    request.get_all(name).iter().any(|line| {
        let line = line.as_bytes().trim_ascii();
        line == b"*" || Tags(line).any(|(_, tag)| tag.is_some_and(&mut matches))
    })
}

/// Entity-tags in one line, with their text. Invalid text ends at the next comma.
pub(crate) struct Tags<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Tags<'a> {
    type Item = (&'a [u8], Option<Tag<'a>>);

    fn next(&mut self) -> Option<Self::Item> {
        let begin = self.0.iter().position(|byte| !b", \t".contains(byte))?;
        let rest = self.0.get(begin..)?;
        let (tag, after) = match Tag::parse_first(rest) {
            Some((tag, after)) => (Some(tag), after),
            None => {
                let comma = rest.iter().position(|byte| *byte == b',');
                (None, comma.and_then(|at| rest.get(at..)).unwrap_or_default())
            }
        };
        self.0 = after;
        let text = rest.get(..rest.len() - after.len())?;
        Some((text.trim_ascii_end(), tag))
    }
}

/// Whether a 304 repeats this header of the stored response (RFC 9110 §15.4.5). It omits those that
/// describe the body. `Last-Modified` stays if there is no `ETag`.
pub fn is_sent_with_not_modified(name: &[u8], has_etag: impl FnOnce() -> bool) -> bool {
    match name {
        b"accept-ranges" | b"content-digest" | b"content-encoding" | b"content-language"
        | b"content-length" | b"content-md5" | b"content-range" | b"content-type" | b"digest"
        | b"repr-digest" => false,
        b"last-modified" => !has_etag(),
        _ => true,
    }
}

/// The headers of a 304 for a stored response.
pub fn not_modified_headers(stored: &HeaderMap) -> HeaderMap {
    let mut headers = stored.clone();
    for name in stored.keys() {
        if !is_sent_with_not_modified(name.as_str().as_bytes(), || stored.contains_key(ETAG)) {
            headers.remove(name);
        }
    }
    headers
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fixtures::{headers, wall};

    fn validators(text: &str) -> Validators {
        Validators::from_headers(&headers(text))
    }

    #[test]
    fn tags_must_be_quoted() {
        let tag = |weak, opaque: &str| Some(EntityTag { weak, opaque: opaque.as_bytes().into() });
        let rows = [
            ("\"abc\"", tag(false, "abc")),
            ("W/\"abc\"", tag(true, "abc")),
            ("\"\"", tag(false, "")),
            ("\"a,b\\\"", tag(false, "a,b\\")), // RFC 9110 §8.8.3: no escapes
            ("\"ü\"", tag(false, "ü")),
            ("abc", None),
            ("w/\"abc\"", None),
            ("W\"abc\"", None),
            ("\"abc", None),
            ("\"a b\"", None),
            ("\"abc\" ", None),
            ("\"abc\", \"d\"", None),
            ("*", None),
            ("", None),
        ];
        for (text, want) in rows {
            assert_eq!(EntityTag::parse(text.as_bytes()), want, "{text:?}");
        }
        assert_eq!(EntityTag::strong("abc"), tag(false, "abc"));
        assert_eq!(EntityTag::strong("a\"c"), None);
    }

    #[test]
    fn strong_comparison_excludes_weak_tags() {
        // The table of RFC 9110 §8.8.3.2.
        let rows = [
            ("W/\"1\"", "W/\"1\"", false, true),
            ("W/\"1\"", "W/\"2\"", false, false),
            ("W/\"1\"", "\"1\"", false, true),
            ("\"1\"", "\"1\"", true, true),
        ];
        for (one, other, strong, weak) in rows {
            let [a, b] = [one, other].map(|text| EntityTag::parse(text.as_bytes()).unwrap());
            assert_eq!((a.strong_eq(&b), b.strong_eq(&a)), (strong, strong), "{one} {other}");
            assert_eq!((a.weak_eq(&b), b.weak_eq(&a)), (weak, weak), "{one} {other}");
        }
    }

    #[test]
    fn origin_evaluates_conditions_in_order() {
        use Precondition::{Failed, NotModified, Proceed};
        let ours = validators("ETag: \"a\"\nLast-Modified: @-100\nDate: @0");
        let rows = [
            // conditions, of a GET, of a PUT
            ("", Proceed, Proceed),
            ("If-Match: \"a\"", Proceed, Proceed),
            ("If-Match: \"x\", \"a\"", Proceed, Proceed),
            ("If-Match: *", Proceed, Proceed),
            ("If-Match: W/\"a\"", Failed, Failed), // strong comparison
            ("If-Match: \"x\"", Failed, Failed),
            ("If-Match: a", Failed, Failed),
            ("If-Match: \"a\"\nIf-Unmodified-Since: @-200", Proceed, Proceed), // step 1 over 2
            ("If-Unmodified-Since: @-100", Proceed, Proceed),
            ("If-Unmodified-Since: @-101", Failed, Failed),
            ("If-Unmodified-Since: rubbish", Proceed, Proceed),
            ("If-None-Match: \"a\"", NotModified, Failed),
            ("If-None-Match: W/\"a\"", NotModified, Failed), // weak comparison
            ("If-None-Match: *", NotModified, Failed),
            ("If-None-Match: \"x\"", Proceed, Proceed),
            ("If-None-Match: \"x\"\nIf-None-Match: \"a\"", NotModified, Failed),
            ("If-None-Match: \"x\",, W/\"y\" ,\t\"a\"", NotModified, Failed),
            ("If-None-Match: \"x, a\"", Proceed, Proceed),
            ("If-None-Match: a", Proceed, Proceed),
            ("If-None-Match: a, \"a\"", NotModified, Failed),
            ("If-None-Match: \"x\"\nIf-Modified-Since: @0", Proceed, Proceed), // step 3 over 4
            ("If-None-Match: \"a\"\nIf-Modified-Since: @-200", NotModified, Failed),
            ("If-Modified-Since: @-100", NotModified, Proceed),
            ("If-Modified-Since: @0", NotModified, Proceed),
            ("If-Modified-Since: @-101", Proceed, Proceed),
            ("If-Modified-Since: Saturday, 13-Nov-27 23:58:20 GMT", NotModified, Proceed),
            ("If-Modified-Since: Sat Nov 13 23:58:19 2027", Proceed, Proceed),
            ("If-Modified-Since: rubbish", Proceed, Proceed),
            ("If-Modified-Since: @0\nIf-Modified-Since: @0", Proceed, Proceed),
            ("If-Match: \"a\"\nIf-None-Match: \"a\"", NotModified, Failed),
            ("If-Match: \"x\"\nIf-None-Match: \"a\"", Failed, Failed),
        ];
        for (request, get, put) in rows {
            let request = headers(request);
            assert_eq!(
                precondition_at_origin(&Method::GET, &request, &ours),
                get,
                "GET {request:?}"
            );
            assert_eq!(
                precondition_at_origin(&Method::HEAD, &request, &ours),
                get,
                "HEAD {request:?}"
            );
            assert_eq!(
                precondition_at_origin(&Method::PUT, &request, &ours),
                put,
                "PUT {request:?}"
            );
        }
    }

    #[test]
    fn dates_compare_in_whole_seconds() {
        let modified = wall(-100) + Duration::from_millis(900);
        let ours = Validators { last_modified: Some(modified.into()), ..Validators::default() };
        let asked = |text| precondition_at_origin(&Method::GET, &headers(text), &ours);
        assert_eq!(asked("If-Modified-Since: @-100"), Precondition::NotModified);
        assert_eq!(asked("If-Unmodified-Since: @-100"), Precondition::Proceed);
    }

    #[test]
    fn cache_ignores_origin_conditions_and_uses_date() {
        use Precondition::{NotModified, Proceed};
        let rows = [
            // stored, conditions
            ("ETag: \"a\"", "If-Match: \"x\"", Proceed), // §4.3.2
            ("Last-Modified: @-100", "If-Unmodified-Since: @-200", Proceed),
            ("ETag: \"a\"", "If-None-Match: \"a\"", NotModified),
            ("Date: @0", "If-Modified-Since: @0", NotModified),
            ("Date: @0", "If-Modified-Since: @5", NotModified),
            ("Date: @0", "If-Modified-Since: @-3000", Proceed), // the client's copy is older
            ("Date: @0\nLast-Modified: @-100", "If-Modified-Since: @-50", NotModified),
        ];
        for (stored, request, want) in rows {
            let got = precondition_at_cache(&Method::GET, &headers(request), &validators(stored));
            assert_eq!(got, want, "{stored:?} {request:?}");
        }
        let origin = precondition_at_origin(
            &Method::GET,
            &headers("If-Modified-Since: @0"),
            &validators("Date: @0"),
        );
        assert_eq!(origin, Proceed, "RFC 9110 §13.1.3: no modification date, no condition");
    }

    #[test]
    fn a_range_of_a_changed_response_fails() {
        let rows = [
            // response, conditions, whether they fail
            ("ETag: \"a\"", "If-Match: \"x\", \"a\"", false),
            ("ETag: \"a\"", "If-Match: *", false),
            ("ETag: \"a\"", "If-Match: \"x\"", true),
            ("ETag: \"a\"", "If-Match: a", true),
            ("ETag: W/\"a\"", "If-Match: W/\"a\"", true),
            ("", "If-Match: \"a\"", true),
            ("ETag: 0x8D", "If-Match: 0x8D", false),
            ("ETag: 0x8D", "If-Match: \"0x8D\"", false),
            ("ETag: 0x8E", "If-Match: 0x8D", true),
            ("ETag: W/a", "If-Match: W/a", true),
            ("Last-Modified: @-9", "If-Unmodified-Since: @-9", false),
            ("Last-Modified: @-9", "If-Unmodified-Since: @-10", true),
            ("Date: @0", "If-Unmodified-Since: @-10", false), // RFC 9110 §13.1.4
        ];
        for (response, conditions, want) in rows {
            let request = headers(&format!("Range: bytes=1-\n{conditions}"));
            assert!(has_range_condition(&Method::GET, &request));
            assert!(!has_range_condition(&Method::HEAD, &request));
            assert!(!has_range_condition(&Method::GET, &headers(conditions)));
            let got = fails_range_condition(&request, &headers(response), &validators(response));
            assert_eq!(got, want, "{response:?} {conditions:?}");
        }
    }

    #[test]
    fn validators_become_conditions() {
        let rows = [
            ("ETag: W/\"ours\"", "If-None-Match: W/\"ours\""),
            ("Last-Modified: @-7", "If-Modified-Since: @-7"),
            ("ETag: \"a\"\nLast-Modified: @-7", "If-None-Match: \"a\"\nIf-Modified-Since: @-7"),
            ("", ""),
        ];
        for (response, request) in rows {
            let conditions: HeaderMap = validators(response).conditional_headers().collect();
            assert_eq!(conditions, headers(request), "{response}");
        }
    }

    #[test]
    fn repeated_or_malformed_validators_are_ignored() {
        for none in ["", "ETag: abc", "ETag: \"a\"\nETag: \"a\"", "Last-Modified: 0"] {
            assert!(validators(none).is_empty(), "{none:?}");
        }
    }

    #[test]
    fn a_304_for_another_representation_confirms_nothing() {
        let rows = [
            ("ETag: \"a\"", "ETag: \"a\"", true),
            ("ETag: \"a\"", "ETag: W/\"a\"", true),
            ("ETag: \"a\"", "ETag: \"b\"", false),
            ("ETag: \"a\"", "", true),
            ("Last-Modified: @-9", "ETag: \"b\"", false),
            ("Last-Modified: @-9", "Last-Modified: @-9", true),
            ("Last-Modified: @-9", "Last-Modified: @-8", false),
            ("ETag: \"a\"\nLast-Modified: @-9", "ETag: \"a\"\nLast-Modified: @-8", true),
        ];
        for (stored, not_modified, want) in rows {
            let got = validators(stored).is_confirmed_by(&headers(not_modified));
            assert_eq!(got, want, "{stored:?} {not_modified:?}");
        }
    }

    #[test]
    fn head_matches_if_no_field_differs() {
        let rows = [
            // stored, 200 to HEAD, the same
            ("ETag: \"a\"", "", true),
            ("ETag: \"a\"", "ETag: \"a\"", true),
            ("ETag: \"a\"", "ETag: W/\"a\"", true),
            ("ETag: \"a\"", "ETag: \"b\"", false),
            ("ETag: \"a\"", "ETag: b", false), // unreadable: not the same
            ("", "ETag: \"a\"", false),
            ("Last-Modified: @-9", "Last-Modified: @-9", true),
            ("Last-Modified: @-9", "Last-Modified: @-8", false),
            ("Last-Modified: @-9", "Last-Modified: 0", false),
            ("", "Last-Modified: @-9", false),
            ("ETag: \"a\"", "ETag: \"a\"\nContent-Length: 7", true),
            ("ETag: \"a\"", "ETag: \"a\"\nContent-Length: 8", false),
            ("", "Content-Length: 7", true),
            ("", "Content-Length: x", false),
            ("", "", true),
        ];
        for (stored, response, want) in rows {
            let got = validators(stored).matches_head(&headers(response), 7);
            assert_eq!(got, want, "{stored:?} {response:?}");
        }
    }

    #[test]
    fn a_304_omits_representation_fields() {
        let stored = headers(
            "ETag: \"a\"\nLast-Modified: @-9\nDate: @0\nExpires: @9\nCache-Control: max-age=9
             Vary: Accept\nContent-Location: /a\nContent-Security-Policy: x\nX-Any: y
             Content-Type: text/html\nContent-Length: 3\nContent-Encoding: gzip
             Content-Language: de\nContent-Range: bytes 0-1/2\nAccept-Ranges: bytes",
        );
        let want = headers(
            "ETag: \"a\"\nDate: @0\nExpires: @9\nCache-Control: max-age=9
             Vary: Accept\nContent-Location: /a\nContent-Security-Policy: x\nX-Any: y",
        );
        assert_eq!(not_modified_headers(&stored), want);
        let untagged = headers("Last-Modified: @-9\nContent-Type: text/html");
        assert_eq!(not_modified_headers(&untagged), headers("Last-Modified: @-9"));
    }
}
