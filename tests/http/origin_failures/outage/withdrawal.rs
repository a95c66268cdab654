//! A page that the origin has withdrawn does not return, and a refusal of one client withdraws it only briefly.

use http_body_util::BodyExt;
use meridian_config::edge::{Edge, RangeFill};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::access::mismatches::Mismatches;
use crate::buckets::{add_disk, send, wait_for_disk};
use crate::caching::origin_file::{File, bytes};
use crate::origin_failures::outage::{
    Headers, LAST_RESORT, configure, get_with, page, post, start_tiers,
};

pub(super) const NO_RULES: &str = "rule = []";

pub(super) const STALE: Headers<'_> =
    &[("cache-control", "max-age=60"), ("age", "100"), ("etag", "\"1\"")];
const PUBLIC_STALE: Headers<'_> =
    &[("cache-control", "public, max-age=60"), ("age", "100"), ("etag", "\"1\"")];

/// Pages that cover an outage: the first as a stale response, the others as last-resort copies.
const PAGES: [(&str, Headers<'_>); 3] = [
    ("stale", STALE),
    ("no-cache", &[("cache-control", "no-cache"), ("etag", "\"1\"")]),
    ("bare", &[]),
];

const BOT: (&str, &str) = ("user-agent", "bot");

/// The ways in which an origin closes a page.
fn list_refusals() -> [(&'static str, Script); 11] {
    let redirect = |code| status(code).header("location", "/login");
    [
        ("401", status(401)),
        ("403", status(403)),
        ("451", status(451)),
        ("404", status(404)),
        ("404-no-cache", status(404).header("cache-control", "no-cache")),
        ("410-no-store", status(410).header("cache-control", "no-store")),
        ("302", redirect(302)),
        ("303", redirect(303)),
        ("307", redirect(307)),
        ("private", page("log in", &[("cache-control", "private")])),
        ("no-store", page("log in", &[("cache-control", "no-store")])),
    ]
}

/// An edge that remembers no failure, so that each request shows the origin's current state.
pub(super) async fn start_edge(
    origin: &ScriptedOrigin,
    rules: &'static str,
    change: impl FnOnce(&mut Edge),
) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        configure(rules)(edge);
        change(edge);
    })
    .await
}

/// Call it before the origin changes, so that a recheck sees the state that caused it.
pub(super) async fn wait_for_rechecks(edge: &EdgeProcess) {
    eventually("no recheck runs", WAIT_TIMEOUT, async || {
        (edge.metric("edge_rechecks_running").await == 0.0).then_some(())
    })
    .await;
}

async fn count_rechecks(edge: &EdgeProcess, result: &str) -> f64 {
    let metrics = Client::get(&format!("{}/metrics", edge.admin())).await;
    let label = format!("result=\"{result}\"");
    let lines = metrics.text().lines();
    let lines =
        lines.filter(|line| line.starts_with("edge_rechecks_total") && line.contains(&label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

async fn serves_old(edge: &EdgeProcess, path: &str) -> bool {
    edge.get(path).await.text() == "old"
}

/// Caches each of `pages` once per refusal, and lets an anonymous client get that refusal. Returns the paths.
async fn withdraw_pages(
    origin: &ScriptedOrigin,
    edge: &EdgeProcess,
    pages: &[(&str, Headers<'_>)],
) -> Vec<String> {
    let mut paths = Vec::new();
    for (kind, headers) in pages {
        for (name, refusal) in list_refusals() {
            let path = format!("/{kind}/{name}");
            origin.script(&path, page("old", headers));
            edge.get(&path).await;
            origin.script(&path, refusal);
            assert!(!serves_old(edge, &path).await, "{path}");
            paths.push(path);
        }
    }
    wait_for_rechecks(edge).await;
    paths
}

#[tokio::test]
async fn a_withdrawn_page_does_not_cover_an_outage() {
    let mut wrong = Mismatches::default();
    for (rules, pages) in [(NO_RULES, &PAGES[..1]), (LAST_RESORT, &PAGES[..])] {
        let origin = ScriptedOrigin::start().await;
        let edge = start_edge(&origin, rules, |_| {}).await;
        origin.script("/open", page("old", STALE));
        edge.get("/open").await;
        let paths = withdraw_pages(&origin, &edge, pages).await;
        for path in &paths {
            origin.script(path, status(500));
            wrong.compare(format!("500 {path}"), serves_old(&edge, path).await, false);
        }
        drop(origin);
        for path in &paths {
            wrong.compare(format!("down {path}"), serves_old(&edge, path).await, false);
        }
        assert!(serves_old(&edge, "/open").await);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn explain_shows_a_withdrawal() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    let url = format!("{}/v1/explain?url=/a", edge.admin());
    let explain = async || {
        let stored = &Client::get(&url).await.json()["stored"][0];
        (stored["withdrawn"] == true, stored["stale_if_error_ends_in_seconds"] != 0)
    };
    origin.script("/a", page("old", STALE));
    edge.get("/a").await;
    assert_eq!(explain().await, (false, true));
    // A recheck that fails leaves the response in the cache.
    origin
        .script_fn("/a", |seen| status(if seen.header(BOT.0) == Some(BOT.1) { 403 } else { 500 }));
    get_with(&edge, "/a", &[BOT]).await;
    wait_for_rechecks(&edge).await;
    assert_eq!(explain().await, (true, false));
}

#[tokio::test]
async fn a_withdrawn_page_does_not_cover_a_slow_origin() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    origin.script("/open", page("old", STALE));
    edge.get("/open").await;
    let paths = withdraw_pages(&origin, &edge, &PAGES[..1]).await;
    // Only now, or the timer would also replace the refusals.
    let file = edge.home().join("edge.toml");
    let mut config: Edge = toml::from_str(&std::fs::read_to_string(&file).unwrap()).unwrap();
    config.site[0].serve_stale_after = Some(HumanDuration::millis(1));
    std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();
    assert_eq!(post(&edge, "/v1/reload", json!({})).await.status, 200);
    let mut wrong = Mismatches::default();
    for path in &paths {
        origin.script(path, status(403).with_delay(HumanDuration::millis(50).get()));
        wrong.compare(path, edge.get(path).await.status.as_u16(), 403);
    }
    origin.script("/open", status(403).wait_for(&Gate::closed()));
    assert!(serves_old(&edge, "/open").await);
    wrong.assert_none();
}

#[tokio::test]
async fn a_refused_background_refresh_ends_stale_while_revalidate() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    let headers = [("cache-control", "max-age=1, stale-while-revalidate=600"), ("age", "5")];
    let mut wrong = Mismatches::default();
    for (name, refusal) in list_refusals() {
        let path = format!("/{name}");
        origin.script(&path, page("old", &headers));
        edge.get(&path).await;
        origin.script(&path, refusal);
        assert!(serves_old(&edge, &path).await, "{path}");
        eventually(format!("{path} is no longer served"), WAIT_TIMEOUT, async || {
            (!serves_old(&edge, &path).await).then_some(())
        })
        .await;
        wait_for_rechecks(&edge).await;
        origin.script(&path, status(500));
        wrong.compare(&path, serves_old(&edge, &path).await, false);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_shield_that_missed_a_refusal_because_of_a_rule_is_not_asked() {
    let rules = "[[rule]]\nquery = { drop = ['view'] }\n\
                 [[rule]]\nname = 'r'\nwhen.query = [{ name = 'view' }]\nrequest_remove = ['Cookie']";
    let origin = ScriptedOrigin::start().await;
    let [shield, edge] = start_tiers(&origin, rules).await;
    origin.script_default(page("old", &[("cache-control", "max-age=3600")]));
    assert!(serves_old(&shield, "/a?view").await);
    origin.script_default(status(401));
    // The first goes upstream without `view`, the others as they are.
    assert_eq!(edge.get("/a?view").await.status, 401);
    assert_eq!(send(&edge, "HEAD /a?view", &[]).await.status, 401);
    assert_eq!(get_with(&edge, "/a?view", &[("if-match", "*")]).await.status, 401);
}

#[tokio::test]
async fn a_head_under_other_rules_withdraws_the_page_unless_a_get_is_still_admitted() {
    let rules = "[[rule]]\nwhen.method = ['GET']\nrequest_set = ['X-Pass: 1']";
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, rules, |_| {}).await;
    for (path, admits_get) in [("/closed", false), ("/open", true)] {
        origin.script(path, page("old", STALE));
        edge.get(path).await;
        origin.script_fn(path, move |seen| match seen.header("x-pass") {
            Some(_) if admits_get => page("old", STALE),
            _ => status(403),
        });
        assert_eq!(send(&edge, &format!("HEAD {path}"), &[]).await.status, 403);
        wait_for_rechecks(&edge).await;
        origin.script(path, status(500));
        assert_eq!(serves_old(&edge, path).await, admits_get, "{path}");
    }
}

#[tokio::test]
async fn a_refused_head_withdraws_the_page() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, LAST_RESORT, |_| {}).await;
    let mut wrong = Mismatches::default();
    for (kind, headers) in PAGES {
        for code in [404, 410, 403, 302] {
            let path = format!("/{kind}/{code}");
            origin.script(&path, page("old", headers));
            edge.get(&path).await;
            origin.script(&path, status(code));
            assert_eq!(send(&edge, &format!("HEAD {path}"), &[]).await.status, code);
            wait_for_rechecks(&edge).await;
            origin.script(&path, status(500));
            wrong.compare(&path, serves_old(&edge, &path).await, false);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_withdrawal_survives_a_restart() {
    let mut wrong = Mismatches::default();
    for signal in [Signal::TERM, Signal::KILL] {
        let origin = ScriptedOrigin::start().await;
        let mut edge = start_edge(&origin, LAST_RESORT, add_disk).await;
        wait_for_disk(&edge).await;
        let paths =
            PAGES.map(|(kind, _)| ["GET", "HEAD", "open"].map(|how| format!("/{kind}/{how}")));
        for ((_, headers), paths) in PAGES.iter().zip(&paths) {
            origin.script_default(page("old", headers));
            for path in paths {
                edge.get(path).await;
            }
        }
        // From here on, the pages are only on the disk.
        edge.restart(Signal::TERM).await;
        wait_for_disk(&edge).await;
        origin.script_default(status(403));
        for [by_get, by_head, _] in &paths {
            assert_eq!(edge.get(by_get).await.status, 403);
            assert_eq!(send(&edge, &format!("HEAD {by_head}"), &[]).await.status, 403);
        }
        wait_for_rechecks(&edge).await;
        eventually("the disk is written", WAIT_TIMEOUT, async || {
            let status = Client::get(&format!("{}/v1/status", edge.admin())).await.json();
            (status["disk"]["waiting_bytes"] == 0).then_some(())
        })
        .await;
        edge.restart(signal).await;
        wait_for_disk(&edge).await;
        origin.script_default(status(500));
        for [by_get, by_head, open] in &paths {
            // A request waits only briefly for the disk.
            eventually(open, WAIT_TIMEOUT, async || serves_old(&edge, open).await.then_some(()))
                .await;
            for path in [by_get, by_head] {
                wrong.compare(format!("{signal:?} {path}"), serves_old(&edge, path).await, false);
            }
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_fetch_that_began_before_a_refusal_does_not_restore_the_page() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, LAST_RESORT, |_| {}).await;
    let fresh: (_, Headers<'_>) = ("fresh", &[("cache-control", "max-age=600")]);
    let mut wrong = Mismatches::default();
    for (kind, headers) in PAGES.into_iter().chain([fresh]) {
        for code in [403, 404] {
            let (path, gate) = (format!("/{kind}/{code}"), Gate::closed());
            let slow =
                page("o", headers).header("vary", "Accept-Language").then_wait_for(&gate, "ld");
            origin.script(&path, slow);
            let mut client = Client::http1(edge.url()).await.unwrap();
            let response = client.send_streaming(get(&path)).await.unwrap();
            origin.script(&path, status(code));
            // Another variant, so that it does not join the slow fetch.
            assert_eq!(get_with(&edge, &path, &[("accept-language", "de")]).await.status, code);
            wait_for_rechecks(&edge).await;
            gate.open();
            assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "old");
            origin.script(&path, status(500));
            wrong.compare(&path, serves_old(&edge, &path).await, false);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_304_that_began_before_a_refusal_does_not_restore_the_page() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    origin.script("/", page("old", STALE));
    edge.get("/").await;
    let confirmation = status(304).header("etag", "\"1\"").header("cache-control", "max-age=600");
    origin.script_fn("/", {
        let gate = gate.clone();
        move |seen| match seen.header("x-slow") {
            Some(_) => confirmation.clone().wait_for(&gate),
            None => status(403),
        }
    });
    tokio::join!(get_with(&edge, "/", &[("x-slow", "1")]), async {
        eventually("the revalidation arrives", WAIT_TIMEOUT, async || {
            (origin.count("/") == 2).then_some(())
        })
        .await;
        assert_eq!(send(&edge, "HEAD /", &[]).await.status, 403);
        gate.open();
    });
    assert_eq!(edge.get("/").await.status, 403);
}

#[tokio::test]
async fn a_withdrawal_applies_at_the_edge_and_its_shield() {
    let origin = ScriptedOrigin::start().await;
    let [mut shield, edge] = start_tiers(&origin, LAST_RESORT).await;
    origin.script("/open", page("old", STALE));
    edge.get("/open").await;
    let paths = withdraw_pages(&origin, &edge, &PAGES).await;
    wait_for_rechecks(&shield).await;
    drop(origin);
    let mut wrong = Mismatches::default();
    for path in &paths {
        let got = [serves_old(&edge, path).await, serves_old(&shield, path).await];
        wrong.compare(format!("edge and shield {path}"), got, [false; 2]);
    }
    shield.process().signal(Signal::KILL);
    shield.process().wait().await;
    for path in &paths {
        wrong.compare(format!("edge alone {path}"), serves_old(&edge, path).await, false);
    }
    assert!(serves_old(&edge, "/open").await);
    wrong.assert_none();
}

pub(super) fn enable_slices(edge: &mut Edge) {
    edge.site[0].range_fill = Some(RangeFill::Slices);
    edge.site[0].slice_size = ByteSize::kib(64);
    edge.site[0].slice_run = Some(ByteSize::kib(64));
}

#[tokio::test]
async fn slices_of_a_withdrawn_file_are_not_served() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, enable_slices).await;
    let (cached, missing) = ([("range", "bytes=0-9")], [("range", "bytes=200000-200009")]);
    let mut wrong = Mismatches::default();
    // The edge learns of it from a stale file's revalidation, or from another slice of a fresh one.
    for (method, age, refused) in
        [("GET", "100", cached), ("HEAD", "100", cached), ("GET", "0", missing)]
    {
        for (name, refusal) in list_refusals() {
            let path = format!("/{method}/{age}/{name}");
            File::at(&origin, &path, bytes(300_000, 1), "\"1\"").says("age", age);
            assert_eq!(get_with(&edge, &path, &cached).await.status, 206);
            origin.script(&path, status(500));
            assert_eq!(get_with(&edge, &path, &cached).await.status, 206, "{path}");
            origin.script(&path, refusal);
            send(&edge, &format!("{method} {path}"), &refused).await;
            wait_for_rechecks(&edge).await;
            origin.script(&path, status(500));
            let reply = get_with(&edge, &path, &cached).await;
            wrong.compare(&path, reply.status.is_server_error(), true);
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn bots_and_logged_in_users_do_not_end_outage_protection() {
    let user = ("cookie", "session=anna");
    let private = page("anna", &[("cache-control", "private")]);
    let rows = [
        ("bot", BOT, status(403)),
        ("bot-challenge", BOT, status(302).header("location", "/challenge")),
        ("user", user, private.clone()),
        ("user-redirect", user, status(302).header("location", "/dashboard")),
        ("user-refused", user, status(403)),
        ("bearer", ("authorization", "Bearer anna"), private.clone()),
        ("wrong-key", ("x-api-key", "wrong"), status(401)),
    ];
    let mut wrong = Mismatches::default();
    for has_shield in [false, true] {
        let origin = ScriptedOrigin::start().await;
        let nodes = match has_shield {
            true => Vec::from(start_tiers(&origin, LAST_RESORT).await),
            false => vec![start_edge(&origin, LAST_RESORT, |_| {}).await],
        };
        let (edge, mut paths) = (nodes.last().unwrap(), Vec::new());
        for (kind, headers) in PAGES {
            for (name, (header, value), answer) in rows.clone() {
                let path = format!("/{kind}/{name}");
                origin.script_fn(&path, move |seen| match seen.header(header) == Some(value) {
                    true => answer.clone(),
                    false => page("old", headers),
                });
                edge.get(&path).await;
                assert_ne!(get_with(edge, &path, &[(header, value)]).await.text(), "old", "{path}");
                for node in nodes.iter().rev() {
                    wait_for_rechecks(node).await;
                }
                paths.push(path);
            }
        }
        drop(origin);
        for path in paths {
            wrong.compare(
                format!("shield={has_shield} {path}"),
                serves_old(edge, &path).await,
                true,
            );
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_recheck_has_no_client_headers_and_its_body_is_not_served() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    // The origin may trust a request that comes from the edge itself.
    let internal = page("internal", &[("cache-control", "max-age=600")]);
    for (result, answer, is_restored) in [
        ("restored", internal, true),
        ("confirmed", status(403), false),
        ("failed", status(500), false),
    ] {
        let (path, gate) = (format!("/{result}"), Gate::closed());
        origin.script(&path, page("old", STALE));
        edge.get(&path).await;
        let answer = answer.wait_for(&gate);
        origin.script_fn(&path, move |seen| match seen.header("x-client") {
            Some("bot") => status(403),
            Some(_) => status(500),
            None => answer.clone(),
        });
        let headers = [("x-client", "bot"), BOT, ("accept-language", "de")];
        assert_eq!(get_with(&edge, &path, &headers).await.status, 403);
        assert_eq!(edge.metric("edge_rechecks_running").await, 1.0, "{result}");
        let recheck = eventually("the recheck arrives", WAIT_TIMEOUT, async || {
            origin.requests(&path).get(2).cloned()
        })
        .await;
        assert!(headers.iter().all(|(name, value)| recheck.header(name) != Some(value)));
        let visit = async || get_with(&edge, &path, &[("x-client", "reader")]).await;
        assert_eq!(visit().await.status, 500, "{result}: hidden until the recheck ends");
        gate.open();
        wait_for_rechecks(&edge).await;
        assert_eq!(count_rechecks(&edge, result).await, 1.0, "{result}");
        assert_eq!(visit().await.text(), if is_restored { "old" } else { "" }, "{result}");
    }
}

#[tokio::test]
async fn a_page_that_reopens_covers_outages_again() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    for path in withdraw_pages(&origin, &edge, &PAGES[..1]).await {
        origin.script_fn(&path, |seen| match seen.header("if-none-match") {
            Some(_) => {
                STALE.iter().fold(status(304), |head, (name, value)| head.header(name, value))
            }
            None => page("old", STALE),
        });
        assert!(serves_old(&edge, &path).await, "{path}");
        origin.script(&path, status(500));
        assert!(serves_old(&edge, &path).await, "{path}");
    }
}

#[tokio::test]
async fn a_withdrawal_covers_all_variants_unless_one_user_was_refused() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, NO_RULES, |_| {}).await;
    let mut wrong = Mismatches::default();
    for (vary, values, want) in
        [("accept-language", ["de", "fr"], [500, 500]), ("cookie", ["s=anna", "s=ben"], [500, 200])]
    {
        let path = format!("/{vary}");
        let visit = async |value| get_with(&edge, &path, &[(vary, value)]).await.status.as_u16();
        origin.script(&path, page("old", STALE).header("vary", vary));
        assert_eq!([visit(values[0]).await, visit(values[1]).await], [200; 2]);
        origin.script(&path, status(403));
        assert_eq!(visit(values[0]).await, 403);
        wait_for_rechecks(&edge).await;
        origin.script(&path, status(500));
        wrong.compare(vary, [visit(values[0]).await, visit(values[1]).await], want);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_login_redirect_withdraws_the_copy_of_one_forward_auth_user() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/auth", |request| {
        status(200).header("remote-user", request.header("cookie").unwrap())
    });
    let rule = format!(
        "[[rule]]\nforward_auth = {{ url = '{}/auth', copy_headers = ['Remote-User'], timeout = '1m' }}",
        origin.url()
    );
    let edge =
        start_edge(&origin, rule.leak(), |edge| edge.site[0].store_with_cookies = Some(true)).await;
    for (name, refusal) in list_refusals() {
        let path = format!("/{name}");
        let visit = async |user: &str| edge.get_with(&path, &[("cookie", user)]).await;
        origin.script(&path, page("old", PUBLIC_STALE));
        visit("sid=anna").await;
        visit("sid=ben").await;
        origin.script(&path, refusal);
        visit("sid=anna").await;
        origin.script(&path, status(500));
        assert_ne!(visit("sid=anna").await.text(), "old", "{name}");
        assert_eq!(visit("sid=ben").await.text(), "old", "{name}");
    }
}

#[tokio::test]
async fn a_login_redirect_withdraws_the_copy_that_forward_auth_users_share() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/auth", status(200));
    let rule =
        format!("[[rule]]\nforward_auth = {{ url = '{}/auth', timeout = '1m' }}", origin.url());
    let edge =
        start_edge(&origin, rule.leak(), |edge| edge.site[0].store_with_cookies = Some(true)).await;
    for (path, is_closed) in [("/closed", true), ("/open", false)] {
        let visit = async |user: &str| edge.get_with(path, &[("cookie", user)]).await;
        origin.script(path, page("old", PUBLIC_STALE));
        visit("sid=anna").await;
        origin.script_fn(path, move |seen| {
            if is_closed || seen.header("cookie") == Some("sid=anna") {
                return status(302).header("location", "/login");
            }
            page("old", PUBLIC_STALE)
        });
        assert_eq!(visit("sid=anna").await.status, 302, "{path}");
        wait_for_rechecks(&edge).await;
        origin.script(path, status(500));
        assert_eq!(visit("sid=ben").await.text() == "old", !is_closed, "{path}");
    }
}
