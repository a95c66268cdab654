//! An origin echoes all that the edge sends it about host, scheme, port and user. No client may get
//! the echo of another. `MERIDIAN_FUZZ_SEED` selects other clients.

use meridian_config::edge::Edge;
use meridian_tests::client::Client;
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::front::FrontProcess;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok};
use meridian_tests::size::choose_size;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::access::fixtures::{echo_header, get, site};

const SITES: [&str; 3] = [
    "name = 'plain'\nhosts = ['shop.example', 'blog.example', '*.users.example']",
    "name = 'preserved'\nhosts = ['a.example', 'b.example']\npreserve_host = true",
    "name = 'default'\ndefault = true",
];

/// The hosts of each site.
const HOSTS: [&[&str]; 3] = [
    &[
        "shop.example",
        "blog.example",
        "SHOP.example:8080",
        "anna.users.example",
        "ben.users.example",
    ],
    &["a.example", "b.example", "a.example:8080"],
    &["one.example", "two.example", "127.0.0.1:8080"],
];

const URL_HEADERS: [(&str, &[&str]); 9] = [
    ("forwarded", &["host=evil.example;proto=https"]),
    (
        "x-forwarded-host",
        &["evil.example", "blog.example", "b.example", "b.example:81", "shop.example"],
    ),
    ("x-forwarded-port", &["80", "443", "8443"]),
    ("x-forwarded-prefix", &["/app"]),
    ("x-forwarded-proto", &["http", "https"]),
    ("x-forwarded-scheme", &["https"]),
    ("x-forwarded-server", &["evil.example"]),
    ("x-original-forwarded-host", &["evil.example"]),
    ("x-scheme", &["https"]),
];

const USER_HEADERS: [&str; 6] = [
    "remote-groups",
    "remote-name",
    "x-amzn-oidc-identity",
    "x-forwarded-groups",
    "x-ms-client-principal-name",
    "x-ssl-client-s-dn",
];

/// The edge passes it on, and does not know what it means.
const UNKNOWN_HEADER: (&str, &[&str]) = ("x-shop-host", &["one", "two"]);

#[derive(Debug, Clone, Copy)]
struct Topology {
    trusts_client: bool,
    has_front_door: bool,
    has_shield: bool,
}

struct Nodes {
    url: String,
    _edges: Vec<EdgeProcess>,
    _front: Option<FrontProcess>,
}

async fn start_nodes(origin: &ScriptedOrigin, topology: Topology) -> Nodes {
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    let trusted = if topology.trusts_client { "['127.0.0.1']" } else { "[]" };
    let configure = |edge: &mut Edge, shields: &str| {
        let parse =
            |text| toml::from_str(&format!("{text}\norigins = ['origin-1']\ndefault_ttl = '1h'"));
        edge.site = SITES.map(|text| parse(text).unwrap()).into();
        edge.shield =
            Some(toml::from_str(&format!("{shields}\nsecret_file = {secret:?}")).unwrap());
        let proxies = topology.trusts_client.then(|| "127.0.0.1".parse().unwrap());
        edge.accept.trusted_proxies = Vec::from_iter(proxies).into();
    };
    let address = &origin.address();
    let mut edges = Vec::new();
    if topology.has_shield {
        let name_shield = |edge: &mut Edge| {
            edge.name = "iad-1".parse().unwrap();
            configure(edge, "");
        };
        edges.push(
            EdgeProcess::with_protocol(ClientProtocol::ClearText, address, name_shield).await,
        );
    }
    let edge = EdgeProcess::with_protocol(ClientProtocol::ClearText, address, |edge| {
        let Some(shield) = edges.first() else { return configure(edge, "") };
        edge.peers.insert("iad-1".parse().unwrap(), shield.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'iad-1'").unwrap());
        configure(edge, "nodes = ['iad-1']");
    })
    .await;
    let mut front = None;
    if topology.has_front_door {
        let settings = format!("secret_file = {secret:?}\ntrusted_proxies = {trusted}");
        front = Some(FrontProcess::start(&[&edge], "shop.example", &settings).await);
    }
    let url = front.as_ref().map_or(edge.url(), |front| &front.site).to_owned();
    edges.push(edge);
    Nodes { url, _edges: edges, _front: front }
}

/// The first line is about the URL, and the second about the user.
fn echo_request(seen: &ReceivedRequest, extra: &[&str]) -> Script {
    let format = |names: &[&str]| {
        let lines = names.iter().filter_map(|name| Some(format!("{name}={} ", seen.header(name)?)));
        // The default port says nothing, and is not in the key.
        let default = if seen.header("x-forwarded-proto") == Some("https") { 443 } else { 80 };
        String::from_iter(lines.filter(|line| *line != format!("x-forwarded-port={default} ")))
    };
    let url_names = [&["host"][..], &URL_HEADERS.map(|(name, _)| name), extra].concat();
    let echo = ok(format!("{}\n{}", format(&url_names), format(&USER_HEADERS)));
    if seen.path.starts_with("/public") {
        echo.header("cache-control", "public, max-age=3600")
    } else {
        echo
    }
}

fn generate_client(rng: &mut StdRng, hosts: &[&'static str]) -> Vec<(&'static str, &'static str)> {
    let mut headers = vec![("host", *hosts.choose(rng).unwrap())];
    for (name, values) in URL_HEADERS.into_iter().chain([UNKNOWN_HEADER]) {
        if rng.random_bool(if name == "x-forwarded-host" { 0.4 } else { 0.12 }) {
            headers.push((name, values.choose(rng).unwrap()));
        }
    }
    if rng.random_bool(0.3) {
        headers.push((USER_HEADERS.choose(rng).unwrap(), ["anna", "ben"].choose(rng).unwrap()));
    }
    headers
}

/// Returns the number of hits. The origin also echoes the `extra` headers.
async fn check_echoes(topology: Topology, extra: &'static [&str]) -> Result<usize, String> {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", move |seen| echo_request(seen, extra));
    let nodes = start_nodes(&origin, topology).await;
    let seed = std::env::var("MERIDIAN_FUZZ_SEED").map_or(1, |text| text.parse().unwrap());
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut hits = 0;
    for (page, hosts) in HOSTS.into_iter().cycle().take(choose_size(12, 120)).enumerate() {
        let url = format!("{}/{}-{page}", nodes.url, ["public", "plain"][page % 2]);
        for client in 0..10 {
            let headers = generate_client(rng, hosts);
            let own = Client::get_with(&format!("{url}-{client}"), &headers).await;
            let shared = Client::get_with(&url, &headers).await;
            let (own_url, own_user) = own.text().split_once('\n').unwrap();
            // A stated TTL lets a user get the guest's page.
            let is_public = page % 2 == 0 && shared.text() == format!("{own_url}\n");
            if shared.text() != format!("{own_url}\n{own_user}") && !is_public {
                return Err(format!(
                    "{topology:?}: {headers:?} got {:?}, not {:?}",
                    shared.text(),
                    own.text()
                ));
            }
            hits += usize::from(shared.cache_statuses().contains("; hit"));
        }
    }
    Ok(hits)
}

#[tokio::test]
async fn no_client_gets_the_echo_of_another() {
    // The sample has every pair of choices.
    for bits in choose_size(vec![0, 3, 5, 6], (0..8).collect()) {
        let [trusts_client, has_front_door, has_shield] = [1, 2, 4].map(|bit| bits & bit != 0);
        let topology = Topology { trusts_client, has_front_door, has_shield };
        assert!(check_echoes(topology, &[]).await.unwrap() > 10, "{topology:?} shares too little");
    }
}

#[tokio::test]
async fn a_host_outside_the_key_is_caught() {
    let topology = Topology { trusts_client: false, has_front_door: false, has_shield: false };
    let error = check_echoes(topology, &[UNKNOWN_HEADER.0]).await.unwrap_err();
    assert!(error.contains(UNKNOWN_HEADER.0), "{error}");
}

#[tokio::test]
async fn each_host_of_a_site_gets_its_own_page() {
    for setting in ["", "preserve_host = true"] {
        let origin = ScriptedOrigin::start().await;
        echo_header(&origin, "/", "x-forwarded-host");
        let text = format!("hosts = ['shop.example', 'blog.example']\n{setting}");
        let edge = EdgeProcess::start(&origin, site(&text)).await;
        let (shop, blog) = (("host", "shop.example"), ("host", "blog.example"));
        let rows = [
            (&[shop, ("x-forwarded-host", "blog.example")][..], "blog.example"),
            (&[shop], "shop.example"),
            (&[blog], "blog.example"),
        ];
        for (headers, want) in rows.repeat(2) {
            assert_eq!(get(&edge, "/", headers).await.text(), want, "{setting} {headers:?}");
        }
        assert!(get(&edge, "/", &[blog]).await.is_hit(), "{setting}");
    }
}

#[tokio::test]
async fn a_header_that_names_a_user_is_a_credential() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| echo_request(seen, &[]));
    let edge = EdgeProcess::start(&origin, site("default_ttl = '1h'")).await;
    for name in USER_HEADERS {
        for user in ["anna", "ben"] {
            let reply = get(&edge, &format!("/{name}"), &[(name, user)]).await;
            assert!(reply.text().contains(user), "{name}: {reply:?}");
        }
    }
}
