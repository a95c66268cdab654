//! Sends a request to one edge after another, until one responds.
//!
//! # Invariants
//! - A request that an edge may have read is retried only if it changes nothing, and no part of
//!   its body was sent.
//! - There are at most [`MAX_ATTEMPTS`] attempts, with one deadline for all of them. An edge is
//!   tried twice only if no other is left: an idle connection may have closed just as it was
//!   reused.
//! - A request to a hung edge fails over immediately if it can, and fails later otherwise.
//! - A request that cannot be retried reuses a connection only within the time that the edge has
//!   announced for it: any other may close just as it is reused.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_steering::nearest_edge::Candidate;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::batch::join_batch;
use meridian_edge_http::connection_auth::{DEDICATED, has_connection_auth};
use meridian_edge_http::http1::client::ClientError;
use meridian_edge_http::http1::pool::parse_keep_alive;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::overrides::overrides_method;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_http::trailers::is_rpc_stream;
use tokio_util::task::TaskTracker;

use crate::proxy::edge_body::{ActiveConnection, Dedicated, DedicatedSlot, EdgeBody, Reuse};
use crate::proxy::edge_pool::{EdgeConnection, EdgePool, UpstreamEdge, find_authority};
use crate::proxy::upload::{BoxError, Upload};
use crate::redirect::{SteeringInput, no_edge_error};
use crate::state::FrontState;

/// Max edges that one request is sent to.
const MAX_ATTEMPTS: usize = 3;

/// Timeout for the response headers of an idle gRPC call: the default of edges.
const GRPC_TIMEOUT: Duration = Duration::from_hours(1);

/// Sends requests to edges.
#[derive(Debug)]
pub(super) struct Failover {
    pub(super) front: Arc<FrontState>,
    pub(super) edges: EdgePool,
    /// Uploads that continue after the response headers. Each ends with its client's body.
    uploads: TaskTracker,
}

/// A request on its way to an edge.
pub(super) struct ProxiedRequest<'a> {
    pub(super) input: &'a SteeringInput,
    pub(super) head: &'a mut Parts,
    pub(super) upload: &'a Upload,
    /// The edges that have failed.
    pub(super) tried: Vec<NodeName>,
}

/// Why one edge gave no response.
#[derive(Debug)]
enum AttemptError {
    Connect(io::Error),
    Exchange(ClientError<BoxError>),
    /// The edge did not respond to probes for this long.
    Hung(Duration),
}

impl Failover {
    pub(super) fn new(front: &Arc<FrontState>) -> Self {
        Self { front: Arc::clone(front), edges: EdgePool::new(front), uploads: TaskTracker::new() }
    }

    /// Returns the response of the first edge that responds. `single_client` is the client's
    /// connection, if it carries only one client.
    pub(super) async fn send_request(
        &self,
        request: &mut ProxiedRequest<'_>,
        single_client: Option<&Arc<Connection>>,
    ) -> Result<Response<ActiveConnection>, ApiError> {
        let limit = self.choose_timeout(request);
        let upload = request.upload;
        tokio::select! { // dropping the exchange closes its connection
            biased;
            response = self.try_edges(request, single_client) => response,
            () = upload.wait_until_idle(limit) => {
                let detail = format!("no edge responded within {limit:?}");
                Err(ApiError::new(ErrorCode::UpstreamTimeout, detail))
            }
        }
    }

    /// How long to wait for the response head after the last byte of the request was received.
    fn choose_timeout(&self, request: &ProxiedRequest<'_>) -> Duration {
        let timeout = self.front.config.site_timeout.get();
        let is_grpc_call =
            request.head.headers.get(header::CONTENT_TYPE).is_some_and(is_rpc_stream);
        if is_grpc_call { timeout.max(GRPC_TIMEOUT) } else { timeout }
    }

    /// The body of the response to `request`.
    pub(super) fn open_body(
        &self,
        request: &ProxiedRequest<'_>,
        active: ActiveConnection,
    ) -> EdgeBody {
        let edge = Arc::clone(&active.edge);
        EdgeBody::new(active, || self.can_fail_over(request, &edge))
    }

    /// The nearest edge that has not been tried yet; one that is likely to fail only if there is no other.
    fn select_edge(&self, request: &ProxiedRequest<'_>) -> Option<Arc<UpstreamEdge>> {
        let ProxiedRequest { input: SteeringInput { client, key_target, .. }, tried, .. } = request;
        let view = self.front.view.load();
        let is_replayable = request.is_replayable();
        // Send replayable requests to an edge that has refused, to find out whether that has ended.
        let is_risky = |edge: &Candidate| {
            self.edges.is_hung(edge)
                || !is_replayable && self.edges.has_refused(edge, request.host())
        };
        let select = |allow_risky: bool| {
            let filter = |edge: &Candidate| {
                self.is_untried(request, edge) && (allow_risky || !is_risky(edge))
            };
            if tried.is_empty() {
                let chosen =
                    view.map.choose_edge(client, key_target, &mut self.front.lock_loads(), filter);
                return chosen.map(|(_group, edge)| edge);
            }
            view.map.nearest_edges(client, key_target, filter).first().copied()
        };
        self.edges.find_edge(select(false).or_else(|| select(true))?)
    }

    fn is_untried(&self, request: &ProxiedRequest<'_>, edge: &Candidate) -> bool {
        !request.tried.contains(&edge.name) && find_authority(&self.front, edge).is_some()
    }

    /// Whether the request could fail over from `current` to an edge that does not hang.
    fn can_fail_over(&self, request: &ProxiedRequest<'_>, current: &UpstreamEdge) -> bool {
        let filter = |edge: &Candidate| {
            edge.name != current.name && self.is_untried(request, edge) && !self.edges.is_hung(edge)
        };
        request.is_replayable()
            && !request.head.headers.contains_key(DEDICATED)
            && request.tried.len() + 1 < MAX_ATTEMPTS
            && self.front.view.load().map.has_usable(filter)
    }

    /// The dedicated connection of a client that has authenticated with NTLM or Negotiate, or is
    /// doing so now.
    async fn find_dedicated(
        &self,
        request: &ProxiedRequest<'_>,
        client: &Connection,
    ) -> Option<Dedicated> {
        if let Some(mut existing) =
            client.find_attachment::<DedicatedSlot>().and_then(|slot| slot.lock().take())
            && existing.conn.is_open()
        {
            return Some(existing);
        }
        if !has_connection_auth(&request.head.headers) {
            return None;
        }
        let edge = self.select_edge(request)?;
        Some(Dedicated { conn: edge.connect(&self.front).await.ok()?, edge })
    }

    async fn try_edges(
        &self,
        request: &mut ProxiedRequest<'_>,
        single_client: Option<&Arc<Connection>>,
    ) -> Result<Response<ActiveConnection>, ApiError> {
        if let Some(client) = single_client
            && let Some(Dedicated { conn, edge }) = self.find_dedicated(request, client).await
        {
            request.head.headers.insert(DEDICATED, HeaderValue::from_static("yes"));
            let reuse = Reuse::Dedicated(Arc::clone(client));
            let response = self.try_edge(request, &edge, Some(conn), reuse).await;
            return response.map_err(|error| error.into_api_error(&edge.name));
        }
        let mut retry_edge = None;
        let mut failure = None;
        // Keep an edge's refusal for the client in case no other edge responds: it names the cause.
        let mut refusal = None;
        while request.tried.len() < MAX_ATTEMPTS
            && let Some(edge) = self.select_edge(request).or_else(|| retry_edge.take())
        {
            if failure.is_some() || refusal.is_some() {
                self.front.metrics.proxy_retries.inc();
                self.edges.report_hung(&mut request.head.headers);
            }
            join_batch().await;
            let is_pooled = request.is_replayable() && failure.is_none();
            let (idle, reuse) = if is_pooled {
                (edge.pool.take(0, sys::now()), Reuse::Pool)
            } else {
                (edge.announced.take_safe(0, sys::now()), Reuse::Close)
            };
            let error = match self.try_edge(request, &edge, idle, reuse).await {
                Ok(response) if is_refusal(&response) => {
                    edge.record_refusal(request.host());
                    if !self.can_fail_over(request, &edge) {
                        return Ok(response);
                    }
                    refusal = Some(response);
                    request.tried.push(edge.name.clone());
                    continue;
                }
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let can_retry = match error {
                AttemptError::Connect(_) => true,
                AttemptError::Hung(_) => self.can_fail_over(request, &edge),
                AttemptError::Exchange(ClientError::Closed(_)) => {
                    // An idle connection may have closed just as it was reused, so this edge may be
                    // tried again.
                    retry_edge = is_pooled.then(|| Arc::clone(&edge));
                    request.is_repeatable() && request.upload.is_unread()
                }
                AttemptError::Exchange(_) => false,
            };
            failure = Some(error.into_api_error(&edge.name));
            if !can_retry {
                break;
            }
            request.tried.push(edge.name.clone());
        }
        refusal.ok_or_else(|| failure.unwrap_or_else(no_edge_error))
    }

    /// Sends the request to one edge, over an `idle` connection or a new one.
    async fn try_edge(
        &self,
        request: &ProxiedRequest<'_>,
        edge: &Arc<UpstreamEdge>,
        idle: Option<EdgeConnection>,
        reuse: Reuse,
    ) -> Result<Response<ActiveConnection>, AttemptError> {
        let ProxiedRequest { input, head, upload, .. } = request;
        let forward_interim = |status, headers: &HeaderMap| {
            if let Some(interims) = head.extensions.get::<Arc<Interims>>() {
                interims.forward(status, headers.clone());
            }
        };
        // Pinned in place, so that `select!` does not copy it.
        let exchange = pin!(async {
            let mut conn = match idle {
                Some(conn) => conn,
                None => edge.connect(&self.front).await.map_err(AttemptError::Connect)?,
            };
            // HTTP/1.0 clients may omit `Host`, but HTTP/1.1 requires it.
            let lacks_host = !head.headers.contains_key(header::HOST);
            let host = lacks_host.then(|| HeaderValue::from_str(&edge.authority).ok()).flatten();
            let headers = head.headers.iter().chain(host.iter().map(|host| (&header::HOST, host)));
            conn.start_request(&head.method, &input.path, headers, upload.attempt_body());
            let response =
                conn.read_head(&forward_interim).await.map_err(AttemptError::Exchange)?;
            edge.liveness.record_response();
            conn.mark_answered(sys::now());
            let conn = conn.spawn_upload(&self.uploads, self.choose_timeout(request));
            let reuse = match reuse {
                Reuse::Close => {
                    parse_keep_alive(response.headers()).map_or(reuse, Reuse::Announced)
                }
                reuse => reuse,
            };
            Ok(response.map(|()| ActiveConnection { conn, edge: Arc::clone(edge), reuse }))
        });
        let can_fail_over = || self.can_fail_over(request, edge);
        tokio::select! {
            biased;
            response = exchange => response,
            limit = edge.liveness.wait_until_abandoned(can_fail_over) => Err(AttemptError::Hung(limit)),
        }
    }
}

/// Whether this is `front_refused`, or the 421 of an edge that lacks a rejected site. Edges have no
/// other error of this type (RFC 9209).
fn is_refusal(response: &Response<ActiveConnection>) -> bool {
    if !matches!(
        response.status(),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::MISDIRECTED_REQUEST
    ) {
        return false;
    }
    let status = response.headers().get("proxy-status");
    status.is_some_and(|status| status.as_bytes().ends_with(b"error=proxy_configuration_error"))
}

impl ProxiedRequest<'_> {
    fn host(&self) -> &[u8] {
        self.head.headers.get(header::HOST).map(HeaderValue::as_bytes).unwrap_or_default()
    }

    /// Whether the request can safely be resent: it changes nothing and has no body.
    fn is_replayable(&self) -> bool {
        self.is_repeatable() && self.upload.is_empty()
    }

    /// An override header may request a change.
    fn is_repeatable(&self) -> bool {
        self.head.method.is_safe()
            && !self.head.headers.keys().any(|name| overrides_method(name.as_str()))
    }

    /// Whether the request changes nothing, so that its response may be discarded.
    pub(super) fn is_download(&self) -> bool {
        self.head.method == Method::GET && self.is_replayable()
    }

    /// Whether the same request on another connection is from the same user. With NTLM or
    /// Negotiate it is not.
    pub(super) fn is_resumable(&self) -> bool {
        self.is_download() && !self.head.headers.contains_key(DEDICATED)
    }
}

impl AttemptError {
    fn into_api_error(self, edge: &NodeName) -> ApiError {
        let reason = match self {
            Self::Connect(error) => {
                tracing::debug!(%edge, %error, "cannot connect to an edge");
                "cannot be reached"
            }
            Self::Exchange(error) => {
                tracing::debug!(%edge, ?error, "an edge did not answer");
                "closed the connection"
            }
            Self::Hung(limit) => {
                let detail = format!(
                    "edge {edge} did not respond to probes for {limit:?}: see probe_timeout"
                );
                return ApiError::new(ErrorCode::UpstreamTimeout, detail);
            }
        };
        ApiError::new(ErrorCode::UpstreamUnreachable, format!("edge {edge} {reason}"))
    }
}
