//! Causes of misses, top lists, the tail and trials at one edge.

use bytes::Bytes;
use http::Method;
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::traffic::{check_causes, read_traffic, read_trial, start_trial};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::caching::origin_file::{File, bytes};

const FRESH: &str = "max-age=3600";

fn answer(seen: &ReceivedRequest) -> Script {
    let (path, query) = seen.path.split_once('?').unwrap_or((&seen.path, ""));
    let page = |body: String, lifetime| ok(body).header("cache-control", lifetime);
    match path.split('/').nth(1).unwrap_or_default() {
        "cookie" => page(path.to_owned(), FRESH).header("set-cookie", "lang=secret-de; Path=/"),
        "private" => page(format!("for {:?}", seen.header("cookie")), "private"),
        "short" if seen.header("if-none-match").is_some() => status(304).header("age", "61"),
        "short" => page(path.to_owned(), "max-age=60").header("age", "61").header("etag", "\"a\""),
        "large" => page("x".repeat(40_000), FRESH),
        "vary" => page(path.to_owned(), FRESH).header("vary", "x-device"),
        "rare" => page(format!("{}", query.ends_with("=49")), FRESH),
        "error" => status(500),
        "post" if query == "preview=valid" => page("draft".to_owned(), "private"),
        "streamed" => {
            let gate = Gate::closed();
            gate.open();
            page("head".to_owned(), FRESH)
                .then_wait_for(&gate, format!("{}", query.ends_with("=49")))
        }
        _ => page(path.to_owned(), FRESH),
    }
}

async fn start(change: impl FnOnce(&mut Edge)) -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", answer);
    let edge = EdgeProcess::start(&origin, |edge| {
        let site = "name = 'default'\ndefault = true\norigins = ['origin-1']\nnegative = {}\nfailure_ttl = '0s'\n\
            [[rule]]\nwhen = { path = ['/bypass/*'] }\nbypass = true\n\
            [[rule]]\nwhen = { path = ['/old/*'] }\nrewrite = '/new/$1'";
        edge.site[0] = toml::from_str(site).unwrap();
        edge.origin[0].breaker.enabled = Some(false);
        change(edge);
    })
    .await;
    (origin, edge)
}

async fn purge(edge: &EdgeProcess, order: Value) {
    let (url, body) = (format!("{}/v1/purges", edge.admin()), Bytes::from(order.to_string()));
    let headers = [("content-type", "application/json")];
    assert_eq!(Client::request(Method::POST, &url, &headers, body).await.status, 200);
}

fn find_row<'r>(rows: &'r Value, key: &str, value: &str) -> &'r Value {
    let row = rows.as_array().unwrap().iter().find(|row| row[key] == value);
    row.unwrap_or_else(|| panic!("no {key} {value} in {rows:#}"))
}

#[tokio::test]
async fn planted_causes_are_counted_exactly() {
    let (_origin, edge) = start(|_| {}).await;
    for round in 0..30 {
        let url = |path: &str| format!("{}{path}", edge.url());
        edge.get("/hit").await;
        edge.get(&format!("/blog/{}?fbclid=secret-{round}", round % 3)).await;
        edge.get(&format!("/old/a?gclid=secret-{round}")).await;
        for path in ["/cookie/a", "/private/a", "/short/a", "/bypass/a", "/error/a", "/purged"] {
            edge.get(path).await;
        }
        purge(&edge, json!({ "prefix": "/purged", "soft": round % 2 == 1 })).await;
        Client::get_with(&url("/vary/a"), &[("x-device", &format!("secret-{round}"))]).await;
        Client::request(Method::POST, &url("/form"), &[], Bytes::new()).await;
    }
    let report = read_traffic(edge.admin(), "site=default").await;
    let expected = json!({
        "first": 8, "query": 27 + 29, "expired": 29, "purged": 29, "variant": 29,
        "rule": 30, "method": 30, "not-stored": 60, "failed": 30,
    });
    assert_eq!(report["totals"]["causes"], expected, "{report:#}");
    assert_eq!((&report["totals"]["hits"], &report["totals"]["local"]), (&json!(29), &json!(0)));
    let details = [
        ("?fbclid", 27, "/blog/"),
        ("?gclid", 29, "/new/a"),
        ("header:x-device", 29, "/vary/a"),
        ("set-cookie:lang", 30, "/cookie/a"),
        ("private", 30, "/private/a"),
        ("server-error", 30, "/error/a"),
        ("unchanged", 29, "/short/a"),
        ("soft", 14, "/purged"),
        ("POST", 30, "/form"),
    ];
    for (detail, requests, prefix) in details {
        let row = find_row(&report["details"], "detail", detail);
        assert_eq!((&row["requests"], &row["prefix"]), (&json!(requests), &json!(prefix)), "{row}");
    }
    assert_eq!(find_row(&report["top"]["errors"], "name", "127.0.0.1/error/a")["value"], 30);
    let minutes = report["minutes"].as_array().unwrap().iter();
    assert_eq!(minutes.map(|it| it["totals"]["requests"].as_u64().unwrap()).sum::<u64>(), 330);
    assert!(!report.to_string().contains("secret"), "{report:#}");
    assert_eq!(check_causes(edge.admin()).await, 301);
    assert_eq!(edge.metric("edge_misses_total{site=\"default\",cause=\"purged\"}").await, 29.0);
}

#[tokio::test]
async fn cookies_are_blamed_only_for_an_asset_that_guests_do_not_get() {
    let (origin, edge) = start(|_| {}).await;
    let image = |body| ok(body).header("content-type", "image/png").header("cache-control", FRESH);
    origin.script("/logo", image("logo".to_owned()));
    origin.script_fn("/own", move |seen| image(format!("{:?}", seen.header("cookie"))));
    let cookie = [("cookie", "id=1")];
    edge.get_with("/logo", &cookie).await;
    assert_eq!(
        read_traffic(edge.admin(), "site=default").await["totals"]["causes"],
        json!({"first": 1})
    );
    eventually("the cookie is blamed", WAIT_TIMEOUT, async || {
        edge.get_with("/own", &cookie).await;
        let report = read_traffic(edge.admin(), "site=default").await;
        (report["details"][0]["detail"] == "cookie" && report["details"][0]["prefix"] == "/own")
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn top_lists_of_a_quiet_edge_are_exact_and_name_the_url_of_the_client() {
    let (_origin, edge) = start(|_| {}).await;
    for index in 0..12 {
        let url = format!("{}/old/a?page={}", edge.url(), index % 4);
        Client::get_with(&url, &[("user-agent", "reader/1")]).await;
    }
    let top = eventually("all responses have ended", WAIT_TIMEOUT, async || {
        let top = read_traffic(edge.admin(), "").await["top"].take();
        let is_complete = |list: &str| top[list][0]["value"] == 12;
        ["requests", "user-agents", "clients"].into_iter().all(is_complete).then_some(top)
    })
    .await;
    let url = "127.0.0.1/old/a";
    let rows = [("requests", url, 12), ("bytes", url, 72), ("misses", url, 4)];
    for (list, name, value) in rows.into_iter().chain([("user-agents", "reader/1", 12)]) {
        assert_eq!(top[list], json!([{ "name": name, "value": value, "error": 0 }]), "{list}");
    }
    assert_eq!(top["clients"][0]["name"], "127.0.0.1");
}

/// The broken variant: an edge that remembers nothing takes evictions for first requests.
#[tokio::test]
async fn evictions_are_told_from_first_requests() {
    for (remembered, first) in [(1_000_000, Some(60)), (0, None)] {
        let (origin, edge) = start(|edge| {
            edge.cache.capacity = "1MiB".parse().unwrap();
            edge.cache.max_body = "64KiB".parse().unwrap();
            edge.traffic = Some(toml::from_str(&format!("remembered = {remembered}")).unwrap());
        })
        .await;
        for index in 0..180 {
            edge.get(&format!("/large/{}", index % 60)).await;
        }
        let fetches =
            origin.all_requests().iter().filter(|seen| seen.path.starts_with("/large")).count();
        let causes = &read_traffic(edge.admin(), "").await["totals"]["causes"];
        let expected = match first {
            Some(first) => json!({ "first": first, "evicted": fetches - first }),
            None => json!({ "first": fetches }),
        };
        assert!(fetches > 100 && *causes == expected, "{fetches} fetches: {causes}");
    }
}

/// Waits until the trial has seen `requests`: a request joins it when its fetch has ended.
async fn wait_for_trial(edge: &EdgeProcess, requests: u64) -> Value {
    eventually("the trial has all requests", WAIT_TIMEOUT, async || {
        Some(read_trial(edge.admin(), "default").await).filter(|it| it["requests"] == requests)
    })
    .await
}

fn propose(mut settings: Value) -> Value {
    (settings["default"], settings["origins"]) = (json!(true), json!(["origin-1"]));
    settings
}

#[tokio::test]
async fn a_trial_predicts_the_hits_of_conditional_requests() {
    let site = propose(json!({
        "name": "default", "default_ttl": "1h", "rule": [{ "cookies": { "remove": ["_ga"] } }],
    }));
    let (origin, edge) = start(|_| {}).await;
    origin.script_fn("/style.css", |seen: &ReceivedRequest| {
        let response = if seen.header("if-none-match").is_some() { status(304) } else { ok("a") };
        response.header("etag", "\"a\"")
    });
    let changed = EdgeProcess::start(&origin, |edge| {
        edge.site[0] = serde_json::from_value(site.clone()).unwrap();
    })
    .await;
    start_trial(edge.admin(), "default", &site).await;
    let headers = [("cookie", "_ga=1"), ("if-none-match", "\"a\"")];
    let mut hits = 0;
    for (sent, count) in (1..).zip([2, 2, 1, 2, 2]) {
        assert!(!edge.get_with("/style.css", &headers[..count]).await.is_hit());
        hits += u64::from(changed.get_with("/style.css", &headers[..count]).await.is_hit());
        let trial = wait_for_trial(&edge, sent).await;
        assert_eq!(
            [&trial["current"]["hits"], &trial["proposed"]["hits"]],
            [&json!(0), &json!(hits)]
        );
    }
    assert_eq!(hits, 4);
}

#[tokio::test]
async fn a_trial_counts_a_range_as_a_hit_only_if_its_bytes_are_cached() {
    let (origin, edge) = start(|edge| edge.site[0].range_skip = "1KiB".parse().unwrap()).await;
    File::at(&origin, "/film", bytes(3 << 20, 1), "\"a\"").says("cache-control", FRESH);
    let site = propose(json!({ "name": "default", "range_fill": "slices" }));
    start_trial(edge.admin(), "default", &site).await;
    // The current site caches each range alone, and the proposed one its slice of 1 MiB.
    let steps = [(5_000, [0, 0]), (9_000, [0, 1]), (2_500_000, [0, 1]), (5_000, [1, 2])];
    for (sent, (first, want)) in (1..).zip(steps) {
        edge.get_with("/film", &[("range", &format!("bytes={first}-{}", first + 99))]).await;
        let trial = wait_for_trial(&edge, sent).await;
        assert_eq!(json!([trial["current"]["hits"], trial["proposed"]["hits"]]), json!(want));
    }
    assert_eq!(origin.requests("/film").len(), 3);
}

#[tokio::test]
async fn a_post_invalidates_its_url_in_a_trial() {
    let (_origin, edge) = start(|_| {}).await;
    start_trial(edge.admin(), "default", &propose(json!({ "name": "default" }))).await;
    let steps = [(Method::GET, 0), (Method::POST, 0), (Method::GET, 0), (Method::GET, 1)];
    for (sent, (method, hits)) in (1..).zip(steps) {
        Client::request(method, &format!("{}/topic", edge.url()), &[], Bytes::new()).await;
        assert_eq!(wait_for_trial(&edge, sent).await["proposed"]["hits"], hits);
    }
}

#[tokio::test]
async fn one_different_body_in_fifty_is_found() {
    for kind in ["rare", "streamed"] {
        let (_origin, edge) = start(|_| {}).await;
        start_trial(edge.admin(), "default", &propose(json!({ "query": { "drop": ["v"] } }))).await;
        for index in 0..50 {
            edge.get(&format!("/{kind}/a?v={index}")).await;
            let conflicts = wait_for_trial(&edge, index + 1).await["conflicts"].clone();
            assert_eq!(conflicts, u64::from(index == 49), "{kind} {index}");
        }
        let trial = read_trial(edge.admin(), "default").await;
        let example = json!({ "url": format!("127.0.0.1/{kind}/a"), "inputs": ["?v"] });
        assert_eq!(trial["examples"], json!([example]));
        assert_eq!(
            (&trial["current"]["hits"], &trial["proposed"]["hits"]),
            (&json!(0), &json!(49))
        );
    }
}

#[tokio::test]
async fn a_trial_starts_empty_changes_nothing_and_finds_shared_private_pages() {
    let (_origin, edge) = start(|_| {}).await;
    edge.get("/hit").await;
    let rules = json!([
        { "when": { "path": ["/private/*"] }, "ttl": "1h", "override_no_store": true,
          "request_remove": ["cookie"] },
        { "when": { "path": ["/cookie/*"] }, "set_cookie": "strip" },
        { "when": { "path": ["/moved"] }, "redirect": { "to": "/hit" } },
        { "when": { "path": ["/closed"] }, "respond": { "status": 403 } },
    ]);
    start_trial(edge.admin(), "default", &propose(json!({ "rule": rules }))).await;
    let mut sent = 0;
    for user in ["anna", "ben", "cleo"] {
        for path in ["/hit", "/cookie/a", "/moved", "/closed", "/private/a"] {
            let cookie = format!("session={user}");
            let headers = [("cookie", cookie.as_str())];
            let headers = &headers[..usize::from(path == "/private/a")];
            assert_eq!(
                Client::get_with(&format!("{}{path}", edge.url()), headers).await.status,
                200
            );
            sent += 1;
            wait_for_trial(&edge, sent).await;
        }
    }
    let trial = read_trial(edge.admin(), "default").await;
    assert_eq!(trial["current"], json!({ "hits": 6, "refused": 0, "redirected": 0 }));
    assert_eq!(trial["proposed"], json!({ "hits": 6, "refused": 3, "redirected": 3 }));
    let example = json!({ "url": "127.0.0.1/private/a", "inputs": ["cookie:session"] });
    assert_eq!((&trial["conflicts"], &trial["examples"]), (&json!(2), &json!([example])));
}

#[tokio::test]
async fn bad_requests_and_limits_name_their_cause() {
    let (_origin, edge) =
        start(|edge| edge.traffic = Some(toml::from_str("max_tails = 0").unwrap())).await;
    let reads = [
        ("/v1/traffic?site=other", 404, "no site other"),
        ("/v1/traffic?top=many", 400, "whole number"),
        ("/v1/traffic/tail?cause=bad-luck", 400, "not-stored"),
        ("/v1/traffic/tail?status=5", 400, "5xx"),
        ("/v1/traffic/tail", 429, "traffic.max_tails"),
        ("/v1/trials/default", 404, "no trial"),
    ];
    for (path, status, text) in reads {
        let reply = Client::get(&format!("{}{path}", edge.admin())).await;
        assert!(reply.status == status && reply.text().contains(text), "{path}: {}", reply.text());
    }
    start_trial(edge.admin(), "default", &propose(json!({}))).await;
    let orders = [
        (propose(json!({})), 7_200, 400, "one hour"),
        (propose(json!({ "ttll": 1 })), 1, 400, "ttll"),
        (json!({ "default": true, "origins": ["unknown"] }), 1, 400, "unknown"),
        (propose(json!({})), 1, 409, "another trial"),
    ];
    for (site, seconds, status, text) in orders {
        let order = json!({ "id": "second", "site": site, "seconds": seconds }).to_string();
        let url = format!("{}/v1/trials/default", edge.admin());
        let reply = Client::put_json(&url, &order, None).await;
        assert!(reply.status == status && reply.text().contains(text), "{}", reply.text());
    }
}

#[tokio::test]
async fn the_tail_filters_at_the_edge_and_hides_values() {
    let (_origin, edge) = start(|_| {}).await;
    let url = format!("{}/v1/traffic/tail?path=/blog/&from=0", edge.admin());
    assert_eq!(Client::get(&url).await.json()["lines"], json!([]));
    for path in ["/blog/a?token=secret&secret", "/other", "/blog/a?token=secret&secret"] {
        Client::get(&url).await; // keeps the tail open on a slow machine
        edge.get(path).await;
    }
    let lines = eventually("both lines have arrived", WAIT_TIMEOUT, async || {
        Client::get(&url).await.json()["lines"].as_array().cloned().filter(|it| it.len() == 2)
    })
    .await;
    let mut seen: Vec<_> =
        lines.iter().map(|it| format!("{} {} {}", it["url"], it["outcome"], it["cause"])).collect();
    seen.sort();
    let url = "\"127.0.0.1/blog/a?token&*\"";
    assert_eq!(seen, [format!("{url} \"hit\" null"), format!("{url} \"uri-miss\" \"first\"")]);
}

#[tokio::test]
async fn unchanged_bodies_count_despite_other_queries_and_a_late_end() {
    let (origin, edge) = start(|_| {}).await;
    let expired = || ok("page").header("cache-control", "max-age=60").header("age", "61");
    for round in 0..4 {
        for path in ["/a", "/a?page=2"] {
            origin.script(path, expired());
            edge.get(path).await;
        }
        for (path, end) in [("/late", "end".to_owned()), ("/changed", round.to_string())] {
            let gate = Gate::closed();
            let page =
                ok("x".repeat(20_000)).header("cache-control", "max-age=60").header("age", "61");
            origin.script(path, page.then_wait_for(&gate, end));
            let mut client = Client::http1(edge.url()).await.unwrap();
            let response = client.send_streaming(get(path)).await.unwrap();
            gate.open();
            http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
        }
    }
    let report = read_traffic(edge.admin(), "site=default").await;
    assert_eq!(report["totals"]["causes"]["expired"], 12, "{report:#}");
    assert_eq!(find_row(&report["details"], "detail", "unchanged")["requests"], 9, "{report:#}");
}
