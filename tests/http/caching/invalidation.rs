//! Invalidation by unsafe methods (RFC 9111 §4.4, RFC 9875), even of responses in flight, and
//! answers to POST that are stored for GET (RFC 9110 §9.3.3).

use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Method;
use meridian_config::edge::{Edge, Profile};
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::raw_client::RawClient;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

async fn send(edge: &EdgeProcess, method: &str, path: &str) -> Reply {
    let method = Method::from_bytes(method.as_bytes()).unwrap();
    Client::request(method, &format!("{}{path}", edge.url()), &[], "x".into()).await
}

/// Stores `paths` for a minute, each with its `fields`.
async fn warm(edge: &EdgeProcess, origin: &ScriptedOrigin, paths: &[(&str, &[(&str, &str)])]) {
    for (path, fields) in paths {
        let answer = ok((*path).to_owned()).header("cache-control", "max-age=60");
        let answer = fields.iter().fold(answer, |answer, (name, value)| answer.header(name, value));
        origin.script(path, answer);
        edge.get(path).await;
        assert!(edge.get(path).await.is_hit(), "{path}");
    }
}

#[tokio::test]
async fn unsafe_methods_invalidate_target_and_locations() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let own = format!("{}/origin", origin.url()); // the edge knows itself only by this name
    let clients = format!("{}/client", edge.url());
    for method in ["POST", "PUT", "DELETE", "PATCH", "FROB"] {
        let all = ["/t", "/loc", "/content", "/origin", "/client", "/elsewhere"];
        warm(&edge, &origin, &all.map(|path| (path, &[][..]))).await;
        let fields = [
            ("/loc", "/content", ["/t", "/loc", "/content"]),
            (own.as_str(), clients.as_str(), ["/t", "/origin", "/client"]),
        ];
        for (location, content_location, forgotten) in fields {
            let answer = status(200).header("location", location);
            origin.script("/t", answer.header("content-location", content_location));
            assert_eq!(send(&edge, method, "/t").await.status, 200);
            for path in all {
                let hit = edge.get(path).await.is_hit();
                assert_eq!(hit, !forgotten.contains(&path), "{method} {location}: {path}");
            }
            warm(&edge, &origin, &all.map(|path| (path, &[][..]))).await;
        }
        // Locations of other hosts, and those of errors, are ignored.
        let answer = status(200).header("location", "http://other.example/loc");
        origin.script("/t", answer.header("content-location", "//other.example/content"));
        send(&edge, method, "/t").await;
        origin.script("/fails", status(500).header("location", "/client"));
        send(&edge, method, "/fails").await;
        for path in ["/loc", "/content", "/client"] {
            assert!(edge.get(path).await.is_hit(), "{method}: {path}");
        }
    }
}

#[tokio::test]
async fn invalidation_includes_responses_in_flight() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let version = Arc::new(AtomicUsize::new(0));
    let (held, now) = (gate.clone(), Arc::clone(&version));
    origin.script_fn("/a", move |seen: &ReceivedRequest| {
        if seen.method == Method::POST {
            now.fetch_add(1, Ordering::SeqCst);
            return status(204);
        }
        let body = format!("v{}", now.load(Ordering::SeqCst));
        let answer = ok("").header("cache-control", "max-age=60");
        // The first answer begins before the POST, and ends after it.
        if body == "v0" { answer.then_wait_for(&held, body) } else { answer.body(body) }
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let (early, after) = tokio::join!(edge.get("/a"), async {
        eventually("the fetch is under way", WAIT_TIMEOUT, async || {
            (origin.count("/a") == 1).then_some(())
        })
        .await;
        assert_eq!(send(&edge, "POST", "/a").await.status, 204);
        let after = edge.get("/a").await;
        gate.open();
        after
    });
    assert_eq!(early.text(), "v0", "who came before the change may have what was before it");
    assert_eq!(after.text(), "v1", "nobody after it follows the old fetch");
    for _ in 0..2 {
        let reply = edge.get("/a").await;
        assert_eq!(reply.text(), "v1", "nor does the old fetch replace the new");
        assert!(reply.is_hit(), "{}", reply.cache_status());
    }
}

#[tokio::test]
async fn groups_are_invalidated_only_by_their_origin() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        let mut other = edge.site[0].clone();
        other.name = "other".parse().unwrap();
        other.default = false;
        other.hosts = vec!["other.example".parse().unwrap()];
        edge.site.push(other);
    })
    .await;
    let elsewhere = [("host", "other.example")];
    let url = |path: &str| format!("{}{path}", edge.url());
    let groups: [(&str, &[(&str, &str)]); 4] = [
        ("/cart", &[("cache-groups", "\"shop\", \"cart\"")]),
        ("/list", &[("cache-groups", "\"Shop\"")]),
        ("/item", &[("cache-groups", "\"shop\"")]),
        ("/tag", &[("surrogate-key", "shop")]),
    ];
    warm(&edge, &origin, &groups).await;
    Client::get_with(&url("/cart"), &elsewhere).await;
    let explained =
        Client::get(&format!("{}/v1/explain?url=/cart", edge.admin())).await.text().to_owned();
    assert!(explained.contains(r#"{"group":"cart"}"#), "{explained}");

    let named = "\"shop\";x=1, \"none\"";
    origin.script("/safe", ok("").header("cache-group-invalidation", named));
    edge.get("/safe").await;
    origin.script("/fails", status(500).header("cache-group-invalidation", named));
    send(&edge, "POST", "/fails").await;
    origin.script("/broken", ok("").header("cache-group-invalidation", "\"shop\", 1"));
    send(&edge, "POST", "/broken").await;
    for (path, _) in groups {
        assert!(edge.get(path).await.is_hit(), "{path}");
    }
    origin.script("/buy", ok("").header("cache-group-invalidation", named));
    send(&edge, "POST", "/buy").await;
    for (path, stays) in [("/cart", false), ("/list", true), ("/item", false), ("/tag", true)] {
        assert_eq!(edge.get(path).await.is_hit(), stays, "{path}");
    }
    assert!(Client::get_with(&url("/cart"), &elsewhere).await.is_hit(), "another origin's group");
}

#[tokio::test]
async fn group_invalidation_includes_responses_in_flight() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let answer = ok("").header("cache-control", "max-age=60").header("cache-groups", "\"g\"");
    origin.script("/a", answer.clone().then_wait_for(&gate, "old"));
    origin.script("/buy", ok("").header("cache-group-invalidation", "\"g\""));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let (early, ()) = tokio::join!(edge.get("/a"), async {
        eventually("the fetch is under way", WAIT_TIMEOUT, async || {
            (origin.count("/a") == 1).then_some(())
        })
        .await;
        send(&edge, "POST", "/buy").await;
        origin.script("/a", answer.body("new"));
        gate.open();
    });
    assert_eq!(early.text(), "old");
    assert_eq!(edge.get("/a").await.text(), "new");
}

fn rfc(edge: &mut Edge) {
    edge.site[0].profile = Profile::Rfc;
}

#[tokio::test]
async fn stores_post_answers_for_get_where_allowed() {
    let origin = ScriptedOrigin::start().await;
    type Fields = &'static [(&'static str, &'static str)];
    let rows: [(&str, u16, Fields, bool); 7] = [
        ("/a", 200, &[("content-location", "/a"), ("cache-control", "max-age=60")], true),
        ("/b", 200, &[("content-location", "/c"), ("cache-control", "max-age=60")], false),
        ("/c", 200, &[("cache-control", "max-age=60")], false),
        ("/d", 200, &[("content-location", "/d")], false),
        ("/e", 201, &[("content-location", "/e"), ("cache-control", "max-age=60")], false),
        ("/f", 200, &[("content-location", "/f"), ("cache-control", "private, max-age=60")], false),
        ("/g", 200, &[("content-location", "/g"), ("expires", "0")], false),
    ];
    for profile in [Profile::Rfc, Profile::Cdn] {
        let edge = EdgeProcess::start(&origin, |edge| edge.site[0].profile = profile).await;
        for (path, code, fields, stored) in rows {
            let kept = stored && profile == Profile::Rfc;
            origin.script_fn(path, move |seen: &ReceivedRequest| {
                let answer = status(code).body(format!("{} of {path}", seen.method));
                fields.iter().fold(answer, |answer, (name, value)| answer.header(name, value))
            });
            let posted = send(&edge, "POST", path).await;
            assert_eq!(posted.text(), format!("POST of {path}"));
            let reported = posted.cache_status();
            assert!(reported.starts_with("fra-1; fwd=method; fwd-status=2"), "{path}: {reported}");
            assert_eq!(reported.contains("stored"), kept, "{path}: {reported}");
            let got = edge.get(path).await;
            assert_eq!(got.is_hit(), kept, "{path}: {}", got.cache_status());
            let want = if kept { "POST" } else { "GET" };
            assert_eq!(got.text(), format!("{want} of {path}"));
        }
    }
}

#[tokio::test]
async fn purged_post_answers_are_not_stored() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let held = gate.clone();
    origin.script_fn("/a", move |seen: &ReceivedRequest| match seen.method.as_str() {
        "POST" => ok("first")
            .header("content-location", "/a")
            .header("cache-control", "max-age=60")
            .wait_for(&held),
        "PUT" => status(204),
        _ => ok("second"),
    });
    let edge = EdgeProcess::start(&origin, rfc).await;
    let (posted, ()) = tokio::join!(send(&edge, "POST", "/a"), async {
        eventually("the POST is under way", WAIT_TIMEOUT, async || {
            (origin.count("/a") == 1).then_some(())
        })
        .await;
        send(&edge, "PUT", "/a").await;
        gate.open();
    });
    assert_eq!(posted.text(), "first");
    assert!(!posted.cache_status().contains("stored"), "{}", posted.cache_status());
    assert_eq!(edge.get("/a").await.text(), "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_posts_to_other_urls_are_all_stored() {
    const CLIENTS: usize = 16;
    let origin = ScriptedOrigin::start().await;
    let posted = ok("posted").header("content-location", ""); // the request's own URL
    origin.script_default(posted.header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |edge| {
        rfc(edge);
        edge.cores = NonZeroU16::new(4);
    })
    .await;
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let base = edge.url().to_owned();
        clients.spawn(async move {
            for number in 0..choose_size(20, 100) {
                let url = format!("{base}/a?{client}-{number}");
                let posted = Client::request(Method::POST, &url, &[], "x".into()).await;
                assert!(posted.cache_status().contains("stored"), "{}", posted.cache_status());
            }
        });
    }
    clients.join_all().await;
}

#[tokio::test]
async fn post_answers_for_unkeyed_hosts_are_not_stored() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| {
        let reported = seen.header("x-forwarded-host").unwrap_or("nobody").to_owned();
        ok(reported).header("content-location", "/a").header("cache-control", "max-age=60")
    });
    let edge = EdgeProcess::start(&origin, rfc).await;
    let url = format!("{}/a", edge.url());
    let strange = [("host", "evil.example")];
    let posted = Client::request(Method::POST, &url, &strange, "x".into()).await;
    assert_eq!(posted.text(), "evil.example");
    assert_ne!(edge.get("/a").await.text(), "evil.example");
}

#[tokio::test]
async fn a_post_invalidates_after_its_client_has_left() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    warm(&edge, &origin, &[("/article", &[])]).await;
    let saved = Gate::closed();
    origin.script("/comment", status(303).header("location", "/article").wait_for(&saved));
    let mut client = RawClient::connect(edge.url()).await;
    let host = edge.address();
    let post = format!("POST /comment HTTP/1.1\r\nHost: {host}\r\nContent-Length: 1\r\n\r\nx");
    client.send(post.as_bytes()).await;
    eventually("the origin has the POST", WAIT_TIMEOUT, async || {
        (origin.count("/comment") == 1).then_some(())
    })
    .await;
    drop(client);
    eventually("the edge notices that the client has left", WAIT_TIMEOUT, async || {
        (edge.metric("edge_requests_in_flight").await == 0.0).then_some(())
    })
    .await;
    assert!(edge.get("/article").await.is_hit(), "leaving alone must not remove a page");
    saved.open();
    eventually("the page is invalidated", WAIT_TIMEOUT, async || {
        (!edge.get("/article").await.is_hit()).then_some(())
    })
    .await;
}
