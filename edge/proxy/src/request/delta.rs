//! Serves a hit as a delta against the client's version (RFC 9842), or queues one for later
//! clients.
//!
//! The `id` of a dictionary is its URL at the client
//! ([`crate::respond::negotiate::announce_dictionary`]), so the cache needs no index of hashes.
//!
//! # Invariants
//! - ID and hash come from the client. They only reach cached dictionaries of the same site that
//!   need no credentials, and never cause a request to an origin.
//! - Functions and other edges get no deltas: they do not have the client's dictionary.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::{header_edits, host};
use meridian_edge_cache::purge::epochs::PurgeMark;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::deltas::{BodyHash, DeltaStatus};
use meridian_edge_cache::store::encoder::CompressionSettings;
use meridian_edge_cache::store::encodings::{EncodedBodies, EncodedBody};
use meridian_edge_cache::store::header_lines::{HeaderFormat as _, unpack_head};
use meridian_edge_semantics::coding::AcceptEncoding;
use meridian_edge_semantics::decide::{Decision, Lookup};
use meridian_edge_semantics::derived::{derive_delta, find_client_copy, forbids_transformation};
use meridian_edge_semantics::dictionary::{
    accepts_delta, is_readable, read_hash, read_id, read_pattern,
};
use meridian_edge_semantics::validate::Precondition;
use meridian_edge_site::plan::{EffectiveRequest, Plan, PlanInput, match_rules};
use meridian_edge_site::visitor::Visitor;

use crate::fetch::disk_read::{self, DiskLookup};
use crate::request::session::CacheLookup;
use crate::site::Site;
use crate::site::protection::{Protection, find_protection};
use crate::state::Core;
use crate::traffic::outcome::Outcome;

/// Why a request with a dictionary did or did not get a delta.
const DELTA_STATUS: HeaderName = HeaderName::from_static("delta-status");

/// The client's headers that may select a dictionary. None of them identifies the client.
const SELECTING_HEADERS: [HeaderName; 4] =
    [header::ACCEPT, header::ACCEPT_ENCODING, header::ACCEPT_LANGUAGE, header::ORIGIN];

/// Replaces the response of a hit, if the client has a dictionary for it.
#[inline]
pub(super) fn select_delta(core: &Arc<Core>, lookup: &mut CacheLookup<'_>) {
    if let Decision::Serve { stored, .. } = &lookup.decision
        && stored.is_dictionary()
        && let Some(selected) = build_response(core, lookup, stored)
        && let Decision::Serve { stored, .. } = &mut lookup.decision
    {
        *stored = selected;
    }
}

/// The response for this request alone: a delta, or `stored` with the reason why there is none.
#[inline(never)]
fn build_response(
    core: &Arc<Core>,
    lookup: &CacheLookup<'_>,
    stored: &CacheObject,
) -> Option<CacheObject> {
    let site = lookup.site;
    let request = lookup.view();
    let hash = STANDARD.decode(read_hash(request.headers)?).ok()?.try_into().ok()?;
    let settings = site.compression.as_ref().filter(|settings| settings.max_deltas > 0)?;
    let encodings = stored.encodings().filter(|_| wants_delta(lookup, stored))?;
    let bodies = encodings.bodies();
    let mut head = unpack_head(stored.head());
    let found = find_delta(core, lookup, settings, bodies, &head.headers, hash);
    let status = found.as_ref().err().copied().unwrap_or(DeltaStatus::Hit);
    let counters = &core.edge.compressor.counters;
    if let Some(count) = counters.delta_requests.get(status as usize) {
        core.meters.edge.increment(count);
    }
    if !site.cache_status(&core.edge.name, None).hidden {
        head.headers.insert(DELTA_STATUS, HeaderValue::from_static(status.token()));
    }
    let mark = PurgeMark::new(stored.mark().stamp(), stored.mark().tags().clone());
    let build = |head, body: &StoredBody| {
        CacheObject::new(&bodies.key, head, &HeaderMap::new(), body.clone(), mark)
    };
    let Ok(delta) = found else {
        return Some(build(&head, stored.body()).with_encodings(Some(encodings.for_new_head())));
    };
    let head = derive_delta(&head, delta.digest, delta.length);
    if *request.method == Method::GET && head.precondition(&request) == Precondition::Proceed {
        let full_len = bodies.min_encoded_len().unwrap_or(stored.body().len());
        core.meters.edge.add(&counters.delta_saved, full_len.saturating_sub(delta.length));
    }
    Some(build(&head, &delta.body))
}

/// Whether a delta may be sent. Not for a range, which refers to the unencoded body, nor if the
/// client gets a 304, which is shorter than any delta.
fn wants_delta(lookup: &CacheLookup<'_>, stored: &CacheObject) -> bool {
    let request = lookup.view();
    !lookup.state.is_from_edge()
        && lookup.state.subrequest.is_none()
        && accepts_delta(request.headers)
        && !request.headers.contains_key(header::RANGE)
        && !forbids_transformation(request.headers, &header::CACHE_CONTROL)
        && find_client_copy(&request, stored.head(), AcceptEncoding::from_headers(request.headers))
            .is_none()
}

/// The delta of the response with these `bodies` and `headers`. Queues its creation if it is
/// missing.
fn find_delta(
    core: &Arc<Core>,
    lookup: &CacheLookup<'_>,
    settings: &CompressionSettings,
    bodies: &Arc<EncodedBodies<StoredBody>>,
    headers: &HeaderMap,
    hash: BodyHash,
) -> Result<Arc<EncodedBody<StoredBody>>, DeltaStatus> {
    // A `cors` rule overrides the origin's headers.
    let sent = header_edits::apply_edits(
        lookup.header_edits.to_vec(),
        headers.clone(),
        Outcome::Hit.cache_status_values(),
        |_| false,
    );
    if !is_readable(lookup.request.headers(), &sent) {
        return Err(DeltaStatus::CrossOrigin);
    }
    if let Some(delta) = bodies.deltas().find(&hash, settings.max_deltas)? {
        return Ok(delta);
    }
    let old = find_dictionary(core, lookup)?;
    // Unrelated files must not use up `max_deltas`.
    let is_version =
        old.is_dictionary() && read_pattern(&old.head().headers.to_map()) == read_pattern(headers);
    let old =
        old.encodings().filter(|_| is_version).ok_or(DeltaStatus::UnknownDictionary)?.bodies();
    if old.deltas().hash.get().is_some_and(|existing| *existing != hash) {
        return Err(DeltaStatus::UnknownDictionary);
    }
    core.edge.compressor.schedule_delta(bodies, old, hash, settings);
    Err(DeltaStatus::Pending)
}

/// The response that `Dictionary-ID` names, from memory or disk.
fn find_dictionary(core: &Arc<Core>, lookup: &CacheLookup<'_>) -> Result<CacheObject, DeltaStatus> {
    let CacheLookup { site, request, now, .. } = lookup;
    let selecting = request.headers().iter().filter(|(name, _)| SELECTING_HEADERS.contains(name));
    let mut anonymous: HeaderMap =
        selecting.map(|(name, value)| (name.clone(), value.clone())).collect();
    if let Some(Ok(host)) =
        host::authority(request.uri(), request.headers()).map(HeaderValue::from_str)
    {
        anonymous.insert(header::HOST, host);
    }
    let EffectiveRequest { key, headers, .. } =
        plan_dictionary(lookup, &anonymous).ok_or(DeltaStatus::UnknownDictionary)?;
    if let DiskLookup::Pending(_) = disk_read::start_read(core, site, key.as_str()) {
        return Err(DeltaStatus::Pending);
    }
    match core.edge.store.lookup(key.as_str(), &headers, *now) {
        Lookup::Found(stored) if stored.head().needs_no_authorization() => Ok(stored),
        Lookup::Found(_) | Lookup::UriMiss | Lookup::VaryMiss => {
            Err(DeltaStatus::UnknownDictionary)
        }
    }
}

/// A request for the dictionary with the `anonymous` headers; `None` if its URL is protected.
fn plan_dictionary(lookup: &CacheLookup<'_>, anonymous: &HeaderMap) -> Option<EffectiveRequest> {
    let CacheLookup { site, request, state, .. } = lookup;
    let headers = request.headers();
    let id = read_id(headers).filter(|id| id.starts_with('/'))?;
    let url = Destination::resolve(request.uri()).replace_target(&id)?;
    let url = &Destination::resolve(&url);
    let input = &PlanInput::for_get(url, anonymous, &state.visitor);
    let public_url = state.read_public_url(headers);
    let effective =
        Plan::new(site, input).finish(site, input, state.scheme(headers), Some(&public_url));
    // The delta is shared, so it is not enough that this client has access.
    let is_public = |url: &Destination<'_>| {
        is_unprotected(site, url, anonymous, &Visitor::UNKNOWN)
            && is_unprotected(site, url, headers, &state.visitor)
            && is_unprotected(site, url, anonymous, &state.visitor)
    };
    let is_usable = is_public(url)
        && is_public(&Destination::resolve(&effective.url))
        && !site.rules.bypasses(effective.plan.rules());
    is_usable.then_some(effective)
}

fn is_unprotected(
    site: &Site,
    url: &Destination<'_>,
    headers: &HeaderMap,
    visitor: &Visitor,
) -> bool {
    let matched = match_rules(site, &Method::GET, url, headers, visitor);
    find_protection(site, matched, &Method::GET, url, headers, visitor) == Protection::None
}
