//! A site's error page is there in an outage, whatever came before it.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled};
use serde_json::json;

use crate::origin_failures::outage::{
    Headers, add_disk, configure, get_with, page, purge, wait_for_disk,
};

const RULE: &str = "[[rule]]\nerror_pages = { 5xx = '/sorry' }";

async fn wait_for_page(edge: &EdgeProcess, text: &str) {
    eventually(text, WAIT_TIMEOUT, async || {
        (edge.get("/broken").await.text() == text).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_purged_page_is_fetched_again_but_never_used() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(500));
    let version =
        |text: &str| page(text, &[("cache-control", "max-age=3600"), ("surrogate-key", "layout")]);
    origin.script("/sorry", version("first"));
    let edge = EdgeProcess::start(&origin, configure(RULE)).await;
    wait_for_page(&edge, "first").await;
    let orders = [json!({ "all": true }), json!({ "url": "/sorry" }), json!({ "tag": "layout" })];
    // Under one deadline, which the periodic refresh alone would miss by far.
    let rounds = async {
        for (round, order) in orders.iter().cycle().take(30).enumerate() {
            let (gate, count) = (Gate::closed(), origin.count("/sorry"));
            origin.script("/sorry", version("overtaken").wait_for(&gate));
            purge(&edge, order.clone()).await;
            eventually("the fetch arrives", WAIT_TIMEOUT, async || {
                (origin.count("/sorry") > count).then_some(())
            })
            .await;
            assert_eq!(edge.get("/broken").await.text(), "", "{order}");
            origin.script("/sorry", version(&round.to_string()));
            purge(&edge, order.clone()).await;
            gate.open();
            wait_for_page(&edge, &round.to_string()).await;
        }
    };
    tokio::time::timeout(scaled(WAIT_TIMEOUT) * 2, rounds).await.unwrap();
}

#[tokio::test]
async fn neither_errors_nor_clients_replace_a_page() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(500));
    origin.script_fn("/sorry", |seen| {
        page(
            seen.header("cookie").unwrap_or("sorry"),
            &[("cache-control", "no-cache"), ("etag", "\"a\"")],
        )
    });
    let edge = EdgeProcess::start(&origin, configure(RULE)).await;
    wait_for_page(&edge, "sorry").await;
    assert_eq!(get_with(&edge, "/sorry", &[("cookie", "anna=1")]).await.text(), "anna=1");
    assert_eq!(edge.get("/broken").await.text(), "sorry");
    let count = origin.count("/sorry");
    origin.script("/sorry", status(404).header("cache-control", "max-age=60"));
    purge(&edge, json!({ "all": true, "soft": true })).await;
    eventually("a fetch has failed", WAIT_TIMEOUT, async || {
        (origin.count("/sorry") > count + 1).then_some(())
    })
    .await;
    assert_eq!(edge.get("/broken").await.text(), "sorry");
    purge(&edge, json!({ "all": true })).await;
    origin.script("/sorry", ok("back"));
    wait_for_page(&edge, "back").await;
}

#[tokio::test]
async fn uncacheable_pages_survive_a_crash() {
    let rows: [(&str, Headers<'_>); 2] = [
        (RULE, &[("set-cookie", "a=1"), ("vary", "Cookie")]),
        ("[[rule]]\nerror_pages = { 5xx = '/sorry' }\nbypass = true", &[]),
    ];
    for (text, headers) in rows {
        let origin = ScriptedOrigin::start().await;
        origin.script("/sorry", page("sorry", headers));
        let mut edge = EdgeProcess::start(&origin, |edge| {
            configure(text)(edge);
            add_disk(edge);
        })
        .await;
        wait_for_disk(&edge, 1).await;
        drop(origin);
        edge.restart(Signal::KILL).await;
        wait_for_page(&edge, "sorry").await;
        assert_eq!(edge.get("/broken").await.header("set-cookie"), None);
    }
}
