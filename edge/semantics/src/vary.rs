//! `Vary`: which requests a stored response matches (§4.1).
//!
//! # Invariants
//! - A header that the original request did not have must be absent from the next one, too.
//! - Encoded content never matches a request that rejects its coding, even without
//!   `Vary: Accept-Encoding`.
//! - [`Vary::matches`] does not allocate.
//!
//! # Deviations
//! - `Accept-Encoding` is compared by the accepted codings among [`Codings`], without their
//!   weights. §4.1 does not call that identical. It is correct because upstream sees only
//!   [`Codings::token`], or because responses in other codings are not stored
//!   ([`crate::coding::has_keyed_codings`]).
//! - The headers that name a client's dictionary select only deltas: shared requests never have
//!   them.

use http::header::{
    ACCEPT_ENCODING, ACCEPT_LANGUAGE, CONTENT_ENCODING, CONTENT_LANGUAGE, HeaderMap, HeaderName,
    HeaderValue, ORIGIN, VARY,
};

use crate::coding::{AcceptEncoding, Coding, accepts, content_codings};
use crate::dictionary::{is_delta, is_dictionary_header};
use crate::foreign_origin::ForeignOrigin;
use crate::identity::{ClientIdentity, is_credential_header};
use crate::language::{LanguagePolicy, Languages};
use crate::list;
use crate::lookup::list_lines;
use crate::script_request::{DATA_REQUEST, asks_for_data};

/// The selecting header of an [outage copy](crate::outage_copy), on disk and between edges.
const OUTAGE_COPY: HeaderName = HeaderName::from_static("meridian-outage-copy");

/// `Vary` is `*` or invalid: no later request matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VaryAny;

/// The selecting headers of a response, with their values in its request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vary {
    headers: Box<[(HeaderName, SelectingValue)]>,
    /// Set if `Origin` selects the response although `Vary` does not name it.
    origin: Option<ForeignOrigin>,
}

/// A request's value of one selecting header.
#[derive(Clone, Debug, PartialEq, Eq)]
enum SelectingValue {
    Absent,
    Codings(Codings),
    /// The coding of the content, if `Vary` does not name `Accept-Encoding`.
    Coded {
        codings: Box<[Box<[u8]>]>,
        /// If the original request did not accept this coding: the codings that it did accept.
        /// Upstream sends this coding to such requests anyway.
        rejected_by: Option<Codings>,
    },
    Languages(Languages),
    /// The canonical text.
    Text(Box<[u8]>),
    /// No request has this value.
    Never,
}

impl Vary {
    /// Parses `Vary` of `response`, and copies the request's values of the headers that it names.
    pub fn from_headers(
        request: &HeaderMap,
        response: &HeaderMap,
        policy: LanguagePolicy,
    ) -> Result<Self, VaryAny> {
        let mut headers: Vec<(HeaderName, SelectingValue)> = Vec::new();
        for member in
            list_lines(response, &VARY).flat_map(|line| list::split_members(line.as_bytes()))
        {
            if member.text.is_empty() {
                continue;
            }
            // `HeaderName` accepts `*` as a name.
            let name = HeaderName::from_bytes(member.text).ok().filter(|name| name != "*");
            let name = name.ok_or(VaryAny)?;
            if is_dictionary_header(&name) && !is_delta(response) {
                continue;
            }
            if !headers.iter().any(|(existing, _)| *existing == name) {
                let stored = if name == ACCEPT_LANGUAGE {
                    SelectingValue::Languages(Languages::new(request, response, policy))
                } else {
                    SelectingValue::from_request(&name, request)
                };
                headers.push((name, stored));
            }
        }
        let origin = ForeignOrigin::restore(request, response);
        Ok(Self { headers: headers.into(), origin }.with_content_coding(request, response))
    }

    /// The selection of an outage copy, which no request matches.
    pub(crate) fn for_outage_copy() -> Self {
        Self { headers: [(OUTAGE_COPY, SelectingValue::Never)].into(), origin: None }
    }

    #[inline]
    pub(crate) fn is_for_outage_copy(&self) -> bool {
        matches!(*self.headers, [(_, SelectingValue::Never)])
    }

    /// Also selects by `Accept-Encoding` if the content is coded but `Vary` does not name it: only
    /// requests that accept the codings match.
    #[must_use]
    pub(crate) fn with_content_coding(self, request: &HeaderMap, response: &HeaderMap) -> Self {
        let codings = content_codings(response).collect::<Vec<_>>();
        if codings.is_empty() || self.names().any(|name| *name == ACCEPT_ENCODING) {
            return self;
        }
        let is_rejected = !codings.iter().all(|coding| accepts(request, coding));
        let stored = SelectingValue::Coded {
            codings: codings.into_iter().map(Into::into).collect(),
            rejected_by: is_rejected.then(|| Codings::from_request(request)),
        };
        let selecting = self.headers.into_iter().chain([(ACCEPT_ENCODING, stored)]);
        Self { headers: selecting.collect(), ..self }
    }

    /// Also selects by a foreign `Origin`, unless `Vary` names that header.
    pub(crate) fn add_origin(&mut self, request: &HeaderMap, response: &HeaderMap) {
        if self.origin.is_none() && !self.names().any(|name| *name == ORIGIN) {
            self.origin = Some(ForeignOrigin::from_exchange(request, response));
        }
    }

    /// Whether `request` has the same value in every selecting header.
    pub fn matches(&self, request: &HeaderMap) -> bool {
        self.headers.iter().all(|(name, stored)| stored.matches(name, request))
            && self.origin.as_ref().is_none_or(|origin| origin.matches(request))
    }

    /// Whether there are no selecting headers, so that any request matches.
    pub fn is_empty(&self) -> bool {
        self.headers.is_empty() && self.origin.is_none()
    }

    /// Whether a credential of one client selects the response.
    pub fn has_credential(&self) -> bool {
        self.headers.iter().any(|(name, stored)| {
            matches!(stored, SelectingValue::Text(_)) && is_credential_header(name)
        })
    }

    /// Request and response headers from which [`Vary::from_headers`] rebuilds the same selection.
    pub fn to_headers(&self) -> (HeaderMap, HeaderMap) {
        let mut request = HeaderMap::new();
        let mut response = HeaderMap::new();
        let set = |headers: &mut HeaderMap, name: &HeaderName, value: Vec<u8>| {
            if let Ok(value) = HeaderValue::from_maybe_shared(value) {
                headers.insert(name.clone(), value);
            }
        };
        for (name, stored) in &self.headers {
            if !matches!(stored, SelectingValue::Coded { .. }) {
                response.append(VARY, HeaderValue::from(name.clone()));
            }
            let value = match stored {
                SelectingValue::Absent => None,
                SelectingValue::Never => Some(b"1".into()),
                SelectingValue::Codings(codings) => Some(codings.token().into()),
                SelectingValue::Coded { codings, rejected_by } => {
                    let codings = codings.join(&b", "[..]);
                    set(&mut response, &CONTENT_ENCODING, codings.clone());
                    Some(rejected_by.map_or(codings, |accepted| accepted.token().into()))
                }
                SelectingValue::Languages(languages) => {
                    if let Some(language) = languages.content() {
                        set(&mut response, &CONTENT_LANGUAGE, language.to_vec());
                    }
                    languages.request_value()
                }
                SelectingValue::Text(text) => {
                    Some(text.strip_suffix(b",").unwrap_or(text).to_vec())
                }
            };
            if let Some(value) = value {
                set(&mut request, name, value);
            }
        }
        if let Some(origin) = &self.origin {
            origin.write(&mut request, &mut response);
        }
        (request, response)
    }

    /// Whether no request value other than the accepted codings selects the response.
    pub(crate) fn selects_by_coding_alone(&self) -> bool {
        let is_value = |(_, stored): &(HeaderName, SelectingValue)| {
            matches!(stored, SelectingValue::Languages(_) | SelectingValue::Text(_))
        };
        !self.headers.iter().any(is_value) && !matches!(self.origin, Some(ForeignOrigin::One(_)))
    }

    /// Heap memory, in bytes.
    pub(crate) fn memory_size(&self) -> usize {
        let heap = |(name, stored): &(HeaderName, SelectingValue)| {
            name.as_str().len()
                + match stored {
                    SelectingValue::Absent | SelectingValue::Codings(_) | SelectingValue::Never => {
                        0
                    }
                    SelectingValue::Coded { codings, .. } => {
                        let text: usize = codings.iter().map(|coding| coding.len()).sum();
                        size_of_val(&**codings) + text
                    }
                    SelectingValue::Languages(languages) => languages.memory_size(),
                    SelectingValue::Text(text) => text.len(),
                }
        };
        let origin = self.origin.as_ref().map_or(0, ForeignOrigin::memory_size);
        size_of_val(&*self.headers) + self.headers.iter().map(heap).sum::<usize>() + origin
    }

    /// Whether the selecting headers include all credentials of `identity` that are not in the
    /// cache key.
    pub(crate) fn covers(&self, identity: &ClientIdentity) -> bool {
        identity.unkeyed().iter().all(|name| self.names().any(|selecting| selecting == name))
    }

    /// The names of the selecting headers, without an `Origin` that only the edge has added.
    pub fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers.iter().map(|(name, _)| name)
    }
}

impl SelectingValue {
    fn from_request(name: &HeaderName, request: &HeaderMap) -> Self {
        if *name == ACCEPT_ENCODING {
            Self::Codings(Codings::from_request(request))
        } else if *name == OUTAGE_COPY {
            Self::Never
        } else if request.contains_key(name) && name.as_str() != DATA_REQUEST {
            Self::Text(canonical_value(name, request).collect())
        } else {
            Self::Absent
        }
    }

    fn matches(&self, name: &HeaderName, request: &HeaderMap) -> bool {
        match self {
            Self::Absent if name.as_str() == DATA_REQUEST => !asks_for_data(request),
            Self::Absent => !request.contains_key(name),
            Self::Never => false,
            Self::Codings(codings) => *codings == Codings::from_request(request),
            Self::Coded { codings, rejected_by } => {
                codings.iter().all(|coding| accepts(request, coding))
                    || rejected_by.is_some_and(|codings| codings == Codings::from_request(request))
            }
            Self::Languages(languages) => languages.matches(request),
            // An absent header has no member, an empty one has one.
            Self::Text(text) => canonical_value(name, request).eq(text.iter().copied()),
        }
    }
}

/// Combines lines and removes whitespace around commas.
fn canonical_value<'a>(name: &HeaderName, request: &'a HeaderMap) -> impl Iterator<Item = u8> + 'a {
    let lines = request.get_all(name).iter();
    let members = lines.flat_map(|line: &'a HeaderValue| list::split_members(line.as_bytes()));
    members.flat_map(|member| member.text.iter().copied().chain(*b","))
}

/// The content codings that a request accepts, among those that select variants.
///
/// An absent or empty `Accept-Encoding` accepts none. RFC 9110 §12.5.3 would allow any, but clients
/// without the header do not decode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Codings {
    /// `gzip`, also as `x-gzip`.
    pub gzip: bool,
    /// `br`.
    pub br: bool,
    /// `zstd`.
    pub zstd: bool,
    /// Identity is not acceptable (`identity;q=0`, or `*;q=0` without `identity`).
    pub no_identity: bool,
}

impl Codings {
    /// Parses `Accept-Encoding`. Malformed members are not accepted.
    pub fn from_request(request: &HeaderMap) -> Self {
        let accepted = AcceptEncoding::from_headers(request);
        Self {
            gzip: accepted.accepts(Coding::Gzip),
            br: accepted.accepts(Coding::Br),
            zstd: accepted.accepts(Coding::Zstd),
            no_identity: !accepted.accepts_identity(),
        }
    }

    /// The `Accept-Encoding` to send upstream for these codings.
    pub fn token(self) -> &'static str {
        match (self.gzip, self.br, self.zstd, self.no_identity) {
            (false, false, false, false) => "identity",
            (true, false, false, false) => "gzip",
            (false, true, false, false) => "br",
            (false, false, true, false) => "zstd",
            (true, true, false, false) => "gzip, br",
            (true, false, true, false) => "gzip, zstd",
            (false, true, true, false) => "br, zstd",
            (true, true, true, false) => "gzip, br, zstd",
            (false, false, false, true) => "identity;q=0",
            (true, false, false, true) => "gzip, identity;q=0",
            (false, true, false, true) => "br, identity;q=0",
            (false, false, true, true) => "zstd, identity;q=0",
            (true, true, false, true) => "gzip, br, identity;q=0",
            (true, false, true, true) => "gzip, zstd, identity;q=0",
            (false, true, true, true) => "br, zstd, identity;q=0",
            (true, true, true, true) => "gzip, br, zstd, identity;q=0",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::headers;

    const READING: LanguagePolicy = LanguagePolicy { order_matters: true, match_content: false };

    #[test]
    fn matches_requests_with_equal_selecting_fields() {
        let rows = [
            // Vary, first request, next request
            ("", "Foo: 1", "Foo: 2", true),
            ("Foo", "Foo: 1", "Foo: 1", true),
            ("Foo", "Foo: 1", "Foo: 2", false),
            ("Foo", "Foo: 1", "", false),
            ("Foo", "", "Foo: 1", false),
            ("Foo", "", "", true),
            ("Foo", "", "Foo:", false), // absent is not empty
            ("Foo", "Foo:", "", false),
            ("Foo", "Foo:", "Foo:", true),
            ("Foo", "Foo: 1\nOther: 2", "Foo: 1\nOther: 3", true),
            ("foo", "Foo: 1", "FOO: 1", true),
            ("Foo", "Foo: a", "Foo: A", false),
            ("Foo, Bar", "Foo: 1\nBar: 2", "Bar: 2\nFoo: 1", true),
            ("Foo, Bar", "Foo: 1\nBar: 2", "Foo: 1\nBar: 3", false),
            ("Foo, Bar", "Foo: 1", "Foo: 1", true),
            ("Foo\nVary: Bar", "Foo: 1\nBar: 2", "Foo: 1\nBar: 3", false), // over several lines
            (", ,Foo,", "Foo: 1", "Foo: 2", false),
            // §4.1: whitespace and lines make no difference, order and quotes do
            ("Foo", "Foo: 1, 2", "Foo: 1,2", true),
            ("Foo", "Foo: 1, 2", "Foo: 1\nFoo: 2", true),
            ("Foo", "Foo: 1, 2", "Foo: 2, 1", false),
            ("Foo", "Foo: 1, 2", "Foo: 1", false),
            ("Foo", "Foo: 1", "Foo: 1, 2", false),
            ("Foo", "Foo: \"1, 2\"", "Foo: \"1,2\"", false),
            ("Foo", "Foo: 12", "Foo: 1\nFoo: 2", false),
            ("Accept-Language", "Accept-Language: en-GB, de", "Accept-Language: EN-gb,DE", true),
            ("Accept-Language", "Accept-Language: en, de", "Accept-Language: de, en", false),
            (
                "Accept-Encoding",
                "Accept-Encoding: gzip, br",
                "Accept-Encoding: br;q=0.5,gzip",
                true,
            ),
            ("Accept-Encoding", "Accept-Encoding: gzip", "Accept-Encoding: gzip, br", false),
            ("Accept-Encoding", "Accept-Encoding: gzip", "", false),
            ("Accept-Encoding", "", "Accept-Encoding: identity", true),
        ];
        for (vary, first, next, want) in rows {
            let vary = headers(&format!("Vary: {vary}"));
            let stored = Vary::from_headers(&headers(first), &vary, READING).unwrap();
            assert_eq!(stored.matches(&headers(next)), want, "{vary:?}: {first:?}, {next:?}");
        }
    }

    #[test]
    fn coded_content_needs_a_request_that_accepts_it() {
        let rows = [
            // Response, first request, next request
            ("Content-Encoding: gzip", "gzip, br", "gzip", true),
            ("Content-Encoding: gzip", "gzip", "x-gzip;q=0.5", true),
            ("Content-Encoding: gzip", "gzip", "*", true),
            ("Content-Encoding: gzip", "gzip", "br", false),
            ("Content-Encoding: gzip", "gzip", "gzip;q=0, *", false),
            ("Content-Encoding: gzip", "gzip", "identity", false),
            ("Content-Encoding: gzip", "gzip", "", false),
            ("Content-Encoding: deflate", "deflate", "gzip, Deflate", true),
            ("Content-Encoding: deflate", "deflate", "gzip", false),
            ("Content-Encoding: deflate", "deflate", "deflate;q=0, *", false),
            ("Content-Encoding: gzip, br", "br, gzip", "gzip", false),
            ("Content-Encoding: gzip\nContent-Encoding: br", "br, gzip", "gzip", false),
            ("Content-Encoding: gzip", "identity", "identity", true), // it is sent all the same
            ("Content-Encoding: gzip", "identity", "br", false),
            ("Content-Encoding: gzip", "identity", "gzip, br", true),
            ("Content-Encoding: gzip\nVary: Accept-Encoding", "gzip, br", "gzip", false),
            ("Content-Encoding: identity", "gzip", "br", true),
            ("", "gzip", "identity", true),
        ];
        let asking = |codings| headers(&format!("Accept-Encoding: {codings}"));
        for (response, first, next, want) in rows {
            let stored = Vary::from_headers(&asking(first), &headers(response), READING).unwrap();
            assert!(stored.matches(&asking(first)), "{response:?}: {first:?}");
            assert_eq!(stored.matches(&asking(next)), want, "{response:?}: {first:?}, {next:?}");
        }
    }

    #[test]
    fn star_or_invalid_vary_never_matches() {
        for any in ["*", "*, Foo", "Foo, *", "Foo\nVary: *", " ,*", "\"Foo\"", "a b"] {
            let vary = headers(&format!("Vary: {any}"));
            assert_eq!(
                Vary::from_headers(&HeaderMap::new(), &vary, READING),
                Err(VaryAny),
                "{any:?}"
            );
        }
        assert!(
            Vary::from_headers(&HeaderMap::new(), &headers("Vary: ,"), READING).unwrap().is_empty()
        );
        let named = Vary::from_headers(&HeaderMap::new(), &headers("Vary: Foo, foo, Bar"), READING)
            .unwrap();
        assert_eq!(named.names().collect::<Vec<_>>(), ["foo", "bar"]);
    }

    #[test]
    fn codings_compare_without_weights() {
        let rows = [
            (None, "identity"),
            (Some(""), "identity"),
            (Some("deflate, compress"), "identity"),
            (Some("gzip"), "gzip"),
            (Some("x-gzip"), "gzip"),
            (Some("GZIP;Q=1"), "gzip"),
            (Some("gzip, deflate, br, zstd"), "gzip, br, zstd"),
            (Some("zstd;q=0.1,br;q=0.001 , gzip ; q=1.0"), "gzip, br, zstd"),
            (Some("br, gzip;q=0"), "br"),
            (Some("br, gzip;q=0.000"), "br"),
            (Some("br, gzip;q=x"), "br"),
            (Some("*"), "gzip, br, zstd"),
            (Some("*, br;q=0"), "gzip, zstd"),
            (Some("gzip, identity;q=0"), "gzip, identity;q=0"),
            (Some("gzip, *;q=0"), "gzip, identity;q=0"),
            (Some("gzip, identity;q=0.5, *;q=0"), "gzip"),
        ];
        for (field, want) in rows {
            let line = field.map(|field| format!("Accept-Encoding: {field}")).unwrap_or_default();
            assert_eq!(Codings::from_request(&headers(&line)).token(), want, "{field:?}");
        }
    }

    #[test]
    fn coding_tokens_round_trip() {
        for bits in 0..16_u8 {
            let [gzip, br, zstd, no_identity] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
            let codings = Codings { gzip, br, zstd, no_identity };
            let line = format!("Accept-Encoding: {}", codings.token());
            assert_eq!(Codings::from_request(&headers(&line)), codings);
        }
    }
}
