//! Protects loopback listeners from web pages, by the rules of [`meridian_config::loopback`].

use std::future::ready;
use std::sync::Arc;

use http::uri::Authority;
use http::{HeaderValue, Method, Request};
use meridian_config::loopback::LoopbackGuard;

use crate::boxed::BoxFuture;
use crate::client_body::ClientBody;
use crate::listener::api::ApiHandler;
use crate::listener::connection::Connection;
use crate::problem::{Code, Problem};
use crate::response::{Answer, without_body};

/// Health, which is no secret. Load balancers ask for it by the names of sites.
const HEALTH: [&str; 2] = ["/healthz", "/readyz"];

/// Checks `request` with the guard of its listener.
///
/// # Errors
/// If a web page may have sent it: cause and remedy, for a response with status 403.
pub fn check<B>(guard: &LoopbackGuard, request: &Request<B>) -> Result<(), String> {
    if request.method().is_safe() && HEALTH.contains(&request.uri().path()) {
        return Ok(());
    }
    let authority = request.uri().authority().map(Authority::as_str);
    let field = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
    guard.check(request.method().as_str(), authority, field)
}

/// An API protected by the guard of its listener.
#[derive(Debug)]
pub struct Guarded<H> {
    guard: LoopbackGuard,
    handler: H,
}

impl<H> Guarded<H> {
    /// Lets only those requests through to `handler` that `guard` accepts.
    pub fn new(guard: LoopbackGuard, handler: H) -> Self {
        Self { guard, handler }
    }
}

impl<H: ApiHandler> ApiHandler for Guarded<H> {
    fn handle_request(
        &self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> BoxFuture<'_, Answer> {
        let Err(why) = check(&self.guard, &request) else {
            return self.handler.handle_request(request, connection);
        };
        let refused = Problem::new(Code::ForeignRequest, why).response();
        let is_head = *request.method() == Method::HEAD;
        Box::pin(ready(if is_head { without_body(refused) } else { refused }))
    }
}
