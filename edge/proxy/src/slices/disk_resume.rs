//! Fetches the rest of a response from the origin, in slices, if the disk fails while it is being
//! sent.
//!
//! This needs a strong validator: otherwise the rest could belong to another representation. An
//! encoding that the edge created cannot be fetched.

use std::ptr;
use std::sync::Arc;

use http::{Method, Request, StatusCode};
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::partial::if_range;
use meridian_edge_semantics::ranges::BodySegment;

use crate::downstream::body::FallbackSource;
use crate::downstream::client_request::{ClientRequest, Recipient};
use crate::downstream::request_state::RequestState;
use crate::respond::negotiate;
use crate::site::Site;
use crate::slices::body::SliceStream;
use crate::slices::source::SliceSource;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// A source for the rest of `stored` if the disk fails. `None`: it cannot be fetched from upstream.
pub(crate) fn build_fallback(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: &str,
    request: &Request<ClientBody>,
    stored: &CacheObject,
    state: &RequestState<'_>,
) -> Option<FallbackSource> {
    let head = stored.head();
    let headers = request.headers();
    let view = RequestView { method: request.method(), headers };
    let selected =
        negotiate::select_cached(core, site, Recipient::from_state(state), &view, stored)?;
    let is_refetchable = ptr::eq(selected.body, stored.body())
        && *request.method() == Method::GET
        && head.status == StatusCode::OK
        && if_range(&head.validators).is_some();
    // An added `Range` would break a signature.
    if !is_refetchable || is_signed(headers) || core.edge.cdn_loop.detects_loop(headers) {
        return None;
    }
    let mut copy = Request::new(());
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = headers.clone();
    let (copy, ()) = copy.into_parts();
    // Without interim responses: the head is sent by then.
    let withheld = WithheldHeaders::from_extensions(request.extensions());
    let context = RequestContext::new(core, site, ClientRequest::new(copy, state), withheld);
    let key = CacheKey::from(key);
    let stored = stored.clone();
    Some(Box::new(move |rest: Vec<BodySegment>| {
        if let StoredBody::Disk(body) = stored.body() {
            body.mark_unavailable(); // a disk that hangs would hold up the next client, too
        }
        let size = context.site.ranges.slice_size;
        let required = context.core.edge.epochs.required_epoch();
        Box::new(SliceStream::new(
            SliceSource::new(context, key, stored, size, required),
            rest,
            None,
        ))
    }))
}
