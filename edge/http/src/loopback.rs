//! Protects loopback listeners from web pages, by the rules of [`meridian_config::loopback`].

use std::future::ready;
use std::sync::Arc;

use http::uri::Authority;
use http::{HeaderValue, Method, Request};
use meridian_config::loopback::LoopbackGuard;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, without_body};

use crate::client_body::ClientBody;
use crate::listener::api::ApiHandler;
use crate::listener::connection::Connection;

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
    guard.check(request.method().as_str(), authority, header)
}

/// An API behind a `LoopbackGuard`.
#[derive(Debug)]
pub struct Guarded<H> {
    guard: LoopbackGuard,
    handler: H,
}

impl<H> Guarded<H> {
    /// Wraps `handler`, so that it only receives the requests that `guard` accepts.
    pub fn new(guard: LoopbackGuard, handler: H) -> Self {
        Self { guard, handler }
    }
}

impl<H: ApiHandler> ApiHandler for Guarded<H> {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, ApiResponse> {
        let Err(reason) = check_request(&self.guard, &request) else {
            return self.handler.handle_request(request, connection);
        };
        let rejection = Problem::new(Code::ForeignRequest, reason).to_response();
        let is_head = *request.method() == Method::HEAD;
        Box::pin(ready(if is_head { without_body(rejection) } else { rejection }))
    }
}
