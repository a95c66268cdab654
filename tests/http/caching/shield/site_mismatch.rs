//! A child and its shield with different versions of a site.

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::caching::shield::{SECRET, Tiers, ask, record_fingerprint, tiers};
use crate::control_plane::mock_replica::Replica;

/// Tiers with a second origin, `staff`, which no site uses yet.
async fn start_tiers() -> (Tiers, ScriptedOrigin) {
    let staff = ScriptedOrigin::start().await;
    staff.script_default(ok("secret"));
    let tiers = tiers(|edge| {
        edge.peers.insert("staff".parse().unwrap(), staff.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'staff'").unwrap());
    })
    .await;
    tiers.origin.script_default(ok("public").header("cache-control", "no-store"));
    for replica in [&tiers.above, &tiers.below] {
        put_rules(replica, json!([])).await;
    }
    (tiers, staff)
}

async fn put_rules(replica: &Replica, rules: Value) {
    let origins: Vec<_> = ["origin-1"].into_iter().chain(rules[0]["origin"].as_str()).collect();
    let site = json!({"default": true, "origins": origins, "rule": rules});
    replica.acked(&replica.configure("site/default", &site.to_string())).await;
}

fn guarded_route() -> Value {
    json!([{"name": "staff", "when": {"path": ["/staff/*"]}, "origin": "staff", "networks": {"allow": ["10.0.0.0/8"]}}])
}

/// Sends requests until the child reports a bypass of its shield, or no longer does.
async fn wait_for_bypass(tiers: &Tiers, is_expected: bool) {
    eventually(format!("a bypass is reported: {is_expected}"), WAIT_TIMEOUT, async || {
        assert_eq!(tiers.child.get("/page").await.text(), "public");
        let status = Client::get(&format!("{}/v1/status", tiers.child.admin())).await.json();
        let problems = status["problems"].to_string();
        assert!(!problems.contains("shield_unhealthy") && !problems.contains("breaker_open"));
        (problems.contains("tier_bypassed") == is_expected).then_some(())
    })
    .await;
    let url = format!("{}/v1/outage", tiers.child.admin());
    let headers = [("content-type", "application/json")];
    let report =
        Client::request(Method::POST, &url, &headers, r#"{"urls":["/page"]}"#.into()).await.json();
    assert_eq!(report["urls"][0]["shield"].is_null(), is_expected, "{report}");
}

#[tokio::test]
async fn a_child_without_the_new_guard_does_not_get_the_new_route() {
    let (tiers, staff) = start_tiers().await;
    put_rules(&tiers.above, guarded_route()).await;
    assert_eq!(tiers.shield.get("/staff/pay").await.status, 403);
    let url = format!("{}/staff/pay", tiers.child.url());
    assert_eq!(Client::request(Method::POST, &url, &[], "form".into()).await.text(), "public");
    assert_eq!(tiers.origin.count("/staff/pay"), 1, "a declined POST is sent once");
    assert_eq!(tiers.child.get("/staff/pay").await.text(), "public");
    assert_eq!(staff.count("/staff/pay"), 0);

    wait_for_bypass(&tiers, true).await;
    put_rules(&tiers.below, guarded_route()).await;
    wait_for_bypass(&tiers, false).await;
    assert!(tiers.child.get("/page").await.cache_statuses().starts_with("iad-1"));
}

#[tokio::test]
async fn a_child_that_is_too_old_is_refused() {
    let tiers = tiers(|_| {}).await;
    let fingerprint = record_fingerprint(&tiers.origin).await;
    let unprefixed = ("meridian-fingerprint", fingerprint.strip_prefix("2:").unwrap());
    let claims = [("meridian-secret", SECRET), ("meridian-site", "default"), unprefixed];
    tiers.origin.script("/page", ok("page"));
    for claims in [&claims[..2], &claims] {
        let refused = ask(&tiers.shield, "/page", claims).await;
        assert_eq!((refused.status.as_u16(), refused.header("meridian-node")), (421, None));
        assert!(refused.text().contains("older than 0.8.0"), "{refused:?}");
    }
    assert_eq!(tiers.origin.count("/page"), 0);
}

#[tokio::test]
async fn a_child_that_has_lost_the_guard_does_not_get_the_old_route() {
    let (tiers, _staff) = start_tiers().await;
    for replica in [&tiers.above, &tiers.below] {
        put_rules(replica, guarded_route()).await;
    }
    assert_eq!(tiers.child.get("/staff/pay").await.status, 403);
    put_rules(&tiers.below, json!([])).await;
    assert_eq!(tiers.child.get("/staff/pay").await.text(), "public");
}

#[tokio::test]
async fn other_ttls_and_client_headers_are_no_mismatch() {
    let (tiers, _staff) = start_tiers().await;
    put_rules(&tiers.above, json!([{"name": "new", "ttl": "1h", "response_set": ["X-New: 1"]}]))
        .await;
    tiers.origin.script("/page", ok("page"));
    let reply = tiers.child.get("/page").await;
    assert!(reply.cache_statuses().starts_with("iad-1; fwd=uri-miss"), "{reply:?}");
    assert_eq!(reply.header("x-new"), None);
}

#[tokio::test]
async fn status_reports_a_shield_that_stays_behind() {
    let (tiers, _staff) = start_tiers().await;
    tiers.below.purged("p", r#"{"tag":"red"}"#, false).await;
    wait_for_bypass(&tiers, true).await;
    tiers.above.purged("p", r#"{"tag":"red"}"#, false).await;
    wait_for_bypass(&tiers, false).await;
}
