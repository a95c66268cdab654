//! `POST /v1/outage` predicts what a rehearsal and a real outage show.

use std::collections::BTreeMap;

use meridian_config::edge::Profile;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Script, ScriptedOrigin, status};
use meridian_tests::size::choose_size;
use meridian_tests::traffic::read_traffic;
use meridian_tests::variant::keep_clients_on_http;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::origin_failures::outage::{
    Headers, LAST_RESORT, configure, page, post, purge, sign_mark,
};

const RULES: &str = "
[[rule]]
when.path = ['/copy/*']
last_resort = '1d'
[[rule]]
when.path = ['/stale/*']
stale_if_error = '1h'
[[rule]]
when.path = ['/rewritten/*']
rewrite = '/copy/$1'
[[rule]]
when.path = ['/bypass/*']
bypass = true
[[rule]]
when.path = ['/fixed/*']
respond.body = 'fixed'
[[rule]]
when.path = ['/forced/*']
ttl = '2h'
override_no_store = true
";

/// No sum of these times is near an age, so that no verdict changes during the test.
fn generate_response(random: &mut StdRng) -> Script {
    let headers: [(&str, f64, &[&str]); 11] = [
        ("cache-control", 0.6, &["max-age=0", "max-age=3600", "s-maxage=0", "s-maxage=3600"]),
        ("cache-control", 0.4, &["no-cache", "must-revalidate", "proxy-revalidate"]),
        ("cache-control", 0.3, &["public", "public", "private", "no-store"]),
        (
            "cache-control",
            0.2,
            &["stale-if-error=0", "stale-if-error=7200", "stale-while-revalidate=7200"],
        ),
        ("cdn-cache-control", 0.05, &["max-age=3600", "no-cache", "no-store"]),
        ("expires", 0.1, &["0", "Fri, 01 Jan 2100 00:00:00 GMT"]),
        ("age", 0.5, &["5400", "5400", "40000", "900000"]),
        ("etag", 0.4, &["\"a\"", "W/\"a\""]),
        ("vary", 0.2, &["Cookie", "Accept-Encoding", "*"]),
        ("set-cookie", 0.05, &["a=1"]),
        ("surrogate-key", 0.15, &["hard", "soft"]),
    ];
    let code = *[200, 200, 200, 200, 200, 200, 301, 302, 404, 500].choose(random).unwrap();
    headers.into_iter().fold(status(code).body("body"), |script, (name, share, values)| {
        if random.random_bool(share) {
            script.header(name, values.choose(random).unwrap())
        } else {
            script
        }
    })
}

async fn is_answered(
    client: &mut Client,
    path: &str,
    header: Option<(&'static str, &str)>,
) -> bool {
    let mut request = get(path);
    if let Some((name, value)) = header {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    !client.send(request).await.unwrap().status.is_server_error()
}

async fn query(edge: &EdgeProcess, query: Value) -> Vec<Value> {
    let reply = post(edge, "/v1/outage", query).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()["urls"].as_array().unwrap().clone()
}

#[tokio::test]
async fn report_rehearsal_and_a_real_cut_agree() {
    keep_clients_on_http();
    let seed = std::env::var("MERIDIAN_FUZZ_SEED").map_or(1, |seed| seed.parse().unwrap());
    let random = &mut StdRng::seed_from_u64(seed);
    for profile in [Profile::Cdn, Profile::Rfc] {
        let origin = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&origin, |edge| {
            configure(RULES)(edge);
            edge.site[0].profile = profile;
        })
        .await;
        let (client, mut urls) = (&mut Client::http1(edge.url()).await.unwrap(), Vec::new());
        for index in 0..choose_size(400, 1_000) {
            let areas = ["plain", "copy", "copy", "stale", "rewritten", "bypass", "fixed"];
            let area = areas[..if index % 10 == 0 { 7 } else { 5 }].choose(random).unwrap();
            urls.push(format!("/{area}/{index}"));
            origin.script_default(generate_response(random));
            is_answered(client, &urls[index], random.random_bool(0.2).then_some(("cookie", "a=1")))
                .await;
        }
        purge(&edge, json!({ "tag": "hard" })).await;
        purge(&edge, json!({ "tag": "soft", "soft": true })).await;

        let (requests, mark) = (origin.all_requests().len(), sign_mark(&edge).await);
        let report = query(&edge, json!({ "urls": urls, "headers": ["Accept: */*"] })).await;
        for (url, verdict) in urls.iter().zip(&report) {
            let rehearsed = is_answered(client, url, Some(("meridian-outage", &mark))).await;
            assert_eq!(verdict["survives"], rehearsed, "seed {seed}, rehearsal: {verdict}");
        }
        assert_eq!(origin.all_requests().len(), requests);
        drop(origin);
        let mut reasons = BTreeMap::<_, u32>::new();
        for (url, verdict) in urls.iter().zip(&report) {
            assert_eq!(
                verdict["survives"],
                is_answered(client, url, None).await,
                "seed {seed}: {verdict}"
            );
            *reasons.entry(verdict["reason"].as_str().unwrap()).or_default() += 1;
        }
        let wanted = "fresh stale last-resort rule bypass expired must-revalidate no-cache no-lifetime private purged";
        assert!(wanted.split(' ').all(|reason| reasons.contains_key(reason)), "{reasons:?}");
    }
}

#[tokio::test]
async fn verdicts_name_the_time_the_reason_and_the_fix() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(RULES)).await;
    let rows: [(&str, Headers<'_>, &str, u64, Option<&str>); 8] = [
        ("/a", &[("cache-control", "max-age=7200")], "fresh", 26, Some("last_resort")),
        ("/b", &[("cache-control", "s-maxage=7200")], "fresh", 2, Some("last_resort")),
        ("/copy/c", &[("age", "3600")], "last-resort", 23, Some("last_resort")),
        ("/d", &[], "no-lifetime", 0, Some("last_resort")),
        ("/e", &[("set-cookie", "a=1")], "set-cookie", 0, Some("strip_cookie")),
        ("/f", &[("cache-control", "private")], "private", 0, None),
        ("/g?v=1", &[("cache-control", "max-age=0")], "stale", 24, Some("last_resort")),
        ("/forced/h", &[("cache-control", "no-store, must-revalidate")], "fresh", 2, None),
    ];
    for (path, headers, reason, hours, fix) in rows {
        let before = &query(&edge, json!({ "urls": [path] })).await[0];
        assert_eq!((&before["reason"], &before["fix"]), (&json!("not-cached"), &json!("seed")));
        origin.script(path, page("page", headers));
        edge.get(path).await;
        let verdict = &query(&edge, json!({ "urls": [path] })).await[0];
        assert_eq!(
            (verdict["reason"].as_str(), verdict["fix"].as_str()),
            (Some(reason), fix),
            "{verdict}"
        );
        assert_eq!(verdict["seconds_left"].as_u64().unwrap().div_ceil(3_600), hours, "{verdict}");
    }
    origin.script("/login", status(302).header("cache-control", "no-cache, max-age=0"));
    edge.get("/login").await;
    let verdict = &query(&edge, json!({ "urls": ["/login"] })).await[0];
    assert!(verdict["reason"] == "no-cache" && verdict["fix"].is_null(), "{verdict}");
    for any_query in [false, true] {
        let verdict = &query(&edge, json!({ "urls": ["/g"], "any_query": any_query })).await[0];
        assert!(verdict["survives"] == any_query && verdict["by_query"] == any_query, "{verdict}");
    }
    assert_eq!(post(&edge, "/v1/outage", json!({ "urls": vec!["/"; 1_001] })).await.status, 400);
    assert_eq!(post(&edge, "/v1/outage", json!({ "site": "other" })).await.status, 404);
}

#[tokio::test]
async fn a_path_means_the_only_site_and_other_hosts_are_no_pages() {
    keep_clients_on_http();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(page("page", &[("cache-control", "max-age=60")]));
    for preserve_host in [false, true] {
        let edge = EdgeProcess::start(&origin, |edge| {
            edge.site[0].default = false;
            edge.site[0].hosts = vec!["shop.example".parse().unwrap()];
            edge.site[0].preserve_host = preserve_host;
        })
        .await;
        assert_eq!(edge.get_with("/scan", &[("host", "other.example")]).await.status, 421);
        edge.get_with("/a", &[("host", "shop.example")]).await;
        let verdicts = query(&edge, json!({ "urls": ["/a", "http://other.example/a"] })).await;
        assert_eq!([&verdicts[0]["reason"], &verdicts[1]["reason"]], ["fresh", "unknown-site"]);
        let rows = eventually("the request is in the top list", WAIT_TIMEOUT, async || {
            let rows = read_traffic(edge.admin(), "").await["top"]["requests"].take();
            rows.to_string().contains("shop.example/a").then_some(rows)
        })
        .await;
        assert_eq!(rows.as_array().unwrap().len(), 1, "{rows}");
    }
}

#[tokio::test]
async fn pages_list_the_assets_of_their_own_host() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, configure(LAST_RESORT)).await;
    let html = "<link rel=stylesheet href='a.css?v=2'><script src=//other.test/b.js></script>";
    origin.script_default(page(html, &[("content-type", "text/html")]));
    edge.get("/blog/").await;
    let verdict = &query(&edge, json!({ "urls": ["/blog/"], "assets": true })).await[0];
    assert_eq!(verdict["assets"], json!(["/blog/a.css?v=2"]));
}
