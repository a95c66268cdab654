//! How a visitor reaches an edge, and which edge has served it.
//!
//! # Invariants
//! - A visitor connects only to the front door and to the edges in the options, whatever a
//!   response names.

use std::io;

use http::uri::PathAndQuery;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use url::Url;

use crate::client::{BrowserRequest, Client, RequestError, ResponseSummary};
use crate::endpoint::Endpoint;
use crate::options::{EdgeIndex, Entrance, Options};
use crate::placement::select_entry;
use crate::visitors::crowd::Crowd;

type FetchResult = Result<(ResponseSummary, HeaderMap, Vec<u8>), RequestError>;

/// The connections of one visit.
pub(super) struct Route<'a> {
    crowd: &'a Crowd,
    /// Where the visitor is.
    region: usize,
    visit: u64,
    /// The edge that the visitor was sent to. Like a browser, it stays there.
    assigned: Mutex<Option<EdgeIndex>>,
    /// Clients without a request, each with its server.
    idle: Mutex<Vec<(&'a Endpoint, Client)>>,
}

impl<'a> Route<'a> {
    pub(super) fn new(crowd: &'a Crowd, region: usize, visit: u64) -> Self {
        Self { crowd, region, visit, assigned: Mutex::default(), idle: Mutex::default() }
    }

    /// Requests `path`. Also returns the edge that has served it, or else one of the visitor's
    /// region.
    pub(super) async fn fetch(
        &self,
        path: &PathAndQuery,
        request: &BrowserRequest,
    ) -> (EdgeIndex, FetchResult) {
        let Crowd { options, placement, .. } = self.crowd;
        let edge = placement.select_edge(self.region, path.as_str(), options.seed, self.visit);
        let home = EdgeIndex { region: self.region, edge };
        let assigned = *self.assigned.lock();
        let edge = match (assigned, &options.entrance) {
            (Some(edge), _) => edge,
            (None, Entrance::Edges) => home,
            (None, Entrance::Steering(_)) => match self.find_steered_edge() {
                Some(edge) => *self.assigned.lock().insert(edge),
                None => return (home, Err(no_edge_error())),
            },
            (None, Entrance::FrontDoor(front)) => {
                let outcome = self.send_request(front, &self.add_location(path), request).await;
                let Ok((summary, headers, _)) = &outcome else { return (home, outcome) };
                match find_redirect_target(options, summary.status, headers) {
                    Some(edge) => *self.assigned.lock().insert(edge),
                    None => return (find_sender(options, headers).unwrap_or(home), outcome),
                }
            }
        };
        match options.find_edge(edge) {
            Some(target) => (edge, self.send_request(&target.url, path, request).await),
            None => (home, Err(no_edge_error())),
        }
    }

    async fn send_request(
        &self,
        server: &'a Endpoint,
        path: &PathAndQuery,
        request: &BrowserRequest,
    ) -> FetchResult {
        let idle = self.idle.lock().extract_if(.., |(other, _)| *other == server).next();
        let mut client = match idle {
            Some((_, client)) => client,
            None => Client::new(server, &self.crowd.host, self.crowd.options.timeout),
        };
        let outcome = client.fetch(path, request).await;
        self.idle.lock().push((server, client));
        outcome
    }

    /// Names the visitor's region in the query, where every front door accepts it and removes it.
    fn add_location(&self, path: &PathAndQuery) -> PathAndQuery {
        let Some(region) = self.crowd.options.regions.get(self.region) else { return path.clone() };
        let separator = if path.query().is_some() { '&' } else { '?' };
        let located = format!("{path}{separator}meridian-from={}", region.name);
        located.parse().unwrap_or_else(|_too_long| path.clone())
    }

    fn find_steered_edge(&self) -> Option<EdgeIndex> {
        let options = &self.crowd.options;
        let Entrance::Steering(steering) = &options.entrance else { return None };
        let steering = steering.borrow();
        let names = steering.get(&options.regions.get(self.region)?.name)?;
        let usable = options.list_edges().filter(|(_, edge)| names.contains(&edge.name));
        let usable = Vec::from_iter(usable.map(|(index, _)| index));
        usable.get(select_entry(options.seed, self.visit, usable.len())).copied()
    }
}

fn no_edge_error() -> RequestError {
    RequestError::Connect(io::Error::other("all edges are unhealthy or drained"))
}

/// The edge that a front door redirects to; `None` for any other response.
fn find_redirect_target(
    options: &Options,
    status: StatusCode,
    headers: &HeaderMap,
) -> Option<EdgeIndex> {
    if status != StatusCode::TEMPORARY_REDIRECT
        || headers.get("vary")? != "*"
        || find_sender(options, headers).is_some()
    {
        return None;
    }
    let url = Url::parse(headers.get("location")?.to_str().ok()?).ok()?;
    let port = format!(":{}", url.port_or_known_default()?);
    let address = format!("{}{port}", url.host_str()?);
    let exact = options.list_edges().find(|(_, edge)| edge.url.address() == address);
    // Edges that share a host may be known by another name for it.
    let by_port = || options.list_edges().find(|(_, edge)| edge.url.address().ends_with(&port));
    exact.or_else(by_port).map(|(index, _)| index)
}

/// The edge that has sent a response: the last one in `Cache-Status`, or else in `Via`.
fn find_sender(options: &Options, headers: &HeaderMap) -> Option<EdgeIndex> {
    ["cache-status", "via"].into_iter().find_map(|header| {
        let line = headers.get_all(header).iter().next_back()?.to_str().ok()?;
        let entry = line.rsplit(',').next()?.split(';').next()?;
        let name = entry.split_whitespace().next_back()?.trim_matches('"');
        options.list_edges().find(|(_, edge)| edge.name.as_str() == name).map(|(index, _)| index)
    })
}
