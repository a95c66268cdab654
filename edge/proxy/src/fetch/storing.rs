//! Turns a received head and body into a cached response.

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body::Body as _;
use meridian_edge_base::message::header_kinds::{HeaderKinds, SURROGATE_SOURCE};
use meridian_edge_cache::purge::epochs::PurgeMark;
use meridian_edge_cache::purge::tags::is_immutable;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::commit::NewEntry;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::http1::writer::set_content_length;
use meridian_edge_semantics::cache_meta::CacheMeta;
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::groups::CACHE_GROUPS;
use meridian_edge_semantics::lookup::has_header;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::stored::HeadMut;
use meridian_edge_semantics::targeted::SURROGATE_CONTROL;
use meridian_edge_semantics::verdict::Storable;
use meridian_edge_upstream::body::UpstreamBody;

use crate::respond::negotiate::init_encodings;
use crate::site::Site;
use crate::state::Core;

/// Purge tags and surrogate directives: these are for the edge, not for clients.
const SURROGATE_HEADERS: [HeaderName; 6] = [
    HeaderName::from_static("surrogate-key"),
    HeaderName::from_static("cache-tag"),
    HeaderName::from_static("xkey"),
    HeaderName::from_static("x-cache-tags"),
    SURROGATE_CONTROL,
    HeaderName::from_static(SURROGATE_SOURCE),
];

/// Checks that a body of the announced length may be stored, and that there is memory for it.
///
/// # Errors
/// Why it is passed through instead.
pub(crate) fn check_size(core: &Core, body: &UpstreamBody) -> Result<(), NotStored> {
    let settings = core.edge.settings();
    let limits = &settings.cache;
    let length = body.size_hint().lower();
    if length > limits.max_body.get().min(limits.in_flight.get()) {
        return Err(NotStored::MaxBody);
    }
    if length > 0 && !core.edge.memory.can_reserve(length) {
        Err(NotStored::NoMemory)
    } else {
        Ok(())
    }
}

/// The surrogate and tag headers that a response of `site` may have.
pub(crate) fn list_surrogate_headers(
    site: &Site,
    kinds: HeaderKinds,
) -> impl Iterator<Item = HeaderName> {
    let standard = kinds.contains(HeaderKinds::SURROGATE).then(|| SURROGATE_HEADERS.into_iter());
    standard.into_iter().flatten().chain(site.tag_headers.iter().cloned())
}

/// Prepares a head for caching, and returns its surrogate headers, which are not for clients.
pub(crate) fn prepare_head(site: &Site, head: HeadMut<'_>, times: &ExchangeTimes) -> HeaderMap {
    let mut surrogate = HeaderMap::new();
    let kinds = HeaderKinds::classify(head.headers);
    for name in list_surrogate_headers(site, kinds) {
        for value in head.headers.get_all(&name) {
            surrogate.append(name.clone(), value.clone());
        }
        if !site.expose_surrogate_headers {
            head.headers.remove(&name);
        }
    }
    if head.meta.edits.is_some() {
        add_replaced_tags(site, head.meta, &mut surrogate);
    }
    if !kinds.contains(HeaderKinds::DATE) {
        // RFC 9110 §6.6.1: a cache adds a missing Date.
        let date = httpdate::fmt_http_date(times.received.wall);
        if let Ok(date) = HeaderValue::from_str(&date) {
            head.headers.insert(header::DATE, date);
        }
    }
    surrogate
}

/// Adds the origin's tags that a rule has removed or replaced for clients: purges must still find
/// the response by them. Tags that a rule has set stay.
fn add_replaced_tags(site: &Site, meta: &CacheMeta, surrogate: &mut HeaderMap) {
    for name in list_surrogate_headers(site, HeaderKinds::SURROGATE) {
        let Some(original) = meta.find_replaced(&name) else { continue };
        if name == SURROGATE_CONTROL {
            surrogate.remove(&name); // only the origin's directives control caching
        }
        for value in original {
            if !surrogate.get_all(&name).iter().any(|known| known == value) {
                surrogate.append(name.clone(), value.clone());
            }
        }
    }
}

/// Sets `Content-Length`, or removes it for a 204, which must not have one (RFC 9110 §8.6).
pub(crate) fn set_length(head: HeadMut<'_>, length: u64) {
    if head.meta.status == StatusCode::NO_CONTENT {
        head.headers.remove(header::CONTENT_LENGTH);
    } else {
        set_content_length(head.headers, length);
    }
}

/// Builds the cache entry for a complete response.
pub(crate) fn build_entry(
    site: &Site,
    key: &CacheKey,
    mut head: Storable,
    surrogate: &HeaderMap,
    body: StoredBody,
    mark: PurgeMark,
) -> NewEntry {
    set_length(head.edit(), body.len());
    if has_header(&head.headers, &header::TRAILER) {
        head.edit().headers.remove(header::TRAILER); // stored responses have no trailers
    }
    let encodings = init_encodings(site, key, head.edit(), &body);
    NewEntry::new(key, head, surrogate, body, mark).with_encodings(encodings)
}

/// Reduces the head of a file to that of its slices: validators, `Vary`, the length of the file,
/// and the headers from which the disk restores their groups and whether they are immutable.
pub(super) fn strip_slice_head(head: HeadMut<'_>) {
    let is_immutable = is_immutable(head.meta.status, head.headers);
    let mut names = vec![header::CONTENT_LENGTH, CACHE_GROUPS];
    names.extend(is_immutable.then_some(header::CONTENT_TYPE));
    let kept = head.headers.iter().filter(|(name, _)| names.contains(name));
    *head.headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    if is_immutable {
        head.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("immutable"));
    }
}
