//! Reports give the figure and the cause that visitors would confirm.

use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::traffic::read_traffic;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::access::fixtures::site;
use crate::last_word::fixtures::{BROWSER, Cdn, HTML, JSON, MAX_AGE, Route, add_headers};

async fn run_at(edge: &EdgeProcess, arguments: &[&str]) -> String {
    let output = Process::run(&[arguments, &["--edge", edge.admin()]].concat()).await;
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// The outage report, once it has all requests.
async fn read_outage(edge: &EdgeProcess, requests: u64) -> Value {
    eventually("the top list has all requests", WAIT_TIMEOUT, async || {
        let traffic = read_traffic(edge.admin(), "top=100").await;
        let rows = traffic["top"]["requests"].as_array()?.iter();
        (rows.filter_map(|row| row["value"].as_u64()).sum::<u64>() == requests).then_some(())
    })
    .await;
    serde_json::from_str(&run_at(edge, &["outage", "--json"]).await).unwrap()
}

#[tokio::test]
async fn pages_with_a_keyed_cookie_survive_an_outage() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", add_headers(ok("home"), &[HTML, MAX_AGE]));
    let edge = EdgeProcess::start(&origin, site("[[rule]]\nkey_cookies = ['currency']")).await;
    let visitor = [BROWSER, ("cookie", "currency=eur")];
    for _ in 0..3 {
        edge.get_with("/", &visitor).await;
    }
    let report = read_outage(&edge, 3).await;
    assert_eq!(
        (&report["share"], &report["pages"]["surviving"]),
        (&json!(1.0), &json!(1)),
        "{report:#}"
    );
    drop(origin);
    assert_eq!(edge.get_with("/", &visitor).await.text(), "home");
}

#[tokio::test]
async fn a_purge_is_no_longer_the_cause_once_a_response_could_not_be_cached() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/data", add_headers(ok("[]"), &[JSON, MAX_AGE]));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.get("/data").await;
    run_at(&edge, &["purge", "--all"]).await;
    assert_eq!(read_outage(&edge, 1).await["failures"][0]["reason"], "purged");
    origin.script("/data", add_headers(ok("[]"), &[JSON]));
    edge.get("/data").await;
    assert_eq!(read_outage(&edge, 2).await["failures"][0]["reason"], "no-lifetime");
}

#[tokio::test]
async fn a_request_through_a_shield_is_counted_once() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", add_headers(ok("home"), &[HTML, MAX_AGE]));
    origin.script("/cart", ok("[]").header("cache-control", "private"));
    let cdn = Cdn::start(&origin, Route::Shielded, "").await;
    for path in ["/", "/", "/", "/cart"] {
        cdn.visit(path, &[]).await;
    }
    origin.script("/known", add_headers(ok("known"), &[HTML, MAX_AGE]));
    let host = [("host", "shop.example")];
    cdn.list_edges().last().unwrap().get_with("/known", &host).await;
    cdn.visit("/known", &host).await;
    let mut counts = Vec::new();
    for edge in cdn.list_edges() {
        let totals = &read_traffic(edge.admin(), "top=0").await["totals"];
        let reported =
            ["requests", "hits", "origin_requests"].map(|name| totals[name].as_f64().unwrap());
        for (name, want) in
            ["client_requests", "client_hits", "origin_requests"].into_iter().zip(reported)
        {
            assert_eq!(edge.metric(&format!("edge_{name}_total")).await, want, "{name}");
        }
        counts.push(reported);
    }
    assert_eq!(counts, [[5.0, 3.0, 0.0], [1.0, 0.0, 3.0]]);
}

#[tokio::test]
async fn the_first_sentence_of_explain_has_the_cause() {
    let origin = ScriptedOrigin::start().await;
    origin.script(
        "/varies",
        add_headers(ok("page"), &[MAX_AGE, ("vary", "Accept-Encoding, Accept-Language")]),
    );
    origin.script(
        "/forbidden",
        add_headers(ok("page"), &[MAX_AGE, ("cdn-cache-control", "no-store")]),
    );
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for (path, cause) in [
        ("/varies", "cached only for other values of Accept-Language (Vary)."),
        ("/forbidden", "not cached, because it has CDN-Cache-Control: no-store."),
    ] {
        Client::get_with(&format!("{}{path}", edge.url()), &[("accept-language", "de")]).await;
        let text = run_at(&edge, &["explain", path]).await;
        assert!(text.lines().nth(1).unwrap().contains(cause), "{text}");
    }
}
