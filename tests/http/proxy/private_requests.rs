//! Requests with private answers reach the origin unchanged; and which answers to requests with
//! credentials (RFC 9111 §3.5) are shared, as these may sign the head.

use bytes::Bytes;
use http::{Method, Request};
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};

use crate::caching::shield::tiers;
use crate::rules::rules;

const SIGNED: &str =
    "AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=accept-encoding;host, Signature=c";

/// Fields that the edge removes or rewrites if the answer may be shared.
const CHANGED: [(&str, &str); 12] = [
    ("x-http-method-override", "DELETE"),
    ("x-http-method", "PUT"),
    ("x-original-url", "/other"),
    ("x_rewrite_url", "/other"),
    ("x-host", "other.example"),
    ("accept-encoding", "deflate, gzip;q=0.5, own"),
    ("range", "bytes=0-9"),
    ("if-range", "\"a\""),
    ("if-match", "\"a\",  \"b\""),
    ("if-none-match", "\"c\""),
    ("if-modified-since", "Mon, 03 Jan 2022 00:00:00 GMT"),
    ("if-unmodified-since", "Mon, 03 Jan 2022 00:00:00 GMT"),
];

/// Over both versions of HTTP: the first may use the fast path.
async fn ask(
    edge: &EdgeProcess,
    method: &Method,
    path: &str,
    fields: &[(&str, &str)],
) -> [Reply; 2] {
    let clients = [Client::http1(edge.url()).await, Client::http2(edge.url()).await];
    let mut replies = Vec::new();
    for client in clients {
        let request = Request::builder().method(method.clone()).uri(path);
        let request =
            fields.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        replies.push(client.unwrap().send(request.body(Bytes::new()).unwrap()).await.unwrap());
    }
    replies.try_into().unwrap()
}

fn drops_utm(edge: &mut Edge) {
    edge.site[0].query.drop = vec!["utm_*".to_owned()];
}

#[tokio::test]
async fn private_requests_are_forwarded_unchanged() {
    let origin = ScriptedOrigin::start().await;
    let path = "/a?b=1&utm_x=2";
    origin.script(path, ok("a").header("cache-control", "private"));
    let edge = EdgeProcess::start(&origin, drops_utm).await;
    let past = EdgeProcess::start(&origin, |edge| {
        rules("[[rule]]\nname = 'past'\nbypass = true")(edge);
        drops_utm(edge);
    })
    .await;
    let with =
        |credentials: &'static str| [&[("authorization", credentials)][..], &CHANGED].concat();
    let (signed, bearer) = (with(SIGNED), with("Bearer token"));
    let unsafe_methods = [Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
    let mut rows: Vec<_> =
        unsafe_methods.into_iter().map(|method| (&edge, method, &CHANGED[..])).collect();
    rows.extend([
        (&past, Method::GET, &CHANGED[..]),
        (&past, Method::HEAD, &CHANGED),
        (&edge, Method::HEAD, &CHANGED),
        (&edge, Method::GET, &signed),
        (&edge, Method::GET, &bearer),
    ]);
    for (edge, method, fields) in rows {
        let before = origin.count(path);
        ask(edge, &method, path, fields).await;
        let seen = origin.requests(path).split_off(before);
        assert_eq!(seen.len(), 2, "{method} {fields:?}");
        for seen in seen {
            for (name, value) in fields {
                assert_eq!(seen.header(name), Some(*value), "{method} {name}");
            }
        }
    }
}

#[tokio::test]
async fn any_credentials_keep_a_request_unchanged() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for credentials in [SIGNED, "Basic eDp5"] {
        for (number, field) in CHANGED.iter().enumerate() {
            let path = format!("/{number}{}", credentials.len());
            ask(&edge, &Method::GET, &path, &[*field, ("authorization", credentials)]).await;
            for seen in origin.requests(&path) {
                assert_eq!(seen.header(field.0), Some(field.1), "{credentials}");
            }
        }
    }
}

#[tokio::test]
async fn unchanged_requests_cannot_fake_the_client_address() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let claims = [
        ("x-real-ip", "6.6.6.6"),
        ("true-client-ip", "6.6.6.6"),
        ("x-forwarded-port", "443"),
        ("x-forwarded-for", "6.6.6.6"),
        ("proxy", "http://6.6.6.6"),
    ];
    ask(&edge, &Method::POST, "/a", &claims).await;
    for seen in origin.requests("/a") {
        let reported = claims.map(|(name, _)| seen.header(name));
        assert_eq!(reported, [None, None, None, Some("127.0.0.1"), None]);
    }
}

#[tokio::test]
async fn signed_requests_stay_unchanged_and_share_answers_only_if_allowed() {
    let origin = ScriptedOrigin::start().await;
    for (path, lifetime) in [("/fresh", "public, max-age=60"), ("/stale", "public, max-age=0")] {
        let script = ok("a").header("cache-control", lifetime).header("etag", "\"1\"");
        origin.script(path, script.header("vary", "accept-encoding"));
    }
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].languages = vec!["en".parse().unwrap()];
        edge.site[0].store_with_cookies = Some(true);
    })
    .await;
    let rows = [
        // path, Accept-Encoding, times that the origin is asked
        ("/fresh", Some("gzip, deflate, br"), 1),
        ("/fresh", Some("br;q=0.1"), 1),
        ("/fresh", None, 1),
        ("/fresh", Some("deflate"), 0), // equivalent to none
        ("/stale", Some("gzip, deflate, br"), 2),
    ];
    for (path, accept, times) in rows {
        let mut fields = vec![("authorization", SIGNED), ("accept-language", "de, fr;q=0.1")];
        fields.extend(accept.map(|accept| ("accept-encoding", accept)));
        let before = origin.count(path);
        let replies = ask(&edge, &Method::GET, path, &fields).await;
        assert!(replies.iter().all(|reply| reply.text() == "a"));
        let seen = origin.requests(path).split_off(before);
        assert_eq!(seen.len(), times, "{path} {accept:?}");
        for seen in seen {
            assert_eq!(seen.header("accept-encoding"), accept, "{path}");
            assert_eq!(seen.header("accept-language"), Some("de, fr;q=0.1"));
            assert_eq!(seen.header("if-none-match"), None, "it is not in the signature");
        }
    }
}

#[tokio::test]
async fn answers_in_unkeyed_codings_are_private() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let accept = seen.header("accept-encoding").unwrap_or_default();
        let coding = if accept.contains("deflate") { "deflate" } else { "identity" };
        ok(coding).header("cache-control", "public, max-age=60").header("content-encoding", coding)
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let fields = [("authorization", "Bearer x"), ("accept-encoding", "deflate, gzip")];
    for reply in ask(&edge, &Method::GET, "/a", &fields).await {
        assert_eq!(reply.text(), "deflate");
        assert!(!reply.cache_status().contains("stored"), "{}", reply.cache_status());
    }
    for reply in ask(&edge, &Method::GET, "/a", &[("accept-encoding", "gzip")]).await {
        assert_eq!(reply.text(), "identity");
    }
}

#[tokio::test]
async fn shareable_answers_are_stored_despite_credentials() {
    let origin = ScriptedOrigin::start().await;
    for (path, lifetime) in [("/all", "s-maxage=60"), ("/own", "max-age=60")] {
        origin.script_fn(path, move |seen: &ReceivedRequest| {
            let is_known = seen.header("if-none-match") == Some("\"1\"");
            let script = if is_known { status(304) } else { ok("a") };
            script.header("cache-control", lifetime).header("etag", "\"1\"")
        });
    }
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].store_with_cookies = Some(true)).await;
    let fields = [("authorization", "Bearer x"), ("if-none-match", "\"1\"")];
    for (path, count) in [("/all", 2), ("/own", 6)] {
        for _ in 0..3 {
            for reply in ask(&edge, &Method::GET, path, &fields).await {
                assert_eq!(reply.status, 304, "{path}");
            }
        }
        assert_eq!(origin.count(path), count, "{path}");
    }
    let reply = edge.get("/all").await;
    assert!(reply.cache_status().starts_with("fra-1; hit"), "{}", reply.cache_status());
}

#[tokio::test]
async fn requests_stay_unchanged_through_a_shield() {
    let tiers = tiers(|_| {}).await;
    tiers.origin.script("/a", ok("a").header("cache-control", "private"));
    let signed = [&[("authorization", SIGNED)][..], &CHANGED].concat();
    for (method, fields) in [(Method::POST, &CHANGED[..]), (Method::GET, &signed)] {
        ask(&tiers.child, &method, "/a", fields).await;
        let seen = tiers.origin.requests("/a").pop().unwrap();
        for (name, value) in fields {
            assert_eq!(seen.header(name), Some(*value), "{method} {name}");
        }
    }
}
