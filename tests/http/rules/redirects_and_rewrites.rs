//! Redirects, and paths that rules rewrite: what clients and the origin see, and purges of either path.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Method;
use meridian_config::edge::disk::Disk;
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::caching::purges::{Followed, followed};
use crate::caching::shield::tiers;
use crate::rules::rules;

/// What clients see below `/a/` is below `/b/` at the origin.
const REWRITE: &str = "[[rule]]\nname = 'move'\nrewrite = '/b/$1'\nwhen = { path = ['/a/*'] }";

/// Answers with the number of the content, which the test changes.
fn versioned(origin: &ScriptedOrigin, path: &str) -> Arc<AtomicUsize> {
    let version = Arc::new(AtomicUsize::new(0));
    let now = Arc::clone(&version);
    origin.script_fn(path, move |seen: &ReceivedRequest| {
        let (now, etag) = (now.load(Ordering::SeqCst), now.load(Ordering::SeqCst) + 100);
        let etag = format!("\"{etag}\"");
        let same = seen.header("if-none-match") == Some(&etag);
        let script = if same { status(304) } else { ok(now.to_string()) };
        let script = script.header("cache-control", "max-age=3600").header("etag", &etag);
        script.header("surrogate-key", "red")
    });
    version
}

#[tokio::test]
async fn bulk_redirects_of_cloudflare_keep_or_drop_the_query() {
    let origin = ScriptedOrigin::start().await;
    let table = "old.example/a,https://shop.example/b,301,TRUE,FALSE,FALSE,FALSE\n\
                 old.example/c,https://shop.example/d,,FALSE,FALSE,FALSE,FALSE";
    let edge =
        EdgeProcess::start(&origin, rules(&format!("[[rule]]\nredirects = {table:?}"))).await;
    for (path, want) in [("/a", "https://shop.example/b?x=1"), ("/c", "https://shop.example/d")] {
        let url = format!("{}{path}?x=1", edge.url());
        let reply = Client::request(Method::GET, &url, &[("host", "old.example")], "".into()).await;
        assert_eq!(reply.status, 301);
        assert_eq!(reply.headers["location"], want);
    }
}

#[tokio::test]
async fn rules_redirect_clients() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'shop'\nredirect = { to = 'https://shop.example/$1', status = 301 }\n\
                when = { path = ['/shop/*'] }\n\
                [[rule]]\nname = 'closed'\nredirect = { to = '/closed?' }\n\
                when = { path = ['/closed', '/forms/*'] }\n\
                [[rule]]\nname = 'open'\nredirect = {}\nwhen = { path = ['/forms/open'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    let rows = [
        ("/shop/a%2fb?x=1", 301, Some("https://shop.example/a%2Fb?x=1")),
        ("/shop//evil.example", 301, Some("https://shop.example//evil.example")),
        ("/forms/7?x=1", 302, Some("/closed")),
        ("/closed", 200, None), // who is there stays
        ("/forms/open", 200, None),
        ("/other", 200, None),
    ];
    for (path, code, location) in rows {
        origin.script(path, ok("page"));
        for method in [Method::GET, Method::HEAD, Method::POST] {
            let url = format!("{}{path}", edge.url());
            let reply = Client::request(method.clone(), &url, &[], "".into()).await;
            assert_eq!(
                (reply.status.as_u16(), reply.header("location")),
                (code, location),
                "{path}"
            );
            let may_be_kept = reply.header("cache-control").is_none();
            assert!(location.is_none() || may_be_kept == (code == 301), "{reply:?}");
        }
    }
    assert_eq!(origin.count("/shop/a%2fb?x=1") + origin.count("/forms/7?x=1"), 0);
    let explained = Client::get(&format!("{}/v1/explain?url=/shop/a", edge.admin())).await.json();
    assert_eq!(explained["redirected_to"], "https://shop.example/a", "{explained:#}");
    assert_eq!(explained["next"]["decision"], "redirect");
    assert_eq!(explained["rules"][0]["does"][0], "redirect 301 to https://shop.example/$1");
}

#[tokio::test]
async fn origins_get_the_rewritten_path() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nname = 'app'\nrewrite = '/index.html'\nwhen = { path = ['/app/*'] }\n\
                [[rule]]\nname = 'files'\nrewrite = ''\nwhen = { path = ['*.css'] }\n\
                [[rule]]\nname = 'index'\nresponse_set = ['X-Index: yes']\n\
                when = { path = ['/index.html'] }";
    let edge = EdgeProcess::start(&origin, rules(text)).await;
    for path in ["/index.html", "/app/a.css", "/index.html?x=1"] {
        origin.script(path, ok(path).header("cache-control", "max-age=60"));
    }
    for is_stored in [false, true] {
        let rows = [
            ("/app/one", "/index.html", Some("yes")),
            ("/app/two?x=1", "/index.html?x=1", Some("yes")),
            ("/app/a.css", "/app/a.css", None),
        ];
        for (path, body, field) in rows {
            let reply = edge.get(path).await;
            assert_eq!((reply.text(), reply.header("x-index")), (body, field), "{path}");
            assert_eq!(reply.is_hit(), is_stored, "{path}: {}", reply.cache_status());
        }
    }
    let explained = Client::get(&format!("{}/v1/explain?url=/app/one", edge.admin())).await.json();
    assert_eq!(explained["rewritten_to"], "/index.html", "{explained:#}");
    assert_eq!(explained["next"]["decision"], "hit", "{explained:#}");
    assert_eq!(explained["rules"][0]["does"][0], "rewrite to /index.html");
    assert_eq!(explained["rules"][1]["name"], "index");
    // An unsafe request changes what is behind the path, for all clients.
    let url = format!("{}/app/one", edge.url());
    Client::request(Method::POST, &url, &[], "x".into()).await;
    assert!(!edge.get("/app/one").await.is_hit());
}

#[tokio::test]
async fn purges_hold_for_both_paths() {
    let Followed { origin, replica, edge, .. } = followed(rules(REWRITE)).await;
    let version = versioned(&origin, "/b/x?q=1");
    let rows = [
        (r#"{"url":"/a/x?q=1"}"#, true),
        (r#"{"url":"/b/x?q=1"}"#, true),
        (r#"{"prefix":"/a/"}"#, true),
        (r#"{"prefix":"/b"}"#, true),
        (r#"{"host":"127.0.0.1"}"#, true),
        (r#"{"tag":"red"}"#, true),
        (r#"{"all":true}"#, true),
        (r#"{"url":"/a/x"}"#, false),
        (r#"{"url":"/b/x"}"#, false),
        (r#"{"prefix":"/a/x/"}"#, false),
        (r#"{"prefix":"/c"}"#, false),
        (r#"{"tag":"blue"}"#, false),
    ];
    for soft in [false, true] {
        for (number, (selector, takes)) in rows.into_iter().enumerate() {
            edge.get("/a/x?q=1").await;
            let before = edge.get("/a/x?q=1").await;
            assert!(before.is_hit(), "{}", before.cache_status());
            version.fetch_add(1, Ordering::SeqCst);
            replica.purged(&format!("p{number}-{soft}"), selector, soft).await;
            let after = edge.get("/a/x?q=1").await;
            assert_eq!(after.text() != before.text(), takes, "{selector} soft: {soft}");
            let why = if soft { "fwd=stale" } else { "fwd=uri-miss" };
            assert_eq!(after.cache_status().contains(why), takes, "{}", after.cache_status());
        }
    }
}

#[tokio::test]
async fn purges_of_both_paths_hold_through_a_shield() {
    let tiers = tiers(|edge| rules(REWRITE)(edge)).await;
    let version = versioned(&tiers.origin, "/b/x");
    let selectors = [r#"{"url":"/a/x"}"#, r#"{"prefix":"/a/"}"#, r#"{"url":"/b/x"}"#];
    for (number, selector) in selectors.into_iter().enumerate() {
        tiers.child.get("/a/x").await;
        let before = tiers.child.get("/a/x").await.cache_statuses();
        assert!(before.contains("fra-1; hit"), "{selector}: {before}");
        let now = version.fetch_add(1, Ordering::SeqCst) + 1;
        // The shield first: what it has is no answer either when the child asks again.
        for replica in [&tiers.above, &tiers.below] {
            replica.purged(&format!("p{number}"), selector, false).await;
        }
        let reply = tiers.child.get("/a/x").await;
        assert_eq!(reply.text(), now.to_string(), "{selector}: {:?}", reply.headers);
    }
}

/// Waits until the disk has the responses for `paths`, as far as the edge knows.
async fn on_disk(edge: &EdgeProcess, paths: &[&str]) {
    eventually("they are on disk", WAIT_TIMEOUT, async || {
        for path in paths {
            let url = format!("{}/v1/explain?url={path}", edge.admin());
            Client::get(&url).await.json().get("disk")?.as_object()?;
        }
        Some(())
    })
    .await;
}

#[tokio::test]
async fn purges_of_both_paths_hold_on_disk_and_after_a_restart() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        rules(REWRITE)(edge);
        let disk = Disk::new("disk".into());
        edge.disk = Some(Disk { capacity: ByteSize::gib(1), keep_free: ByteSize::mib(1), ..disk });
    })
    .await;
    let version = versioned(&origin, "/b/x");
    versioned(&origin, "/b/other");
    for selector in [r#"{"url":"/a/x"}"#, r#"{"prefix":"/a/x"}"#, r#"{"url":"/b/x"}"#] {
        for path in ["/a/x", "/a/other"] {
            for _ in 0..4 {
                assert_eq!(edge.get(path).await.status, 200);
            }
        }
        on_disk(&edge, &["/a/x", "/a/other"]).await;
        let now = version.fetch_add(1, Ordering::SeqCst) + 1;
        let purges = format!("{}/v1/purges", edge.admin());
        let receipt = Client::request(Method::POST, &purges, &[], selector.into()).await;
        assert_eq!(receipt.status, 200, "{receipt:?}");
        edge.restart(Signal::KILL).await;
        on_disk(&edge, &["/a/other"]).await;
        let asked = origin.count("/b/other");
        assert_eq!(edge.get("/a/x").await.text(), now.to_string(), "{selector}");
        let other = edge.get("/a/other").await;
        assert!(other.is_hit(), "no purge names it: {}", other.cache_status());
        assert_eq!(origin.count("/b/other"), asked);
    }
}
