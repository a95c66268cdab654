//! The address that browsers stay on: passes each request on to the nearest usable edge, and its answer
//! back as it comes.
//!
//! - `site/fields.rs`: header fields for edges and clients. `site/client.rs`: who the client is
//! - `site/upload.rs`: a request's body, for one edge after the other. `site/tries.rs`: from edge to edge
//! - `site/edges.rs`: connections to edges, and edges that hang. `site/edge_body.rs`: a response body from one
//!
//! Requests come over TCP, or over HTTP/3 at the address for HTTPS.
//!
//! A WebSocket becomes a tunnel, in place of the client's connection.
//!
//! # Invariants
//! - No more requests are passed on at one time than there may be connections of clients.
//! - What edges are told of a client, this front door knows itself, or has it from a trusted proxy.

mod client;
mod edge_body;
mod edges;
mod fields;
mod tries;
mod upload;

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::{Frame, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use meridian_config::control::Front;
use meridian_config::network::ProxyProtocol;
use meridian_config::units::NodeName;
use meridian_control_node::batch::join_batch;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::connection_auth::is_single_client;
use meridian_control_node::listener::answers::Answers;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::liveness::resume::Remainder;
use meridian_control_node::response::{self, without_body};
use meridian_control_node::traces::span::Span;
use meridian_control_node::traces::{decline, tracer};
use meridian_control_node::trailers::{remove_announcement, unpack};
use meridian_control_wire::problem::ErrorCode;
use tokio::io::copy_bidirectional;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::door::Door;
use crate::metrics::SiteOutcome;
use crate::ordered::Ordered;
use crate::redirect::{Asked, named};
use crate::refusal::Refusal;
use crate::site::client::{Client, wants_upgrade};
use crate::site::edge_body::EdgeBody;
use crate::site::edges::Wire;
use crate::site::fields::Sender;
use crate::site::tries::{Proxied, Tries};
use crate::site::upload::Upload;
use crate::start::limits_of;

/// How long a browser's connection may be without a request: as at an edge.
const IDLE: Duration = Duration::from_secs(60);

/// How long a client may take nothing of an answer: as at an edge.
const STALLED: Duration = Duration::from_secs(30);

/// Answers at the address that browsers stay on.
#[derive(Debug, Clone)]
pub(crate) struct Site(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    door: Arc<Door>,
    tries: Tries,
    sender: Sender,
    /// Requests that may be passed on at one time.
    places: Arc<Semaphore>,
}

impl Site {
    /// `secret` is what nodes of this CDN show each other.
    pub(crate) fn new(door: &Arc<Door>, secret: Option<&str>) -> Self {
        let config = &door.config;
        let most = usize::try_from(config.limits.max_connections.get()).unwrap_or(usize::MAX);
        Self(Arc::new(Parts {
            door: Arc::clone(door),
            tries: Tries::new(door),
            sender: Sender::new(config.name.as_str(), secret, door.https_port()),
            places: Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS))),
        }))
    }

    pub(crate) fn list_hung_edges(&self) -> Vec<NodeName> {
        self.0.tries.edges.list_hung()
    }

    /// Closes idle connections to edges until `stop`.
    pub(crate) async fn close_idle(self, stop: CancellationToken) {
        while stop.run_until_cancelled(sleep(Duration::from_secs(1))).await.is_some() {
            self.0.tries.edges.close_idle();
        }
    }

    /// What its connections may cost.
    pub(crate) fn limits(config: &Front) -> Limits {
        Limits { idle_timeout: IDLE, send_timeout: STALLED, ..limits_of(&config.limits) }
    }
}

impl Answers for Site {
    const IS_PUBLIC: bool = true;

    type Body = Passed;

    fn trusts_proxy(&self, address: IpAddr) -> bool {
        self.0.door.config.trusted_proxies.contains(address)
    }

    fn proxy_protocol(&self) -> ProxyProtocol {
        self.0.door.config.proxy_protocol
    }

    async fn answer(
        self,
        mut request: Request<ClientBody>,
        connection: Arc<Connection>,
    ) -> Response<Passed> {
        if let Some(ordered) = &self.0.door.ordered
            && let Some(path) = Ordered::question(&request)
            && let Some(answer) = ordered.answer(&path).await
        {
            return answer.map(Passed::Own);
        }
        let is_head = *request.method() == Method::HEAD;
        let span = self.span(&mut request, &connection);
        let passed = self.0.pass(request, &connection).await;
        let outcome = match &passed {
            Ok(_) => SiteOutcome::Passed,
            Err(refusal) => SiteOutcome::of(refusal.code()),
        };
        self.0.door.metrics.count_at_site(outcome);
        let mut answer = passed.unwrap_or_else(|refusal| {
            let answer = refusal.into_answer();
            let answer = if is_head { without_body(answer) } else { answer };
            answer.map(Passed::Own)
        });
        self.0.door.announce(&connection, &mut answer);
        if let Some(mut span) = span {
            span.answered(answer.status());
        }
        join_batch().await;
        answer
    }
}

impl Site {
    /// Begins the span of a request, if its trace is recorded. Edges follow the decision.
    fn span<B>(&self, request: &mut Request<B>, connection: &Connection) -> Option<Span> {
        let is_trusted = |_fields: &HeaderMap| self.trusts_proxy(connection.from());
        let Some(mut span) = tracer()?.serve(request.headers_mut(), is_trusted) else {
            decline(request.headers_mut());
            return None;
        };
        let scheme = if connection.handshake().is_some() { "https" } else { "http" };
        span.request(request.method(), request.uri(), request.version(), scheme);
        Some(span)
    }
}

impl Parts {
    /// Passes a request on, and its answer back.
    async fn pass(
        self: &Arc<Self>,
        mut request: Request<ClientBody>,
        connection: &Arc<Connection>,
    ) -> Result<Response<Passed>, Refusal> {
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_none| {
            Refusal::new(
                ErrorCode::Overloaded,
                "too many proxied requests: limits.max_connections is reached",
            )
        })?;
        let (from, handshake) = (connection.from(), connection.handshake());
        let trusted = &self.door.config.trusted_proxies;
        let client = Client::of(&request, from, handshake.is_some(), trusted);
        if let (Some((tls, _)), Some(handshake)) = (&self.door.tls, handshake)
            && !client.is_trusted
        {
            tls.refuse_other_host(named(&request), handshake)?;
        }
        let asked = Asked::of(&self.door, &request, client.nearest)?;
        self.sender.refuse_loop(request.headers())?;
        let near = wants_upgrade(&request).then(|| hyper::upgrade::on(&mut request));
        let (mut head, body) = request.into_parts();
        let is_single = !client.is_trusted && is_single_client(head.version, &head.headers);
        self.sender.introduce(&mut head, &client, connection.format_from(), near.is_some());
        let upload = Upload::new(body);
        let single = is_single.then_some(connection);
        upload.announce_length(&mut head.headers);
        let mut request =
            Proxied { asked: &asked, head: &mut head, upload: &upload, tried: Vec::new() };
        let (mut answer, lease) = self.tries.exchange(&mut request, single).await?.into_parts();
        if answer.status == StatusCode::SWITCHING_PROTOCOLS {
            let near = near.ok_or_else(|| {
                let detail = "the edge switched protocols without a request from the client";
                Refusal::new(ErrorCode::UpstreamBadAnswer, detail)
            })?;
            connection.becomes(tunnel(near, lease.wire, place));
            return Ok(Response::from_parts(answer, Passed::Own(response::Body::default())));
        }
        let mut body = self.tries.open_body(&request, lease);
        if let EdgeBody::Arriving(arriving) = &mut body
            && head.method == Method::GET
            && upload.is_empty()
            && let Some(remainder) = Remainder::of(answer.status, &answer.headers)
        {
            let parts = Arc::clone(self);
            arriving.watch.allow_resume(
                remainder,
                Box::new(move |range| {
                    Box::pin(async move { parts.tries.refetch(&asked, head, range).await })
                }),
            );
        }
        fields::end_hop(&mut answer.headers);
        remove_announcement(&mut answer.headers);
        Ok(Response::from_parts(answer, Passed::Edge { body, _place: place }))
    }
}

/// Carries bytes both ways until the end. The edge ends a tunnel that is idle for too long.
async fn tunnel(near: OnUpgrade, mut far: Wire, _place: OwnedSemaphorePermit) {
    let mut near = match near.await {
        Ok(near) => TokioIo::new(near),
        Err(error) => return tracing::debug!(%error, "tunnel setup failed"),
    };
    if let Err(error) = copy_bidirectional(&mut near, &mut far).await {
        tracing::debug!(%error, "tunnel failed");
    }
}

/// The body of an answer.
#[derive(Debug)]
pub(crate) enum Passed {
    /// Made here.
    Own(response::Body),
    /// An edge's, as it comes; with it the request gives up its place.
    Edge { body: EdgeBody, _place: OwnedSemaphorePermit },
}

impl hyper::body::Body for Passed {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self.get_mut() {
            Self::Own(body) => Pin::new(body).poll_frame(context).map_err(|never| match never {}),
            Self::Edge { body, .. } => Pin::new(body).poll_frame(context).map_ok(|mut frame| {
                frame.trailers_mut().into_iter().for_each(unpack);
                frame
            }),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Own(body) => body.is_end_stream(),
            Self::Edge { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Own(body) => body.size_hint(),
            Self::Edge { body, .. } => body.size_hint(),
        }
    }
}
