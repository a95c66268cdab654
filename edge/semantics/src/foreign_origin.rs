//! Selects a response by the `Origin` of another site. Many servers add CORS headers only for such a
//! request, and omit `Vary`. Browsers also send `Origin` to a page's own site, for fonts and
//! modules; those requests share the response of clients that send none.

use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, HOST, HeaderMap, HeaderName, HeaderValue, ORIGIN};

use crate::lookup::has_header;

/// Tells the variants apart in [`crate::vary::Vary::to_headers`]. No message has it.
const VARIANT: HeaderName = HeaderName::from_static("meridian-origin-variant");
pub const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The requests that a response is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForeignOrigin {
    /// Those without a foreign `Origin`.
    Absent,
    /// Those with any foreign `Origin`, because the response allows all.
    Any,
    /// Those with this one: the server may repeat it, or check it against a list.
    One(Box<[u8]>),
}

impl ForeignOrigin {
    pub(crate) fn from_exchange(request: &HeaderMap, response: &HeaderMap) -> Self {
        let allows_all = || response.get(ACCESS_CONTROL_ALLOW_ORIGIN).is_some_and(|it| it == "*");
        match find_foreign_origin(request) {
            None => Self::Absent,
            Some(_) if allows_all() => Self::Any,
            Some(origin) => Self::One(origin.into()),
        }
    }

    pub(crate) fn matches(&self, request: &HeaderMap) -> bool {
        let sent = find_foreign_origin(request);
        match self {
            Self::Absent => sent.is_none(),
            Self::Any => sent.is_some(),
            Self::One(origin) => sent == Some(origin),
        }
    }

    /// Adds the headers from which [`Self::restore`] rebuilds it. It matches that `request`.
    pub(crate) fn write(&self, request: &mut HeaderMap, response: &mut HeaderMap) {
        let (variant, origin) = match self {
            Self::Absent => ("one", None),
            Self::Any => ("any", Some(&b"null"[..])),
            Self::One(origin) => ("one", Some(&**origin)),
        };
        response.insert(VARIANT, HeaderValue::from_static(variant));
        if let Some(Ok(origin)) = origin.map(HeaderValue::from_bytes) {
            request.insert(ORIGIN, origin);
        }
    }

    pub(crate) fn restore(request: &HeaderMap, response: &HeaderMap) -> Option<Self> {
        if !has_header(response, &VARIANT) {
            return None;
        }
        if response.get(VARIANT)? == "any" {
            return Some(Self::Any);
        }
        Some(request.get(ORIGIN).map_or(Self::Absent, |origin| Self::One(origin.as_bytes().into())))
    }

    pub(crate) fn memory_size(&self) -> usize {
        if let Self::One(origin) = self { origin.len() } else { 0 }
    }
}

/// HTTP/2 and HTTP/3 have no `Host`, but browsers send `Sec-Fetch-Site` with those.
fn find_foreign_origin(request: &HeaderMap) -> Option<&[u8]> {
    if !has_header(request, &ORIGIN) {
        return None;
    }
    let origin = request.get(ORIGIN)?.as_bytes();
    let scheme = request.get(HOST).and_then(|host| origin.strip_suffix(host.as_bytes()));
    let is_own = scheme.is_some_and(|scheme| scheme.ends_with(b"://"))
        || request.get(SEC_FETCH_SITE).is_some_and(|site| site == "same-origin");
    (!is_own).then_some(origin)
}
