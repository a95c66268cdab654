//! A request with a signed mark is answered as in an outage, and nothing else changes.

use http::Method;
use meridian_config::edge::RangeFill;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::origin_failures::outage::{
    LAST_RESORT, configure, get_with, page, post, sign_mark, start_tiers,
};

/// The counters of requests, origins, breakers and shields.
async fn read_counters(edge: &EdgeProcess) -> Vec<String> {
    let metrics = Client::get(&format!("{}/metrics", edge.admin())).await;
    let words =
        ["edge_requests_total", "upstream", "origin", "breaker", "shield", "stale_", "miss"];
    let lines = metrics.text().lines().filter(|line| {
        line.contains("_total")
            && words.iter().any(|word| line.contains(word))
            && !["bytes", "connections", "probes"].iter().any(|word| line.contains(word))
    });
    lines.map(str::to_owned).collect()
}

#[tokio::test]
async fn a_rehearsal_reaches_no_origin_and_changes_nothing() {
    let origin = ScriptedOrigin::start().await;
    let [shield, edge] = start_tiers(&origin, LAST_RESORT).await;
    origin.script_default(ok("page"));
    origin.script("/fresh", page("page", &[("cache-control", "max-age=3600")]));
    origin.script(
        "/stale",
        page("page", &[("cache-control", "max-age=0, stale-while-revalidate=3600")]),
    );
    for path in ["/copy", "/fresh", "/stale"] {
        edge.get(path).await;
    }
    shield.get("/at-shield").await;
    // Any edge with the secret can sign.
    let cookie = format!("meridian-outage={}", sign_mark(&shield).await);
    let headers = [("cookie", cookie.as_str())];
    let before = [read_counters(&edge).await, read_counters(&shield).await];
    assert!(before[0].len() > 10);
    for index in 0..30 {
        assert_eq!(get_with(&edge, &format!("/new/{index}"), &headers).await.status, 502);
    }
    for path in ["/copy", "/fresh", "/stale", "/at-shield"] {
        let reply = get_with(&edge, path, &headers).await;
        assert_eq!(
            (reply.text(), reply.header("cache-control")),
            ("page", Some("no-store")),
            "{path}"
        );
        assert_eq!(reply.header("meridian-outage"), Some("rehearsal"));
    }
    let posted =
        Client::request(Method::POST, &format!("{}/fresh", edge.url()), &headers, "a".into()).await;
    assert_eq!(posted.status, 502);
    assert_eq!([read_counters(&edge).await, read_counters(&shield).await], before);
    assert_eq!(origin.all_requests().len(), 4);
    let other = edge.get("/new/29").await;
    assert!(other.status == 200 && other.cache_status().contains("iad-1"), "{other:?}");
    assert_eq!(edge.get("/fresh").await.header("cache-control"), Some("max-age=3600"));
}

#[tokio::test]
async fn the_error_page_of_a_rehearsal_does_not_blame_the_web_server() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let cookie = format!("meridian-outage={}", sign_mark(&edge).await);
    let browser = [("accept", "text/html"), ("cookie", cookie.as_str())];
    let reply = get_with(&edge, "/", &browser).await;
    assert!(reply.text().contains("rehearsal") && !reply.text().contains("try again"), "{reply:?}");
    let link = reply.text().split_once("href=\"").unwrap().1.split('"').next().unwrap();
    let stopped = get_with(&edge, link, &browser).await;
    assert!(stopped.header("set-cookie").unwrap().contains("Max-Age=0"), "{stopped:?}");
    drop(origin);
    assert!(get_with(&edge, "/", &browser[..1]).await.text().contains("try again"));
}

#[tokio::test]
async fn a_rehearsal_does_not_join_a_fetch() {
    for fill in [RangeFill::Whole, RangeFill::Slices] {
        let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
        let edge = EdgeProcess::start(&origin, |edge| edge.site[0].range_fill = Some(fill)).await;
        origin.script_default(page("page", &[("cache-control", "max-age=60")]).wait_for(&gate));
        let mark = sign_mark(&edge).await;
        let (reply, ()) = tokio::join!(edge.get("/"), async {
            eventually("the fetch arrives", WAIT_TIMEOUT, async || origin.all_requests().pop())
                .await;
            assert_eq!(get_with(&edge, "/", &[("meridian-outage", &mark)]).await.status, 502);
            gate.open();
        });
        assert_eq!(reply.text(), "page");
    }
}

#[tokio::test]
async fn forged_foreign_and_expired_marks_do_nothing() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site.push(
            toml::from_str("name = 'blog'\nhosts = ['blog.test']\norigins = ['origin-1']").unwrap(),
        );
    })
    .await;
    origin.script_default(ok("page"));
    let sign = async |order| {
        post(&edge, "/v1/rehearsals", order).await.json()["mark"].as_str().unwrap().to_owned()
    };
    let (valid, expired) =
        (sign_mark(&edge).await, sign(json!({ "url": "/", "seconds": 1 })).await);
    eventually("the mark expires", WAIT_TIMEOUT, async || {
        (get_with(&edge, "/", &[("meridian-outage", &expired)]).await.status == 200).then_some(())
    })
    .await;
    let foreign = sign(json!({ "url": "http://blog.test/" })).await;
    for mark in [expired, foreign, format!("1{valid}"), "yes".to_owned()] {
        let cookie = format!("a=1; meridian-outage={mark}; b=2");
        let headers =
            [("cookie", cookie.as_str()), ("meridian-outage", &mark), ("meridian-site", "default")];
        let reply = get_with(&edge, "/", &headers).await;
        assert_eq!((reply.text(), reply.header("meridian-outage")), ("page", None), "{mark}");
        let seen = origin.all_requests().pop().unwrap();
        assert_eq!(
            (seen.header("cookie"), seen.header("meridian-outage")),
            (Some("a=1; b=2"), None)
        );
        let link = edge.get(&format!("/.meridian/outage/{mark}/")).await;
        assert_eq!((link.status.as_u16(), link.header("set-cookie")), (403, None));
    }
    assert_eq!(get_with(&edge, "/", &[("meridian-outage", &valid)]).await.status, 502);
    assert_eq!(
        post(&edge, "/v1/rehearsals", json!({ "url": "/", "seconds": 901 })).await.status,
        400
    );
}

#[tokio::test]
async fn links_start_and_stop_a_rehearsal_within_the_access_rules() {
    let origin = ScriptedOrigin::start().await;
    let text = "[[rule]]\nwhen.path = ['/staff']\nnetworks.allow = ['192.0.2.1']";
    let edge = EdgeProcess::start(&origin, configure(text)).await;
    let rehearsal = post(&edge, "/v1/rehearsals", json!({ "url": "/a?b=c" })).await.json();
    let started = edge.get(rehearsal["path"].as_str().unwrap()).await;
    assert_eq!((started.status.as_u16(), started.header("location")), (303, Some("/a?b=c")));
    let cookie = [("cookie", started.header("set-cookie").unwrap().split(';').next().unwrap())];
    assert_eq!(get_with(&edge, "/a", &cookie).await.status, 502);
    assert_eq!(get_with(&edge, "/staff", &cookie).await.status, 403);
    let stopped = get_with(&edge, "/.meridian/outage/stop//other.test", &cookie).await;
    assert_eq!(stopped.header("location"), Some("/other.test"));
    assert!(stopped.header("set-cookie").unwrap().contains("Max-Age=0"));
    assert!(origin.all_requests().is_empty());
}
