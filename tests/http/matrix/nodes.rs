//! The six routes to an origin: two edges, and for each a front door and a peer in its region.

use std::path::Path;
use std::time::Duration;

use meridian_config::edge::Edge;
use meridian_tests::client::Client;
use meridian_tests::cluster::address;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::front::FrontProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::replica::{Replica, wait_for_members};
use meridian_tests::traffic::{check_causes, read_trial, start_trial};
use serde_json::json;
use socket2::Socket;
use tempfile::TempDir;

use crate::matrix::exchange::HOST;
use crate::matrix::origin::{Origin, OriginProtocol};

const ACCEPT: &str = "
body_size = '3MiB'
header_timeout = '5m'
idle_timeout = '5m'
send_timeout = '5m'
drain_timeout = '100ms'
";

const UPSTREAM: &str = "
connect_timeout = '1m'
between_bytes_timeout = '5m'
queue_timeout = '1m'
breaker = { enabled = false }
health = { passive_failures = 0 }
";

/// A stall must not make an edge skip the owner, where a row expects a hit.
const REGION_CACHE: &str = "region_cache = true\ncatch_up = '10s'";

const SITE: &str = "
name = 'default'
default = true
origins = ['origin-1', 'routed']
preserve_host = true
interim_responses = true
slice_size = '64KiB'
slice_above = '64KiB'
tag_headers = ['Cache-Tags']
purge_allow = ['192.0.2.1']
query = { drop = ['utm_*'] }

[[rule]]
name = 'rewrite'
when = { path = ['/a/*'] }
rewrite = '/b/$1'

[[rule]]
when = { path_regex = ['^/route/(.*)$'] }
unless = { cookie = ['direct'] }
origin = 'routed'
rewrite = '/routed/$1'

[[rule]]
when = { path = ['/client/*'], network = ['127.0.0.0/8'] }
cookies = { remove = ['_ga*'] }
request_remove = ['x-secret-*']
response_remove = ['x-secret-*']
request_set = ['x-client: $client_ip']
response_set = ['x-client: $client_ip']

[[rule]]
when = { path = ['/client/*', '/sso/*', '/guarded/*'] }
store_with_cookies = true

[[rule]]
when = { path = ['/small/*'] }
body_size = '1KiB'

[[rule]]
when = { path = ['/fixed/*'] }
respond = { status = 410, body = 'gone' }

[[rule]]
when = { path = ['/sso/*'] }
forward_auth = { url = 'AUTH_URL', copy_headers = ['Remote-User'], timeout = '1m' }

[[rule]]
when = { path = ['/guarded/*'] }
forward_auth = { url = 'AUTH_URL', on = 'misses', timeout = '1m' }

[[rule]]
when = { path = ['*/outage'] }
last_resort = '1d'

[[rule]]
when = { path = ['/film/*'] }
signed = { keys = ['0123456789abcdef0123456789abcdef'] }
image_types = ['image/webp']

[[rule]]
when = { path = ['*/app-*.js'] }
delta = '/*/app-*.js'

[[rule]]
redirects = '/moved,/new,308'

[[rule]]
name = 'private'
when = { path = ['/private/*'] }
basic_auth = { users = { anna = '$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu' } }
";

const FUNCTION_LIMITS: &str = "turn = '1s'\ncpu = '1m'\ntime = '5m'\nstart = '1m'\nshare = 1.0";

const FUNCTION: &str = "
export default { async fetch(request) {
    const mode = new URL(request.url).pathname.split('/').pop();
    let fetched = mode === 'api' && await caches.default.match(request);
    if (!fetched) {
        const cf = { cacheKey: 'key', cacheTtl: 3600 };
        fetched = await (mode === 'key' ? fetch(request, { cf }) : fetch(request));
        if (mode === 'api') await caches.default.put(request, fetched.clone());
    }
    const copy = { transform: (chunk, stream) => stream.enqueue(chunk.slice()) };
    const body = mode === 'stream' ? fetched.body.pipeThrough(new TransformStream(copy)) : fetched.body;
    const response = new Response(body, fetched);
    response.headers.append('x-function', '1');
    return response;
} };
";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Edge,
    Front,
    Shield,
    FrontShield,
    /// An edge, and the owner of the URL.
    Peer,
    PeerShield,
}

pub(super) const ROUTES: [Route; 6] =
    [Route::Edge, Route::Front, Route::Shield, Route::FrontShield, Route::Peer, Route::PeerShield];

impl Route {
    pub(super) const fn has_front_door(self) -> bool {
        matches!(self, Self::Front | Self::FrontShield)
    }

    pub(super) const fn has_shield(self) -> bool {
        matches!(self, Self::Shield | Self::FrontShield | Self::PeerShield)
    }

    pub(super) const fn has_peer(self) -> bool {
        matches!(self, Self::Peer | Self::PeerShield)
    }
}

#[derive(Debug)]
pub(super) struct Nodes {
    /// In the order of `edges`.
    fronts: [FrontProcess; 2],
    /// The edge at the origin, and one that uses it as its shield.
    edges: [EdgeProcess; 2],
    /// In the order of `edges`. They are drained, so the other edge of their region owns all URLs.
    peers: [EdgeProcess; 2],
    _replica: Replica,
    _auth: ScriptedOrigin,
    _closed: Socket,
    _home: TempDir,
}

impl Nodes {
    /// `extra_rules` are site rules in TOML for each of the two regions.
    pub(super) async fn start(origin: &Origin, extra_rules: [&str; 2]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let secret = home.path().join("secret");
        std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
        let function = home.path().join("function.js");
        std::fs::write(&function, FUNCTION).unwrap();
        let auth = ScriptedOrigin::start().await;
        auth.script_fn("/", |seen| {
            match seen.header("cookie").and_then(|line| line.split_once("sso=")) {
                Some((_, user)) => ok("").header("remote-user", user),
                None if seen.header("x-badge") == Some("valid") => ok(""),
                None => status(401),
            }
        });
        let sites =
            extra_rules.map(|rules| format!("{SITE}{rules}").replace("AUTH_URL", &auth.url()));
        let replica = Replica::start().await;
        // Behind a shield there is no way around it, which would hide a failure: the origin refuses connections.
        let closed = reserve_port();
        let closed_address = bound_address(&closed).to_string();
        let start_edge = async |name: &str, shield: Option<&EdgeProcess>| {
            let upstream = if shield.is_some() { &closed_address } else { &origin.address };
            let site = &sites[usize::from(shield.is_some())];
            let configure = |edge: &mut Edge| {
                configure_edge(edge, origin.protocol, &function, site);
                join_region(edge, name, &replica, &secret, shield);
            };
            EdgeProcess::with_http3(upstream, &[&[HOST]], configure).await
        };
        let shield = start_edge("iad-1", None).await;
        let child = start_edge("fra-1", Some(&shield)).await;
        let peers = [start_edge("iad-2", None).await, start_edge("fra-2", Some(&shield)).await];
        for edge in [&shield, &child].into_iter().chain(&peers) {
            wait_for_members(edge.admin(), 2).await; // else one member could be the wrong one
        }
        replica.drain_edge("iad-2").await;
        replica.drain_edge("fra-2").await;
        for edge in [&shield, &child].into_iter().chain(&peers) {
            wait_for_members(edge.admin(), 1).await;
        }
        // A trial must not change any exchange. Only one edge has it, so both ways are compared.
        let proposed = json!({ "default": true, "origins": ["origin-1"], "default_ttl": "1h" });
        start_trial(child.admin(), "default", &proposed).await;
        let fronts =
            [start_front(&shield, &secret, "").await, start_front(&child, &secret, "").await];
        let edges = [shield, child];
        Self { fronts, edges, peers, _replica: replica, _auth: auth, _closed: closed, _home: home }
    }

    /// Checks that the edges have found one cause for each request that they forwarded.
    pub(super) async fn check_traffic(&self) {
        for edge in &self.edges {
            assert!(check_causes(edge.admin()).await > 0);
        }
        for peer in &self.peers {
            assert!(check_causes(peer.admin()).await > 0);
            // A failure of the owner would be hidden by the next tier.
            assert!(peer.metric("edge_peer_fetches_total").await > 0.0);
            assert_eq!(peer.metric(r#"edge_peer_fetches_total{result="failed"}"#).await, 0.0);
        }
        let trial = read_trial(self.edges[1].admin(), "default").await;
        assert!(trial["requests"].as_u64() > Some(0), "{trial}");
    }

    /// A rehearsal mark. All nodes of a run accept it, because they have one secret.
    pub(super) async fn sign_mark(&self) -> String {
        let (url, headers) = (
            format!("{}/v1/rehearsals", self.edges[0].admin()),
            [("content-type", "application/json")],
        );
        let reply =
            Client::request(http::Method::POST, &url, &headers, r#"{"url":"/"}"#.into()).await;
        reply.json()["mark"].as_str().unwrap().to_owned()
    }

    pub(super) fn find_url(&self, route: Route, has_tls: bool) -> &str {
        let index = usize::from(route.has_shield());
        let edge = if route.has_peer() { &self.peers[index] } else { &self.edges[index] };
        match (route.has_front_door(), has_tls) {
            (false, false) => edge.url(),
            (false, true) => edge.https(),
            (true, false) => &self.fronts[index].site,
            (true, true) => &self.fronts[index].https,
        }
    }
}

fn configure_edge(edge: &mut Edge, origin: OriginProtocol, function: &Path, site: &str) {
    let h2c = if origin == OriginProtocol::H2c { "h2c = true" } else { "" };
    // With `tls` set, the harness never puts a relay in front of the origin.
    let table = |name| format!("name = '{name}'{UPSTREAM}tls.enabled = false\n{h2c}");
    edge.origin = ["origin-1", "routed"].map(|name| toml::from_str(&table(name)).unwrap()).into();
    edge.origin[1].buffer_uploads = Some(true);
    let address = edge.peers.values().next().unwrap().clone();
    edge.peers.insert("routed".parse().unwrap(), address);
    edge.site = vec![toml::from_str(site).unwrap()];
    let function = format!("file = {function:?}\nwhen = {{ path = ['/f/*'] }}");
    edge.site[0].function = Some(toml::from_str(&function).unwrap());
    edge.functions = toml::from_str(FUNCTION_LIMITS).unwrap();
    edge.functions.allow_unsandboxed = true;
    edge.accept = toml::from_str(ACCEPT).unwrap();
    edge.tls.as_mut().unwrap().handshake_timeout = Duration::from_secs(300).into();
}

/// Makes `edge` a member of the region with which `name` starts.
fn join_region(
    edge: &mut Edge,
    name: &str,
    replica: &Replica,
    secret: &Path,
    shield: Option<&EdgeProcess>,
) {
    edge.name = name.parse().unwrap();
    edge.region = name.split_once('-').unwrap().0.parse().unwrap();
    edge.peers.insert("control-1".parse().unwrap(), replica.address().to_string().parse().unwrap());
    edge.control = Some(toml::from_str(&replica.format_table()).unwrap());
    let mut table = format!("{REGION_CACHE}\nsecret_file = {secret:?}");
    if let Some(shield) = shield {
        edge.peers.insert("iad-1".parse().unwrap(), address(shield.url()).parse().unwrap());
        edge.origin.push(toml::from_str(&format!("name = 'iad-1'{UPSTREAM}")).unwrap());
        table += "\nnodes = ['iad-1']";
    }
    edge.shield = Some(toml::from_str(&table).unwrap());
}

/// A front door with one edge. Its control plane is scripted, so the edge stays healthy during stalls.
pub(super) async fn start_front(edge: &EdgeProcess, secret: &Path, settings: &str) -> FrontProcess {
    let settings = format!(
        "secret_file = {secret:?}\npoll = '1s'\nlimits.drain_timeout = '100ms'\n{settings}"
    );
    FrontProcess::start(&[edge], HOST, &settings).await
}
