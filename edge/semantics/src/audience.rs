//! Which clients a cached response is for. [`crate::verdict::judge`] decides that once, and
//! [`admits`] applies it to every use: a hit, a shared fetch, a revalidation and a stale response.
//!
//! Applications send personal pages without any caching header, so only a TTL that the origin or a
//! rule has stated shows that clients with and without credentials see the same.

use http::header::{CONTENT_TYPE, HeaderMap};

use crate::cache_meta::Audience;
use crate::identity::Credentials;
use crate::policy::Policy;
use crate::stored::StoredHead;

/// The types of scripts, style sheets, fonts, images, audio and video start with one of these.
const ASSET_TYPES: [&str; 12] = [
    "application/ecmascript",
    "application/font-",
    "application/javascript",
    "application/vnd.ms-fontobject",
    "application/x-font-",
    "application/x-javascript",
    "audio/",
    "font/",
    "image/",
    "text/css",
    "text/javascript",
    "video/",
];

impl Audience {
    /// The audience of a response to an anonymous request, whose origin sent `headers`.
    pub fn for_anonymous<F>(head: &StoredHead<F>, headers: &HeaderMap) -> Self {
        if !head.has_ttl() && head.stale_while_revalidate.get().is_zero() {
            return Self::AfterRevalidation;
        }
        if head.is_error() {
            return Self::Anonymous;
        }
        if head.has_stated_ttl() || head.status.is_success() && is_asset(headers) {
            return Self::Anyone;
        }
        Self::Anonymous
    }
}

/// What a client would get a cached response for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// In place of the one that the origin would send to this client.
    Reuse,
    /// In place of an error, because the origin has failed.
    Failure,
}

/// Whether `client` may get the response.
#[inline]
pub fn admits<F>(
    head: &StoredHead<F>,
    client: &impl Credentials,
    usage: Usage,
    policy: &Policy,
) -> bool {
    // A guest's page is better than an error, but a guest's error is not.
    if usage == Usage::Failure && !head.is_error() {
        return true;
    }
    match head.audience {
        Audience::Anyone => true,
        Audience::Anonymous => client.is_guest(policy),
        Audience::AfterRevalidation => !client.has_unkeyed_header() && !client.has_unkeyed_cookie(),
    }
}

fn is_asset(headers: &HeaderMap) -> bool {
    let Some(value) = headers.get(CONTENT_TYPE) else { return false };
    ASSET_TYPES.iter().any(|prefix| {
        let start = value.as_bytes().get(..prefix.len());
        start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
    })
}
