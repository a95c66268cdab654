//! The proxy listener (the `site` setting): forwards each request to the nearest usable edge, and
//! streams the response back.
//!
//! - `proxy/headers.rs`: headers for edges and clients. `proxy/client.rs`: the client's address,
//!   host and scheme
//! - `proxy/upload.rs`: the request body across attempts. `proxy/failover.rs`: failover between
//!   edges
//! - `proxy/edge_pool.rs`: connections to edges, and hang detection. `proxy/edge_body.rs`: the
//!   response body
//!
//! Requests arrive over TCP, or over HTTP/3 at the HTTPS address.
//!
//! A WebSocket turns the client's connection into a tunnel.
//!
//! # Invariants
//! - The number of concurrently proxied requests is at most `limits.max_connections`.
//! - Client details that are sent to edges come from this front door itself, or from a trusted
//!   proxy.

mod client;
mod edge_body;
mod edge_pool;
mod failover;
mod headers;
mod upload;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::{Frame, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use meridian_config::control::Front;
use meridian_config::network::ProxyProtocol;
use meridian_config::units::NodeName;
use meridian_control_client::liveness::resume::Remainder;
use meridian_control_client::traces::span::Span;
use meridian_control_client::traces::{mark_unsampled, tracer};
use meridian_control_node::reached_limits::ReachedLimits;
use meridian_control_node::response::{self, without_body};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::plugin_purge::{METHODS, is_purge_link};
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::batch::join_batch;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::connection_auth::is_single_client;
use meridian_edge_http::header_pool::recycle_map;
use meridian_edge_http::listener::connection::Connection;
use meridian_edge_http::listener::limits::Limits;
use meridian_edge_http::listener::service::HttpService;
use meridian_edge_http::start::{find_max_connections, listener_limits};
use meridian_edge_http::trailers::{remove_announcement, unpack};
use tokio::io::copy_bidirectional;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::acme_certificates::AcmeCertificates;
use crate::metrics::ProxyOutcome;
use crate::proxy::client::{ClientInfo, wants_upgrade};
use crate::proxy::edge_body::EdgeBody;
use crate::proxy::edge_pool::EdgeConnection;
use crate::proxy::failover::{Failover, ProxiedRequest};
use crate::proxy::headers::Forwarder;
use crate::proxy::upload::Upload;
use crate::redirect::{SteeringInput, request_host};
use crate::state::FrontState;

/// Idle timeout of client connections, the same as at an edge.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for a client that stops reading a response, the same as at an edge.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Each request needs a local port, and Linux has 28,232 for one edge.
const MAX_DEFAULT_REQUESTS: usize = 24_576;

/// The service of the proxy listener.
#[derive(Debug, Clone)]
pub(crate) struct Proxy(Arc<ProxyInner>);

#[derive(Debug)]
struct ProxyInner {
    front: Arc<FrontState>,
    failover: Failover,
    forwarder: Forwarder,
    /// Limits the number of concurrently proxied requests.
    permits: Arc<Semaphore>,
    reached_limits: ReachedLimits,
    /// Purges, which continue if their sender disconnects. Each holds a permit.
    purges: TaskTracker,
}

impl Proxy {
    /// Creates the proxy service. `secret` authenticates the nodes of this CDN to each other.
    pub(crate) fn new(front: &Arc<FrontState>, secret: Option<&str>) -> Self {
        let config = &front.config;
        let mut max = find_max_connections(&config.limits);
        if config.limits.max_connections.is_none() {
            max = max.min(MAX_DEFAULT_REQUESTS);
        }
        Self(Arc::new(ProxyInner {
            front: Arc::clone(front),
            failover: Failover::new(front),
            forwarder: Forwarder::new(config.name.as_str(), secret, front.https_port()),
            permits: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            reached_limits: ReachedLimits::default(),
            purges: TaskTracker::new(),
        }))
    }

    pub(crate) fn list_hung_edges(&self) -> Vec<NodeName> {
        self.0.failover.edges.list_hung()
    }

    /// See [`ReachedLimits::list_recent`].
    pub(crate) fn list_reached_limits(&self) -> Vec<(&'static str, String)> {
        // HTTP/1 clients are not refused then, but wait in the backlog.
        if self.0.permits.available_permits() == 0 {
            self.0.reached_limits.record("limits.max_connections", sys::now());
        }
        self.0.reached_limits.list_recent(sys::now())
    }

    /// Closes idle connections to edges until `stop`, then waits for the purges in progress.
    pub(crate) async fn close_idle(self, stop: CancellationToken) {
        while stop.run_until_cancelled(sleep(Duration::from_secs(1))).await.is_some() {
            self.0.failover.edges.close_idle();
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

    /// The connection limits of the proxy listener.
    pub(crate) fn limits(config: &Front) -> Limits {
        Limits {
            idle_timeout: IDLE_TIMEOUT,
            send_timeout: SEND_TIMEOUT,
            ..listener_limits(&config.limits)
        }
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

    fn trusts_proxy(&self, address: IpAddr) -> bool {
        self.0.front.config.trusted_proxies.contains(address)
    }

    fn proxy_protocol(&self) -> ProxyProtocol {
        self.0.front.config.proxy_protocol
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
        let span = self.start_span(&mut request, &connection);
        let result = self.0.proxy_request(request, &connection).await;
        let outcome = match &result {
            Ok(_) => ProxyOutcome::Proxied,
            Err(error) => ProxyOutcome::from_error(error.code()),
        };
        self.0.front.metrics.count_proxied(outcome);
        let mut response = result.unwrap_or_else(|error| {
            let response = error.into_response();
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
    /// Forwards a request to an edge, and returns its response.
    async fn proxy_request(
        self: &Arc<Self>,
        mut request: Request<ClientBody>,
        connection: &Arc<Connection>,
    ) -> Result<Response<ProxyBody>, ApiError> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_none| {
            self.reached_limits.record("limits.max_connections", sys::now());
            ApiError::new(
                ErrorCode::Overloaded,
                "too many proxied requests: limits.max_connections is reached",
            )
        })?;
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
            downstream.is_some(),
        );
        let upload = Upload::new(body);
        let single_client = is_single.then_some(connection);
        upload.set_framing_headers(&mut head.headers);
        let mut request =
            ProxiedRequest { input: &input, head: &mut head, upload: &upload, tried: Vec::new() };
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
        if let EdgeBody::Streaming(streaming) = &mut body
            && head.method == Method::GET
            && upload.is_empty()
            && let Some(remainder) = Remainder::from_response(response.status, &response.headers)
        {
            let inner = Arc::clone(self);
            streaming.watch.allow_resume(
                remainder,
                Box::new(move |range| {
                    Box::pin(async move { inner.failover.refetch(&input, head, range).await })
                }),
            );
        } else {
            recycle_map(&mut head.headers);
        }
        headers::strip_hop_by_hop(&mut response.headers);
        remove_announcement(&mut response.headers);
        Ok(Response::from_parts(response, ProxyBody::Edge { body, _permit: permit }))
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
    /// Streamed from an edge. Dropping it releases the request's permit.
    Edge { body: EdgeBody, _permit: OwnedSemaphorePermit },
}

impl hyper::body::Body for ProxyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Local(body) => Pin::new(body).poll_frame(context).map_err(|never| match never {}),
            Self::Edge { body, .. } => Pin::new(body).poll_frame(context).map_ok(|mut frame| {
                frame.trailers_mut().into_iter().for_each(unpack);
                frame
            }),
        }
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
