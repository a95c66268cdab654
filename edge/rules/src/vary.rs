//! Which requests a stored response answers (§4.1).
//!
//! # Invariants
//! - A field that the original request did not have must be absent from the next one, too.
//! - Coded content never answers a request that refuses its coding, even without `Vary:
//!   Accept-Encoding`.
//! - [`Vary::matches`] does not allocate.
//!
//! # Deviations
//! - `Accept-Encoding` is compared by the accepted codings among [`Codings`], without their
//!   weights. §4.1 does not call that identical. It is correct because upstream sees only
//!   [`Codings::token`], or because answers in other codings are not stored
//!   ([`crate::coding::is_told_apart`]).
//! - The headers that name a client's dictionary select only deltas: shared requests never have them.

use http::header::{
    ACCEPT_ENCODING, ACCEPT_LANGUAGE, CONTENT_ENCODING, CONTENT_LANGUAGE, HeaderMap, HeaderName,
    HeaderValue, VARY,
};

use crate::coding::{Accepted, Coding, accepts, codings_of};
use crate::dictionary::{is_delta, names_dictionary};
use crate::identity::{Identity, is_credential_header};
use crate::language::{Languages, Reading};
use crate::list;
use crate::lookup::list_lines;

/// `Vary: *` or an unreadable one: no later request matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VaryAny;

/// The selecting fields of a response, with their values in its request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vary {
    fields: Box<[(HeaderName, Presented)]>,
}

/// A request's value of one selecting field.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Presented {
    Absent,
    Codings(Codings),
    /// The coding of the content, if `Vary` does not name `Accept-Encoding`.
    Coded {
        codings: Box<[Box<[u8]>]>,
        /// What the request accepted, if not this coding: upstream sends it to similar requests
        /// anyway.
        refused_by: Option<Codings>,
    },
    Languages(Languages),
    /// The canonical text.
    Text(Box<[u8]>),
}

impl Vary {
    /// Reads `Vary` of `response`, and keeps the request's values of the fields that it names.
    pub fn of(
        request: &HeaderMap,
        response: &HeaderMap,
        reading: Reading,
    ) -> Result<Self, VaryAny> {
        let mut fields: Vec<(HeaderName, Presented)> = Vec::new();
        for member in list_lines(response, &VARY).flat_map(|line| list::members(line.as_bytes())) {
            if member.text.is_empty() {
                continue;
            }
            // `HeaderName` accepts `*` as a name.
            let name = HeaderName::from_bytes(member.text).ok().filter(|name| name != "*");
            let name = name.ok_or(VaryAny)?;
            if names_dictionary(&name) && !is_delta(response) {
                continue;
            }
            if !fields.iter().any(|(known, _)| *known == name) {
                let presented = if name == ACCEPT_LANGUAGE {
                    Presented::Languages(Languages::of(request, response, reading))
                } else {
                    Presented::of(&name, request)
                };
                fields.push((name, presented));
            }
        }
        Ok(Self { fields: fields.into() }.by_coding(request, response))
    }

    /// Also selects by `Accept-Encoding` if the content is coded but `Vary` does not name it: only
    /// requests that accept the codings match.
    #[must_use]
    pub(crate) fn by_coding(self, request: &HeaderMap, response: &HeaderMap) -> Self {
        let codings = codings_of(response).collect::<Vec<_>>();
        if codings.is_empty() || self.names().any(|name| *name == ACCEPT_ENCODING) {
            return self;
        }
        let is_refused = !codings.iter().all(|coding| accepts(request, coding));
        let presented = Presented::Coded {
            codings: codings.into_iter().map(Into::into).collect(),
            refused_by: is_refused.then(|| Codings::of(request)),
        };
        let selecting = self.fields.into_iter().chain([(ACCEPT_ENCODING, presented)]);
        Self { fields: selecting.collect() }
    }

    /// Whether `request` has the same value in every selecting field.
    pub fn matches(&self, request: &HeaderMap) -> bool {
        self.fields.iter().all(|(name, presented)| presented.is_in(name, request))
    }

    /// Whether there are no selecting fields: any request matches.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Whether a credential of one client selects the response.
    pub fn has_credential(&self) -> bool {
        self.fields.iter().any(|(name, presented)| {
            matches!(presented, Presented::Text(_)) && is_credential_header(name)
        })
    }

    /// The fields of a request and of its response from which [`Vary::of`] makes the same selection.
    pub(crate) fn exchange(&self) -> (HeaderMap, HeaderMap) {
        let (mut request, mut response) = (HeaderMap::new(), HeaderMap::new());
        let set = |fields: &mut HeaderMap, name: &HeaderName, value: Vec<u8>| {
            if let Ok(value) = HeaderValue::from_maybe_shared(value) {
                fields.insert(name.clone(), value);
            }
        };
        for (name, presented) in &self.fields {
            if !matches!(presented, Presented::Coded { .. }) {
                response.append(VARY, HeaderValue::from(name.clone()));
            }
            let value = match presented {
                Presented::Absent => None,
                Presented::Codings(codings) => Some(codings.token().into()),
                Presented::Coded { codings, refused_by } => {
                    let codings = codings.join(&b", "[..]);
                    set(&mut response, &CONTENT_ENCODING, codings.clone());
                    Some(refused_by.map_or(codings, |accepted| accepted.token().into()))
                }
                Presented::Languages(languages) => {
                    if let Some(language) = languages.content() {
                        set(&mut response, &CONTENT_LANGUAGE, language.to_vec());
                    }
                    languages.presented()
                }
                Presented::Text(text) => Some(text.strip_suffix(b",").unwrap_or(text).to_vec()),
            };
            if let Some(value) = value {
                set(&mut request, name, value);
            }
        }
        (request, response)
    }

    /// Whether no value of the request selects but the codings that it accepts.
    pub(crate) fn selects_by_coding_alone(&self) -> bool {
        let is_value = |(_, presented): &(HeaderName, Presented)| {
            matches!(presented, Presented::Languages(_) | Presented::Text(_))
        };
        !self.fields.iter().any(is_value)
    }

    /// Heap memory, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let heap = |(name, presented): &(HeaderName, Presented)| {
            name.as_str().len()
                + match presented {
                    Presented::Absent | Presented::Codings(_) => 0,
                    Presented::Coded { codings, .. } => {
                        let text: usize = codings.iter().map(|coding| coding.len()).sum();
                        size_of_val(&**codings) + text
                    }
                    Presented::Languages(languages) => languages.weight(),
                    Presented::Text(text) => text.len(),
                }
        };
        size_of_val(&*self.fields) + self.fields.iter().map(heap).sum::<usize>()
    }

    /// Whether it selects by all credentials of `identity` that are not in the cache key.
    pub(crate) fn covers(&self, identity: &Identity) -> bool {
        identity.unkeyed().iter().all(|name| self.names().any(|selecting| selecting == name))
    }

    /// The names of the selecting fields.
    pub fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.fields.iter().map(|(name, _)| name)
    }
}

impl Presented {
    fn of(name: &HeaderName, request: &HeaderMap) -> Self {
        if *name == ACCEPT_ENCODING {
            Self::Codings(Codings::of(request))
        } else if request.contains_key(name) {
            Self::Text(canonical(name, request).collect())
        } else {
            Self::Absent
        }
    }

    fn is_in(&self, name: &HeaderName, request: &HeaderMap) -> bool {
        match self {
            Self::Absent => !request.contains_key(name),
            Self::Codings(codings) => *codings == Codings::of(request),
            Self::Coded { codings, refused_by } => {
                codings.iter().all(|coding| accepts(request, coding))
                    || refused_by.is_some_and(|codings| codings == Codings::of(request))
            }
            Self::Languages(languages) => languages.matches(request),
            // An absent field has no member, an empty one has one.
            Self::Text(text) => canonical(name, request).eq(text.iter().copied()),
        }
    }
}

/// Combines lines and removes whitespace around commas.
fn canonical<'a>(name: &HeaderName, request: &'a HeaderMap) -> impl Iterator<Item = u8> + 'a {
    let lines = request.get_all(name).iter();
    let members = lines.flat_map(|line: &'a HeaderValue| list::members(line.as_bytes()));
    members.flat_map(|member| member.text.iter().copied().chain([b',']))
}

/// The content codings that a request accepts, among those that select.
///
/// An absent or empty `Accept-Encoding` accepts none. RFC 9110 §12.5.3 would allow any, but clients
/// without the field do not decode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Codings {
    /// `gzip`, also as `x-gzip`.
    pub gzip: bool,
    /// `br`.
    pub br: bool,
    /// `zstd`.
    pub zstd: bool,
    /// The unencoded form is refused (`identity;q=0`, or `*;q=0` without `identity`).
    pub no_identity: bool,
}

impl Codings {
    /// Reads `Accept-Encoding`. Unreadable codings are not accepted.
    pub fn of(request: &HeaderMap) -> Self {
        let accepted = Accepted::of(request);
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

    const READING: Reading = Reading { order: true, content: false };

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
            let stored = Vary::of(&headers(first), &vary, READING).unwrap();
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
            let stored = Vary::of(&asking(first), &headers(response), READING).unwrap();
            assert!(stored.matches(&asking(first)), "{response:?}: {first:?}");
            assert_eq!(stored.matches(&asking(next)), want, "{response:?}: {first:?}, {next:?}");
        }
    }

    #[test]
    fn star_or_invalid_vary_never_matches() {
        for any in ["*", "*, Foo", "Foo, *", "Foo\nVary: *", " ,*", "\"Foo\"", "a b"] {
            let vary = headers(&format!("Vary: {any}"));
            assert_eq!(Vary::of(&HeaderMap::new(), &vary, READING), Err(VaryAny), "{any:?}");
        }
        assert!(Vary::of(&HeaderMap::new(), &headers("Vary: ,"), READING).unwrap().is_empty());
        let named = Vary::of(&HeaderMap::new(), &headers("Vary: Foo, foo, Bar"), READING).unwrap();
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
            assert_eq!(Codings::of(&headers(&line)).token(), want, "{field:?}");
        }
    }

    #[test]
    fn coding_tokens_round_trip() {
        for bits in 0..16_u8 {
            let [gzip, br, zstd, no_identity] = [1, 2, 4, 8].map(|bit| bits & bit != 0);
            let codings = Codings { gzip, br, zstd, no_identity };
            let line = format!("Accept-Encoding: {}", codings.token());
            assert_eq!(Codings::of(&headers(&line)), codings);
        }
    }
}
