//! Answers a sibling's fetch from this edge's cache. It counts as no use, and starts no other fetch.

use http::{HeaderValue, Response, header};
use meridian_edge_cache::purge::tags::merge_tags;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::{CacheKey, ERROR_PAGE, find_cache_api_site, split_subkey};
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict};

use crate::downstream::body::Body;
use crate::downstream::disk_body::full_disk_body;
use crate::fetch::disk_read::wait_for_write;
use crate::fetch::sibling::copy::{COPY, CopyHead};
use crate::fetch::sibling::message::CopyRequest;
use crate::site::Site;
use crate::state::Edge;

/// Whether another edge may get `stored`, apart from purges.
pub fn may_move(stored: &CacheObject) -> bool {
    let head = stored.head();
    !head.is_personal()
        && !stored.is_withdrawn()
        && !head.status.is_server_error()
        && find_cache_api_site(stored.key()).is_none()
}

/// The variants in memory or on disk, with purges applied. They do not enter memory.
pub(super) async fn load_variants(edge: &Edge, site: &Site, key: &CacheKey) -> Vec<CacheObject> {
    wait_for_write(edge, key.as_str()).await;
    let is_in_memory = edge.store.contains(key.as_str());
    let disk = edge
        .disk
        .as_ref()
        .filter(|disk| !is_in_memory && site.may_use_disk() && disk.may_contain(key.as_str()));
    let Some(disk) = disk else { return edge.store.list_usable(key, edge.clock.now()) };
    let Some(loaded) = disk.read(key, site, &edge.disk_validity).await else {
        return Vec::new();
    };
    let now = edge.clock.now();
    loaded
        .variants
        .iter()
        .filter_map(|stored| edge.store.usable_view(key.as_str(), stored, now))
        .collect()
}

/// The caller has checked that this edge has the sibling's purges and its version of `site`.
pub(crate) async fn export_copy(
    edge: &Edge,
    site: &Site,
    request: &CopyRequest,
) -> Option<Response<Body>> {
    let key = edge.sites.load().import_key(&request.key);
    if key.resource().site != site.name {
        return None;
    }
    let mut variants = load_variants(edge, site, &key).await;
    variants.retain(|stored| {
        may_move(stored) && (request.accepts_hot_copy || !stored.head().is_hot_copy)
    });
    // Apply the notices here, because a sibling that has just started may lack them.
    variants.retain(|stored| !edge.store.tombstones.has_notice(stored.key(), stored.head()));

    // A slice has too few headers to be judged, so it travels with those of its file.
    let mut described: Vec<_> = variants.iter().map(|stored| (stored, stored.clone())).collect();
    if let (file_key, Some(name)) = split_subkey(key.as_str())
        && name != ERROR_PAGE
    {
        let files = load_variants(edge, site, &file_key.into()).await;
        let find_file = |slice| files.iter().find(|file| is_slice_of(slice, file)).cloned();
        described = variants.iter().filter_map(|slice| Some((slice, find_file(slice)?))).collect();
    }
    let (stored, file) = described.get(request.variant)?;
    let tags = merge_tags(&file.surrogate(), &stored.surrogate())?;
    let mut head = CopyHead::new(site, file, &tags, stored.body(), edge.clock.now());
    head.has_more = request.variant + 1 < described.len();
    head.is_hot_copy = stored.head().is_hot_copy;
    head.is_unconfirmed = site.is_unconfirmed(stored);
    let mut response = Response::new(build_body(stored.body()));
    let headers = response.headers_mut();
    headers.insert(COPY, HeaderValue::try_from(serde_json::to_vec(&head).ok()?).ok()?);
    headers.insert(header::CONTENT_LENGTH, stored.body().stored_bytes().into());
    response.extensions_mut().insert(HopResponse::new(HopVerdict::Shared));
    Some(response)
}

fn is_slice_of(slice: &CacheObject, file: &CacheObject) -> bool {
    may_move(file) && file.head().vary == slice.head().vary && slice.has_version_of(file)
}

fn build_body(body: &StoredBody) -> Body {
    match body {
        StoredBody::One(bytes) => Body::full(bytes.clone()),
        StoredBody::Many { .. } | StoredBody::File { .. } => {
            Body::from_chunks(body.chunks().iter().cloned().collect())
        }
        StoredBody::Disk(body) => full_disk_body(body),
        StoredBody::Parts(parts) => {
            Body::from_chunks(parts.ranges().flat_map(|range| body.slice(range)).collect())
        }
        StoredBody::Sliced { .. } => Body::empty(),
    }
}
