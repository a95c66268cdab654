//! Recognizes requests of the console, of peers and of outage rehearsals by their markers.
//!
//! # Invariants
//! - A rehearsal marker, valid or not, is removed before rules, the cache key and the origin see
//!   the request.
//! - No browser caches a response of a rehearsal.

use std::sync::LazyLock;

use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response, StatusCode};
use memchr::memmem::Finder;
use meridian_control_wire::outage::{MARK, REHEARSAL_PATH, STOP};
use meridian_edge_access::rehearsal::verify_token;
use meridian_edge_base::message::cookies::{find_cookies, list_cookies};
use meridian_edge_base::message::host;
use meridian_edge_upstream::shield_protocol::REHEARSAL;

use crate::downstream::body::Body;
use crate::downstream::uncounted::{COUNTED_BY_PEER, UNCOUNTED};
use crate::respond::{forbid_caching, problem};
use crate::site::Site;
use crate::state::{Edge, RequestSource};
use crate::tls::unix_time;

/// The source of a request, unless it is an ordinary client.
pub(super) fn take_marker<B>(edge: &Edge, request: &mut Request<B>) -> Option<RequestSource> {
    // One pass is cheaper for a hit than hashing these names.
    let is_marked = request.headers().keys().any(|name| match *name {
        header::COOKIE => has_marker_cookie(request.headers()),
        _ => *name == UNCOUNTED || *name == REHEARSAL,
    });
    if is_marked { verify_markers(edge, request) } else { None }
}

fn has_marker_cookie(headers: &HeaderMap) -> bool {
    static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(MARK));
    let mut lines = headers.get_all(header::COOKIE).iter();
    lines.any(|line| FINDER.find(line.as_bytes()).is_some())
}

#[cold]
fn verify_markers<B>(edge: &Edge, request: &mut Request<B>) -> Option<RequestSource> {
    let markers = [request.headers_mut().remove(REHEARSAL), take_cookie(request.headers_mut())];
    let headers = request.headers();
    let sites = edge.sites.load();
    let is_from_edge = edge
        .shield_protocol
        .as_ref()
        .is_some_and(|protocol| protocol.authenticate_child(headers).is_some());
    let site = sites.route(|| host::host(request.uri(), headers));
    let is_valid = |marker: &HeaderValue| {
        site.is_some_and(|site| find_seconds_left(edge, site, marker.as_bytes()).is_some())
    };
    let [in_header, _] = &markers;
    if (is_from_edge && in_header.is_some()) || markers.iter().flatten().any(is_valid) {
        return Some(RequestSource::Rehearsal);
    }
    let marker = headers.get(UNCOUNTED)?;
    if is_from_edge && marker == COUNTED_BY_PEER {
        return Some(RequestSource::Peer);
    }
    (is_from_edge || edge.counters.uncounted.matches(marker)).then_some(RequestSource::Console)
}

fn take_cookie(headers: &mut HeaderMap) -> Option<HeaderValue> {
    let marker = HeaderValue::from_bytes(find_cookies(headers, MARK).next()?).ok();
    let others = list_cookies(headers).filter(|cookie| cookie.name != MARK.as_bytes());
    let others = others.map(|cookie| cookie.text).collect::<Vec<_>>().join(&b"; "[..]);
    match HeaderValue::try_from(others) {
        Ok(others) if !others.is_empty() => headers.insert(header::COOKIE, others),
        _ => headers.remove(header::COOKIE),
    };
    marker
}

fn find_seconds_left(edge: &Edge, site: &Site, marker: &[u8]) -> Option<u64> {
    verify_token(
        &edge.rehearsal_key(),
        &site.name,
        marker,
        unix_time(edge.clock.now().wall).as_secs(),
    )
}

pub(super) fn label_rehearsal(response: &mut Response<Body>) {
    forbid_caching(response.headers_mut());
    response.headers_mut().insert(REHEARSAL, HeaderValue::from_static("rehearsal"));
}

/// Serves a link below [`REHEARSAL_PATH`]: sets or removes the cookie, and redirects to the rest of
/// the path.
#[cold]
pub(super) fn serve_rehearsal_link<B>(
    edge: &Edge,
    site: &Site,
    request: &Request<B>,
) -> Response<Body> {
    let link =
        request.uri().path_and_query().and_then(|all| all.as_str().strip_prefix(REHEARSAL_PATH));
    let link = link.unwrap_or_default();
    let (marker, target) = link.split_once('/').unwrap_or((link, ""));
    let seconds =
        if marker == STOP { Some(0) } else { find_seconds_left(edge, site, marker.as_bytes()) };
    let Some(seconds) = seconds else {
        let detail =
            "this rehearsal link is invalid or has expired: run `meridian open --outage` again";
        return problem(request.method(), StatusCode::FORBIDDEN, "invalid_rehearsal", detail);
    };
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    let headers = response.headers_mut();
    let cookie = format!("{MARK}={marker}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Lax");
    // Keep only one leading slash, because a second would name another host.
    let location = format!("/{}", target.trim_start_matches(['/', '\\']));
    for (name, value) in [(header::SET_COOKIE, cookie), (header::LOCATION, location)] {
        headers.extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
    }
    if seconds > 0 {
        // Clear the browser's cache, which would hide what the edge has not cached.
        headers.insert("clear-site-data", HeaderValue::from_static("\"cache\""));
    }
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(0));
    forbid_caching(headers);
    response
}
