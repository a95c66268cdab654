//! Headers that this edge, as a shield, adds to responses for another edge: purge tags, the purges
//! that the response takes into account, and its remaining TTL.
//!
//! The shield has checked a served response against every purge that the child requires: the
//! request has waited for these purges, or has bypassed the cache. So a current response is as good
//! as a new fetch. Only a response that a soft purge has outdated keeps its own, older stamp.
//! One that the shield could not confirm after its restart has no known stamp. An owner between a
//! peer and a shield confirms no more than that shield has confirmed.
//!
//! # Invariants
//! - Only other edges of this CDN get these headers.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::{HeaderFormat, unpack_head};
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_upstream::shield_protocol::{ChildEdge, FILL_CURSOR, LAST_RESORT, LIFETIME};
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::flight::Flight;
use crate::respond::is_range_error;
use crate::state::Core;

/// A cursor that no edge knows, so the child neither caches the response nor renews the stamp of its own.
const UNKNOWN_CURSOR: HeaderValue = HeaderValue::from_static("unconfirmed");

/// Adds the shield headers to a response that is forwarded from an origin, or from a shield.
pub(crate) fn add_for_origin<B>(child: Option<&ChildEdge>, response: &mut Response<B>) {
    let Some(child) = child else { return };
    let fill = ShieldFill::from_response(response);
    let headers = response.headers_mut();
    if fill.is_none_or(ShieldFill::is_current) {
        child.confirm_cursor(headers);
    } else {
        headers.insert(FILL_CURSOR, UNKNOWN_CURSOR);
    }
    if fill.is_some_and(|fill| fill.is_last_resort) {
        headers.insert(LAST_RESORT, HeaderValue::from_static("yes"));
    }
    if let Some(lifetime) = fill.and_then(ShieldFill::lifetime) {
        headers.insert(LIFETIME, HeaderValue::from(lifetime.as_secs()));
    }
}

/// Adds the shield headers to a response served from the cache entry under `key`.
pub(crate) fn add_for_cached<B>(
    core: &Core,
    child: Option<&ChildEdge>,
    key: &str,
    stored: &CacheObject,
    response: &mut Response<B>,
) {
    let Some(child) = child else { return };
    let status = response.status();
    let headers = response.headers_mut();
    if core.edge.lag.is_unconfirmed(stored.mark().stamp()) {
        headers.insert(FILL_CURSOR, UNKNOWN_CURSOR);
    } else if core.edge.store.purge_state(key, stored) == PurgeState::Current {
        child.confirm_cursor(headers);
    } else {
        add_older_stamp(core, stored.mark().stamp(), headers);
    }
    add_lifetime(stored.head(), status, headers);
    add_tags(&stored.surrogate(), headers);
}

/// Adds the shield headers to the response of a shared fetch.
pub(crate) fn add_for_fetched<B>(
    core: &Core,
    child: &ChildEdge,
    flight: &Flight,
    head: &StoredHead<impl HeaderFormat>,
    surrogate: &HeaderMap,
    response: &mut Response<B>,
) {
    let status = response.status();
    let headers = response.headers_mut();
    // A request only shares a running fetch that started after every purge which matches the
    // request and was known at its arrival.
    if flight.fill_stamp() == flight.stamp() {
        child.confirm_cursor(headers);
    } else {
        add_older_stamp(core, flight.fill_stamp(), headers);
    }
    add_lifetime(head, status, headers);
    add_tags(surrogate, headers);
}

fn add_older_stamp(core: &Core, stamp: u64, headers: &mut HeaderMap) {
    let cursor = core.edge.cursors.cursor_for_stamp(stamp);
    if let Some(Ok(cursor)) = cursor.map(|cursor| HeaderValue::from_str(cursor.as_str())) {
        headers.insert(FILL_CURSOR, cursor);
    }
}

/// Adds the lifetime, and restores the origin's `Cache-Control` and `Expires`: the child edge
/// applies the rules for clients itself.
fn add_lifetime(head: &StoredHead<impl HeaderFormat>, status: StatusCode, headers: &mut HeaderMap) {
    if head.edits.is_some() && !is_range_error(status) {
        let original = unpack_head(head).original_headers();
        for name in [header::CACHE_CONTROL, header::EXPIRES] {
            headers.remove(&name);
            for value in original.get_all(&name) {
                headers.append(name.clone(), value.clone());
            }
        }
    }
    headers.insert(LIFETIME, HeaderValue::from(head.lifetime.get().as_secs()));
}

fn add_tags(surrogate: &HeaderMap, headers: &mut HeaderMap) {
    let missing: Vec<&HeaderName> =
        surrogate.keys().filter(|name| !headers.contains_key(*name)).collect();
    for name in missing {
        for value in surrogate.get_all(name) {
            headers.append(name.clone(), value.clone());
        }
    }
}
