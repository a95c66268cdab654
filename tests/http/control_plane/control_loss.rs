//! Stored responses while the control plane is unreachable or silent: `control_loss` and
//! `max_control_lag`, leases, and restarts of the edge.

use meridian_config::edge::Edge;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::caching::purges::{Followed, follow, followed};

/// In milliseconds, for tests in which a route must not lag while the replica answers.
const MAX_LAG: u64 = 2_000;

/// Sets the behaviour of the default site after this time.
fn on_loss(loss: &'static str, max_lag: HumanDuration) -> impl FnOnce(&mut Edge) {
    move |edge| {
        let text = format!("loss = \"{loss}\"");
        let table: toml::Table = toml::from_str(&text).unwrap();
        edge.site[0].control_loss = table["loss"].clone().try_into().unwrap();
        edge.site[0].max_control_lag = max_lag;
    }
}

async fn explained(edge: &EdgeProcess, path: &str) -> Value {
    Client::get(&format!("{}/v1/explain?url={path}", edge.admin())).await.json()
}

/// Waits until the route of `path` lags or not, as `wanted`.
async fn lags(edge: &EdgeProcess, path: &str, wanted: bool) {
    eventually(format!("lagging={wanted}"), WAIT_TIMEOUT, async || {
        let reported = explained(edge, path).await;
        (reported["purges"]["control"]["lagging"] == wanted).then_some(())
    })
    .await;
}

/// Fresh for a minute, with validation at the origin.
fn script(origin: &ScriptedOrigin, path: &str, cache_control: &'static str) {
    origin.script_fn(path, move |seen: &ReceivedRequest| {
        let is_same = seen.header("if-none-match") == Some("\"1\"");
        let script = if is_same { status(304) } else { ok("the page") };
        script.header("cache-control", cache_control).header("etag", "\"1\"")
    });
}

fn says_lag(reply: &Reply) -> bool {
    reply.cache_status().contains("; detail=\"control-lag=")
}

#[tokio::test]
async fn serve_stale_reports_the_lag() {
    let Followed { origin, replica, edge, home: _home } =
        followed(on_loss("serve_stale", timer(MAX_LAG))).await;
    script(&origin, "/a", "max-age=60");
    edge.get("/a").await;
    lags(&edge, "/a", false).await;
    assert!(!says_lag(&edge.get("/a").await));
    replica.down(true);
    lags(&edge, "/a", true).await;
    let reply = edge.get("/a").await;
    let reported = reply.cache_status();
    assert!(reported.starts_with("fra-1; hit; ttl=") && says_lag(&reply), "{reported}");
    assert!(reported.ends_with("s\""), "{reported}");
    assert_eq!(origin.count("/a"), 1);
    assert_eq!(edge.metric("edge_control_lag_requests_total").await, 1.0);
    assert_eq!(edge.metric("edge_control_reachable").await, 0.0);
    let reported = explained(&edge, "/a").await;
    assert_eq!(reported["next"]["decision"], "hit");
    let control = &reported["purges"]["control"];
    assert_eq!(
        (&control["loss"], &control["max_lag_seconds"]),
        (&json!("serve_stale"), &json!(timer(MAX_LAG).get().as_secs_f64()))
    );
    replica.down(false);
    lags(&edge, "/a", false).await;
    assert!(!says_lag(&edge.get("/a").await));
}

#[tokio::test]
async fn revalidate_validates_each_use_and_falls_back_to_stale_if_error() {
    let Followed { origin, replica, edge, home: _home } =
        followed(on_loss("revalidate", timer(MAX_LAG))).await;
    script(&origin, "/a", "max-age=60");
    script(&origin, "/strict", "max-age=60, must-revalidate");
    for path in ["/a", "/strict"] {
        edge.get(path).await;
        lags(&edge, path, false).await;
        assert!(edge.get(path).await.cache_status().starts_with("fra-1; hit"));
    }
    replica.down(true);
    lags(&edge, "/a", true).await;
    for n in 1..4 {
        let reply = edge.get("/a").await;
        let reported = reply.cache_status();
        assert!(reported.starts_with("fra-1; fwd=stale; fwd-status=304; stored"), "{reported}");
        assert!(says_lag(&reply) && reply.text() == "the page", "{reported}");
        assert_eq!(origin.count("/a"), 1 + n);
    }
    let next = &explained(&edge, "/a").await["next"];
    assert_eq!((&next["decision"], &next["validates"]), (&json!("forward"), &json!(true)));
    let part = Client::get_with(&format!("{}/a", edge.url()), &[("range", "bytes=4-7")]).await;
    assert_eq!((part.status.as_u16(), part.text()), (206, "page"));

    origin.script("/a", status(503));
    let reply = edge.get("/a").await;
    assert_eq!((reply.status.as_u16(), reply.text()), (200, "the page"), "one day by default");
    assert!(says_lag(&reply), "{}", reply.cache_status());
    origin.script("/strict", status(503));
    assert_eq!(edge.get("/strict").await.status, 503, "it must not be used without asking");

    script(&origin, "/a", "max-age=60");
    replica.down(false);
    lags(&edge, "/a", false).await;
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; hit"));
}

#[tokio::test]
async fn validations_are_shared_only_if_recent_enough() {
    let Followed { origin, replica, edge, home: _home } = followed(|edge| {
        on_loss("revalidate", timer(500))(edge);
        edge.site[0].serve_stale_after = Some(HumanDuration::secs(3_600));
    })
    .await;
    script(&origin, "/a", "max-age=60");
    edge.get("/a").await;
    replica.down(true);
    lags(&edge, "/a", true).await;
    let gate = Gate::closed();
    origin.script("/a", ok("new").header("cache-control", "max-age=60").wait_for(&gate));
    let ask = || {
        let url = format!("{}/a", edge.url());
        async move { Client::get(&url).await }
    };
    let mut waiting = JoinSet::new();
    for _ in 0..5 {
        waiting.spawn(ask());
    }
    // Until the running fetch is too old for new requests, and one of them starts another.
    eventually("another fetch begins", WAIT_TIMEOUT, async || {
        waiting.spawn(ask());
        (origin.count("/a") >= 3).then_some(())
    })
    .await;
    let asked = origin.count("/a") - 1;
    gate.open();
    let replies = waiting.join_all().await;
    assert!(replies.iter().all(|reply| reply.text() == "new"), "{replies:?}");
    assert!(asked < replies.len(), "{asked} fetches for {}: none was shared", replies.len());
}

#[tokio::test]
async fn fail_closed_uses_nothing_stored_and_says_why() {
    let Followed { origin, replica, edge, home: _home } = followed(|edge| {
        on_loss("serve_stale", timer(MAX_LAG))(edge);
        let rule = "name = \"closed\"\ncontrol_loss = \"fail_closed\"\nwhen = { path = [\"/c*\"] }";
        edge.site[0].rule = vec![toml::from_str(rule).unwrap()];
    })
    .await;
    for path in ["/a", "/c"] {
        script(&origin, path, "max-age=60");
        edge.get(path).await;
        lags(&edge, path, false).await;
        assert!(edge.get(path).await.cache_status().starts_with("fra-1; hit"));
    }
    assert_eq!(replica.pinged().await["fail_closed"], "some");
    replica.down(true);
    lags(&edge, "/c", true).await;
    let reply = edge.get("/c").await;
    let reported = reply.cache_status();
    assert!(
        reported.starts_with("fra-1; fwd=bypass; fwd-status=200; detail=\"control-lag="),
        "{reported}"
    );
    assert_eq!((origin.count("/c"), origin.requests("/c")[1].header("if-none-match")), (2, None));
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; hit"), "the rest goes on");
    let reported = explained(&edge, "/c").await;
    assert_eq!(reported["purges"]["control"]["loss"], "fail_closed");
    assert_eq!(reported["next"]["fwd"], "bypass");

    replica.down(false);
    lags(&edge, "/c", false).await;
    let reply = edge.get("/c").await;
    assert!(reply.cache_status().starts_with("fra-1; hit"), "it was stored all the while");

    replica.down(true);
    lags(&edge, "/c", true).await;
    drop(origin);
    let reply = eventually("the origin is gone", WAIT_TIMEOUT, async || {
        Some(edge.get("/c").await).filter(|reply| reply.status == 503)
    })
    .await;
    assert_eq!(
        (reply.problem_code(), reply.header("retry-after")),
        ("control_lost".to_owned(), Some("1"))
    );
    assert!(says_lag(&reply) && reply.header("proxy-status").is_some(), "{reply:?}");
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; hit"));
}

#[tokio::test]
async fn leases_count_only_with_applied_purges() {
    let Followed { origin, replica, edge, home: _home } =
        followed(on_loss("fail_closed", "1h".parse().unwrap())).await;
    replica.grant(7, timer(MAX_LAG).get().as_millis().try_into().unwrap());
    script(&origin, "/a", "max-age=60");
    lags(&edge, "/a", false).await;
    edge.get("/a").await;
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; hit"));
    let ping = eventually("its pings name the grant", WAIT_TIMEOUT, async || {
        Some(replica.pinged().await).filter(|ping| ping["lease_by"] == 7)
    })
    .await;
    assert_eq!(ping["fail_closed"], "all");

    // Pings are answered with leases, but a purge is missing.
    replica.lag(true);
    let purge = replica.purge("first", r#"{"url":"/b"}"#, false);
    lags(&edge, "/a", true).await;
    replica.pinged().await;
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; fwd=bypass"));
    assert!(edge.metric("edge_control_lease_seconds").await <= 0.0);
    replica.lag(false);
    replica.acked(&purge).await;
    lags(&edge, "/a", false).await;
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; hit"));

    replica.refuse("/ping", Some((503, "no_quorum")));
    lags(&edge, "/a", true).await;
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; fwd=bypass"));
}

#[tokio::test]
async fn routes_stay_closed_until_the_control_plane_knows_them() {
    let Followed { origin, replica, edge, home: _home } =
        followed(on_loss("fail_closed", timer(500))).await;
    script(&origin, "/a", "max-age=60");
    lags(&edge, "/a", false).await;
    edge.get("/a").await;
    replica.refuse("/ping", Some((503, "no_quorum")));
    let site = json!({"default": true, "origins": ["origin-1"], "max_control_lag": timer(500)});
    replica.acked(&replica.configure("site/default", &site.to_string())).await;
    lags(&edge, "/a", true).await;
    let control = &explained(&edge, "/a").await["purges"]["control"];
    assert_eq!((&control["loss"], &control["held"]), (&json!("fail_closed"), &json!(true)));
    assert!(edge.get("/a").await.cache_status().starts_with("fra-1; fwd=bypass"));
    replica.refuse("/ping", None);
    assert_eq!(replica.pinged().await["fail_closed"], "none");
    eventually("it is open", WAIT_TIMEOUT, async || {
        let reported = explained(&edge, "/a").await;
        let control = &reported["purges"]["control"];
        (control["loss"] == "serve_stale" && control["held"] == false).then_some(())
    })
    .await;
}

#[tokio::test]
async fn restarted_edges_use_the_last_known_sites() {
    let Followed { origin, replica, edge, home } = followed(|_| {}).await;
    let site = r#"{"hosts":["shop.example"],"origins":["origin-1"]}"#;
    replica.acked(&replica.configure("site/shop", site)).await;
    replica.down(true);
    drop(edge);
    let mut edge = EdgeProcess::start(&origin, |edge| {
        follow(edge, home.path(), &[&replica]);
        edge.control.as_mut().unwrap().ready_after = HumanDuration::millis(100);
        edge.site.clear(); // only sites from the control plane remain
    })
    .await; // it is ready
    script(&origin, "/a", "max-age=60");
    let ask =
        async || Client::get_with(&format!("{}/a", edge.url()), &[("host", "shop.example")]).await;
    assert_eq!(ask().await.text(), "the page");
    let reply = ask().await;
    let reported = reply.cache_status();
    let metrics = ["edge_control_reachable", "edge_control_staleness_seconds"];
    let [reachable, staleness] = metrics.map(|name| edge.metric(name));
    assert_eq!((reachable.await, staleness.await), (0.0, f64::INFINITY));
    assert!(
        reported.starts_with("fra-1; fwd=stale; fwd-status=304")
            && reported.ends_with("detail=\"control-lag=unknown\""),
        "{reported}"
    );
    eventually("the log says it", WAIT_TIMEOUT, async || {
        let said = edge.process().stderr();
        said.contains("no control replica answers; serving continues").then_some(())
    })
    .await;

    let present = replica.purge("meanwhile", r#"{"url":"http://shop.example/a"}"#, false);
    replica.answer_with(&format!(
        "event: config\nid: c0\ndata: {{\"key\":\"site/shop\",\"value\":{site}}}\n\n\
         event: bookmark\nid: {present}\ndata: {{}}\n\n"
    ));
    replica.down(false);
    replica.acked(&present).await;
    let ask = || async {
        Client::get_with(&format!("{}/a", edge.url()), &[("host", "shop.example")]).await
    };
    eventually("it knows all again", WAIT_TIMEOUT, async || {
        let reply = ask().await;
        (!says_lag(&reply)).then_some(())
    })
    .await;
    assert_eq!(origin.count("/a"), 3, "what it fetched before it knew the purges is dropped once");
}
