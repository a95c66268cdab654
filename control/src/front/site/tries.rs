//! From edge to edge, until one answers.
//!
//! # Invariants
//! - What an edge may have read goes to another one only if repeating it does no harm: its method says so,
//!   and no part of its body was sent (RFC 9110 §9.2.2).
//! - There are [`MAX_TRIES`] tries at most, with one deadline for all of them. An edge is asked twice only
//!   where no other is left: an idle connection may have ended as it was used.
//! - What may not be repeated goes out on a connection of its own: an idle one may end as it is used.

use std::error::Error as _;
use std::time::Duration;

use http::request::Parts;
use http::uri::{PathAndQuery, Scheme};
use http::{Request, Response, Uri, header};
use hyper::body::Incoming;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use meridian_config::units::NodeName;
use meridian_control_node::connection_auth::has_connection_auth;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::trailers::is_grpc;
use meridian_control_wire::problem::ErrorCode;

use crate::front::door::Door;
use crate::front::redirect::{Asked, no_edge};
use crate::front::site::connector::{Connector, MAX_HEADERS};
use crate::front::site::dedicated::Dedicated;
use crate::front::site::fields::build_request;
use crate::front::site::upload::{Lent, Upload};
use crate::net::refusal::Refusal;

/// Edges that one request may be sent to.
const MAX_TRIES: usize = 3;

/// How long an idle connection to an edge is kept: half of what edges keep.
const IDLE: Duration = Duration::from_secs(30);

/// Idle connections to one edge.
const MAX_IDLE: usize = 1_024;

/// How long a gRPC call may be silent before its response headers: the default of edges.
const GRPC_SILENCE: Duration = Duration::from_secs(3_600);

/// Sends requests to edges.
#[derive(Debug)]
pub(super) struct Tries {
    pooled: Client<Connector, Lent>,
    fresh: Client<Connector, Lent>,
    connector: Connector,
    /// Without a byte of the request, until the answer begins.
    timeout: Duration,
}

/// An edge to be asked.
struct Edge {
    name: NodeName,
    /// Where: `host:port`; none if it can only be reached over TLS.
    authority: Option<String>,
}

impl Tries {
    pub(super) fn new(door: &Door) -> Self {
        let (config, identity) = (&door.config, door.identity.clone());
        let connector = Connector { identity, limit: config.limits.call_timeout.get() };
        let client = |most_idle| {
            Client::builder(TokioExecutor::new())
                .http1_max_headers(MAX_HEADERS)
                .pool_timer(TokioTimer::new())
                .pool_idle_timeout(IDLE)
                .pool_max_idle_per_host(most_idle)
                .build(connector.clone())
        };
        let timeout = config.site_timeout.get();
        Self { pooled: client(MAX_IDLE), fresh: client(0), connector, timeout }
    }

    /// The answer of the first edge that gives one. `single`: the client's connection, if it carries one client.
    pub(super) async fn exchange(
        &self,
        door: &Door,
        asked: &Asked,
        head: &Parts,
        upload: &Upload,
        single: Option<&Connection>,
    ) -> Result<Response<Incoming>, Refusal> {
        let is_call = head.headers.get(header::CONTENT_TYPE).is_some_and(is_grpc);
        let limit = if is_call { self.timeout.max(GRPC_SILENCE) } else { self.timeout };
        tokio::select! { // dropping the exchange closes its connection
            answer = self.ask_edges(door, asked, head, upload, single) => answer,
            () = upload.silence(limit) => {
                let detail = format!("no edge responded within {limit:?}");
                Err(Refusal::new(ErrorCode::UpstreamTimeout, detail))
            }
        }
    }

    /// The connection of a client that has logged in, or does so now.
    async fn find_dedicated(
        &self,
        door: &Door,
        asked: &Asked,
        head: &Parts,
        client: &Connection,
    ) -> Option<Dedicated> {
        if let Some(known) = client.detach::<Dedicated>()
            && let Some(ready) = known.ready().await
        {
            return Some(ready);
        }
        if !has_connection_auth(&head.headers) {
            return None;
        }
        let authority = next(door, asked, &[])?.authority?;
        Dedicated::open(&self.connector, &authority).await?.ready().await
    }

    async fn ask_edges(
        &self,
        door: &Door,
        asked: &Asked,
        head: &Parts,
        upload: &Upload,
        single: Option<&Connection>,
    ) -> Result<Response<Incoming>, Refusal> {
        let path: PathAndQuery = asked.path.parse().map_err(|error| {
            Refusal::new(ErrorCode::BadRequest, format!("the target cannot be forwarded: {error}"))
        })?;
        if let Some(client) = single
            && let Some(mut dedicated) = self.find_dedicated(door, asked, head, client).await
        {
            let answer = dedicated.send(head, path.into(), upload.lent()).await;
            client.attach(dedicated);
            return answer;
        }
        let is_safe = head.method.is_idempotent() && upload.is_empty();
        let (mut tried, mut again, mut failure) = (Vec::new(), None, None);
        while tried.len() < MAX_TRIES
            && let Some(edge) = next(door, asked, &tried).or_else(|| again.take())
        {
            tried.push(edge.name.clone());
            let Some(authority) = &edge.authority else { continue };
            let is_first = failure.is_none();
            if !is_first {
                door.metrics.site_retries.inc();
            }
            let request = request(head, authority, &path, upload.lent())?;
            let client = if is_safe && is_first { &self.pooled } else { &self.fresh };
            let error = match client.request(request).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            tracing::debug!(edge = %edge.name, ?error, "an edge did not answer");
            let may_repeat = head.method.is_idempotent() && upload.is_whole() && is_broken(&error);
            if !error.is_connect() && !may_repeat {
                return Err(broke_off(&edge.name, &error));
            }
            failure = Some(broke_off(&edge.name, &error));
            again = (is_safe && is_first && !error.is_connect()).then_some(edge);
        }
        Err(failure.unwrap_or_else(no_edge))
    }
}

/// The nearest edge that has not been asked yet.
fn next(door: &Door, asked: &Asked, tried: &[NodeName]) -> Option<Edge> {
    let view = door.view.load();
    let edge = if tried.is_empty() {
        view.map.choose(&asked.asker, &asked.path, &mut door.loads()).map(|(_area, edge)| edge)
    } else {
        let is_new = |name: &NodeName| !tried.contains(name);
        let edges = view.map.nearest_edges(&asked.asker, &asked.path, |edge| is_new(&edge.name));
        edges.first().copied()
    }?;
    let own = || (!edge.url.is_https()).then(|| edge.url.authority().to_owned());
    let authority = door.config.peers.get(&edge.name).map(ToString::to_string).or_else(own);
    Some(Edge { name: edge.name.clone(), authority })
}

fn request(
    head: &Parts,
    authority: &str,
    path: &PathAndQuery,
    body: Lent,
) -> Result<Request<Lent>, Refusal> {
    let target = Uri::builder().scheme(Scheme::HTTP).authority(authority);
    let target = target.path_and_query(path.clone()).build().map_err(|error| {
        Refusal::new(ErrorCode::BadRequest, format!("the target cannot be forwarded: {error}"))
    })?;
    Ok(build_request(head, target, body))
}

/// Whether the connection ended before the head of an answer, and not because of what either side said.
fn is_broken(error: &Error) -> bool {
    let source = error.source().and_then(|source| source.downcast_ref::<hyper::Error>());
    source.is_none_or(|error| !error.is_parse() && !error.is_user())
}

fn broke_off(edge: &NodeName, error: &Error) -> Refusal {
    let what = if error.is_connect() { "cannot be reached" } else { "closed the connection" };
    Refusal::new(ErrorCode::UpstreamUnreachable, format!("edge {edge} {what}"))
}
