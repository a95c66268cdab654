//! Fetches the rest of a response from the origin, in slices, if the disk fails while it is being
//! sent.
//!
//! This needs a strong validator: otherwise the rest could belong to another representation. An
//! encoding that the edge created cannot be fetched.

use std::ptr;

use http::{Method, Response, StatusCode};
use http_body::Body;
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::partial::if_range;
use meridian_edge_semantics::ranges::BodySegment;

use crate::downstream::body::FallbackSource;
use crate::downstream::request_state::Recipient;
use crate::respond::negotiate;
use crate::site::Site;
use crate::slices::body::SliceStream;
use crate::slices::source::SliceSource;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Whether `response` reads `stored` from disk, and upstream can supply the rest if the disk fails.
pub(crate) fn can_resume(
    core: &Core,
    site: &Site,
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    stored: &CacheObject,
    response: &Response<impl Body>,
) -> bool {
    if stored.body().source().is_none() || response.body().is_end_stream() {
        return false;
    }
    let selected = negotiate::select_cached(core, site, recipient, request, stored);
    selected.is_some_and(|selected| ptr::eq(selected.body, stored.body()))
        && *request.method == Method::GET
        && stored.head().status == StatusCode::OK
        && if_range(&stored.head().validators).is_some()
        && !is_signed(request.headers) // an added `Range` would break the signature
        && !core.edge.cdn_loop.detects_loop(request.headers)
}

/// A source for the rest of `stored`. The request of `context` must not forward interim responses,
/// since the head is sent by then.
pub(crate) fn build_fallback(
    context: RequestContext,
    key: &str,
    stored: &CacheObject,
) -> FallbackSource {
    let key = CacheKey::from(key);
    let stored = stored.clone();
    Box::new(move |rest: Vec<BodySegment>| {
        if let StoredBody::Disk(body) = stored.body() {
            body.mark_unavailable(); // a disk that hangs would hold up the next client, too
        }
        let size = context.site.ranges.slice_size;
        let required = context.core.edge.epochs.required_epoch();
        let source = SliceSource::new(context, key, stored, size, required);
        Box::new(SliceStream::new(source, rest, None))
    })
}
