//! What is left of a response from disk when the disk fails: from the origin, in slices.
//!
//! That needs a strong validator: else the rest could belong to another representation. An encoding that the
//! edge made exists nowhere else.

use std::ptr;
use std::sync::Arc;

use http::{Method, Request, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::partial::if_range;
use meridian_edge_rules::ranges::Piece;

use crate::downstream::body::Elsewhere;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::request_state::RequestState;
use crate::http::signed::is_signed;
use crate::http::withheld::Withheld;
use crate::range::slice_body::Assembly;
use crate::range::slice_source::SliceSource;
use crate::respond::negotiate;
use crate::site::Site;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::key::CacheKey;

/// Where the rest of `stored` is while it is sent in answer to `request`; `None`: only on disk.
pub(crate) fn elsewhere(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: &str,
    request: &Request<ClientBody>,
    stored: &Stored,
    state: &RequestState<'_>,
) -> Option<Elsewhere> {
    let (head, fields) = (stored.head(), request.headers());
    let view = RequestView { method: request.method(), headers: fields };
    let form = negotiate::of_stored(core, site, &view, stored)?;
    let is_there = ptr::eq(form.body, stored.body())
        && *request.method() == Method::GET
        && head.status == StatusCode::OK
        && if_range(&head.validators).is_some();
    // An added `Range` would break a signature.
    if !is_there || is_signed(fields) || core.edge.own_loop.closes(fields) {
        return None;
    }
    let mut copy = Request::new(());
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = fields.clone();
    let (copy, ()) = copy.into_parts();
    // Without interim responses: the head is sent by then.
    let withheld = Withheld::of(request.extensions());
    let context = RequestContext::new(core, site, ClientRequest::new(copy, state), withheld);
    let (key, stored) = (CacheKey::from(key), stored.clone());
    Some(Box::new(move |rest: Vec<Piece>| {
        if let StoredBody::Disk(body) = stored.body() {
            body.give_up(); // a disk that hangs would hold up the next client, too
        }
        let size = context.site.ranges.slice_size;
        let demand = context.core.edge.epochs.demand();
        Box::new(Assembly::new(SliceSource::new(context, key, stored, size, demand), rest, None))
    }))
}
