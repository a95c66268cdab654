//! Protects loopback listeners from web pages, by the rules of [`meridian_config::loopback`].

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderValue, Request};
use meridian_config::loopback::LoopbackGuard;

/// Health checks are not secret, and load balancers request them with the host names of sites.
const HEALTH_PATHS: [&str; 2] = ["/healthz", "/readyz"];

/// Checks `request` with its listener's `LoopbackGuard`.
///
/// # Errors
/// If a web page may have sent the request. The message gives the cause and the remedy, for a 403
/// response.
pub fn check_request<B>(guard: &LoopbackGuard, request: &Request<B>) -> Result<(), String> {
    if request.method().is_safe() && HEALTH_PATHS.contains(&request.uri().path()) {
        return Ok(());
    }
    let authority = request.uri().authority().map(Authority::as_str);
    let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
    guard.check(authority, header)
}

/// Checks a read that needs no token. `peer` decides, because a browser on this machine also reaches
/// a listener that is bound to all addresses.
///
/// # Errors
/// As for [`check_request`].
pub fn check_open_read<B>(peer: IpAddr, request: &Request<B>) -> Result<(), String> {
    check_request(&LoopbackGuard::new((peer, 0).into()), request)
}
