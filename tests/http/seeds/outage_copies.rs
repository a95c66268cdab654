//! Which responses become outage copies, and which clients get them.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::seed::run_seed;
use serde_json::json;

use super::fixtures::{
    GUEST, NO_STORE, PRIVATE, SETS_COOKIE, USER, seed_for_outage, send_page, use_disk,
};
use crate::access::mismatches::Mismatches;
use crate::buckets::wait_for_disk;
use crate::last_word::fixtures::{
    BROWSER, CSS, Cdn, Header, JSON, MAX_AGE, ROUTES, Route, STRANGER, add_headers,
    disable_breakers, read_address, summarize_reply,
};

const PAGES: [(&str, &[Header]); 5] = [
    ("/plain", &[]),
    ("/private", &[PRIVATE]),
    ("/no-store", &[NO_STORE, SETS_COOKIE]),
    ("/cookie", &[MAX_AGE, SETS_COOKIE]),
    ("/vary", &[PRIVATE, ("vary", "Cookie, Accept-Language, User-Agent")]),
];

const VISITORS: [&[Header]; 4] = [
    GUEST,
    &[BROWSER, ("x-forwarded-for", "203.0.113.9"), ("accept-language", "de")],
    &[BROWSER, ("x-forwarded-for", "2001:db8::1"), ("cookie", "consent=yes")],
    USER,
];

#[tokio::test]
async fn a_copy_is_served_only_in_an_outage_and_without_its_cookie() {
    let mut wrong = Mismatches::default();
    for route in ROUTES {
        let origin = ScriptedOrigin::start().await;
        let cdn = Cdn::start_with(&origin, route, "", disable_breakers).await;
        for (path, headers) in PAGES {
            origin.script(path, send_page("seeded", headers));
        }
        for edge in cdn.list_edges() {
            assert_eq!(seed_for_outage(edge, &PAGES.map(|page| page.0)).await, [""; 0]);
        }
        for (path, headers) in PAGES {
            assert!(origin.requests(path).iter().all(|seen| read_address(seen) == STRANGER));
            origin.script(path, send_page("live", headers));
            for visitor in VISITORS {
                wrong.compare(
                    format!("{path} {visitor:?}"),
                    &*cdn.read(path, visitor).await,
                    "200 live",
                );
            }
        }
        drop(origin);
        for (path, _) in PAGES {
            for visitor in VISITORS {
                let reply = cdn.visit(path, visitor).await;
                let label = format!("{route:?} {path} {visitor:?}");
                wrong.compare(&label, &*summarize_reply(&reply), "200 seeded");
                wrong.compare(&label, reply.header("set-cookie"), None);
                wrong.compare(&label, reply.header("cache-control"), Some("no-store"));
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_user_keeps_the_origins_error_and_gets_no_data_of_the_stranger() {
    let origin = ScriptedOrigin::start().await;
    let cdn = Cdn::start_with(&origin, Route::Direct, "", disable_breakers).await;
    origin.script("/page", send_page("seeded", &[PRIVATE]));
    origin.script("/cart", add_headers(ok("[]"), &[JSON, PRIVATE]));
    seed_for_outage(&cdn.edge, &["/page", "/cart"]).await;
    for code in [500, 503] {
        origin.script("/page", status(code).body("error"));
        assert_eq!(cdn.read("/page", GUEST).await, "200 seeded");
        assert_eq!(cdn.read("/page", USER).await, format!("{code} error"));
    }
    drop(origin);
    assert_eq!(cdn.read("/cart", GUEST).await, "200 []");
    assert!(cdn.visit("/cart", USER).await.status.is_server_error());
}

#[tokio::test]
async fn copies_survive_a_restart_and_assets_are_hits() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, use_disk).await;
    origin.script("/", send_page("seeded", &[NO_STORE, SETS_COOKIE]));
    origin.script("/a.css", add_headers(ok("style"), &[CSS, MAX_AGE]));
    wait_for_disk(&edge).await;
    assert_eq!(seed_for_outage(&edge, &["/", "/a.css"]).await, [""; 0]);
    assert!(edge.get("/a.css").await.is_hit());
    edge.get_with("/", GUEST).await;

    drop(origin);
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge).await;
    for visitor in VISITORS {
        assert_eq!(summarize_reply(&edge.get_with("/", visitor).await), "200 seeded");
        assert_eq!(summarize_reply(&edge.get_with("/a.css", visitor).await), "200 style");
    }
}

#[tokio::test]
async fn what_may_belong_to_a_login_or_a_session_is_not_kept() {
    let origin = ScriptedOrigin::start().await;
    let rules = "[[rule]]\nwhen.path = ['/bypass']\nbypass = true";
    let cdn = Cdn::start_with(&origin, Route::Direct, rules, disable_breakers).await;
    let redirect = |code| status(code).header("location", "/login");
    let rows = [
        ("/sid", send_page("<a href=/a?sid=4f1c9a7e22b0>", &[SETS_COOKIE]), "share a session"),
        ("/account", redirect(302), "temporary redirect"),
        ("/closed", status(403), "answered 403"),
        ("/bypass", send_page("page", &[]), "bypasses the cache"),
    ];
    for (path, script, cause) in &rows {
        origin.script(path, script.clone());
        let causes = seed_for_outage(&cdn.edge, &[path]).await;
        assert!(causes.concat().contains(cause), "{path}: {causes:?}");
    }
    origin.script("/", redirect(302));
    origin.script("/moved", redirect(301).header(PRIVATE.0, PRIVATE.1));
    let urls = json!([{"url": "/", "is_start": true}, "/moved"]);
    run_seed(cdn.edge.admin(), &json!({"urls": urls, "for_outage_seconds": 3_600})).await;
    for path in ["/", "/moved"] {
        cdn.visit(path, GUEST).await;
    }

    drop(origin);
    for (path, ..) in rows {
        assert!(cdn.visit(path, GUEST).await.status.is_server_error(), "{path}");
    }
    for path in ["/", "/moved"] {
        assert_eq!(cdn.visit(path, GUEST).await.header("location"), Some("/login"), "{path}");
    }
}

#[tokio::test]
async fn a_path_is_seeded_for_the_host_that_local_visitors_use() {
    let origin = ScriptedOrigin::start().await;
    let cdn = Cdn::start(&origin, Route::Direct, "preserve_host = true").await;
    origin.script("/", send_page("seeded", &[PRIVATE]));
    seed_for_outage(&cdn.edge, &["/"]).await;
    drop(origin);

    assert_eq!(cdn.read("/", GUEST).await, "200 seeded");
}
