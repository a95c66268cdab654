//! Serves files that are cached in slices of a fixed size.
//!
//! The file's key stores only a head. Slices are stored by number under keys derived from it, and
//! are fetched in runs of consecutive slices ([`crate::collapse::slice_runs`]).
//!
//! # Invariants
//! - All slices of a response have the same validator and file length. If the origin has another
//!   representation, the head is dropped; a response that has not begun starts again, and one in
//!   progress is aborted before its announced end.
//! - A slice is usable unless a hard purge removed it. Only the object's head has a freshness
//!   lifetime.

mod body;
pub(crate) mod disk_resume;
pub(crate) mod run_fetch;
pub(crate) mod source;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use http::{Response, StatusCode};
use meridian_config::edge::RangeFill;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::{PurgeState, RequiredEpoch};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::{Fwd, Lookup};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::ranges::{BodySegment, ByteRange, RangeSelection};
use meridian_edge_semantics::validate::Precondition;
use tokio::time::timeout;

use crate::collapse::slice_runs::SliceError;
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::fetch::sibling;
use crate::respond::control_lag_policy::must_revalidate;
use crate::respond::from_store::hit_outcome;
use crate::respond::{self, shield_headers};
use crate::slices::body::SliceStream;
use crate::slices::source::{Slice, SliceSource};
use crate::state::request_context::RequestContext;
use crate::state::{Core, Edge};
use crate::traffic::outcome::Outcome;

/// How many slices are looked up to decide whether a response is a hit.
const MAX_LOOKUPS: u64 = 256;
/// How long a media player waits for the origin to confirm that the rest of a file still exists.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// How the head of a response was fetched.
#[derive(Clone, Copy)]
pub(crate) struct HeadFetch {
    pub(crate) reason: Fwd,
    /// `None`: the fetch has failed, and the response is stale.
    pub(crate) status: Option<StatusCode>,
    pub(crate) is_leader: bool,
}

/// Whether `range_fill = "auto"` has chosen slices for this file.
pub(crate) fn is_auto_sliced(context: &RequestContext, key: &CacheKey) -> bool {
    context.site.ranges.fill == RangeFill::Auto && find_head(context, key).is_some()
}

/// Whether a request that has chosen the complete response may use slices after all.
pub(crate) fn may_serve(context: &RequestContext, key: &CacheKey) -> bool {
    let RequestContext { core, site, client, .. } = context;
    site.ranges.fill == RangeFill::Auto
        && !must_revalidate(site, client.plan.rules(), core.mono())
        // An added `Range` header would break the signature.
        && (!client.is_signed() || is_cached(core, key, client))
}

/// Serves a file whose head is fresh. `None` if the origin has another version by now.
pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    required: RequiredEpoch,
    stored: &CacheObject,
) -> Option<Response<Body>> {
    let mut response = build_response(context, key, required, stored, None).await?;
    context.report_source(stored.head(), stored.mark().tags(), &mut response);
    Some(response)
}

/// Builds the response from slices. `None` if `stored` has none, or the origin has another version
/// by now. `required`: the purges that the response must take into account.
pub(crate) async fn build_response(
    context: &RequestContext,
    key: &CacheKey,
    required: RequiredEpoch,
    stored: &CacheObject,
    fetched: Option<HeadFetch>,
) -> Option<Response<Body>> {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return None };
    let RequestContext { core, site, client, .. } = context;
    let view = context.view();
    let head = stored.head();
    let wanted = match respond::evaluate_conditions(&view, head) {
        Precondition::Proceed => requested_ranges(&view, stored),
        Precondition::NotModified | Precondition::Failed => Vec::new(),
    };
    let source = SliceSource::new(context.clone(), key.clone(), stored.clone(), size, required);
    let is_probably_cached = fetched.is_none() && is_probable_hit(&core.edge, &view, stored);
    let reason = fetched.map_or(Fwd::Partial, |fetched| fetched.reason);
    // The first slice is awaited before the head is sent, so that a failure can have a status.
    let first = match wanted.first() {
        None => None,
        Some(range) => match context.with_deadline(source.get_slice(*range)).await {
            Ok(Ok(slice)) => Some(slice),
            Ok(Err(SliceError::Changed)) => return None,
            Ok(Err(SliceError::Failed(error))) => {
                return Some(serve_error(context, key, &error, reason));
            }
            Err(error) => return Some(serve_error(context, key, &error, reason)),
        },
    };
    let is_from_cache = fetched.is_none() && matches!(first, Some(Slice::Stored(_)));
    if (is_from_cache || source.is_download) && has_changed(&source, stored, &wanted).await {
        return None;
    }
    let is_hit = is_probably_cached && !matches!(first, Some(Slice::Arriving(_)));
    let is_collapsed = match fetched {
        Some(fetched) => !fetched.is_leader,
        None => !is_hit && source.is_supplied(list_first_slices(&wanted, size)),
    };
    let now = core.now();
    let ttl = head.ttl(now);
    let lag = site.describe_unconfirmed(stored, now.mono).or_else(|| {
        site.control_loss(client.plan.rules(), now.mono).and_then(|_| site.describe_lag(now.mono))
    });
    let status = CacheStatus {
        hit: is_hit,
        fwd: (!is_hit).then_some(reason),
        fwd_status: fetched.and_then(|fetched| fetched.status),
        collapsed: is_collapsed,
        detail: lag.as_deref().or(match &first {
            Some(Slice::Stored(body)) if is_hit => body.source(),
            _ => None,
        }),
        ttl: Some(ttl),
        stored: !is_hit && ttl > 0,
        ..site.cache_status(&core.edge.name, Some(key.as_str()))
    };
    let outcome = match status.fwd {
        Some(_) if status.collapsed => Outcome::Collapsed,
        Some(fwd) => Outcome::Forwarded(fwd),
        None => hit_outcome(ttl),
    };
    let first = std::cell::Cell::new(first);
    let assemble = |plan: Vec<BodySegment>| {
        let length = plan.iter().map(|piece| match piece {
            BodySegment::Head(text) | BodySegment::Tail(text) => text.len() as u64,
            BodySegment::Body(range) => range.length(),
        });
        let length = length.sum();
        let stream = SliceStream::new(Arc::clone(&source), plan, first.take());
        Body::from_segments(length, Box::new(stream))
    };
    let age = head.current_age(now);
    let mut response =
        respond::from_slices(client.recipient(), &view, stored, &assemble, age, &status);
    context.rewrite_links(&mut response);
    let key = key.as_str();
    shield_headers::add_for_cached(
        core,
        client.recipient(),
        &client.headers,
        key,
        stored,
        &mut response,
    );
    Some(match status.fwd {
        Some(_) if fetched.is_some_and(|fetched| fetched.status.is_none()) => {
            context.count_fallback(reason, response)
        }
        Some(_) => context.count_response(outcome, response),
        None => core.count_response(site, outcome, response),
    })
}

/// Requests the first missing slice of a response that begins with cached ones. Otherwise a file
/// that changed long ago would cut off the download there. If the origin fails, the client still
/// gets the cached part.
async fn has_changed(source: &SliceSource, stored: &CacheObject, wanted: &[ByteRange]) -> bool {
    let (key, size) = (CacheKey::from(stored.key()), source.size);
    let is_missing =
        |index: &u64| !has_slice(&source.context.core.edge, stored, &key.for_slice(size, *index));
    let missing = wanted.iter().find_map(|range| {
        let mut sample = list_first_slices(slice::from_ref(range), size).chain([range.last / size]);
        let index = if source.is_download {
            source.find_unsupplied(range.first / size..=range.last / size)?
        } else {
            sample.find(is_missing)?
        };
        Some(ByteRange { first: (index * size).max(range.first), ..*range })
    });
    let Some(rest) = missing else { return false };
    source.mark_begun(); // only another version is worth giving up the cached slices
    let limit = if source.is_download { source.slice_timeout() } else { CONFIRM_TIMEOUT };
    matches!(timeout(limit, source.get_slice(rest)).await, Ok(Err(SliceError::Changed)))
}

fn serve_error(
    context: &RequestContext,
    key: &CacheKey,
    error: &FetchError,
    reason: Fwd,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let name = &core.edge.name;
    let status = site.cache_status(name, Some(key.as_str()));
    let status = CacheStatus { fwd: Some(reason), ..status };
    let response = respond::upstream_error(core, client, error, &status);
    context.count_response(Outcome::Forwarded(reason), response)
}

/// Caches the first requested slices of `stored` from siblings, up to one that none of them has.
pub(crate) async fn search_slices(context: &RequestContext, stored: &CacheObject) {
    let RequestContext { core, site, .. } = context;
    let StoredBody::Sliced { size, .. } = *stored.body() else { return };
    let file = CacheKey::from(stored.key());
    let wanted =
        Vec::from_iter(list_first_slices(&requested_ranges(&context.view(), stored), size));
    for index in wanted {
        let key = file.for_slice(size, index);
        if !has_slice(&core.edge, stored, &key) {
            sibling::search(core, site, &key, true).await;
            if !has_slice(&core.edge, stored, &key) {
                return;
            }
        }
    }
}

/// The head of a sliced file in memory for this client, fresh or not. Does not count as an access
/// for eviction.
pub(crate) fn find_head(context: &RequestContext, key: &CacheKey) -> Option<CacheObject> {
    let RequestContext { core, client, .. } = context;
    let variants = core.edge.store.variants(key.as_str());
    match core.edge.store.select(key.as_str(), &variants, &client.headers, core.now()) {
        Lookup::Found(stored) => Some(stored).filter(is_sliced),
        Lookup::UriMiss | Lookup::VaryMiss => None,
    }
}

/// The keys of all slices of a file.
pub(crate) fn list_keys(object: &CacheObject) -> impl Iterator<Item = CacheKey> + use<> {
    let key = CacheKey::from(object.key());
    let length = object.body().len();
    let (count, size) = match *object.body() {
        StoredBody::Sliced { size, .. } => (length.div_ceil(size), size),
        _ => (0, 0),
    };
    (0..count).map(move |index| key.for_slice(size, index))
}

fn requested_ranges(request: &RequestView<'_>, stored: &CacheObject) -> Vec<ByteRange> {
    let length = stored.body().len();
    match respond::requested_ranges(request, stored.head(), length) {
        RangeSelection::Full => vec![ByteRange { first: 0, last: length.saturating_sub(1) }],
        RangeSelection::Single(range) => vec![range],
        RangeSelection::Multiple(ranges) => ranges,
        RangeSelection::Unsatisfiable => Vec::new(),
    }
}

fn is_sliced(stored: &CacheObject) -> bool {
    matches!(stored.body(), StoredBody::Sliced { .. })
}

/// Whether a request needs no fetch, judging by the first [`MAX_LOOKUPS`] slices of each range.
pub(crate) fn is_probable_hit(
    edge: &Edge,
    request: &RequestView<'_>,
    stored: &CacheObject,
) -> bool {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return false };
    let key = CacheKey::from(stored.key());
    list_first_slices(&requested_ranges(request, stored), size)
        .all(|index| has_slice(edge, stored, &key.for_slice(size, index)))
}

fn list_first_slices(ranges: &[ByteRange], size: u64) -> impl Iterator<Item = u64> {
    ranges.iter().flat_map(move |range| {
        let first = range.first / size;
        first..=(range.last / size).min(first + MAX_LOOKUPS)
    })
}

/// Whether the cache has everything that the request needs, for `only-if-cached`.
pub(crate) fn has_requested_slices(
    edge: &Edge,
    request: &RequestView<'_>,
    stored: &CacheObject,
) -> bool {
    let StoredBody::Sliced { size, .. } = *stored.body() else { return false };
    requested_ranges(request, stored).iter().all(|range| range.length() <= MAX_LOOKUPS * size)
        && is_probable_hit(edge, request, stored)
}

/// Whether the cache has every slice of `stored`.
pub fn has_all_slices(edge: &Edge, stored: &CacheObject) -> bool {
    is_sliced(stored) && list_keys(stored).all(|key| has_slice(edge, stored, &key))
}

/// Whether the cache probably has this slice. Does not count as an access for eviction, and does
/// not read the disk, where the slice may turn out to be purged.
fn has_slice(edge: &Edge, object: &CacheObject, key: &CacheKey) -> bool {
    let key = key.as_str();
    let mut slices = edge.store.variants(key);
    slices.retain(|slice| !slice.body().is_unavailable());
    if slices.is_empty() {
        return edge
            .disk
            .as_ref()
            .is_some_and(|disk| disk.is_writing(key) || disk.may_contain(key));
    }
    slices.iter().any(|slice| {
        slice.has_version_of(object) && edge.store.purge_state(key, slice) != PurgeState::Purged
    })
}

/// Whether the store has all requested slices, so that nothing has to be fetched.
pub(crate) fn is_cached(core: &Arc<Core>, key: &CacheKey, client: &ClientRequest) -> bool {
    let view = RequestView { method: &client.method, headers: &client.headers };
    match core.edge.store.lookup(key.as_str(), &client.headers, core.now()) {
        Lookup::Found(stored) => has_requested_slices(&core.edge, &view, &stored),
        Lookup::UriMiss | Lookup::VaryMiss => false,
    }
}
