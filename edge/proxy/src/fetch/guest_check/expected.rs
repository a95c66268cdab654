//! Which responses call for a guest check, and what the guest has to get.

use std::ops::Range;

use http::header::{CONTENT_ENCODING, HeaderMap, SET_COOKIE};
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_semantics::audience::has_public_ttl;
use meridian_edge_semantics::cache_control::CacheControl;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::lookup::has_header;
use meridian_edge_semantics::partial::{ContentRange, if_range};
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::targeted::{CACHING_HEADERS, CDN_CACHE_CONTROL, SURROGATE_CONTROL};
use meridian_edge_semantics::validate::Validators;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::{Draft, Source};
use meridian_edge_upstream::body::UpstreamBody;

use crate::fetch::diagnosis::has_auth_check;
use crate::site::protection::find_function;
use crate::site::verdict::SiteRequest;
use crate::state::request_context::RequestContext;

/// A shorter part of a file proves too little: many begin alike.
const MIN_COMPARED: u64 = 4 << 10;

/// A longer part would make other viewers wait until the first has downloaded it.
const MAX_COMPARED: u64 = 64 << 10;

/// What the client got, and a guest has to get too.
pub(super) struct Expected {
    pub(super) kind: ContentKind,
    pub(super) has_ttl: bool,
    pub(super) is_guessed_media: bool,
    pub(super) is_gzip: bool,
    /// The caching headers of the client's response, if it has a TTL for shared caches.
    pub(super) public_headers: Option<HeaderMap>,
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
    let headers = response.headers();
    if client.method != Method::GET
        || !matches!(response.status(), StatusCode::OK | StatusCode::PARTIAL_CONTENT)
    {
        return None;
    }
    let head = predict_guest_head(visit, headers)?;
    // An image without a TTL may be a pixel that counts its requests.
    let is_useful = head.has_ttl() || head.covers_outages() && head.kind.is_site_code();
    if !is_useful {
        return None;
    }
    let (bytes, file_length) = locate_body(response)?;
    let is_large = file_length.is_some_and(|length| length > site.ranges.slice_above);
    let is_too_large = file_length > Some(core.edge.settings().cache.max_body.get());
    if is_too_large && !(is_large && if_range(&head.validators).is_some()) {
        return None;
    }
    let part = match file_length {
        // Compare only the start of a large file, media or a range: a player leaves before the end.
        Some(file_length)
            if (is_large
                || head.kind == ContentKind::Media
                || response.status() != StatusCode::OK)
                && !head.validators.is_empty() =>
        {
            let end =
                bytes.end.min(bytes.start.saturating_add(MAX_COMPARED.min(site.ranges.slice_size)));
            if end - bytes.start < MIN_COMPARED.min(file_length) {
                return None;
            }
            Some(Part { bytes: bytes.start..end, file_length })
        }
        Some(file_length) if bytes != (0..file_length) => return None,
        _ => None,
    };
    let caching = headers.iter().filter(|(name, _)| CACHING_HEADERS.contains(name));
    Some(Expected {
        kind: head.kind,
        has_ttl: head.has_ttl(),
        is_guessed_media: head.is_guessed_media(),
        is_gzip: headers.get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip"),
        public_headers: is_public(&head, headers)
            .then(|| caching.map(|(name, value)| (name.clone(), value.clone())).collect()),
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

/// The head that a guest's response with these `headers` would be cached with. `None`: the edge does
/// not request it as a guest in place of the client of `visit`.
pub(super) fn predict_guest_head(visit: &RequestContext, headers: &HeaderMap) -> Option<Draft> {
    if !visit.identity().has_only_cookies()
        || !may_be_public(visit, headers)
        || has_auth_check(visit)
    {
        return None;
    }
    let now = visit.core.now();
    let times = &ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    let own = visit.site_request();
    let response = &ResponseView { status: StatusCode::OK, headers };
    let refusal = own.judge(Source::Get, response, times).new.err()?;
    if !matches!(refusal, NotStored::Cookie | NotStored::SetCookie) {
        return None;
    }
    let mut headers = headers.clone();
    headers.remove(SET_COOKIE);
    let response = &ResponseView { status: StatusCode::OK, headers: &headers };
    let guest = SiteRequest { identity: &own.identity.to_guest(), ..own };
    let head = guest.judge(Source::Get, response, times).new.ok()?;
    // With `Vary: Cookie`, the guest's copy would be of no use to this client.
    if head.vary.has_credential() {
        return None;
    }
    // A function may have admitted the request, so behind one the origin's type is not enough.
    let is_open_asset = head.kind.is_static_asset() && !has_function(visit);
    (is_open_asset || is_public(&head, &headers)).then_some(head)
}

/// A quick test that spares most pages of logged-in users the verdicts.
fn may_be_public(visit: &RequestContext, headers: &HeaderMap) -> bool {
    let client = &visit.client;
    let has_public_directive = || {
        let directives = CacheControl::from_headers(headers);
        directives.public || directives.s_maxage.is_some()
    };
    ContentKind::from_headers(headers).is_static_asset()
        || !client.plan.rules().is_empty()
        || client.subrequest.is_some()
        || has_header(headers, &CDN_CACHE_CONTROL)
        || has_header(headers, &SURROGATE_CONTROL)
        || has_public_directive()
}

fn is_public<F>(head: &StoredHead<F>, headers: &HeaderMap) -> bool {
    has_public_ttl(head, &CacheControl::from_headers(headers))
}

fn has_function(visit: &RequestContext) -> bool {
    let RequestContext { site, client, .. } = visit;
    if client.subrequest.is_some() || client.function_key().is_some() {
        return true;
    }
    if !client.is_from_edge() || site.function.is_none() {
        return false;
    }
    // Match the URL, because the function of a child edge may have passed the request on unchanged.
    client.to_uri().is_none_or(|uri| {
        let url = &Destination::resolve(&uri);
        find_function(site, &client.method, url, &client.headers, &client.visitor).is_some()
    })
}
