//! `X-Forwarded-Port`, `X-Forwarded-Prefix` and `X-Real-IP` reach the origin only from trusted
//! proxies, and never change what other clients get.

use http::Method;
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

use crate::caching::shield::tiers;

const PORT: (&str, &str) = ("x-forwarded-port", "8443");
const PREFIX: (&str, &str) = ("x-forwarded-prefix", "/shop");
const REAL_IP: (&str, &str) = ("x-real-ip", "192.0.2.7");

fn trust_loopback(edge: &mut Edge) {
    edge.accept.trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()].into();
}

/// Serves a cacheable page with the port and prefix that the origin got, other than its own port.
fn serve_echo(origin: &ScriptedOrigin) {
    origin.script_fn("/a", |seen| {
        let own = seen.header("host").unwrap().rsplit(':').next();
        let port = seen.header(PORT.0).filter(|port| Some(*port) != own);
        let values = [port, seen.header(PREFIX.0)].map(|value| value.unwrap_or("-"));
        ok(values.join(" ")).header("cache-control", "max-age=3600")
    });
}

async fn get_page(edge: &EdgeProcess, headers: &[(&str, &str)]) -> Reply {
    Client::get_with(&format!("{}/a", edge.url()), headers).await
}

/// Checks that each port and prefix has its own cached page.
async fn check_pages(edge: &EdgeProcess, origin: &ScriptedOrigin) {
    let rows: [(&[(&str, &str)], &str); 8] = [
        (&[PORT, PREFIX, REAL_IP], "8443 /shop"),
        (&[PORT], "8443 -"),
        (&[PREFIX, ("connection", "x-forwarded-prefix")], "- /shop"),
        (&[PREFIX], "- /shop"),
        (&[("x-forwarded-port", "80")], "- -"),
        (&[("x-forwarded-prefix", "//other.example")], "- -"),
        (&[("x-forwarded-port", "x"), REAL_IP], "- -"),
        (&[], "- -"),
    ];
    let before = origin.count("/a");
    for _ in 0..2 {
        for (headers, want) in rows {
            let mut headers = headers.to_vec();
            headers.push(("x-forwarded-proto", "http"));
            assert_eq!(get_page(edge, &headers).await.text(), want, "{headers:?}");
        }
    }
    let fetches = origin.requests("/a").split_off(before);
    let addresses: Vec<_> = fetches.iter().map(|seen| seen.header(REAL_IP.0)).collect();
    assert_eq!(addresses, [Some(REAL_IP.1), None, None, None]);
}

#[tokio::test]
async fn port_and_prefix_are_in_the_key_and_purged_with_the_url() {
    let origin = ScriptedOrigin::start().await;
    serve_echo(&origin);
    let edge = EdgeProcess::start(&origin, trust_loopback).await;
    check_pages(&edge, &origin).await;
    let purges = format!("{}/v1/purges", edge.admin());
    let receipt = Client::request(Method::POST, &purges, &[], r#"{"url":"/a"}"#.into()).await;
    assert_eq!(receipt.status, 200, "{receipt:?}");
    check_pages(&edge, &origin).await;
}

#[tokio::test]
async fn proxy_headers_pass_through_a_shield() {
    let tiers = tiers(|edge| {
        if edge.name.as_str() == "fra-1" {
            trust_loopback(edge);
        }
    })
    .await;
    serve_echo(&tiers.origin);
    check_pages(&tiers.child, &tiers.origin).await;
    assert_eq!(get_page(&tiers.shield, &[PORT, PREFIX]).await.text(), "- -", "it trusts no client");
}

#[tokio::test]
async fn only_trusted_proxies_may_send_proxy_headers() {
    let origin = ScriptedOrigin::start().await;
    let headers = [("x-forwarded-port", "80"), PREFIX, REAL_IP, ("x-forwarded-proto", "http")];
    let trusting = EdgeProcess::start(&origin, trust_loopback).await;
    let other = EdgeProcess::start(&origin, |_| {}).await;
    for (edge, is_trusted) in [(&trusting, true), (&other, false)] {
        Client::request(Method::POST, &format!("{}/a", edge.url()), &headers, "x".into()).await;
        let seen = origin.requests("/a").pop().unwrap();
        for (name, value) in &headers[..3] {
            assert_eq!(seen.header(name), is_trusted.then_some(*value), "{name}");
        }
    }
}

#[tokio::test]
async fn a_response_that_varies_by_the_real_ip_is_not_cached() {
    let origin = ScriptedOrigin::start().await;
    origin
        .script("/a", ok("a").header("cache-control", "max-age=3600").header("vary", "X-Real-IP"));
    let edge = EdgeProcess::start(&origin, trust_loopback).await;
    for count in 1..=2 {
        get_page(&edge, &[REAL_IP]).await;
        assert_eq!(origin.count("/a"), count);
    }
}
