//! The data listener: serves requests, and applies faults.
//!
//! # Invariants
//! - A request is counted before a fault applies.
//! - The number of requests held by faults is limited, and all end when the origin stops.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::header::{CACHE_CONTROL, HeaderMap, HeaderValue, LOCATION, SERVER};
use http::{Method, Request, Response, StatusCode};
use meridian_control_client::traces::span::Span;
use meridian_control_client::traces::tracer;
use meridian_control_node::identity::Identity;
use meridian_control_node::problem::{Code, Problem, ProblemBody, bare_response};
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::limits::TimeoutKind;
use meridian_edge_http::server::service::HttpService;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::body::Body;
use crate::caching::{CacheHeaders, add_tags, declare_shared};
use crate::counts::RequestCounts;
use crate::faults::{Fault, Faults};
use crate::metrics::{FaultEffect, Metrics};
use crate::orders::{self, OrderService};
use crate::releases::{ReleaseLookup, Releases};
use crate::representation::Lookup;
use crate::request_tracker::{LoggedRequest, RequestTracker};
use crate::response::{ContentRequest, build_response, error_page_response};
use crate::settings::SharedSettings;
use crate::target::{Target, merge_slashes};
use crate::versioned_name::announce_dictionary;

/// The `Server` header.
pub(crate) const SERVER_NAME: HeaderValue = HeaderValue::from_static("meridian-origin");

/// State of the data listener.
#[derive(Debug)]
pub(crate) struct OriginState {
    pub(crate) identity: Identity,
    pub(crate) settings: SharedSettings,
    /// Published releases, which are served in place of the configured content.
    pub(crate) releases: Option<Releases>,
    pub(crate) orders: Option<OrderService>,
    pub(crate) counts: Arc<RequestCounts>,
    pub(crate) faults: Arc<Faults>,
    /// Limits requests that are held by faults.
    pub(crate) hold_permits: Semaphore,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stop: CancellationToken,
}

/// The connection ends without a response.
struct ConnectionClosed;

/// The service of the data listener.
#[derive(Debug, Clone)]
pub(crate) struct DataService(pub(crate) Arc<OriginState>);

impl HttpService for DataService {
    type Body = Body;

    async fn call(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Body> {
        let admitted = self.0.identity.authorize(connection.handshake(), &[NodeRole::Edge]);
        if let Err(error) = admitted {
            return Problem::new(Code::Forbidden, error.to_string()).to_response();
        }
        self.0.serve(request, connection).await
    }

    fn count_accepted(&self) {
        self.0.metrics.count_accepted();
    }

    fn count_connections(&self, change: i64) {
        self.0.metrics.count_connections(change);
    }

    fn count_timeout(&self, limit: TimeoutKind) {
        self.0.metrics.record_timeout(limit);
    }
}

/// Starts the span of a request, if it is traced. Requests come from edges, whose trace headers are
/// trusted.
fn start_span(request: &mut Request<ClientBody>, connection: &Connection) -> Option<Span> {
    let mut span = tracer()?.start_server_span(request.headers_mut(), |_| true)?;
    let scheme = if connection.handshake().is_some() { "https" } else { "http" };
    span.record_request(request.method(), request.uri(), request.version(), scheme);
    Some(span)
}

impl OriginState {
    async fn serve(
        &self,
        mut request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Body> {
        let target = Target::from_uri(request.uri());
        let span = start_span(&mut request, &connection);
        let mut tracker = self.track_request(&request, &target, &connection, span);
        let fault = self.faults.select(request.method(), &target.path);
        let outcome = match &fault {
            None => Ok(self.respond(request, &target).await),
            Some(fault) => self.apply_fault(fault, request, &target, &connection).await,
        };
        let Ok(mut response) = outcome else {
            // Never respond: the fault is closing the connection, with all its HTTP/2 streams.
            return std::future::pending().await;
        };
        response.headers_mut().insert(SERVER, SERVER_NAME);
        tracker.record_status(response.status());
        let mut response = response.map(|body| body.with_tracker(tracker));
        if let Some(bytes) = fault.and_then(|fault| fault.cut_after)
            && response.body_mut().cut_after(bytes)
        {
            self.metrics.record_fault(FaultEffect::CutAfter);
        }
        response
    }

    fn track_request(
        &self,
        request: &Request<ClientBody>,
        target: &Target,
        connection: &Arc<Connection>,
        span: Option<Span>,
    ) -> RequestTracker {
        let counters = self.counts.record_request(&target.raw, request.headers());
        let log_entry = self
            .settings
            .get()
            .access_log
            .then(|| LoggedRequest { method: request.method().clone(), path: target.path.clone() });
        RequestTracker::new(
            Arc::clone(connection),
            counters,
            Arc::clone(&self.metrics),
            log_entry,
            span,
        )
    }

    /// Applies the steps of `fault`, in order.
    async fn apply_fault(
        &self,
        fault: &Fault,
        request: Request<ClientBody>,
        target: &Target,
        connection: &Connection,
    ) -> Result<Response<Body>, ConnectionClosed> {
        if fault.delay.is_some() || fault.hang {
            let Ok(_permit) = self.hold_permits.try_acquire() else {
                self.metrics.record_fault(FaultEffect::Shed);
                let detail = "limit of limits.max_held delayed requests reached";
                return Ok(Problem::new(Code::Overloaded, detail).to_response());
            };
            let _held = self.metrics.track_held();
            if let Some(delay) = fault.delay {
                self.metrics.record_fault(FaultEffect::Delay);
                self.sleep_unless_stopped(delay.get()).await;
            }
            if fault.hang {
                self.metrics.record_fault(FaultEffect::Hang);
                self.stop.cancelled().await;
                connection.abort();
                return Err(ConnectionClosed);
            }
        }
        if fault.reset {
            self.metrics.record_fault(FaultEffect::Reset);
            connection.reset();
            return Err(ConnectionClosed);
        }
        if fault.lose_reply {
            self.metrics.record_fault(FaultEffect::LoseReply);
            drop(self.respond(request, target).await);
            connection.abort();
            return Err(ConnectionClosed);
        }
        if let Some(status) = fault.status {
            self.metrics.record_fault(FaultEffect::Status);
            let problem = ProblemBody::new(
                status.0,
                "fault",
                "this response is a fault injected through /v1/faults",
            );
            return Ok(bare_response(status.0, &problem).map(Body::from_bytes));
        }
        Ok(self.respond(request, target).await)
    }

    /// Sleeps for `delay`, or until the origin stops, so that delayed requests are answered at
    /// shutdown.
    async fn sleep_unless_stopped(&self, delay: Duration) {
        tokio::select! {
            () = sleep(delay) => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Whether a published site has replaced the sample, and with it the sample's orders.
    fn is_sample_replaced(&self) -> bool {
        self.settings.get().is_sample()
            && self.releases.as_ref().is_some_and(|releases| releases.has_current())
    }

    async fn respond(&self, request: Request<ClientBody>, target: &Target) -> Response<Body> {
        let (head, body) = request.into_parts();
        match &self.orders {
            Some(orders)
                if OrderService::is_order_path(head.uri.path()) && !self.is_sample_replaced() =>
            {
                return orders.handle(&head, body).await;
            }
            None if head.uri.path() == orders::PATH && head.method == Method::POST => {
                let detail = "this origin does not accept orders: orders.file is not set";
                return Problem::new(Code::NotOffered, detail).to_response();
            }
            Some(_) | None => {}
        }
        let method = &head.method;
        if *method != Method::GET && *method != Method::HEAD {
            return Problem::not_allowed(method, "GET, HEAD").to_response();
        }
        let settings = self.settings.get();
        // Only a 404 lets an edge go on to the next candidate of `try_files`, or to the application.
        if let Err(error) = target.check() {
            let problem = Problem::new(Code::NotFound, error.to_string());
            return error_response(&settings.caching, target, &problem);
        }
        let content_request =
            ContentRequest { method, headers: &head.headers, now: SystemTime::now() };
        let release = match &self.releases {
            Some(releases) => releases.find(target).await,
            None => None,
        };
        match release {
            Some(release) => release_response(&settings.caching, &content_request, target, release),
            None => {
                let found = settings.content.find(target, &head.headers).await;
                let mut response =
                    lookup_response(&settings.caching, &content_request, target, found);
                declare_shared(response.headers_mut());
                response
            }
        }
    }
}

fn release_response(
    caching: &CacheHeaders,
    content_request: &ContentRequest<'_>,
    target: &Target,
    release: ReleaseLookup,
) -> Response<Body> {
    let ReleaseLookup { found: lookup, is_immutable, tags } = release;
    let exists = matches!(lookup, Lookup::Found(_) | Lookup::Redirect);
    let mut response = lookup_response(caching, content_request, target, lookup);
    if exists {
        caching.apply_release(&target.path, is_immutable, response.headers_mut());
    }
    if exists && is_immutable {
        announce_dictionary(&target.path, response.headers_mut());
    }
    add_tags(&tags, response.headers_mut());
    response
}

pub(crate) fn lookup_response(
    caching: &CacheHeaders,
    content_request: &ContentRequest<'_>,
    target: &Target,
    lookup: Lookup,
) -> Response<Body> {
    let mut headers = HeaderMap::with_capacity(12); // enough for those that an edge adds, too
    match lookup {
        Lookup::Found(representation) => {
            caching.apply(&target.path, representation.ttl, &mut headers);
            if representation.is_live {
                caching.apply_live(&target.path, &mut headers);
            }
            if representation.is_growing {
                headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            }
            build_response(content_request, representation, headers)
        }
        Lookup::Redirect => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
            caching.apply(&target.path, None, response.headers_mut());
            response.headers_mut().insert(LOCATION, slash_location(target));
            response
        }
        Lookup::Missing(Some(representation)) => {
            caching.apply_missing(&target.path, &mut headers);
            error_page_response(content_request, StatusCode::NOT_FOUND, representation, headers)
        }
        Lookup::Missing(None) => {
            let detail = "no resource at this path";
            error_response(caching, target, &Problem::new(Code::NotFound, detail))
        }
        Lookup::Failed(problem) => error_response(caching, target, &problem),
    }
}

fn error_response(caching: &CacheHeaders, target: &Target, problem: &Problem) -> Response<Body> {
    let mut response = problem.to_response();
    if problem.code == Code::NotFound {
        caching.apply_missing(&target.path, response.headers_mut());
    }
    response
}

/// The target without repeated slashes, or else with a slash after its path. The path starts with a
/// single slash, so that it cannot name another host.
fn slash_location(target: &Target) -> HeaderValue {
    let path = target.raw_path();
    let query = target.raw.get(path.len()..).unwrap_or_default();
    let path = merge_slashes(path).unwrap_or_else(|| format!("{path}/"));
    // A request target is a valid header value, unless it has non-ASCII bytes.
    HeaderValue::from_bytes(format!("{path}{query}").as_bytes())
        .unwrap_or_else(|_| HeaderValue::from_static("/"))
}
