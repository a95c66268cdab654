//! Fields that this edge, as a shield, adds to responses for another edge: tags for its purges, the
//! purges that the response takes into account, and its remaining lifetime.
//!
//! The shield has checked a served response against every purge that the child requires: the
//! request has waited for these purges, or has bypassed the store. So a current response is as good
//! as a new fetch. Only a response that a soft purge has outdated keeps its own, older stamp.
//!
//! # Invariants
//! - Only other edges of this CDN get these fields.

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use meridian_edge_rules::stored::StoredHead;

use crate::purge::epochs::PurgeState;
use crate::respond::refuses_range;
use crate::state::Core;
use crate::store::Stored;
use crate::store::header_lines::{Fields, opened};
use crate::upstream::peer_edges::{Child, FILL, LIFETIME};

/// For the response of an origin to this request.
pub(crate) fn of_origin<B>(child: Option<&Child>, response: &mut Response<B>) {
    if let Some(child) = child {
        child.confirm_need(response.headers_mut());
    }
}

/// For the stored response under `key`.
pub(crate) fn of_stored<B>(
    core: &Core,
    child: Option<&Child>,
    key: &str,
    stored: &Stored,
    response: &mut Response<B>,
) {
    let Some(child) = child else { return };
    let (status, fields) = (response.status(), response.headers_mut());
    if core.edge.store.purge_state(key, stored) == PurgeState::Current {
        child.confirm_need(fields);
    } else {
        add_older_stamp(core, stored.mark().stamp(), fields);
    }
    add_lifetime(stored.head(), status, fields);
    add_labels(&stored.surrogate(), fields);
}

/// For the response of a shared fetch.
pub(crate) fn of_fetched<B>(
    child: &Child,
    head: &StoredHead<impl Fields>,
    surrogate: &HeaderMap,
    response: &mut Response<B>,
) {
    let (status, fields) = (response.status(), response.headers_mut());
    // A request only shares a running fetch that started after every purge which matches the
    // request and was known at its arrival.
    child.confirm_need(fields);
    add_lifetime(head, status, fields);
    add_labels(surrogate, fields);
}

fn add_older_stamp(core: &Core, stamp: u64, fields: &mut HeaderMap) {
    let place = core.edge.cursors.of_stamp(stamp);
    if let Some(Ok(place)) = place.map(|place| HeaderValue::from_str(place.as_str())) {
        fields.insert(FILL, place);
    }
}

/// The lifetime and its source. The other edge applies the rules for clients itself.
fn add_lifetime(head: &StoredHead<impl Fields>, status: StatusCode, fields: &mut HeaderMap) {
    if head.amended.is_some() && !refuses_range(status) {
        let original = opened(head).original_headers();
        for name in [header::CACHE_CONTROL, header::EXPIRES] {
            fields.remove(&name);
            for value in original.get_all(&name) {
                fields.append(name.clone(), value.clone());
            }
        }
    }
    fields.insert(LIFETIME, HeaderValue::from(head.lifetime.get().as_secs()));
}

fn add_labels(surrogate: &HeaderMap, fields: &mut HeaderMap) {
    let missing: Vec<&HeaderName> =
        surrogate.keys().filter(|name| !fields.contains_key(*name)).collect();
    for name in missing {
        for value in surrogate.get_all(name) {
            fields.append(name.clone(), value.clone());
        }
    }
}
