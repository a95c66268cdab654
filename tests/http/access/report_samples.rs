//! Traffic reports request a page again to show where it differs, but never one of a visitor.

use std::sync::atomic::{AtomicU32, Ordering};

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::traffic::{read_traffic, read_trial, start_trial};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::access::fixtures::{NETWORKS, OFFICE, get, rule, site};

/// All pages differ at every fetch. Only `/page` without a query is for everyone.
async fn start() -> (ScriptedOrigin, EdgeProcess) {
    let (origin, next_id) = (ScriptedOrigin::start().await, AtomicU32::new(0));
    origin.script_fn("", move |seen| {
        let id = next_id.fetch_add(1, Ordering::Relaxed);
        let is_local = seen.header("x-forwarded-for") == Some("127.0.0.1");
        let text = if seen.path == "/page" && !is_local { "public" } else { "personal" };
        let is_private = seen.path == "/account" || seen.path.starts_with("/reset/");
        ok(format!("{text} {id}"))
            .header("cache-control", if is_private { "private" } else { "max-age=3600" })
    });
    let text = rule("/staff/*", NETWORKS) + &rule("/en/*", "rewrite = '/$1'");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    (origin, edge)
}

fn list_repeated(origin: &ScriptedOrigin) -> Vec<String> {
    let all = origin.all_requests().into_iter();
    let repeated = all.filter(|seen| seen.header("user-agent") == Some("meridian-compare"));
    let mut targets: Vec<_> = repeated.map(|seen| seen.path).collect();
    targets.sort_unstable();
    targets.dedup();
    targets
}

#[tokio::test]
async fn misses_repeat_no_query_and_show_only_public_pages() {
    let (origin, edge) = start().await;
    let links = ["/page?gclid", "/account?fbclid", "/staff/pay?utm_id", "/en/staff/list?dclid"];
    for (index, link) in links.into_iter().enumerate() {
        let visitor = AtomicU32::new(0);
        eventually("a difference", WAIT_TIMEOUT, async || {
            let target = format!("{link}={}", visitor.fetch_add(1, Ordering::Relaxed));
            get(&edge, &target, &[OFFICE]).await;
            let report = read_traffic(edge.admin(), "site=default").await;
            report["differing"].get(index).map(drop)
        })
        .await;
    }
    let url = format!("{}/v1/comparisons/default", edge.admin());
    let pages = Client::request(Method::POST, &url, &[], "".into()).await;
    let probes = ["/account?fbclid=meridiancompare", "/page?gclid=meridiancompare"];
    assert_eq!(list_repeated(&origin), ["/account", probes[0], "/page", probes[1]]);
    assert!(
        pages.text().contains("public [differs]") && !pages.text().contains("personal"),
        "{pages:?}"
    );
}

#[tokio::test]
async fn a_trial_repeats_no_query_and_no_private_page() {
    let (origin, edge) = start().await;
    let rule = json!({"when": {"path": ["/reset/*"]}, "ttl": "1h", "override_no_store": true});
    let proposed = json!({"default": true, "origins": ["origin-1"], "query": {"drop": ["token"]}, "rule": [rule]});
    start_trial(edge.admin(), "default", &proposed).await;
    for (index, (path, sample)) in
        [("/page", Some("public [differs]")), ("/reset/secret", None)].into_iter().enumerate()
    {
        for token in ["anna", "ben"] {
            get(&edge, &format!("{path}?token={token}"), &[]).await;
        }
        let example = eventually("a conflict", WAIT_TIMEOUT, async || {
            read_trial(edge.admin(), "default").await["examples"].get(index).cloned()
        })
        .await;
        assert_eq!(example["difference"].as_str(), sample, "{path}");
    }
    assert_eq!(list_repeated(&origin), ["/page"]);
}
