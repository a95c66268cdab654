//! `limits` of a rule: how often clients may ask, whatever way their requests take.
//!
//! Rates are by the hour: no test is so slow that a request becomes free meanwhile.

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::http3::Http3;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::raw_client::RawClient;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

use crate::caching::shield::tiers;
use crate::rules::rules;

const PAGE: &str = "/page";
const REFUSALS: &str = "edge_limit_refusals_total";

/// Method, path and fields of a request.
type Way = (Method, &'static str, &'static [(&'static str, &'static str)]);

/// Requests over HTTP/1.1 for one page.
const WAYS: [Way; 13] = [
    (Method::GET, PAGE, &[]), // the fast path
    (Method::GET, PAGE, &[("connection", "close")]),
    (Method::GET, PAGE, &[("range", "bytes=0-1")]),
    (Method::GET, PAGE, &[("if-none-match", "\"a\"")]),
    (Method::GET, PAGE, &[("cache-control", "only-if-cached")]),
    (Method::GET, PAGE, &[("cache-control", "no-cache")]),
    (Method::GET, PAGE, &[("x-forwarded-for", "192.0.2.1")]),
    (Method::GET, "/%70age", &[]),
    (Method::GET, "/page?other", &[]),
    (Method::GET, "//page", &[]),
    (Method::GET, "/other", &[("x-original-url", PAGE)]),
    (Method::HEAD, PAGE, &[]),
    (Method::POST, PAGE, &[]),
];

async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    let page = ok("page").header("cache-control", "max-age=3600").header("etag", "\"a\"");
    for path in [PAGE, "/other"] {
        origin.script(path, page.clone());
    }
    origin
}

/// How many of so many requests for a path pass.
async fn passed(edge: &EdgeProcess, path: &str, requests: usize) -> usize {
    let mut passed = 0;
    for _ in 0..requests {
        passed += usize::from(edge.get(path).await.status != StatusCode::TOO_MANY_REQUESTS);
    }
    passed
}

/// Requests by every way that there is.
async fn all_ways(edge: &EdgeProcess) -> Vec<(String, Reply)> {
    let mut replies = Vec::new();
    for (method, path, fields) in WAYS {
        let url = format!("{}{path}", edge.url());
        let reply = Client::request(method.clone(), &url, fields, Bytes::new()).await;
        replies.push((format!("{method} {path} {fields:?}"), reply));
    }
    for url in [edge.url(), edge.https()] {
        let mut http2 = Client::http2(url).await.unwrap();
        replies.push((format!("HTTP/2 at {url}"), http2.get_path(PAGE).await));
    }
    replies.push(("HTTPS".to_owned(), Client::get(&format!("{}{PAGE}", edge.https())).await));
    let mut http3 = Http3::connect(edge.https(), "127.0.0.1").await.unwrap();
    replies.push(("HTTP/3".to_owned(), http3.send(get(PAGE)).await.unwrap()));
    replies
}

#[tokio::test]
async fn no_request_bypasses_a_rate_limit() {
    let origin = origin().await;
    let limit = rules(
        "[[rule]]\nname = 'page'\nwhen = { path = ['/page'] }\nrate_limits = [{ rate = '17/h' }]",
    );
    let edge = EdgeProcess::with_http3(&origin.address(), &[&["127.0.0.1"]], limit).await;
    for (way, reply) in all_ways(&edge).await {
        assert_ne!(reply.status, StatusCode::TOO_MANY_REQUESTS, "{way}: {reply:?}");
    }
    for (way, reply) in all_ways(&edge).await {
        assert_eq!(reply.status, StatusCode::TOO_MANY_REQUESTS, "{way}: {reply:?}");
    }
    assert_eq!(edge.metric(REFUSALS).await, 17.0);
    assert_eq!(edge.get("/other").await.status, StatusCode::OK, "another page has no limit");
}

#[tokio::test]
async fn rate_limit_headers_report_the_remaining_quota() {
    let origin = origin().await;
    let text = "[[rule]]\nname = 'all'\nrate_limits = [{ rate = '3/h', headers = true }]";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    for left in [2, 1, 0] {
        let reply = edge.get(PAGE).await; // one miss, then hits of the fast path
        let policy = "\"all\";q=3;w=3600;meridian-burst=3";
        assert_eq!(reply.header("ratelimit-policy"), Some(policy));
        let told = reply.header("ratelimit").unwrap();
        assert!(told.starts_with(&format!("\"all\";a={left};w=")), "{told}");
    }
    let refused = edge.get(PAGE).await;
    assert_eq!(
        (refused.status.as_u16(), refused.problem_code().as_str()),
        (429, "too_many_requests")
    );
    let seconds: u64 = refused.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=1_200).contains(&seconds), "{seconds}");
    let told = format!("\"all\";a=0;w={seconds};r=0;t={seconds}");
    assert_eq!(refused.header("ratelimit"), Some(told.as_str()));
    assert_eq!(refused.header("proxy-status"), Some("fra-1; error=http_request_denied"));
}

#[tokio::test]
async fn rate_limits_can_exempt_hits() {
    let origin = origin().await;
    let text = "[[rule]]\nname = 'all'\nrate_limits = [{ rate = '2/h', count_hits = false }]";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    assert_eq!(passed(&edge, PAGE, 20).await, 20);
    assert_eq!(passed(&edge, "/other", 20).await, 20);
    assert_eq!(passed(&edge, "/third", 20).await, 0);
    let url = format!("{}{PAGE}", edge.url());
    let post = Client::request(Method::POST, &url, &[], Bytes::new()).await;
    assert_eq!(post.status, StatusCode::TOO_MANY_REQUESTS, "it would go to the origin");
    assert_eq!(passed(&edge, PAGE, 20).await, 20);
    assert_eq!(origin.count(PAGE) + origin.count("/other"), 2);
}

#[tokio::test]
async fn rate_limits_of_all_matching_rules_apply() {
    let origin = origin().await;
    let text = "[[rule]]\nname = 'all'\nrate_limits = [{ rate = '9/h' }]\n\
                [[rule]]\nname = 'strict'\nrate_limits = [{ rate = '2/h' }]\n\
                when = { path = ['/page'] }\n\
                [[rule]]\nname = 'free'\nrate_limits = []\nwhen = { path = ['/other'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    assert_eq!(passed(&edge, PAGE, 5).await, 2);
    assert_eq!(passed(&edge, "/third", 20).await, 7, "a refused request did not count");
    assert_eq!(passed(&edge, "/other", 20).await, 20);
    let url = format!("{}/v1/explain?url=/page", edge.admin());
    let explained = Client::get(&url).await.json();
    let does = explained.pointer("/rules/1/does/0").unwrap();
    assert_eq!(does, "rate limit strict: 2/h by address", "{explained:#}");
}

#[tokio::test]
async fn only_trusted_proxies_name_clients() {
    let origin = origin().await;
    for (proxies, others) in [(vec![], 0), (vec!["127.0.0.1".parse().unwrap()], 2)] {
        let edge = EdgeProcess::start(&origin, |edge| {
            edge.accept.trusted_proxies = proxies.into();
            rules("[[rule]]\nname = 'all'\nrate_limits = [{ rate = '2/h' }]")(edge);
        })
        .await;
        for (client, want) in [("192.0.2.1", 2), ("192.0.2.2", others)] {
            let mut passed = 0;
            for _ in 0..5 {
                let url = format!("{}{PAGE}", edge.url());
                let reply = Client::get_with(&url, &[("x-forwarded-for", client)]).await;
                passed += usize::from(reply.status == StatusCode::OK);
            }
            assert_eq!(passed, want, "{client}");
        }
    }
}

#[tokio::test]
async fn shields_do_not_count_the_clients_of_other_edges() {
    let text =
        "[[rule]]\nname = 'all'\nrate_limits = [{ rate = '5/h' }, { by = 'site', rate = '5/h' }]";
    let tiers = tiers(rules(text)).await;
    for n in 0..5 {
        let path = format!("/{n}");
        tiers.origin.script(&path, ok("a"));
        assert_eq!(tiers.child.get(&path).await.status, StatusCode::OK);
    }
    assert_eq!(passed(&tiers.child, PAGE, 5).await, 0);
    assert_eq!(passed(&tiers.shield, PAGE, 9).await, 5, "its own clients");
}

/// Waits until a request is let in.
async fn is_free(edge: &EdgeProcess, path: &str) {
    eventually("a place is free", WAIT_TIMEOUT, async || {
        (edge.get(path).await.status == StatusCode::OK).then_some(())
    })
    .await;
}

#[tokio::test]
async fn requests_in_flight_are_counted_until_they_end() {
    let (origin, gate) = (origin().await, Gate::closed());
    for path in ["/slow-1", "/slow-2"] {
        origin.script(path, ok("slow").wait_for(&gate));
    }
    let edge = EdgeProcess::start(
        &origin,
        rules("[[rule]]\nname = 'all'\nrate_limits = [{ in_flight = 2 }]"),
    )
    .await;
    let mut slow = JoinSet::new();
    for path in ["/slow-1", "/slow-2"] {
        let url = format!("{}{path}", edge.url());
        slow.spawn(async move { Client::get(&url).await.status });
        eventually("the origin is asked", WAIT_TIMEOUT, async || {
            (origin.count(path) == 1).then_some(())
        })
        .await;
    }
    let refused = edge.get(PAGE).await;
    assert_eq!(refused.status, StatusCode::TOO_MANY_REQUESTS, "{refused:?}");
    assert_eq!(refused.header("retry-after"), Some("1"));
    let policy = "\"all\";q=2;qu=\"concurrent-requests\"";
    assert_eq!(refused.header("ratelimit-policy"), Some(policy));
    gate.open();
    while let Some(status) = slow.join_next().await {
        assert_eq!(status.unwrap(), StatusCode::OK);
    }
    is_free(&edge, PAGE).await;
    // One after the other is always allowed, whatever way the response takes.
    let mut client = Client::http1(edge.url()).await.unwrap();
    for (method, path) in [(Method::GET, PAGE), (Method::HEAD, PAGE), (Method::GET, "/slow-1")] {
        for _ in 0..5 {
            let request = Request::builder().method(method.clone()).uri(path);
            let reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
            assert_eq!(reply.status, StatusCode::OK, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn a_response_that_a_client_does_not_read_is_in_flight() {
    /// Larger than the socket buffers between edge and client.
    const LARGE: usize = 12 << 20;
    let origin = origin().await;
    origin.script("/large", ok(vec![b'x'; LARGE]).header("cache-control", "max-age=3600"));
    let edge = EdgeProcess::start(
        &origin,
        rules("[[rule]]\nname = 'all'\nrate_limits = [{ in_flight = 1 }]"),
    )
    .await;
    assert_eq!(edge.get("/large").await.body.len(), LARGE);
    is_free(&edge, PAGE).await;
    for fields in ["", "Connection: x-nothing\r\n", "Range: bytes=1-\r\n"] {
        // The second is answered by the library.
        let mut slow = RawClient::connect(edge.url()).await;
        slow.send(format!("GET /large HTTP/1.1\r\nHost: h\r\n{fields}\r\n").as_bytes()).await;
        slow.wait_for_head().await;
        let reply = edge.get(PAGE).await;
        assert_eq!(reply.status, StatusCode::TOO_MANY_REQUESTS, "{fields}");
        drop(slow);
        is_free(&edge, PAGE).await;
    }
}
