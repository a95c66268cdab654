//! Protects loopback listeners from web pages, by the rules of [`meridian_config::loopback`].

use std::sync::Arc;

use bytes::Bytes;
use http::uri::Authority;
use http::{HeaderValue, Method, Request, Response};
use meridian_config::loopback::Guard;

use crate::client_body::ClientBody;
use crate::listener::answers::Answers;
use crate::listener::connection::Connection;
use crate::listener::limits::Overdue;
use crate::problem::{Code, Problem};
use crate::response::without_body;

/// Health, which is no secret. Load balancers ask for it by the names of sites.
const HEALTH: [&str; 2] = ["/healthz", "/readyz"];

/// Checks `request` with the guard of its listener.
///
/// # Errors
/// If a web page may have sent it: cause and remedy, for a response with status 403.
pub fn check<B>(guard: &Guard, request: &Request<B>) -> Result<(), String> {
    if request.method().is_safe() && HEALTH.contains(&request.uri().path()) {
        return Ok(());
    }
    let authority = request.uri().authority().map(Authority::as_str);
    let field = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
    guard.check(request.method().as_str(), authority, field)
}

/// A service protected by the guard of its listener.
#[derive(Debug, Clone)]
pub struct Guarded<S> {
    guard: Arc<Guard>,
    service: S,
}

impl<S> Guarded<S> {
    /// Lets only those requests through to `service` that `guard` accepts.
    pub fn new(guard: Guard, service: S) -> Self {
        Self { guard: Arc::new(guard), service }
    }
}

impl<S: Answers<Body: From<Bytes>>> Answers for Guarded<S> {
    type Body = S::Body;

    async fn answer(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<S::Body> {
        let Err(why) = check(&self.guard, &request) else {
            return self.service.answer(request, connection).await;
        };
        let refused = Problem::new(Code::ForeignRequest, why).response();
        if *request.method() == Method::HEAD { without_body(refused) } else { refused }
    }

    fn connected(&self) -> impl Send + 'static {
        self.service.connected()
    }

    fn overdue(&self, limit: Overdue) {
        self.service.overdue(limit);
    }
}
