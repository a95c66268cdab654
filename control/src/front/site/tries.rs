//! From edge to edge, until one answers.
//!
//! # Invariants
//! - What an edge may have read goes to another one only if repeating it does no harm: its method says so,
//!   and no part of its body was sent (RFC 9110 §9.2.2).
//! - There are [`MAX_TRIES`] tries at most, with one deadline for all of them. An edge is asked twice only
//!   where no other is left: an idle connection may have ended as it was used.
//! - A request leaves an edge that hangs at once if it can go to another one, and fails later otherwise.
//! - What may not be repeated goes out on a connection of its own: an idle one may end as it is used.

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::uri::{PathAndQuery, Scheme};
use http::{HeaderValue, Request, Response, Uri, header};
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
use crate::front::site::edge_body::EdgeBody;
use crate::front::site::fields::build_request;
use crate::front::site::hung_edges::{HungEdges, find_authority};
use crate::front::site::upload::{Lent, Upload};
use crate::net::refusal::Refusal;
use crate::steering::nearest_edge::Candidate;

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
    pub(super) hung: HungEdges,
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
    pub(super) fn new(door: &Arc<Door>) -> Self {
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
        Self {
            pooled: client(MAX_IDLE),
            fresh: client(0),
            connector,
            hung: HungEdges::new(door),
            timeout,
        }
    }

    /// The answer of the first edge that gives one. `single`: the client's connection, if it carries one client.
    pub(super) async fn exchange(
        &self,
        door: &Door,
        asked: &Asked,
        head: &Parts,
        upload: &Upload,
        single: Option<&Connection>,
    ) -> Result<Response<EdgeBody>, Refusal> {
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

    /// Repeats a GET whose edge hangs in the middle of the body. `range`: the missing bytes.
    pub(super) async fn refetch(
        &self,
        door: &Door,
        asked: &Asked,
        mut head: Parts,
        upload: &Upload,
        range: HeaderValue,
    ) -> Option<Response<EdgeBody>> {
        // Credentials may be a signature over the headers.
        if !head.headers.contains_key(header::AUTHORIZATION) {
            head.headers.remove(header::IF_RANGE);
            head.headers.insert(header::RANGE, range);
        }
        door.metrics.site_retries.inc();
        self.hung.report(&mut head.headers);
        let asking = self.ask_edges(door, asked, &head, upload, None);
        tokio::time::timeout(self.timeout, asking).await.ok()?.ok()
    }

    /// The nearest edge that has not been tried yet; one that hangs only if there is no other.
    fn select_edge(&self, door: &Door, asked: &Asked, tried: &[NodeName]) -> Option<Edge> {
        let view = door.view.load();
        let select = |fits: &dyn Fn(&Candidate) -> bool| {
            if tried.is_empty() {
                let chosen =
                    view.map.choose_among(&asked.asker, &asked.path, &mut door.loads(), fits);
                return chosen.map(|(_area, edge)| edge);
            }
            let is_new = |edge: &Candidate| !tried.contains(&edge.name) && fits(edge);
            view.map.nearest_edges(&asked.asker, &asked.path, is_new).first().copied()
        };
        let edge = select(&|edge| !self.hung.contains(edge)).or_else(|| select(&|_| true))?;
        Some(Edge { name: edge.name.clone(), authority: find_authority(door, edge) })
    }

    /// Whether a request could go to an edge that responds.
    fn has_other_edge(&self, door: &Door, tried: &[NodeName]) -> bool {
        let fits = |edge: &Candidate| {
            !tried.contains(&edge.name)
                && !self.hung.contains(edge)
                && find_authority(door, edge).is_some()
        };
        tried.len() < MAX_TRIES && door.view.load().map.has_usable(fits)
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
        let Edge { name, authority } = self.select_edge(door, asked, &[])?;
        let authority = authority?;
        let liveness = self.hung.watch(&name, &authority);
        Dedicated::open(&self.connector, &authority, liveness).await?.ready().await
    }

    async fn ask_edges(
        &self,
        door: &Door,
        asked: &Asked,
        head: &Parts,
        upload: &Upload,
        single: Option<&Connection>,
    ) -> Result<Response<EdgeBody>, Refusal> {
        let path: PathAndQuery = asked.path.parse().map_err(|error| {
            Refusal::new(ErrorCode::BadRequest, format!("the target cannot be forwarded: {error}"))
        })?;
        if let Some(client) = single
            && let Some(mut dedicated) = self.find_dedicated(door, asked, head, client).await
        {
            let liveness = dedicated.liveness.clone();
            let answer = tokio::select! {
                biased;
                answer = dedicated.send(head, path.into(), upload.lent()) => answer,
                limit = liveness.wait_until_abandoned(|| false) => return Err(hung("the edge", limit)),
            };
            client.attach(dedicated);
            return Ok(answer?.map(|body| EdgeBody::new(body, liveness, false)));
        }
        let is_safe = head.method.is_idempotent() && upload.is_empty();
        let (mut tried, mut again, mut failure) = (Vec::new(), None, None);
        while tried.len() < MAX_TRIES
            && let Some(edge) = self.select_edge(door, asked, &tried).or_else(|| again.take())
        {
            tried.push(edge.name.clone());
            let Some(authority) = &edge.authority else { continue };
            let is_first = failure.is_none();
            let mut request = request(head, authority, &path, upload.lent())?;
            if !is_first {
                door.metrics.site_retries.inc();
                self.hung.report(request.headers_mut());
            }
            let client = if is_safe && is_first { &self.pooled } else { &self.fresh };
            let liveness = self.hung.watch(&edge.name, authority);
            let can_move = || is_safe && self.has_other_edge(door, &tried);
            let outcome = tokio::select! { // dropping the request closes its connection
                biased;
                outcome = client.request(request) => outcome,
                limit = liveness.wait_until_abandoned(can_move) => {
                    let refusal = hung(&format!("edge {}", edge.name), limit);
                    if !can_move() {
                        return Err(refusal);
                    }
                    failure = Some(refusal);
                    continue;
                }
            };
            let error = match outcome {
                Ok(answer) => {
                    liveness.record_response();
                    let can_move = can_move();
                    return Ok(answer.map(|body| EdgeBody::new(body, liveness, can_move)));
                }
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

fn hung(edge: &str, limit: Duration) -> Refusal {
    let detail = format!("{edge} did not respond to probes for {limit:?}: see probe_timeout");
    Refusal::new(ErrorCode::UpstreamTimeout, detail)
}

fn broke_off(edge: &NodeName, error: &Error) -> Refusal {
    let what = if error.is_connect() { "cannot be reached" } else { "closed the connection" };
    Refusal::new(ErrorCode::UpstreamUnreachable, format!("edge {edge} {what}"))
}
