//! The health check on the listeners for clients, for a DNS provider or a load balancer.
//!
//! It fails only if another edge can do better. While the origin is down for all edges, or the
//! control plane is, this one still has its cache.

use std::sync::atomic::Ordering;

use http::{HeaderValue, Method, Response, StatusCode, header};

use crate::downstream::body::Body;
use crate::respond::problem;
use crate::state::Edge;

pub(super) const HEALTH_PATH: &str = "/.meridian/health";

/// Why visitors should go elsewhere.
fn find_fault(edge: &Edge) -> Option<&'static str> {
    let counters = &edge.counters;
    if counters.control_rejection.lock().is_some() {
        return Some("the control plane refuses this edge");
    }
    if !edge.is_attached() || edge.sites.load().all().is_empty() {
        return Some("this edge has no sites yet");
    }
    let is_current = counters.control_reachable.load(Ordering::Relaxed) == 1;
    let is_withdrawn = is_current && counters.is_withdrawn.load(Ordering::Relaxed);
    is_withdrawn.then_some("this edge is drained, or only other edges reach its origin")
}

#[cold]
pub(super) fn serve_health(edge: &Edge, method: &Method) -> Response<Body> {
    if let Some(fault) = find_fault(edge) {
        return problem(method, StatusCode::SERVICE_UNAVAILABLE, "unhealthy", fault);
    }
    let mut response = Response::new(Body::empty());
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
