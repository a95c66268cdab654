//! A recorded visit, for `meridian tune`: its requests without their bodies, and their replay.
//!
//! # Invariants
//! - A cookie or another credential header is kept only as a hash.

use std::sync::Arc;
use std::time::Duration;

use http::header::{self, COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use meridian_config::edge::Site as SiteConfig;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::host;
use meridian_edge_cache::store::header_lines::{HeaderFormat as _, HeaderLines};
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::script_request::selects_response;
use meridian_edge_semantics::targeted::CACHING_HEADERS;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::compiled::CompiledSite;
use meridian_edge_site::visitor::Visitor;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::site::Site;
use crate::traffic::inputs::RequestInputs;
use crate::trials::shadow::{ResponseSource, ShadowQueue, ShadowRequest, ShadowResponse};
use crate::trials::simulation::{SimulatedOutcome, Simulation, list_invalidated};

/// A request, and the origin's response. Both have only the headers that matter to a cache.
pub struct Exchange {
    pub method: Method,
    /// The path and the query.
    pub target: Box<str>,
    pub at: Now,
    /// 200 for a 304 or a 206.
    pub status: StatusCode,
    /// The response was a 304 or a 206, and may lack headers.
    pub is_inferred: bool,
    /// The hash of the decoded body, if all of it has passed.
    pub body_hash: Option<u128>,
    /// The targets that a write has purged: its own, and the one that it redirects to.
    pub purged: Vec<String>,
    request: HeaderLines,
    response: HeaderLines,
}

impl Exchange {
    fn new(request: &ShadowRequest, response: &ShadowResponse) -> Self {
        Self {
            method: request.method.clone(),
            target: request.target.path_and_query().map_or("/", |target| target.as_str()).into(),
            at: request.at,
            status: response.status,
            is_inferred: response.is_inferred,
            body_hash: response.body_hash,
            purged: list_invalidated(request, response)
                .iter()
                .filter_map(|url| Some(url.path_and_query()?.to_string()))
                .collect(),
            request: HeaderLines::from_map(&reduce_request(request)),
            response: HeaderLines::from_map(&reduce_response(&response.headers)),
        }
    }

    pub fn request_headers(&self) -> HeaderMap {
        self.request.to_map()
    }

    /// Each `Set-Cookie` has only the cookie's name.
    pub fn response_headers(&self) -> HeaderMap {
        self.response.to_map()
    }

    pub fn set_response_headers(&mut self, headers: &HeaderMap) {
        self.response = HeaderLines::from_map(&reduce_response(headers));
    }
}

/// What a recording has in place of the value of a credential.
pub fn hash_credential(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

fn append_header(headers: &mut HeaderMap, name: &HeaderName, value: &[u8]) {
    if let Ok(value) = HeaderValue::from_bytes(value) {
        headers.append(name, value);
    }
}

fn reduce_request(request: &ShadowRequest) -> HeaderMap {
    let mut kept = HeaderMap::new();
    let authority = host::authority(&request.target, &request.headers).unwrap_or_default();
    append_header(&mut kept, &header::HOST, authority.as_bytes());
    for (name, value) in request.headers.iter().filter(|(name, _)| **name != COOKIE) {
        if is_credential_header(name) {
            append_header(&mut kept, name, hash_credential(value.as_bytes()).as_bytes());
        } else if selects_response(name) {
            kept.append(name, value.clone());
        }
    }
    for cookie in list_cookies(&request.headers) {
        // Without `=`, what looks like the name is the value.
        let name = if cookie.value.is_some() { cookie.name } else { b"" };
        let hash = hash_credential(cookie.value.unwrap_or(cookie.text));
        append_header(&mut kept, &COOKIE, &[name, b"=", hash.as_bytes()].concat());
    }
    kept
}

fn reduce_response(headers: &HeaderMap) -> HeaderMap {
    let mut kept = HeaderMap::new();
    for (name, value) in headers {
        if name == SET_COOKIE {
            let end = value.as_bytes().iter().position(|byte| *byte == b'=').unwrap_or(0);
            append_header(&mut kept, name, value.as_bytes().get(..end).unwrap_or_default());
        } else if CACHING_HEADERS.contains(name)
            || matches!(
                *name,
                header::AGE
                    | header::CONTENT_ENCODING
                    | header::CONTENT_LENGTH
                    | header::CONTENT_TYPE
                    | header::DATE
                    | header::ETAG
                    | header::LAST_MODIFIED
                    | header::PRAGMA
                    | header::VARY
            )
        {
            kept.append(name, value.clone());
        }
    }
    kept
}

/// Receives the requests of an edge that caches nothing.
pub struct Recorder {
    pub(super) queue: Arc<Mutex<ShadowQueue>>,
}

impl Recorder {
    /// The exchanges that have ended since the last call, each with its approximate size.
    pub fn take_exchanges(&self) -> Vec<(Exchange, usize)> {
        let queue = std::mem::replace(&mut *self.queue.lock(), ShadowQueue::for_recording());
        let mut exchanges = Vec::new();
        for (request, source) in queue.requests {
            let Some(response) = source.map(ResponseSource::into_response) else { continue };
            let exchange = Exchange::new(&request, &response);
            let headers = [exchange.request_headers(), exchange.response_headers()];
            let lines = headers.iter().flatten();
            let text: usize = lines.map(|(name, value)| name.as_str().len() + value.len()).sum();
            let size = size_of::<Exchange>()
                + exchange.target.len()
                + exchange.purged.concat().len()
                + text;
            exchanges.push((exchange, size));
        }
        exchanges
    }

    /// Whether no recorded request is running. Call it after the recording has been stopped.
    pub fn is_idle(&self) -> bool {
        Arc::strong_count(&self.queue) == 1
    }
}

/// How many requests the origin of the site `config` would get for each request of `visit`, from a
/// visitor with other credentials who repeats that visit after `gap`. Every guest check passes.
pub fn replay_visit(config: &SiteConfig, visit: &[Exchange], gap: Duration) -> Vec<u8> {
    let Some(start) = visit.first().map(|first| first.at) else { return Vec::new() };
    let mut simulation = Simulation::new(Arc::new(Site {
        compiled: CompiledSite::without_origins(config),
        client_roots: None,
        function: None,
        external: Box::default(),
        counters: Arc::default(),
        traffic: Arc::default(),
        guest_checks: Default::default(),
        stage: None,
        retired: Default::default(),
    }));
    for exchange in visit {
        replay_exchange(&mut simulation, exchange, exchange.request_headers(), start);
    }
    let later = Now { wall: start.wall + gap, mono: start.mono + gap };
    let mut costs = Vec::new();
    for exchange in visit {
        let mut headers = HeaderMap::new();
        for (name, value) in &exchange.request_headers() {
            let suffix: &[u8] = if is_credential_header(name) { b"2" } else { b"" };
            append_header(&mut headers, name, &[value.as_bytes(), suffix].concat());
        }
        costs.push(replay_exchange(&mut simulation, exchange, headers, later));
    }
    costs
}

/// Returns the number of origin requests.
fn replay_exchange(
    simulation: &mut Simulation,
    exchange: &Exchange,
    headers: HeaderMap,
    at: Now,
) -> u8 {
    let Ok(target) = exchange.target.parse() else { return 1 };
    let method = exchange.method.clone();
    let request =
        ShadowRequest { method, target, headers, scheme: "http", visitor: Visitor::UNKNOWN, at };
    let response = ShadowResponse {
        status: exchange.status,
        headers: exchange.response_headers(),
        digest: None,
        body_hash: None,
        is_inferred: false,
    };
    match simulation.replay(&request, Some(&response), RequestInputs::NONE, None) {
        SimulatedOutcome::Cached(cached) => cached.origin_requests,
        SimulatedOutcome::Rejected | SimulatedOutcome::Redirected | SimulatedOutcome::Uncached => 1,
    }
}
