//! From edge to edge, until one answers.
//!
//! # Invariants
//! - What an edge may have read goes to another one only if repeating it does no harm: its method says so,
//!   and no part of its body was sent (RFC 9110 §9.2.2).
//! - There are [`MAX_TRIES`] tries at most, with one deadline for all of them. An edge is asked twice only
//!   where no other is left: an idle connection may have ended as it was used.
//! - A request leaves an edge that hangs at once if it can go to another one, and fails later otherwise.
//! - What may not be repeated goes out on a connection of its own: an idle one may end as it is used.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, header};
use meridian_config::units::NodeName;
use meridian_control_node::batch::join_batch;
use meridian_control_node::connection_auth::{DEDICATED, has_connection_auth};
use meridian_control_node::http1::client::ClientError;
use meridian_control_node::interim::Interims;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::sys;
use meridian_control_node::trailers::is_grpc;
use meridian_control_wire::problem::ErrorCode;
use tokio_util::task::TaskTracker;

use crate::door::Door;
use crate::redirect::{Asked, no_edge};
use crate::refusal::Refusal;
use crate::site::edge_body::{Dedicated, EdgeBody, Lease, Reuse};
use crate::site::edges::{Edge, Edges, Wire, find_authority};
use crate::site::upload::{Failure, Upload};
use crate::steering::nearest_edge::Candidate;

/// Edges that one request may be sent to.
const MAX_TRIES: usize = 3;

/// How long a gRPC call may be silent before its response headers: the default of edges.
const GRPC_SILENCE: Duration = Duration::from_secs(3_600);

/// Sends requests to edges.
#[derive(Debug)]
pub(super) struct Tries {
    door: Arc<Door>,
    pub(super) edges: Edges,
    /// Uploads that continue after the response headers. Each ends with its client's body.
    uploads: TaskTracker,
}

/// A request on its way to an edge.
pub(super) struct Proxied<'a> {
    pub(super) asked: &'a Asked,
    pub(super) head: &'a mut Parts,
    pub(super) upload: &'a Upload,
    /// The edges that have failed.
    pub(super) tried: Vec<NodeName>,
}

/// Why one edge gave no response.
#[derive(Debug)]
enum TryError {
    Connect(io::Error),
    Exchange(ClientError<Failure>),
    /// It did not respond to probes for this long.
    Hung(Duration),
}

impl Tries {
    pub(super) fn new(door: &Arc<Door>) -> Self {
        Self { door: Arc::clone(door), edges: Edges::new(door), uploads: TaskTracker::new() }
    }

    /// The response of the first edge that gives one. `single`: the client's connection, if it carries one client.
    pub(super) async fn exchange(
        &self,
        request: &mut Proxied<'_>,
        single: Option<&Arc<Connection>>,
    ) -> Result<Response<Lease>, Refusal> {
        let limit = self.choose_timeout(request);
        let upload = request.upload;
        tokio::select! { // dropping the exchange closes its connection
            biased;
            response = self.try_edges(request, single) => response,
            () = upload.silence(limit) => {
                let detail = format!("no edge responded within {limit:?}");
                Err(Refusal::new(ErrorCode::UpstreamTimeout, detail))
            }
        }
    }

    /// The max time without a byte of the request, until the response begins.
    fn choose_timeout(&self, request: &Proxied<'_>) -> Duration {
        let timeout = self.door.config.site_timeout.get();
        let is_call = request.head.headers.get(header::CONTENT_TYPE).is_some_and(is_grpc);
        if is_call { timeout.max(GRPC_SILENCE) } else { timeout }
    }

    /// The body of the response to `request`.
    pub(super) fn open_body(&self, request: &Proxied<'_>, lease: Lease) -> EdgeBody {
        let edge = Arc::clone(&lease.edge);
        EdgeBody::new(lease, || self.can_move(request, &edge))
    }

    /// Repeats a GET whose edge hangs in the middle of the body. `range`: the missing bytes.
    pub(super) async fn refetch(
        &self,
        asked: &Asked,
        mut head: Parts,
        range: HeaderValue,
    ) -> Option<Response<EdgeBody>> {
        // Credentials may be a signature over the headers.
        if !head.headers.contains_key(header::AUTHORIZATION) {
            head.headers.remove(header::IF_RANGE);
            head.headers.insert(header::RANGE, range);
        }
        head.headers.remove(DEDICATED);
        head.extensions.clear(); // no interim response may follow
        self.door.metrics.site_retries.inc();
        self.edges.report_hung(&mut head.headers);
        let upload = &Upload::new(Default::default());
        let mut request = Proxied { asked, head: &mut head, upload, tried: Vec::new() };
        let response = self.exchange(&mut request, None).await.ok()?;
        Some(response.map(|lease| self.open_body(&request, lease)))
    }

    /// The nearest edge that has not been tried yet; one that hangs only if there is no other.
    fn select_edge(&self, request: &Proxied<'_>) -> Option<Arc<Edge>> {
        let Proxied { asked: Asked { asker, path, .. }, tried, .. } = request;
        let view = self.door.view.load();
        let select = |may_hang: bool| {
            let fits = |edge: &Candidate| {
                self.is_untried(request, edge) && (may_hang || !self.edges.is_hung(edge))
            };
            if tried.is_empty() {
                let chosen = view.map.choose_among(asker, path, &mut self.door.loads(), fits);
                return chosen.map(|(_area, edge)| edge);
            }
            view.map.nearest_edges(asker, path, fits).first().copied()
        };
        self.edges.find_edge(select(false).or_else(|| select(true))?)
    }

    fn is_untried(&self, request: &Proxied<'_>, edge: &Candidate) -> bool {
        !request.tried.contains(&edge.name) && find_authority(&self.door, edge).is_some()
    }

    /// Whether a request could leave `current` for an edge that responds.
    fn can_move(&self, request: &Proxied<'_>, current: &Edge) -> bool {
        let fits = |edge: &Candidate| {
            edge.name != current.name && self.is_untried(request, edge) && !self.edges.is_hung(edge)
        };
        request.is_safe()
            && !request.head.headers.contains_key(DEDICATED)
            && request.tried.len() + 1 < MAX_TRIES
            && self.door.view.load().map.has_usable(fits)
    }

    /// The connection of a client that has logged in, or does so now.
    async fn find_dedicated(
        &self,
        request: &Proxied<'_>,
        client: &Connection,
    ) -> Option<Dedicated> {
        if let Some(mut known) = client.detach::<Dedicated>()
            && known.wire.is_open()
        {
            return Some(known);
        }
        if !has_connection_auth(&request.head.headers) {
            return None;
        }
        let edge = self.select_edge(request)?;
        Some(Dedicated { wire: edge.connect(&self.door).await.ok()?, edge })
    }

    async fn try_edges(
        &self,
        request: &mut Proxied<'_>,
        single: Option<&Arc<Connection>>,
    ) -> Result<Response<Lease>, Refusal> {
        if let Some(client) = single
            && let Some(Dedicated { wire, edge }) = self.find_dedicated(request, client).await
        {
            request.head.headers.insert(DEDICATED, HeaderValue::from_static("yes"));
            let reuse = Reuse::Dedicated(Arc::clone(client));
            let response = self.try_edge(request, &edge, Some(wire), reuse).await;
            return response.map_err(|error| error.into_refusal(&edge.name));
        }
        let mut again = None;
        let mut failure = None;
        while request.tried.len() < MAX_TRIES
            && let Some(edge) = self.select_edge(request).or_else(|| again.take())
        {
            if failure.is_some() {
                self.door.metrics.site_retries.inc();
                self.edges.report_hung(&mut request.head.headers);
            }
            join_batch().await;
            let is_pooled = request.is_safe() && failure.is_none();
            let idle = is_pooled.then(|| edge.pool.take(0, sys::now())).flatten();
            let reuse = if is_pooled { Reuse::Pool } else { Reuse::Close };
            let error = match self.try_edge(request, &edge, idle, reuse).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let may_repeat = match error {
                TryError::Connect(_) => true,
                TryError::Hung(_) => self.can_move(request, &edge),
                TryError::Exchange(ClientError::Closed(_)) => {
                    again = is_pooled.then(|| Arc::clone(&edge));
                    request.head.method.is_idempotent() && request.upload.is_whole()
                }
                TryError::Exchange(_) => false,
            };
            failure = Some(error.into_refusal(&edge.name));
            if !may_repeat {
                break;
            }
            request.tried.push(edge.name.clone());
        }
        Err(failure.unwrap_or_else(no_edge))
    }

    /// Sends the request to one edge, over an `idle` connection or a new one.
    async fn try_edge(
        &self,
        request: &Proxied<'_>,
        edge: &Arc<Edge>,
        idle: Option<Wire>,
        reuse: Reuse,
    ) -> Result<Response<Lease>, TryError> {
        let Proxied { asked, head, upload, .. } = request;
        let forward_interim = |status, headers: &HeaderMap| {
            if let Some(interims) = head.extensions.get::<Arc<Interims>>() {
                interims.forward(status, headers.clone());
            }
        };
        // Pinned in place, so that `select!` does not copy it.
        let exchange = pin!(async {
            let mut wire = match idle {
                Some(wire) => wire,
                None => edge.connect(&self.door).await.map_err(TryError::Connect)?,
            };
            // HTTP/1.0 clients need none.
            let lacks_host = !head.headers.contains_key(header::HOST);
            let host = lacks_host.then(|| HeaderValue::from_str(&edge.authority).ok()).flatten();
            let headers = head.headers.iter().chain(host.iter().map(|host| (&header::HOST, host)));
            wire.begin(&head.method, &asked.path, headers, upload.lent());
            let response = wire.read_head(&forward_interim).await.map_err(TryError::Exchange)?;
            edge.liveness.record_response();
            let wire = wire.spawn_upload(&self.uploads, self.choose_timeout(request));
            Ok(response.map(|()| Lease { wire, edge: Arc::clone(edge), reuse }))
        });
        let can_move = || self.can_move(request, edge);
        tokio::select! {
            biased;
            response = exchange => response,
            limit = edge.liveness.wait_until_abandoned(can_move) => Err(TryError::Hung(limit)),
        }
    }
}

impl Proxied<'_> {
    /// Whether it may be sent any number of times.
    fn is_safe(&self) -> bool {
        self.head.method.is_idempotent() && self.upload.is_empty()
    }
}

impl TryError {
    fn into_refusal(self, edge: &NodeName) -> Refusal {
        let what = match self {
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
                return Refusal::new(ErrorCode::UpstreamTimeout, detail);
            }
        };
        Refusal::new(ErrorCode::UpstreamUnreachable, format!("edge {edge} {what}"))
    }
}
