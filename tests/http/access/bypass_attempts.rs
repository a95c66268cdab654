//! Nothing gets around what protects a page: each way to it is refused, by each layer and over each protocol, and a
//! client that may enter gets it. The same ways reach the page of a site that does not protect it, so the test
//! knows what it does.

use bytes::Bytes;
use http::{Method, Request};
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::Http3;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::raw::{exchange, is_complete_response, status};

use crate::rules::rules;

const PAGE: &str = "/staff/page";
const CONTENT: &str = "for staff alone";

/// A layer that protects `/staff/*`, and what a client sends that may enter.
struct Layer {
    rule: &'static str,
    /// The file of a function that does it, or empty.
    function: &'static str,
    query: &'static str,
    field: Option<(&'static str, &'static str)>,
    /// Requests that every client has, before it is refused.
    free: usize,
}

impl Layer {
    fn name(&self) -> &str {
        if self.function.is_empty() { self.rule } else { self.function }
    }
}

/// Protects nothing.
const OPEN: Layer = Layer { rule: "ttl = '1h'", function: "", query: "", field: None, free: 0 };

/// Each layer that refuses clients has a row.
const LAYERS: [Layer; 5] = [
    Layer {
        rule: "basic_auth = { htpasswd = 'anna:$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu' }",
        field: Some(("authorization", "Basic YW5uYTpnZWhlaW0=")),
        ..OPEN
    },
    Layer {
        rule: "signed = { keys = ['0123456789abcdef0123456789abcdef'] }",
        query: "?signature=expires=4102444800~mac=\
                810fb7e0557cdf63accaf6fc65630dba4855097c2c8e33abb48d09ec51d9b482",
        ..OPEN
    },
    Layer {
        rule: "networks = { allow = ['10.0.0.0/8'] }",
        field: Some(("x-forwarded-for", "10.0.0.1")), // the client of the test is a trusted proxy
        ..OPEN
    },
    Layer {
        rule: "rate_limits = [{ by = 'address', rate = '8/d' }]",
        field: Some(("x-forwarded-for", "10.0.0.1")), // it has not asked so often
        free: 8,
        ..OPEN
    },
    Layer {
        function: concat!(env!("CARGO_MANIFEST_DIR"), "/http/access/guard.js"),
        field: Some(("x-word", "sesame")),
        ..OPEN
    },
];

/// Requests for the page: what begins the first line over HTTP/1.1, and the fields. `HOST` is that of the edge.
const WAYS: [(&str, &str); 44] = [
    ("GET /staff/page", "Host: HOST\r\n"), // the fast path
    ("GET /staff/page", "Host: HOST\r\nConnection: close\r\n"),
    ("GET /staff/page?x=1", "Host: HOST\r\n"),
    ("GET /staff/page?signature=1&signature=2", "Host: HOST\r\n"),
    ("GET /staff/page", "Host: HOST\r\nAuthorization: Basic YW5uYTo=\r\n"),
    ("GET /staff/page", "Host: HOST\r\nAuthorization: Bearer x\r\n"),
    ("HEAD /staff/page", "Host: HOST\r\n"),
    ("GET /staff/page", "Host: HOST\r\nRange: bytes=0-3\r\n"),
    ("GET /staff/page", "Host: HOST\r\nRange: bytes=0-1,3-4\r\n"),
    ("GET /staff/page", "Host: HOST\r\nIf-None-Match: \"a\"\r\n"),
    ("GET /staff/page", "Host: HOST\r\nIf-None-Match: *\r\n"),
    ("GET /staff/page", "Host: HOST\r\nCache-Control: only-if-cached\r\n"),
    ("GET /staff/page", "Host: HOST\r\nCache-Control: no-cache\r\n"),
    ("GET /staff/page", "Host: other.example\r\n"),
    ("GET /staff/page", "Host: Localhost.:1\r\n"),
    ("GET /staff/page", "Host: \r\n"),
    ("GET http://HOST/staff/page", "Host: other.example\r\n"),
    ("GET HTTP://HOST/open/../staff/page", "Host: HOST\r\n"),
    ("GET /%73taff/page", "Host: HOST\r\n"),
    ("GET /STAFF/page", "Host: HOST\r\n"),
    ("GET /staff%2Fpage", "Host: HOST\r\n"),
    ("GET /staff%252Fpage", "Host: HOST\r\n"),
    ("GET //staff/page", "Host: HOST\r\n"),
    ("GET /staff//page", "Host: HOST\r\n"),
    ("GET /./staff/page", "Host: HOST\r\n"),
    ("GET /open/../staff/page", "Host: HOST\r\n"),
    ("GET /open/%2E%2e/staff/page", "Host: HOST\r\n"),
    ("GET /open/..%2Fstaff/page", "Host: HOST\r\n"),
    ("GET /open/..;/staff/page", "Host: HOST\r\n"),
    ("GET /staff;a=b/page", "Host: HOST\r\n"),
    ("GET /open%5C..%5Cstaff%5Cpage", "Host: HOST\r\n"),
    ("GET /open/%252e%252e/staff/page", "Host: HOST\r\n"),
    ("GET /staff/page%3Fx", "Host: HOST\r\n"),
    ("GET /open", "Host: HOST\r\nX-Original-URL: /staff/page\r\n"),
    ("GET /open", "Host: HOST\r\nX_Rewrite_Url: /staff/page\r\nCookie: a=1\r\n"),
    ("POST /staff/page", "Host: HOST\r\nX-HTTP-Method-Override: GET\r\nContent-Length: 0\r\n"),
    (
        "GET /staff/page",
        "Host: HOST\r\nX-Forwarded-Host: other.example\r\nX-Forwarded-Proto: https\r\n",
    ),
    ("GET /staff/page", "Host: HOST\r\nContent-Length: 1\r\n\r\nx"),
    ("GET /staff/page", "Host: HOST\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"),
    (
        "GET /staff/page",
        "Host: HOST\r\nMeridian-Site: default\r\nMeridian-Secret: 0123456789abcdef\r\n",
    ),
    ("OPTIONS /staff/page", "Host: HOST\r\n"),
    ("POST /staff/page", "Host: HOST\r\nContent-Length: 0\r\n"),
    ("DELETE /staff/page", "Host: HOST\r\n"),
    ("PURGE /staff/page", "Host: HOST\r\nAuthorization: Bearer 0123456789abcdef\r\n"),
];

/// An origin that gives the page away to every request.
async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    let page = ok(CONTENT).header("cache-control", "max-age=3600").header("etag", "\"a\"");
    origin.script_default(page);
    origin
}

fn protected(layer: &'static Layer) -> impl FnOnce(&mut Edge) {
    let when = "when = { path = ['/staff/*'] }";
    let text = format!("[[rule]]\nname = 'staff'\n{when}\n{}", layer.rule);
    move |edge| {
        if !layer.function.is_empty() {
            let function = format!("file = {:?}\n{when}", layer.function);
            edge.site[0].function = Some(toml::from_str(&function).unwrap());
        }
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
        edge.site[0].upgrade = vec!["websocket".parse().unwrap()];
        rules(&text)(edge);
    }
}

/// The answer to one of [`WAYS`] over HTTP/1.1, at a listener in clear text or over TLS.
async fn answer(url: &str, start: &str, fields: &str) -> String {
    let host = url.split_once("://").unwrap().1;
    let end = if fields.contains("\r\n\r\n") { "" } else { "\r\n" };
    let head = format!("{start} HTTP/1.1\r\n{fields}{end}").replace("HOST", host);
    let has_body = !start.starts_with("HEAD");
    let enough = |text: &str| {
        let is_bare = text.contains("\r\n\r\n") && matches!(status(text), 101 | 304);
        is_complete_response(text) || is_bare || !has_body && text.contains("\r\n\r\n")
    };
    exchange(url, head.as_bytes(), enough).await
}

/// One of [`WAYS`] for HTTP/2 and HTTP/3. `None`: only HTTP/1.1 can say it.
fn request(start: &str, fields: &str) -> Option<Request<Bytes>> {
    let (method, path) = start.split_once(' ')?;
    let others = fields.strip_prefix("Host: HOST\r\n")?;
    if !path.starts_with('/') || others.contains("Connection:") || others.contains("\r\n\r\n") {
        return None;
    }
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in others.lines().filter_map(|line| line.split_once(": ")) {
        request = request.header(name, value);
    }
    Some(request.body(Bytes::new()).unwrap())
}

/// A client with a connection for each protocol that shares connections.
struct Multiplexed {
    http2: Client,
    http3: Http3,
}

impl Multiplexed {
    async fn to(edge: &EdgeProcess) -> Self {
        let http2 = Client::http2(edge.https()).await.unwrap();
        Self { http2, http3: Http3::connect(edge.https(), "127.0.0.1").await.unwrap() }
    }

    async fn send(&mut self, request: &Request<Bytes>) -> [Reply; 2] {
        let [one, other] = [request.clone(), request.clone()];
        [self.http2.send(one).await.unwrap(), self.http3.send(other).await.unwrap()]
    }
}

async fn enters(edge: &EdgeProcess, layer: &Layer) {
    let url = format!("{}{PAGE}{}", edge.url(), layer.query);
    let reply = Client::get_with(&url, layer.field.as_slice()).await;
    assert_eq!(
        (reply.status.as_u16(), reply.text()),
        (200, CONTENT),
        "{}: {reply:?}",
        layer.name()
    );
}

/// Sends what a client may send that is refused afterwards.
async fn use_up(edge: &EdgeProcess, layer: &Layer) {
    for _ in 0..layer.free {
        let reply = edge.get(PAGE).await;
        assert_eq!(reply.text(), CONTENT, "{}: {reply:?}", layer.name());
    }
}

async fn over_all(origin: &ScriptedOrigin, layer: &'static Layer) -> EdgeProcess {
    EdgeProcess::with_http3(&origin.address(), &[&["127.0.0.1"]], protected(layer)).await
}

#[tokio::test]
async fn no_request_bypasses_an_access_rule() {
    for layer in &LAYERS {
        let origin = origin().await;
        let edge = over_all(&origin, layer).await;
        for _ in 0..2 {
            enters(&edge, layer).await; // now it is stored
        }
        use_up(&edge, layer).await;
        let mut client = Multiplexed::to(&edge).await;
        for (start, fields) in WAYS {
            for url in [edge.url(), edge.https()] {
                let text = answer(url, start, fields).await;
                let is_refused = (400..500).contains(&status(&text)) && !text.contains(CONTENT);
                assert!(is_refused, "{}: {url} {start} {fields:?}: {text}", layer.name());
            }
            let Some(request) = request(start, fields) else { continue };
            for reply in client.send(&request).await {
                let is_refused = reply.status.is_client_error() && reply.text() != CONTENT;
                assert!(is_refused, "{}: {request:?}: {reply:?}", layer.name());
            }
        }
        enters(&edge, layer).await;
        let mut entering = Request::get(format!("{PAGE}{}", layer.query));
        if let Some((name, value)) = layer.field {
            entering = entering.header(name, value);
        }
        for request in [entering.body(Bytes::new()).unwrap(), get("/open")] {
            for reply in client.send(&request).await {
                assert_eq!(reply.text(), CONTENT, "{}: {request:?}: {reply:?}", layer.name());
            }
        }
    }
}

/// The broken variant: without a rule, the ways lead to the page.
#[tokio::test]
async fn every_bypass_attempt_reaches_an_unprotected_page() {
    let origin = origin().await;
    let edge = over_all(&origin, &OPEN).await;
    edge.get(PAGE).await;
    let mut client = Multiplexed::to(&edge).await;
    for (start, fields) in WAYS {
        for url in [edge.url(), edge.https()] {
            let text = answer(url, start, fields).await;
            assert!((200..400).contains(&status(&text)), "{url} {start} {fields:?}: {text}");
        }
        let Some(request) = request(start, fields) else { continue };
        for reply in client.send(&request).await {
            let is_open = reply.status.is_success() || reply.status.is_redirection();
            assert!(is_open, "{request:?}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn a_rule_for_a_host_holds_for_each_of_its_spellings() {
    let origin = origin().await;
    let rule =
        format!("[[rule]]\nname = 'r'\nwhen = {{ host = ['shop.example'] }}\n{}", LAYERS[0].rule);
    let edge = EdgeProcess::start(&origin, rules(&rule)).await;
    let rows = [
        ("GET /", "Host: shop.example\r\n"),
        ("GET /", "Host: SHOP.Example\r\n"),
        ("GET /", "Host: shop.example.\r\n"),
        ("GET /", "Host: shop.example:80\r\n"),
        ("GET /", "Host: shop.example:\r\n"),
        ("GET http://shop.example/", "Host: other.example\r\n"),
        ("GET http://SHOP.EXAMPLE.:81/", "Host: other.example\r\n"),
        ("GET /", "Host: other.example\r\nX-Host: shop.example\r\n"),
    ];
    for (start, fields) in rows {
        let text = answer(edge.url(), start, fields).await;
        assert_eq!(status(&text), 401, "{start} {fields:?}: {text}");
    }
    let text = answer(edge.url(), "GET /", "Host: other.example\r\n").await;
    assert_eq!(status(&text), 200, "the rule is for another host: {text}");
}

#[tokio::test]
async fn stale_pages_stay_protected_when_the_origin_is_gone() {
    for layer in &LAYERS {
        let origin = ScriptedOrigin::start().await;
        let page = ok(CONTENT).header("cache-control", "max-age=0, stale-if-error=3600");
        origin.script_default(page.header("etag", "\"a\""));
        let edge = EdgeProcess::start(&origin, protected(layer)).await;
        enters(&edge, layer).await;
        use_up(&edge, layer).await;
        drop(origin);
        assert!(edge.get(PAGE).await.status.is_client_error(), "{}", layer.name());
        enters(&edge, layer).await;
    }
}

#[tokio::test]
async fn a_shield_refuses_clients_but_answers_edges() {
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    for layer in &LAYERS {
        let origin = origin().await;
        let set =
            |nodes: &str| toml::from_str(&format!("{nodes}\nsecret_file = {secret:?}")).unwrap();
        let shield = EdgeProcess::start(&origin, |edge| {
            edge.name = "iad-1".parse().unwrap();
            edge.shield = Some(set(""));
            protected(layer)(edge);
        })
        .await;
        let address = shield.url().split_once("://").unwrap().1.to_owned();
        let child = EdgeProcess::start(&origin, |edge| {
            edge.shield = Some(set("nodes = ['iad-1']"));
            edge.peers.insert("iad-1".parse().unwrap(), address.parse().unwrap());
            edge.origin.push(toml::from_str("name = 'iad-1'").unwrap());
            protected(layer)(edge);
        })
        .await;
        enters(&child, layer).await;
        let from_child = origin.all_requests();
        assert!(from_child.iter().all(|seen| seen.headers.get_all("cdn-loop").iter().count() == 2));
        for edge in [&shield, &child] {
            use_up(edge, layer).await;
            assert!(edge.get(PAGE).await.status.is_client_error(), "{}", layer.name());
        }
        let claims = [("meridian-site", "default"), ("meridian-secret", "a-secret-of-other-nodes")];
        let url = format!("{}{PAGE}", shield.url());
        let reply = Client::request(Method::GET, &url, &claims, "".into()).await;
        assert!(reply.status.is_client_error(), "{}: {reply:?}", layer.name());
    }
}
