//! `last_resort`: which responses are kept, when they are served, and what removes them.

use http::Method;
use meridian_config::edge::{Cache, Edge};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::origin_failures::outage::{
    Headers, LAST_RESORT, add_disk, configure, get_with, is_copy, page, post, purge, start_tiers,
    wait_for_disk,
};

/// Pages that RFC 9111 does not allow in place of an error.
const PAGES: [(&str, Headers<'_>); 6] = [
    ("/s-maxage", &[("cache-control", "s-maxage=1"), ("age", "5")]),
    ("/must-revalidate", &[("cache-control", "public, max-age=0, must-revalidate")]),
    ("/no-cache", &[("cache-control", "no-cache"), ("etag", "\"a\"")]),
    ("/bare", &[]),
    ("/vary", &[("vary", "Cookie")]),
    ("/targeted", &[("cdn-cache-control", "no-cache")]),
];

#[tokio::test]
async fn copies_are_served_only_with_the_rule_and_only_on_failure() {
    for (text, survives) in
        [(LAST_RESORT, true), ("[[rule]]\nstale_while_revalidate = '0s'", false)]
    {
        let origin = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&origin, configure(text)).await;
        for (path, headers) in PAGES {
            origin.script(path, page(path, headers));
            for count in 1..=3 {
                assert!(!is_copy(&edge.get(path).await));
                assert_eq!(origin.count(path), count, "{path}");
            }
            origin.script(path, status(500).header("cache-control", "max-age=60"));
            assert_eq!(edge.get(path).await.text() == path, survives, "{path}");
        }
        drop(origin);
        for (path, _) in PAGES {
            let reply = get_with(&edge, path, &[("if-none-match", "\"a\"")]).await;
            assert_eq!(is_copy(&reply), survives, "{path}: {reply:?}");
            if survives {
                assert_eq!((reply.text(), reply.header("cache-control")), (path, Some("no-store")));
                assert_eq!(reply.header("cdn-cache-control"), None);
                assert_eq!(
                    get_with(&edge, path, &[("range", "bytes=1-")]).await.text(),
                    &path[1..]
                );
                let url = format!("{}{path}", edge.url());
                assert!(is_copy(&Client::request(Method::HEAD, &url, &[], "".into()).await));
            }
        }
    }
}

#[tokio::test]
async fn personal_responses_are_never_kept() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(LAST_RESORT)(edge);
        edge.site[0].harmless_cookies = vec!["_ga".to_owned()];
    })
    .await;
    let (cookie, public) = (("cookie", "session=anna"), ("cache-control", "public, no-cache"));
    let rows: [(Headers<'_>, Headers<'_>, bool); 13] = [
        (&[cookie], &[], false),
        (&[cookie], &[("cache-control", "no-cache"), ("etag", "\"a\"")], false),
        (&[cookie], &[("cache-control", "max-age=1, must-revalidate"), ("age", "5")], false),
        (&[("x-api-key", "anna")], &[], false),
        (&[("authorization", "Bearer anna")], &[public], false),
        (&[], &[("cache-control", "private")], false),
        (&[], &[("cache-control", "no-store")], false),
        (&[], &[("cache-control", "private"), ("cdn-cache-control", "no-cache")], false),
        (&[], &[("set-cookie", "session=anna")], false),
        (&[], &[("vary", "*")], false),
        (&[cookie], &[public], false),
        (&[cookie], &[("cache-control", "s-maxage=1"), ("age", "5")], true),
        (&[("cookie", "_ga=1"), ("user-agent", "a"), ("sec-fetch-user", "?1")], &[], true),
    ];
    for (index, (request, response, is_kept)) in rows.into_iter().enumerate() {
        let path = format!("/{index}");
        origin.script(&path, page("anna", response));
        assert_eq!(get_with(&edge, &path, request).await.text(), "anna");
        let is_idle = async || (edge.metric("edge_fetches").await == 0.0).then_some(());
        eventually("the guest check has ended", WAIT_TIMEOUT, is_idle).await;
        origin.script(&path, status(500));
        assert_eq!(edge.get(&path).await.text() == "anna", is_kept, "{request:?} {response:?}");
    }
}

#[tokio::test]
async fn later_responses_keep_or_withdraw_a_copy() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(LAST_RESORT)).await;
    let (anna, conditional): (Headers<'_>, Headers<'_>) =
        (&[("cookie", "session=anna")], &[("if-none-match", "\"z\"")]);
    let (private, login) =
        (page("anna", &[("cache-control", "private")]), status(302).header("location", "/login"));
    let rows: [(Headers<'_>, _, bool); 11] = [
        (&[], status(401), false),
        (&[], status(403), false),
        (conditional, status(404), false),
        (anna, status(410), false),
        (&[], private.clone(), false),
        (&[], login.clone(), false),
        (&[], status(429), true),
        (anna, private, true),
        (anna, login, true),
        (anna, ok("anna"), true),
        (anna, page("anna", &[("cache-control", "no-cache"), ("etag", "\"anna\"")]), true),
    ];
    for (index, (request, later, stays)) in rows.into_iter().enumerate() {
        for (name, headers) in &PAGES[2..4] {
            let path = format!("{name}/{index}");
            origin.script(&path, page("public", headers));
            edge.get(&path).await;
            origin.script(&path, later.clone());
            get_with(&edge, &path, request).await;
            origin.script(&path, status(500));
            assert_eq!(edge.get(&path).await.text(), if stays { "public" } else { "" }, "{path}");
        }
    }
}

#[tokio::test]
async fn a_slow_transfer_does_not_restore_a_withdrawn_copy() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(LAST_RESORT)).await;
    for (code, want) in [(429, "ab"), (403, ""), (404, "")] {
        let (path, gate) = (format!("/{code}"), Gate::closed());
        origin.script(&path, ok("a").then_wait_for(&gate, "b"));
        let mut client = Client::http1(edge.url()).await.unwrap();
        let response = client.send_streaming(get(&path)).await.unwrap();
        for code in [code, 500] {
            origin.script(&path, status(code));
            assert_eq!(edge.get(&path).await.status, code);
        }
        gate.open();
        http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
        assert_eq!(edge.get(&path).await.text(), want, "{code}");
        origin.script(&path, ok("public again"));
        edge.get(&path).await;
        origin.script(&path, status(500));
        assert!(is_copy(&edge.get(&path).await), "{code}");
    }
}

#[tokio::test]
async fn a_copy_expires_unless_the_origin_confirms_it() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(LAST_RESORT)).await;
    origin.script("/", page("old", PAGES[2].1).header("age", "90000"));
    edge.get("/").await;
    for (step, survives) in
        [(status(500), false), (status(304).header("etag", "\"a\""), true), (status(500), true)]
    {
        origin.script("/", step);
        assert_eq!(edge.get("/").await.text() == "old", survives);
    }
}

#[tokio::test]
async fn a_reload_extends_or_ends_copies_during_an_outage() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(LAST_RESORT)).await;
    origin.script("/", page("old", &[("age", "90000")]));
    edge.get("/").await;
    drop(origin);
    let file = edge.home().join("edge.toml");
    let mut config: Edge = toml::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    for (days, survives) in [(1, false), (2, true), (0, false)] {
        config.site[0].rule[0].last_resort = Some(HumanDuration::secs(days * 86_400));
        std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();
        assert_eq!(post(&edge, "/v1/reload", json!({})).await.status, 200);
        assert_eq!(is_copy(&edge.get("/").await), survives, "{days} days");
    }
}

#[tokio::test]
async fn neither_a_slow_origin_nor_a_head_makes_a_copy_a_hit() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(LAST_RESORT)(edge);
        edge.site[0].serve_stale_after = Some(HumanDuration::millis(1));
    })
    .await;
    origin.script("/", ok("old"));
    edge.get("/").await;
    origin.script("/", status(500));
    assert!(is_copy(&edge.get("/").await));
    origin.script("/", page("new", &[("cache-control", "max-age=600")]));
    Client::request(Method::HEAD, &format!("{}/", edge.url()), &[], "".into()).await;
    origin.script("/", ok("new").with_delay(HumanDuration::millis(100).get()));
    assert_eq!(edge.get("/").await.text(), "new");
}

#[tokio::test]
async fn a_purge_removes_a_copy_at_any_moment() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(LAST_RESORT)).await;
    for soft in [true, false] {
        for moment in ["while-copying", "afterwards", "while-failing"] {
            let (path, body, failure) =
                (format!("/{moment}/{soft}"), Gate::closed(), Gate::closed());
            let purge_at = async |now| {
                if now == moment {
                    purge(&edge, json!({ "tag": "news", "soft": soft })).await;
                }
            };
            origin.script(&path, page("a", &[("surrogate-key", "news")]).then_wait_for(&body, "b"));
            let mut client = Client::http1(edge.url()).await.unwrap();
            let response = client.send_streaming(get(&path)).await.unwrap();
            purge_at("while-copying").await;
            body.open();
            http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
            purge_at("afterwards").await;
            origin.script(&path, status(500).wait_for(&failure));
            let (reply, ()) = tokio::join!(client.get_path(&path), async {
                eventually("the request arrives", WAIT_TIMEOUT, async || {
                    (origin.count(&path) == 2).then_some(())
                })
                .await;
                purge_at("while-failing").await;
                failure.open();
            });
            assert_eq!(reply.text(), if soft { "ab" } else { "" }, "{path}");
        }
    }
}

#[tokio::test]
async fn incomplete_and_oversized_bodies_are_not_kept() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        configure(LAST_RESORT)(edge);
        edge.cache.max_body = ByteSize::kib(64);
    })
    .await;
    let gate = Gate::closed();
    gate.open();
    let stream = |length| ok("a").then_wait_for(&gate, "b".repeat(length));
    for (path, script, is_kept) in [
        ("/cut", stream(9).then_abort(), false),
        ("/large", stream(70_000), false),
        ("/whole", stream(60_000), true),
    ] {
        origin.script(path, script);
        drop(Client::try_get(&format!("{}{path}", edge.url())).await);
        origin.script(path, status(500));
        assert_eq!(is_copy(&edge.get(path).await), is_kept, "{path}");
    }
}

#[tokio::test]
async fn copies_and_their_purges_survive_a_crash() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        configure(LAST_RESORT)(edge);
        add_disk(edge);
    })
    .await;
    wait_for_disk(&edge, 0).await;
    let body = "x".repeat(100_000);
    for (path, headers) in PAGES {
        origin.script(path, page(&body, headers));
        edge.get(path).await;
        origin.script(path, status(500));
        edge.get(path).await;
    }
    wait_for_disk(&edge, 6).await;
    drop(origin);
    purge(&edge, json!({ "url": "/targeted" })).await;
    edge.restart(Signal::KILL).await;
    for (path, _) in &PAGES[..5] {
        // A request waits only briefly for the disk.
        let reply =
            eventually(path, WAIT_TIMEOUT, async || Some(edge.get(path).await).filter(is_copy))
                .await;
        assert!(reply.text() == body, "{path}");
    }
    assert!(edge.get("/targeted").await.status.is_server_error());
}

#[tokio::test]
async fn copies_take_only_their_share_of_a_full_cache() {
    for (share, hits_stay) in [("0.1", true), ("1.0", false)] {
        let origin = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&origin, |edge| {
            configure(LAST_RESORT)(edge);
            edge.cache = Cache {
                last_resort: serde_json::from_str(share).unwrap(),
                ..Cache::with_capacity(ByteSize::mib(1))
            };
        })
        .await;
        let body = "x".repeat(50_000);
        let cacheable: Vec<_> = (0..12).map(|index| format!("/hit/{index}")).collect();
        origin.script_default(page(&body, &[("cache-control", "max-age=3600")]));
        for path in cacheable.iter().chain(&cacheable) {
            edge.get(path).await;
        }
        origin.script_default(page(&body, &[]));
        for index in 0..160 {
            edge.get(&format!("/copy/{}", index / 4)).await;
        }
        let report = post(&edge, "/v1/outage", json!({ "urls": cacheable })).await.json();
        let are_fresh =
            report["urls"].as_array().unwrap().iter().all(|url| url["reason"] == "fresh");
        assert_eq!(are_fresh, hits_stay, "{report}");
    }
}

#[tokio::test]
async fn a_shield_serves_its_copy_without_removing_that_of_the_edge() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nlast_resort = '1d'\nresponse_set = ['Cache-Control: max-age=60']";
    let [mut shield, edge] = start_tiers(&origin, text).await;
    for (path, headers) in PAGES {
        origin.script_default(page(path, headers));
        edge.get(path).await;
        shield.get(&format!("{path}/shield")).await;
    }
    drop(origin);
    for (path, _) in PAGES {
        for url in [path.to_owned(), format!("{path}/shield")] {
            let reply = edge.get(&url).await;
            assert_eq!(
                (reply.text(), reply.header("cache-control")),
                (path, Some("no-store")),
                "{reply:?}"
            );
            assert!(is_copy(&reply) && reply.header("meridian-verdict").is_none());
        }
    }
    shield.process().signal(Signal::KILL);
    shield.process().wait().await;
    for (path, _) in PAGES {
        assert_eq!(edge.get(path).await.text(), path);
        assert!(edge.get(&format!("{path}/shield")).await.status.is_server_error(), "{path}");
    }
}
