//! The data listener: answers requests, and applies faults.
//!
//! # Invariants
//! - A request is counted before a fault applies.
//! - The number of requests held by faults is limited, and all end when the origin stops.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::header::{CACHE_CONTROL, HeaderMap, HeaderValue, LOCATION, SERVER};
use http::{Method, Request, Response, StatusCode};
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::identity::Identity;
use meridian_control_node::listener::service::HttpService;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::listener::limits::TimeoutKind;
use meridian_control_node::problem::{Code, ProblemBody, Problem, bare_response};
use meridian_control_node::traces::span::Span;
use meridian_control_node::traces::tracer;
use meridian_control_tls::node_role::NodeRole;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::account::{Account, LoggedRequest};
use crate::answer::{ContentRequest, answer, page};
use crate::body::Body;
use crate::caching::{Caching, MISSING, add_tags};
use crate::counts::Counts;
use crate::faults::{Fault, Faults};
use crate::metrics::{Harm, Metrics};
use crate::orders::{self, Orders};
use crate::releases::{Releases, Served};
use crate::representation::Found;
use crate::settings::Current;
use crate::target::Target;
use crate::versioned_name::announce_dictionary;

/// `Server`.
pub(crate) const SERVER_NAME: HeaderValue = HeaderValue::from_static("meridian-origin");

/// State of the data listener.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) identity: Identity,
    pub(crate) settings: Current,
    /// Replaces the content, once something is published.
    pub(crate) releases: Option<Releases>,
    pub(crate) orders: Option<Orders>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) faults: Arc<Faults>,
    /// Limits requests that are held by faults.
    pub(crate) held: Semaphore,
    pub(crate) max_ranges: usize,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stop: CancellationToken,
}

/// The connection ends without a response.
struct Ended;

/// The service of the data listener.
#[derive(Debug, Clone)]
pub(crate) struct Data(pub(crate) Arc<Site>);

impl HttpService for Data {
    type Body = Body;

    async fn call(
        self,
        request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Body> {
        let admitted = self.0.identity.authorize(connection.handshake(), &[NodeRole::Edge]);
        if let Err(stranger) = admitted {
            return Problem::new(Code::Forbidden, stranger.to_string()).to_response();
        }
        self.0.serve(request, connection).await
    }

    fn track_connection(&self) -> impl Send + 'static {
        self.0.metrics.connection()
    }

    fn record_timeout(&self, limit: TimeoutKind) {
        self.0.metrics.overdue(limit);
    }
}

/// Begins the span of a request, if its trace is recorded. Requests come from edges, which are believed.
fn span_of(request: &mut Request<ClientBody>, connection: &Connection) -> Option<Span> {
    let mut span = tracer()?.start_server_span(request.headers_mut(), |_| true)?;
    let scheme = if connection.handshake().is_some() { "https" } else { "http" };
    span.record_request(request.method(), request.uri(), request.version(), scheme);
    Some(span)
}

impl Site {
    async fn serve(
        &self,
        mut request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Body> {
        let target = Target::of(request.uri());
        let span = span_of(&mut request, &connection);
        let mut account = self.open(&request, &target, &connection, span);
        let fault = self.faults.meet(request.method(), &target.path);
        let outcome = match &fault {
            None => Ok(self.answer(request, &target).await),
            Some(fault) => self.harm(fault, request, &target, &connection).await,
        };
        let Ok(mut response) = outcome else {
            // The connection closes, and on HTTP/2 all its streams.
            return std::future::pending().await;
        };
        response.headers_mut().insert(SERVER, SERVER_NAME);
        account.answers(response.status());
        let mut response = response.map(|body| body.counted(account));
        if let Some(bytes) = fault.and_then(|fault| fault.cut_after)
            && response.body_mut().cut_after(bytes)
        {
            self.metrics.fault(Harm::CutAfter);
        }
        response
    }

    fn open(
        &self,
        request: &Request<ClientBody>,
        target: &Target,
        connection: &Arc<Connection>,
        span: Option<Span>,
    ) -> Account {
        let tally = self.counts.asked(&target.written, request.headers());
        let line = self
            .settings
            .get()
            .access_log
            .then(|| LoggedRequest { method: request.method().clone(), path: target.path.clone() });
        Account::open(Arc::clone(connection), tally, Arc::clone(&self.metrics), line, span)
    }

    /// Applies the steps of `fault`, in order.
    async fn harm(
        &self,
        fault: &Fault,
        request: Request<ClientBody>,
        target: &Target,
        connection: &Connection,
    ) -> Result<Response<Body>, Ended> {
        if fault.delay.is_some() || fault.hang {
            let Ok(_place) = self.held.try_acquire() else {
                self.metrics.fault(Harm::Shed);
                let detail = "limit of limits.max_held delayed requests reached";
                return Ok(Problem::new(Code::Overloaded, detail).to_response());
            };
            let _held = self.metrics.held();
            if let Some(delay) = fault.delay {
                self.metrics.fault(Harm::Delay);
                self.wait(delay.get()).await;
            }
            if fault.hang {
                self.metrics.fault(Harm::Hang);
                self.stop.cancelled().await;
                connection.close();
                return Err(Ended);
            }
        }
        if fault.reset {
            self.metrics.fault(Harm::Reset);
            connection.reset();
            return Err(Ended);
        }
        if fault.lose_reply {
            self.metrics.fault(Harm::LoseReply);
            drop(self.answer(request, target).await);
            connection.close();
            return Err(Ended);
        }
        if let Some(status) = fault.status {
            self.metrics.fault(Harm::Status);
            let problem = ProblemBody::new(
                status.0,
                "fault",
                "this response is a fault injected through /v1/faults",
            );
            return Ok(bare_response(status.0, &problem).map(Body::of));
        }
        Ok(self.answer(request, target).await)
    }

    /// Delays end when the origin stops: held requests are then answered at once.
    async fn wait(&self, delay: Duration) {
        tokio::select! {
            () = sleep(delay) => {}
            () = self.stop.cancelled() => {}
        }
    }

    async fn answer(&self, request: Request<ClientBody>, target: &Target) -> Response<Body> {
        let (head, body) = request.into_parts();
        match &self.orders {
            Some(orders) if Orders::has(head.uri.path()) => {
                return orders.answer(&head, body).await;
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
        if let Err(bad) = target.check() {
            return Problem::new(Code::BadRequest, bad.to_string()).to_response();
        }
        let asked = ContentRequest {
            method,
            headers: &head.headers,
            max_ranges: self.max_ranges,
            now: SystemTime::now(),
        };
        let served = match &self.releases {
            Some(releases) => releases.find(target).await,
            None => None,
        };
        let settings = self.settings.get();
        match served {
            Some(served) => released(&settings.caching, &asked, target, served),
            None => {
                answer_found(&settings.caching, &asked, target, settings.content.find(target).await)
            }
        }
    }
}

fn released(
    caching: &Caching,
    asked: &ContentRequest<'_>,
    target: &Target,
    served: Served,
) -> Response<Body> {
    let Served { found, is_immutable, tags } = served;
    let is_there = matches!(found, Found::Here(_) | Found::Elsewhere);
    let mut response = answer_found(caching, asked, target, found);
    if is_there {
        caching.release(&target.path, is_immutable, response.headers_mut());
    }
    if is_there && is_immutable {
        announce_dictionary(&target.path, response.headers_mut());
    }
    add_tags(&tags, response.headers_mut());
    response
}

fn answer_found(
    caching: &Caching,
    asked: &ContentRequest<'_>,
    target: &Target,
    found: Found,
) -> Response<Body> {
    let mut fields = HeaderMap::new();
    match found {
        Found::Here(representation) => {
            caching.apply(&target.path, representation.lifetime, &mut fields);
            answer(asked, representation, fields)
        }
        Found::Elsewhere => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
            caching.apply(&target.path, None, response.headers_mut());
            response.headers_mut().insert(LOCATION, with_slash(target));
            response
        }
        Found::Missing(Some(representation)) => {
            fields.insert(CACHE_CONTROL, MISSING);
            caching.tag(&target.path, &mut fields);
            page(asked, StatusCode::NOT_FOUND, representation, fields)
        }
        Found::Missing(None) => {
            let detail = "no resource at this path";
            nothing(caching, target, &Problem::new(Code::NotFound, detail))
        }
        Found::Nothing(problem) => nothing(caching, target, &problem),
    }
}

fn nothing(caching: &Caching, target: &Target, problem: &Problem) -> Response<Body> {
    let mut response = problem.to_response();
    if problem.code == Code::NotFound {
        response.headers_mut().insert(CACHE_CONTROL, MISSING);
        caching.tag(&target.path, response.headers_mut());
    }
    response
}

/// The target with a slash after its path. The path starts with a single slash, so that it cannot
/// name another host.
fn with_slash(target: &Target) -> HeaderValue {
    let path = target.written_path();
    let query = target.written.get(path.len()..).unwrap_or_default();
    // A request target is a valid field value, unless it has non-ASCII bytes.
    HeaderValue::from_str(&format!("{path}/{query}"))
        .unwrap_or_else(|_| HeaderValue::from_static("/"))
}
