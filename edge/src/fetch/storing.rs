//! Turns a received head and body into a cached response.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use meridian_control_node::http1::writer::set_content_length;
use meridian_edge_rules::exchange::Exchange;
use meridian_edge_rules::lookup::has_header;
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::targeted::SURROGATE_CONTROL;
use meridian_edge_rules::verdict::Storable;

use crate::http::header_kinds::HeaderKinds;
use crate::purge::epochs::Mark;
use crate::respond::negotiate::first_forms;
use crate::site::Site;
use crate::store::body::StoredBody;
use crate::store::commit::Entry;
use crate::store::key::CacheKey;

/// Labels for purges, and instructions for surrogates: these are for the edge, not for clients.
const SURROGATE: [HeaderName; 5] = [
    HeaderName::from_static("surrogate-key"),
    HeaderName::from_static("cache-tag"),
    HeaderName::from_static("xkey"),
    HeaderName::from_static("x-cache-tags"),
    SURROGATE_CONTROL,
];

/// The headers for the edge that a response of `site` may have.
pub(super) fn list_surrogate_headers(
    site: &Site,
    kinds: HeaderKinds,
) -> impl Iterator<Item = HeaderName> {
    let usual = kinds.has(HeaderKinds::SURROGATE).then(|| SURROGATE.into_iter());
    usual.into_iter().flatten().chain(site.tag_headers.iter().cloned())
}

/// Prepares a head for all clients, and returns the fields that are not for clients.
pub(crate) fn prepare(site: &Site, head: &mut StoredHead, times: &Exchange) -> HeaderMap {
    let mut surrogate = HeaderMap::new();
    let kinds = HeaderKinds::classify(&head.headers);
    for name in list_surrogate_headers(site, kinds) {
        for value in head.headers.get_all(&name) {
            surrogate.append(name.clone(), value.clone());
        }
        if !site.expose_surrogate_headers {
            head.headers.remove(&name);
        }
    }
    if !kinds.has(HeaderKinds::DATE) {
        // RFC 9110 §6.6.1: a cache adds a missing Date.
        let date = httpdate::fmt_http_date(times.received.wall);
        if let Ok(date) = HeaderValue::from_str(&date) {
            head.headers.insert(header::DATE, date);
        }
    }
    surrogate
}

/// A status without a body must not have a length (RFC 9110 §8.6).
pub(crate) fn set_length(head: &mut StoredHead, length: u64) {
    if head.status == StatusCode::NO_CONTENT {
        head.headers.remove(header::CONTENT_LENGTH);
    } else {
        set_content_length(&mut head.headers, length);
    }
}

/// The stored form of a complete body, with its head and the instructions for surrogates.
pub(crate) fn whole(
    site: &Site,
    key: &CacheKey,
    mut head: Storable,
    surrogate: &HeaderMap,
    body: StoredBody,
    mark: Mark,
) -> Entry {
    set_length(&mut head, body.len());
    if has_header(&head.headers, &header::TRAILER) {
        head.headers.remove(header::TRAILER); // stored responses have no trailers
    }
    let forms = first_forms(site, key, &mut head, &body);
    Entry::new(key, head, surrogate, body, mark).with_forms(forms)
}
