//! Origins over TLS: which the edge trusts, resumed sessions, and how connections end.
//!
//! `MERIDIAN_TEST_TLS=1` runs the tests of `conformance` with such origins as well.

use http::Method;
use meridian_config::edge::Edge;
use meridian_config::edge::origin_tls::OriginTls;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::raw;
use meridian_tests::tls_relay::{CloseMode, TestAuthority, TlsRelay};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const NAME: &str = "shop.example";

/// An origin with one page.
async fn shop() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    origin
}

/// Uses this TLS origin, which calls itself `shop.example`.
fn reach(relay: &TlsRelay, tls: OriginTls) -> impl FnOnce(&mut Edge) {
    let address = relay.address().parse().unwrap();
    move |edge| {
        edge.peers.insert("origin-1".parse().unwrap(), address);
        edge.origin[0].authority = Some(format!("{NAME}:443").parse().unwrap());
        edge.origin[0].tls = Some(tls);
    }
}

#[tokio::test]
async fn only_a_verified_origin_gets_requests() {
    let (ours, theirs) = (TestAuthority::new(), TestAuthority::new());
    let with_name = OriginTls { name: Some("a.example".parse().unwrap()), ..ours.origin_tls() };
    let known = OriginTls { identity: Some(ours.save_identity("edge-1")), ..ours.origin_tls() };
    let rows = [
        (ours.server(NAME), ours.origin_tls(), None),
        (ours.server("a.example"), with_name, None),
        (ours.mtls_server(NAME), known, None),
        (ours.mtls_server(NAME), ours.origin_tls(), Some(("tls_alert_received", "`identity`"))),
        (ours.server(NAME), theirs.origin_tls(), Some(("tls_certificate_error", "`roots`"))),
        (ours.server("b.example"), ours.origin_tls(), Some(("tls_certificate_error", "b.example"))),
        (ours.expired_server(NAME), ours.origin_tls(), Some(("tls_certificate_error", "expired"))),
    ];
    for (server, tls, refusal) in rows {
        let origin = shop().await;
        let relay = TlsRelay::in_front_of(&origin.address(), server, CloseMode::Clean).await;
        let mut edge = EdgeProcess::start(&origin, reach(&relay, tls)).await;
        let reply = edge.get("/a").await;
        let Some((error, log)) = refusal else {
            assert_eq!((reply.status.as_u16(), reply.text()), (200, "a"));
            assert_eq!(origin.requests("/a")[0].header("host"), Some(NAME), "no default port");
            continue;
        };
        assert_eq!(reply.status.as_u16(), 502, "{error}");
        let reported = reply.header("proxy-status").unwrap();
        assert!(reported.contains(error), "{error}: {reported}");
        assert_eq!(origin.count("/a"), 0);
        edge.process().signal(Signal::TERM);
        let ended = edge.process().wait().await;
        assert!(ended.stderr.contains(log), "{log}: {}", ended.stderr);
    }
}

#[tokio::test]
async fn a_disabled_table_means_clear_text() {
    let origin = shop().await;
    let change = |edge: &mut Edge| {
        edge.origin[0].tls = Some(OriginTls { enabled: false, ..OriginTls::default() });
    };
    let edge = EdgeProcess::start(&origin, change).await;
    assert_eq!(edge.get("/a").await.text(), "a");
}

#[tokio::test]
async fn new_connections_resume_the_session() {
    let (authority, origin) = (TestAuthority::new(), shop().await);
    origin.script("/order", ok("taken").header("connection", "close"));
    let relay =
        TlsRelay::in_front_of(&origin.address(), authority.server(NAME), CloseMode::Clean).await;
    let edge = EdgeProcess::start(&origin, reach(&relay, authority.origin_tls())).await;
    let url = format!("{}/order", edge.url());
    for _ in 0..5 {
        let reply = Client::request(Method::POST, &url, &[], "x".into()).await;
        assert_eq!(reply.text(), "taken");
    }
    assert_eq!(relay.handshakes(), [1, 4]);
    for path in ["/b", "/c", "/d"] {
        edge.get(path).await;
    }
    assert_eq!(relay.handshakes(), [1, 5], "idle connections are used again");
}

#[tokio::test]
async fn a_post_makes_the_edge_open_a_spare_connection_where_allowed() {
    let authority = TestAuthority::new();
    let mut sites = Vec::new();
    // The last gets a spare. The others start earlier, so they would have theirs by then.
    for (method, spare_connection) in
        [(Method::GET, true), (Method::POST, false), (Method::POST, true)]
    {
        let origin = ScriptedOrigin::start().await;
        origin.script("/order", ok("taken"));
        let tls = authority.server(NAME);
        let relay = TlsRelay::in_front_of(&origin.address(), tls, CloseMode::Clean).await;
        let tls = OriginTls { spare_connection, ..authority.origin_tls() };
        let edge = EdgeProcess::start(&origin, reach(&relay, tls)).await;
        let reply = Client::request(method, &format!("{}/order", edge.url()), &[], "".into()).await;
        assert_eq!(reply.text(), "taken");
        sites.push((edge, relay, origin));
    }
    let (edge, _, origin) = &sites[2];
    eventually("the spare is in the pool", WAIT_TIMEOUT, async || {
        (edge.metric("edge_upstream_idle_connections").await == 2.0).then_some(())
    })
    .await;
    assert_eq!(origin.count("/order"), 1);
    for (_, relay, _) in &sites[..2] {
        assert_eq!(relay.handshakes(), [1, 0]);
    }
}

#[tokio::test]
async fn a_body_without_length_is_whole_only_with_close_notify() {
    let authority = TestAuthority::new();
    let answer = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\n\r\nhalf or whole";
    for (ending, is_whole) in [(CloseMode::Clean, true), (CloseMode::Abrupt, false)] {
        let (address, _serving) = raw::origin(answer).await;
        let relay =
            TlsRelay::in_front_of(&address.to_string(), authority.server(NAME), ending).await;
        let edge =
            EdgeProcess::in_front_of("127.0.0.1:1", reach(&relay, authority.origin_tls())).await;
        let url = format!("{}/a", edge.url());
        let reply = Client::try_get(&url).await;
        assert_eq!(reply.is_ok(), is_whole, "{ending:?}: {reply:?}");
        let again = Client::try_get(&url).await;
        let is_hit = again.is_ok_and(|reply| reply.cache_status().contains("; hit"));
        assert_eq!(is_hit, is_whole, "{ending:?}");
    }
}

#[tokio::test]
async fn links_to_a_tls_origin_lead_back() {
    let (authority, origin) = (TestAuthority::new(), shop().await);
    let rows = [
        ("https://shop.example/login", "/login"),
        ("https://shop.example:443/login", "/login"),
        ("http://shop.example/login", "http://shop.example/login"),
        ("https://www.shop.example/", "https://www.shop.example/"),
        ("https://shop.example/5", "https://shop.example/5"), // it would ask for the same again
    ];
    for (n, (link, _)) in (1..).zip(rows) {
        origin.script(&format!("/{n}"), status(302).header("location", link));
    }
    let relay =
        TlsRelay::in_front_of(&origin.address(), authority.server(NAME), CloseMode::Clean).await;
    let edge = EdgeProcess::start(&origin, reach(&relay, authority.origin_tls())).await;
    for (n, (link, want)) in (1..).zip(rows) {
        assert_eq!(edge.get(&format!("/{n}")).await.header("location"), Some(want), "{link}");
    }
}
