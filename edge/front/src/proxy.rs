//! The proxy listener (the `site` setting): forwards each request to the nearest usable edge, and
//! streams the response back.
//!
//! - `proxy/headers.rs`: headers for edges and clients. `proxy/client.rs`: the client's address,
//!   host and scheme
//! - `proxy/upload.rs`: the request body across attempts. `proxy/failover.rs`: failover between
//!   edges
//! - `proxy/edge_pool.rs`: connections to edges, and hang detection. `proxy/edge_body.rs`: the
//!   response body
//! - `proxy/buffers.rs`: the memory of that body. `proxy/resume.rs`: continues it at another edge
//!
//! Requests arrive over TCP, or over HTTP/3 at the HTTPS address.
//!
//! A WebSocket turns the client's connection into a tunnel.
//!
//! # Invariants
//! - The number of concurrently proxied requests is at most `limits.max_connections`.
//! - Client details that are sent to edges come from this front door itself, or from a trusted
//!   proxy.

mod buffers;
mod client;
mod edge_body;
mod edge_pool;
mod failover;
mod headers;
mod resume;
mod upload;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::{Frame, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use meridian_config::edge::Accept;
use meridian_config::network::ProxyProtocol;
use meridian_control_client::liveness::resume::Remainder;
use meridian_control_client::traces::span::Span;
use meridian_control_client::traces::{mark_unsampled, tracer};
use meridian_control_node::reached_limits::ReachedLimits;
use meridian_control_node::response::{self, without_body};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_steering::nearest_edge::Candidate;
use meridian_control_wire::EdgeView;
use meridian_control_wire::edge_status::MemoryPressure;
use meridian_control_wire::plugin_purge::{METHODS, is_purge_link};
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::batch::join_batch;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::connection_auth::is_single_client;
use meridian_edge_http::error_page::accepts_html;
use meridian_edge_http::header_pool::recycle_map;
use meridian_edge_http::listeners::find_max_connections;
use meridian_edge_http::rate_meter::MinRate;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::server::service::HttpService;
use meridian_edge_http::server::service_listener::ListenerConfig;
use meridian_edge_http::server::slots::{ConnectionSlots, MIN_CONNECTIONS};
use meridian_edge_http::trailers::{remove_announcement, unpack};
use tokio::io::copy_bidirectional;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::acme_certificates::AcmeCertificates;
use crate::error_response::build_error_response;
use crate::memory::no_memory_error;
use crate::metrics::ProxyOutcome;
use crate::proxy::buffers::{BodyBuffers, has_room};
use crate::proxy::client::{ClientInfo, wants_upgrade};
use crate::proxy::edge_body::EdgeBody;
use crate::proxy::edge_pool::EdgeConnection;
use crate::proxy::failover::{Failover, ProxiedRequest};
use crate::proxy::headers::Forwarder;
use crate::proxy::resume::build_refetch;
use crate::proxy::upload::Upload;
use crate::redirect::{SteeringInput, request_host};
use crate::state::FrontState;
use crate::visitor_report::is_visitor;

/// Each request needs a local port, and Linux has 28,232 for one edge.
const MAX_DEFAULT_REQUESTS: usize = 24_576;

/// The service of the proxy listener.
#[derive(Debug, Clone)]
pub(crate) struct Proxy(Arc<ProxyInner>);

#[derive(Debug)]
struct ProxyInner {
    front: Arc<FrontState>,
    failover: Arc<Failover>,
    forwarder: Forwarder,
    /// Limits the number of concurrently proxied requests.
    permits: Arc<Semaphore>,
    reached_limits: ReachedLimits,
    max_requests: usize,
    /// Purges, which continue if their sender disconnects. Each holds a permit.
    purges: TaskTracker,
}

impl Proxy {
    pub(crate) fn new(front: &Arc<FrontState>) -> Self {
        let config = &front.config;
        let mut max = find_max_connections(&config.limits);
        if config.limits.max_connections.is_none() {
            max = max.min(MAX_DEFAULT_REQUESTS);
        }
        Self(Arc::new(ProxyInner {
            front: Arc::clone(front),
            failover: Arc::new(Failover::new(front)),
            forwarder: Forwarder::new(config.name.as_str(), front.https_port()),
            permits: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            reached_limits: ReachedLimits::default(),
            max_requests: max,
            purges: TaskTracker::new(),
        }))
    }

    pub(crate) fn describe_edge_problem(&self, edge: &EdgeView) -> Option<String> {
        self.0.failover.edges.describe_problem(edge)
    }

    /// Whether there are usable edges, but requests can be proxied to none of them.
    fn is_cut_off(&self) -> bool {
        let view = self.0.front.view.load();
        let works = |candidate: &Candidate| {
            let edge = view.edges.iter().find(|edge| edge.name == candidate.name);
            edge.is_some_and(|edge| self.describe_edge_problem(edge).is_none())
        };
        view.map.is_usable() && !view.map.has_usable(works)
    }

    /// Retries failed connections to edges until `stop`.
    pub(crate) async fn retry_failed(self, stop: CancellationToken) {
        while stop
            .run_until_cancelled(sleep(sys::align_period(Duration::from_secs(1))))
            .await
            .is_some()
        {
            stop.run_until_cancelled(self.0.failover.edges.retry_failed()).await;
        }
    }

    /// See [`ReachedLimits::list_recent`].
    pub(crate) fn list_reached_limits(&self) -> Vec<(&'static str, String)> {
        // Record a full listener here, since its HTTP/1 clients are not refused, but wait in the
        // backlog.
        if self.0.front.memory.has_full_listener() {
            self.0.reached_limits.record("limits.max_connections", sys::now());
        }
        self.0.reached_limits.list_recent(sys::now())
    }

    /// Closes idle connections to edges until `stop`, then waits for the purges in progress.
    pub(crate) async fn close_idle(self, stop: CancellationToken) {
        while stop
            .run_until_cancelled(sleep(sys::align_period(Duration::from_secs(1))))
            .await
            .is_some()
        {
            self.0.failover.edges.close_idle();
            self.0.front.visitors.is_proxy_cut_off.store(self.is_cut_off(), Ordering::Relaxed);
        }
        self.0.purges.close();
        let limit = self.0.front.config.limits.drain_timeout.get();
        if timeout(limit, self.0.purges.wait()).await.is_err() {
            tracing::warn!(
                purges = self.0.purges.len(),
                "cutting purges that exceed the drain timeout"
            );
        }
    }

    /// The settings of the proxy listener.
    pub(crate) fn configure_listener(mut config: ListenerConfig) -> ListenerConfig {
        let edge = Accept::default();
        let limits = &mut config.limits;
        limits.idle_timeout = edge.idle_timeout.get();
        // As in nginx. TCP reports progress in steps that take a slow client half a minute.
        limits.send_timeout = Duration::from_secs(60);
        limits.close_timeout = limits.send_timeout;
        limits.min_rate =
            Some(MinRate { bytes: edge.min_rate.get(), grace: edge.rate_grace.get() });
        config
    }

    pub(crate) fn trusts_proxy(&self, address: IpAddr) -> bool {
        self.0.front.config.trusted_proxies.contains(address)
    }
}

/// Whether an edge may take `request` for a purge.
pub(crate) fn is_purge(request: &Request<ClientBody>) -> bool {
    let user_agent = || request.headers().get(header::USER_AGENT).map(HeaderValue::as_bytes);
    match *request.method() {
        Method::GET => is_purge_link(request.uri().path(), user_agent),
        ref method => METHODS.contains(&method.as_str()),
    }
}

impl HttpService for Proxy {
    const IS_PUBLIC: bool = true;

    type Body = ProxyBody;

    fn find_proxy_protocol(&self, peer: IpAddr) -> ProxyProtocol {
        if self.trusts_proxy(peer) {
            self.0.front.config.proxy_protocol
        } else {
            ProxyProtocol::Off
        }
    }

    fn create_slots(&self, max: usize) -> Arc<ConnectionSlots> {
        self.0.front.memory.create_slots(max)
    }

    fn find_detached_tasks(&self, request: &Request<ClientBody>) -> Option<&TaskTracker> {
        is_purge(request).then_some(&self.0.purges)
    }

    async fn call(
        self,
        mut request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<ProxyBody> {
        if let Some(acme) = &self.0.front.acme
            && let Some(path) = AcmeCertificates::challenge_path(&request)
            && let Some(response) = acme.serve_challenge(&path).await
        {
            return response.map(ProxyBody::Local);
        }
        let is_head = *request.method() == Method::HEAD;
        let is_browser = accepts_html(request.headers());
        let is_counted = is_visitor(request.headers());
        let span = self.start_span(&mut request, &connection);
        let result = self.0.proxy_request(request, &connection).await;
        let outcome = match &result {
            Ok(_) => ProxyOutcome::Proxied,
            Err(error) => ProxyOutcome::from_error(error.code()),
        };
        self.0.front.metrics.count_proxied(outcome);
        let mut response = result.unwrap_or_else(|error| {
            let name = self.0.front.config.name.as_str();
            let response = build_error_response(name, error, is_browser);
            if is_counted {
                self.0.front.visitors.count_error(response.status());
            }
            let response = if is_head { without_body(response) } else { response };
            response.map(ProxyBody::Local)
        });
        self.0.front.metrics.count_response(response.status());
        self.0.front.add_alt_svc(&connection, &mut response);
        if let Some(mut span) = span {
            span.record_status(response.status());
        }
        join_batch().await;
        response
    }
}

impl Proxy {
    /// Starts the span of a request, if its trace is sampled. Edges follow this decision.
    fn start_span<B>(&self, request: &mut Request<B>, connection: &Connection) -> Option<Span> {
        let is_trusted = |_headers: &HeaderMap| self.trusts_proxy(connection.client_ip());
        let Some(mut span) = tracer()?.start_server_span(request.headers_mut(), is_trusted) else {
            mark_unsampled(request.headers_mut());
            return None;
        };
        let scheme = if connection.handshake().is_some() { "https" } else { "http" };
        span.record_request(request.method(), request.uri(), request.version(), scheme);
        Some(span)
    }
}

impl ProxyInner {
    fn admit_request(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        // Holding back connections is not enough: one of HTTP/2 can add many requests.
        if self.front.memory.pressure() == MemoryPressure::Critical
            && self.max_requests - self.permits.available_permits() >= MIN_CONNECTIONS
        {
            return Err(no_memory_error());
        }
        Arc::clone(&self.permits).try_acquire_owned().map_err(|_none| {
            self.reached_limits.record("limits.max_connections", sys::now());
            ApiError::new(
                ErrorCode::Overloaded,
                "too many proxied requests: limits.max_connections is reached",
            )
        })
    }

    /// Forwards a request to an edge, and returns its response.
    async fn proxy_request(
        &self,
        mut request: Request<ClientBody>,
        connection: &Arc<Connection>,
    ) -> Result<Response<ProxyBody>, ApiError> {
        let permit = self.admit_request()?;
        let from = connection.client_ip();
        let handshake = connection.handshake();
        let trusted = &self.front.config.trusted_proxies;
        let client = ClientInfo::from_request(&request, from, handshake.is_some(), trusted);
        if let (Some((tls, _)), Some(handshake)) = (&self.front.tls, handshake)
            && !client.is_trusted
        {
            tls.check_host(request_host(&request), handshake)?;
        }
        let input = SteeringInput::from_request(&self.front, &request, client.steering_ip)?;
        self.forwarder.check_loop(request.headers())?;
        let downstream = wants_upgrade(&request).then(|| hyper::upgrade::on(&mut request));
        let (mut head, body) = request.into_parts();
        let is_single = !client.is_trusted && is_single_client(head.version, &head.headers);
        self.forwarder.prepare_request(
            &mut head,
            &client,
            connection.client_ip_header(),
            self.front.secret.load().as_deref(),
            downstream.is_some(),
        );
        let upload = Upload::new(body);
        let single_client = is_single.then_some(connection);
        upload.set_framing_headers(&mut head.headers);
        let mut request =
            ProxiedRequest { input: &input, head: &mut head, upload: &upload, tried: Vec::new() };
        let memory = &self.front.memory;
        // Only a download can still be refused when the size of its response is known.
        if memory.is_exhausted() && !request.is_download() {
            return Err(no_memory_error());
        }
        let (mut response, lease) =
            self.failover.send_request(&mut request, single_client).await?.into_parts();
        if response.status == StatusCode::SWITCHING_PROTOCOLS {
            let downstream = downstream.ok_or_else(|| {
                let detail = "the edge switched protocols without a request from the client";
                ApiError::new(ErrorCode::UpstreamBadAnswer, detail)
            })?;
            connection.upgrade_to_tunnel(tunnel(downstream, lease.conn, permit));
            return Ok(Response::from_parts(response, ProxyBody::Local(response::Body::default())));
        }
        let mut body = self.failover.open_body(&request, lease);
        let mut buffers = None;
        if let Some(conn) = body.find_connection() {
            if !has_room(memory, conn.size_hint().exact()) && request.is_download() {
                return Err(no_memory_error());
            }
            buffers = Some(BodyBuffers::new(memory, conn, handshake.is_some()));
        }
        if let EdgeBody::Streaming(streaming) = &mut body
            && request.is_resumable()
            && let Some(remainder) = Remainder::from_response(response.status, &response.headers)
        {
            let refetch = build_refetch(Arc::clone(&self.failover), input, head);
            streaming.watch.allow_resume(remainder, refetch);
        } else {
            recycle_map(&mut head.headers);
        }
        headers::strip_hop_by_hop(&mut response.headers);
        remove_announcement(&mut response.headers);
        Ok(Response::from_parts(response, ProxyBody::Edge { body, buffers, _permit: permit }))
    }
}

/// Copies bytes in both directions until the tunnel closes. Has no timeout, since the edge closes
/// idle tunnels.
async fn tunnel(
    downstream: OnUpgrade,
    mut upstream: EdgeConnection,
    _permit: OwnedSemaphorePermit,
) {
    let mut downstream = match downstream.await {
        Ok(downstream) => TokioIo::new(downstream),
        Err(error) => return tracing::debug!(%error, "tunnel setup failed"),
    };
    if let Err(error) = copy_bidirectional(&mut downstream, &mut upstream).await {
        tracing::debug!(%error, "tunnel failed");
    }
}

/// The body of a response to the client.
#[derive(Debug)]
pub(crate) enum ProxyBody {
    /// Generated by this node.
    Local(response::Body),
    /// Streamed from an edge. Dropping it releases the request's permit and memory.
    Edge { body: EdgeBody, buffers: Option<Box<BodyBuffers>>, _permit: OwnedSemaphorePermit },
}

impl hyper::body::Body for ProxyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let (body, buffers) = match self.get_mut() {
            Self::Local(body) => {
                return Pin::new(body).poll_frame(context).map_err(|never| match never {});
            }
            Self::Edge { body, buffers, .. } => (body, buffers),
        };
        let polled = Pin::new(&mut *body).poll_frame(context);
        if let (Some(buffers), Some(conn)) = (buffers, body.find_connection()) {
            match &polled {
                Poll::Ready(Some(Ok(frame))) => {
                    buffers.record_data(conn, frame.data_ref().map_or(0, Bytes::len))
                }
                Poll::Ready(_) => {}
                Poll::Pending => buffers.record_wait(),
            }
        }
        polled.map_ok(|mut frame| {
            frame.trailers_mut().into_iter().for_each(unpack);
            frame
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Local(body) => body.is_end_stream(),
            Self::Edge { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Local(body) => body.size_hint(),
            Self::Edge { body, .. } => body.size_hint(),
        }
    }
}
