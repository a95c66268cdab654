//! Edges with the default rules, and the clients and files that several tests use.

use std::hash::{DefaultHasher, Hash, Hasher};

use futures_util::future::join_all;
use meridian_config::edge::Edge;
use meridian_config::units::HumanDuration;
use meridian_tests::client::Reply;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::access::fixtures::site;

pub(crate) type Header = (&'static str, &'static str);

pub(crate) const ANNA: Header = ("cookie", "session=anna");
pub(crate) const BEN: Header = ("cookie", "session=ben");
pub(crate) const BEARER: Header = ("authorization", "Bearer anna");
pub(crate) const BROWSER: Header = ("accept", "text/html,*/*;q=0.8");
pub(crate) const RELOAD: Header = ("cache-control", "no-cache");

pub(crate) const HTML: Header = ("content-type", "text/html");
pub(crate) const JSON: Header = ("content-type", "application/json");
pub(crate) const CSS: Header = ("content-type", "text/css");
pub(crate) const IMAGE: Header = ("content-type", "image/png");

pub(crate) const MODIFIED: Header = ("last-modified", "Wed, 01 Jan 2020 00:00:00 GMT");
pub(crate) const TAG: Header = ("etag", "\"1\"");
pub(crate) const MAX_AGE: Header = ("cache-control", "max-age=3600");
pub(crate) const PUBLIC: Header = ("cache-control", "public, max-age=3600");
pub(crate) const S_MAXAGE: Header = ("cache-control", "s-maxage=3600");
/// Above all of these TTLs, and far below the default of `stale_if_error`.
pub(crate) const EXPIRED: Header = ("age", "4000");

/// The address of the edge's requests that must show what anyone gets.
pub(crate) const STRANGER: &str = "192.88.99.1";

pub(crate) const LAST_RESORT: &str = "[[rule]]\nlast_resort = '1d'";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    Shielded,
}

pub(crate) const ROUTES: [Route; 2] = [Route::Direct, Route::Shielded];

/// The edge that clients use, and its shield if the route has one.
pub(crate) struct Cdn {
    pub(crate) edge: EdgeProcess,
    shield: Option<EdgeProcess>,
}

impl Cdn {
    /// The site has only `settings`. No stall of the machine makes the origin count as slow.
    pub(crate) async fn start(origin: &ScriptedOrigin, route: Route, settings: &str) -> Self {
        Self::start_with(origin, route, settings, |_| {}).await
    }

    /// Like [`Self::start`], and applies `change` to each edge.
    pub(crate) async fn start_with(
        origin: &ScriptedOrigin,
        route: Route,
        settings: &str,
        change: impl Fn(&mut Edge),
    ) -> Self {
        let configure = |edge: &mut Edge| {
            site(settings)(edge);
            for upstream in &mut edge.origin {
                upstream.breaker.slow_call = HumanDuration::secs(600);
            }
            change(edge);
        };
        if route == Route::Direct {
            return Self { edge: EdgeProcess::start(origin, configure).await, shield: None };
        }
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
        let table = format!("secret_file = {:?}", secret.path());
        let shield = EdgeProcess::start(origin, |edge| {
            edge.name = "iad-1".parse().unwrap();
            edge.shield = Some(toml::from_str(&table).unwrap());
            configure(edge);
        })
        .await;
        let edge = EdgeProcess::start(origin, |edge| {
            edge.shield = Some(toml::from_str(&format!("nodes = ['iad-1']\n{table}")).unwrap());
            edge.peers.insert("iad-1".parse().unwrap(), shield.address().parse().unwrap());
            edge.origin.push(toml::from_str("name = 'iad-1'\nconnect_timeout = '1m'").unwrap());
            configure(edge);
        })
        .await;
        Self { edge, shield: Some(shield) }
    }

    /// Sends a request, and waits for the guest check that it may cause.
    pub(crate) async fn visit(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        let reply = self.edge.get_with(path, headers).await;
        self.wait_for_fetches().await;
        reply
    }

    /// Like [`Self::visit`], but returns the status and the body, such as `200 hello`.
    pub(crate) async fn read(&self, path: &str, headers: &[(&str, &str)]) -> String {
        summarize_reply(&self.visit(path, headers).await)
    }

    /// Sends a request for each client, and opens `gate` when the edge has them all.
    pub(crate) async fn send_at_once(
        &self,
        path: &str,
        clients: &[Vec<(&str, &str)>],
        gate: &Gate,
    ) -> Vec<Reply> {
        let requests = join_all(clients.iter().map(|headers| self.edge.get_with(path, headers)));
        let (replies, ()) = tokio::join!(requests, self.open_gate(gate, clients.len()));
        self.wait_for_fetches().await;
        replies
    }

    /// Opens `gate` when the edge has this many requests.
    pub(crate) async fn open_gate(&self, gate: &Gate, requests: usize) {
        eventually("all requests have arrived", WAIT_TIMEOUT, async || {
            (self.edge.metric("edge_requests_in_flight").await >= requests as f64).then_some(())
        })
        .await;
        gate.open();
    }

    pub(crate) fn list_edges(&self) -> impl Iterator<Item = &EdgeProcess> {
        [&self.edge].into_iter().chain(&self.shield)
    }

    async fn wait_for_fetches(&self) {
        for edge in self.list_edges() {
            eventually("no fetch is running", WAIT_TIMEOUT, async || {
                (edge.metric("edge_fetches").await == 0.0).then_some(())
            })
            .await;
        }
    }
}

/// So that the failures of one row of a table do not decide the next.
pub(crate) fn disable_breakers(edge: &mut Edge) {
    for upstream in &mut edge.origin {
        upstream.breaker.enabled = Some(false);
    }
}

/// The status and the start of the body.
pub(crate) fn summarize_reply(reply: &Reply) -> String {
    let body: String = String::from_utf8_lossy(&reply.body).chars().take(40).collect();
    format!("{} {body}", reply.status.as_u16())
}

pub(crate) fn name_client(seen: &ReceivedRequest) -> &'static str {
    let has = |header: Header| seen.header(header.0) == Some(header.1);
    if has(ANNA) || has(BEARER) {
        "anna"
    } else if has(BEN) {
        "ben"
    } else {
        "guest"
    }
}

/// The client's address. Edges trust the `X-Forwarded-For` of tests, which connect over loopback.
pub(crate) fn read_address(seen: &ReceivedRequest) -> &str {
    seen.header("x-forwarded-for").unwrap().split(',').next().unwrap()
}

pub(crate) fn is_guest(seen: &ReceivedRequest) -> bool {
    name_client(seen) == "guest"
}

pub(crate) fn list_clients(origin: &ScriptedOrigin, path: &str) -> Vec<&'static str> {
    origin.requests(path).iter().map(name_client).collect()
}

pub(crate) fn add_headers(script: Script, headers: &[(&str, &str)]) -> Script {
    headers.iter().fold(script, |script, (name, value)| script.header(name, value))
}

/// A file with an `ETag` that depends on its content, or a 304 if the request has that.
pub(crate) fn serve_file(seen: &ReceivedRequest, body: &str, headers: &[Header]) -> Script {
    let mut hasher = DefaultHasher::new();
    body.hash(&mut hasher);
    let tag = format!("\"{:x}\"", hasher.finish());
    let is_known = seen.header("if-none-match") == Some(&tag);
    let script = if is_known { status(304) } else { ok(body.to_owned()) };
    add_headers(script, headers).header("etag", &tag)
}

/// A file that only Anna may read.
pub(crate) fn guard_file(headers: &[Header]) -> impl Fn(&ReceivedRequest) -> Script + use<> {
    let file = add_headers(ok("secret"), headers);
    move |seen| if name_client(seen) == "anna" { file.clone() } else { status(403).body("denied") }
}

/// A folder name without digits, because folders that differ only in those count as one.
pub(crate) fn name_folder(number: usize) -> String {
    number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'k')).collect()
}
