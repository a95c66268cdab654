//! Which responses call for a guest check, and what the guest has to get.

use std::ops::Range;

use http::header::{HeaderMap, SET_COOKIE};
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_semantics::audience::has_public_ttl;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::partial::{ContentRange, if_range};
use meridian_edge_semantics::storable::NotStorable;
use meridian_edge_semantics::validate::Validators;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::{Draft, Source};
use meridian_edge_upstream::body::UpstreamBody;

use crate::site::protection::find_function;
use crate::site::verdict::SiteRequest;
use crate::state::request_context::RequestContext;

/// A shorter part of a file proves too little: many begin alike.
const MIN_COMPARED: u64 = 4 << 10;

/// What the client got, and a guest has to get too.
pub(super) struct Expected {
    pub(super) kind: ContentKind,
    pub(super) has_ttl: bool,
    pub(super) vary: Vary,
    pub(super) validators: Validators,
    /// `None`: the whole body is compared.
    pub(super) part: Option<Part>,
}

/// The bytes of a file that are compared. Its length and its validators stand for the others.
pub(super) struct Part {
    pub(super) bytes: Range<u64>,
    pub(super) file_length: u64,
}

/// `None`: no guest's response could take the place of this one.
pub(super) fn describe_response(
    visit: &RequestContext,
    response: &Response<UpstreamBody>,
) -> Option<Expected> {
    let RequestContext { core, site, client, .. } = visit;
    let kind = ContentKind::from_headers(response.headers());
    let may_be_public = kind.is_static_asset() || !site.policy.store_with_identity;
    if !may_be_public
        || client.method != Method::GET
        || !matches!(response.status(), StatusCode::OK | StatusCode::PARTIAL_CONTENT)
    {
        return None;
    }
    let head = predict_guest_head(visit, response.headers())?;
    if !kind.is_static_asset()
        && !has_public_ttl(&head, &CacheControl::from_headers(response.headers()))
    {
        return None;
    }
    let covers_outages = head.has_last_resort() || !head.stale_if_disconnected.get().is_zero();
    if !head.has_ttl() && !covers_outages {
        return None;
    }
    let (bytes, file_length) = locate_body(response)?;
    let is_large = file_length.is_some_and(|length| length > site.ranges.slice_above);
    let is_too_large = file_length > Some(core.edge.settings().cache.max_body.get());
    if is_too_large && !(is_large && if_range(&head.validators).is_some()) {
        return None;
    }
    let part = match file_length {
        // A player leaves before the end of what it has requested.
        Some(file_length)
            if (is_large || response.status() != StatusCode::OK) && !head.validators.is_empty() =>
        {
            let end = bytes.end.min(bytes.start.saturating_add(site.ranges.slice_size));
            if end - bytes.start < MIN_COMPARED.min(file_length) {
                return None;
            }
            Some(Part { bytes: bytes.start..end, file_length })
        }
        Some(file_length) if bytes != (0..file_length) => return None,
        _ => None,
    };
    Some(Expected {
        kind,
        has_ttl: head.has_ttl(),
        vary: head.vary.clone(),
        validators: head.validators.clone(),
        part,
    })
}

/// The bytes of its file that a 200 or a 206 has, and the length of that file, if it is announced.
pub(super) fn locate_body(response: &Response<UpstreamBody>) -> Option<(Range<u64>, Option<u64>)> {
    if response.status() == StatusCode::OK {
        let length = response.body().size_hint().exact();
        return Some((0..length.unwrap_or(u64::MAX), length));
    }
    let ContentRange { range, complete_length } = ContentRange::from_headers(response.headers())?;
    Some((range.first..range.last + 1, Some(complete_length)))
}

/// The head that a guest's response with these `headers` would be cached with. `None`: there is
/// none, or something other than cookies sets the client of `visit` apart.
pub(super) fn predict_guest_head(visit: &RequestContext, headers: &HeaderMap) -> Option<Draft> {
    if !visit.identity().has_only_cookies() || has_other_access_check(visit) {
        return None;
    }
    let now = visit.core.now();
    let times = &ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    let own = visit.site_request();
    let response = &ResponseView { status: StatusCode::OK, headers };
    let refusal = own.judge(Source::Get, response, times).new.err()?;
    if !matches!(refusal, NotStorable::Cookie | NotStorable::SetCookie) {
        return None;
    }
    let mut headers = headers.clone();
    remove_asset_cookie(&mut headers);
    let response = &ResponseView { status: StatusCode::OK, headers: &headers };
    let guest = SiteRequest { identity: &own.identity.to_guest(), ..own };
    let head = guest.judge(Source::Get, response, times).new.ok()?;
    // With `Vary: Cookie`, the guest's copy would be of no use to this client.
    (!head.vary.has_credential()).then_some(head)
}

/// Whether a function, an auth service or a certificate may have admitted the request.
fn has_other_access_check(visit: &RequestContext) -> bool {
    let RequestContext { site, client, .. } = visit;
    if client.subrequest.is_some() || client.function_key.is_some() || site.client_roots.is_some() {
        return true;
    }
    let is_rewritten = client.plan.client_targets().is_some();
    let has_service = |index| site.auth.find_service(index).is_some();
    if !site.auth.is_empty() && (is_rewritten || client.plan.rules().indices().any(has_service)) {
        return true;
    }
    if client.child.is_none() || site.function.is_none() {
        return false;
    }
    // The function of a child may have passed the request on unchanged.
    client.to_uri().is_none_or(|uri| {
        let url = &Destination::resolve(&uri);
        find_function(site, &client.method, url, &client.headers, &client.visitor).is_some()
    })
}

/// A sticky load balancer sets a cookie for every guest. No client gets that of the edge's request.
pub(super) fn remove_asset_cookie(response: &mut HeaderMap) {
    if ContentKind::from_headers(response).is_static_asset() {
        response.remove(SET_COOKIE);
    }
}
