//! The edge is the first guest of a static asset: it repeats a request that only cookies kept out of
//! the cache, and caches the response if it is the same.

use bytes::Bytes;
use meridian_tests::client::Reply;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::{
    API_KEY, BEARER, CONSENT, COOKIE, HTML, Header, MODIFIED, OTHER_USER, add_headers,
    greet_client, guard_file, name_client, start_edge,
};
use crate::access::fixtures::{function, site, start_shielded};
use crate::access::mismatches::Mismatches;
use crate::buckets::call_admin;
use crate::caching::origin_file::{File, bytes};

const CSS: Header = ("content-type", "text/css");
const IMAGE: Header = ("content-type", "image/png");
/// As from nginx's `expires`.
const PLAIN_TTL: Header = ("cache-control", "max-age=3600");
const TAG: Header = ("etag", "\"1\"");
const MIB: usize = 1 << 20;

fn style_sheet() -> Script {
    add_headers(ok("css"), &[CSS, PLAIN_TTL])
}

/// Sends a request, and waits for the check that it may cause. That starts before the response ends.
async fn visit(edge: &EdgeProcess, path: &str, headers: &[(&str, &str)]) -> Reply {
    let reply = edge.get_with(path, headers).await;
    wait_for_fetches(edge).await;
    reply
}

async fn wait_for_fetches(edge: &EdgeProcess) {
    eventually("no fetch is running", WAIT_TIMEOUT, async || {
        (edge.metric("edge_fetches").await == 0.0).then_some(())
    })
    .await;
}

fn list_clients(origin: &ScriptedOrigin, path: &str) -> Vec<&'static str> {
    origin.requests(path).iter().map(name_client).collect()
}

#[tokio::test]
async fn assets_become_hits_although_every_client_has_cookies() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    let open = Gate::closed();
    open.open();
    let rows = [
        ("/expires.css", style_sheet()),
        ("/dated.css", add_headers(ok("css"), &[CSS, MODIFIED])),
        ("/chunked.css", style_sheet().body("c").then_wait_for(&open, "ss")),
    ];
    for (path, script) in rows {
        origin.script(path, script);
        for number in 0..5 {
            let reply = visit(&edge, path, &[("cookie", &format!("PHPSESSID={number}"))]).await;
            assert_eq!((reply.text(), reply.is_hit()), ("css", number > 0), "{path} {number}");
        }
        assert_eq!(origin.count(path), 2, "{path}");
    }
}

#[tokio::test]
async fn the_guests_request_has_only_listed_headers_and_the_clients_address() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(style_sheet().header("vary", "X-Theme"));
    let rules = "[[rule]]\nkey_headers = ['X-Tenant']\nkey_cookies = ['lang']\n\
                 [[rule]]\nwhen.header = [{ name = 'X-Beta' }]\nrequest_set = ['X-Version: 2']";
    let edge = start_edge(&origin, rules).await;
    let kept = [
        ("accept", "text/css"),
        ("accept-language", "de"),
        ("user-agent", "Firefox"),
        ("x-theme", "dark"),
        ("x-tenant", "acme"),
        ("x-beta", "1"),
    ];
    let own = [
        ("cookie", "session=anna; lang=de"),
        ("x-member", "anna"),
        ("referer", "http://shop.example/reset?token=1"),
        ("x-forwarded-for", "192.0.2.7"),
    ];
    let headers = [&kept[..], &own].concat();
    visit(&edge, "/a.css", &headers).await;
    assert!(edge.get_with("/a.css", &headers).await.is_hit());
    let [user, guest] = &origin.requests("/a.css")[..] else { panic!("{origin:?}") };
    for (name, value) in kept {
        assert_eq!(guest.header(name), Some(value));
    }
    let want = [Some("lang=de"), None, None, user.header("x-forwarded-for")];
    assert_eq!(own.map(|(name, _)| guest.header(name)), want);
    assert!(want[3].unwrap().starts_with("192.0.2.7"));
}

#[tokio::test]
async fn only_cookies_on_a_response_that_may_be_public_cause_a_check() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    let json = ("content-type", "application/json");
    let rows: [(&str, &[Header], &[Header]); 9] = [
        ("/page", &[COOKIE], &[HTML, PLAIN_TTL]),
        ("/api", &[COOKIE], &[json, PLAIN_TTL]),
        ("/private", &[COOKIE], &[CSS, ("cache-control", "private, max-age=60")]),
        ("/no-cache", &[COOKIE], &[CSS, TAG, ("cache-control", "no-cache")]),
        ("/varied", &[COOKIE], &[CSS, MODIFIED, ("vary", "Cookie")]),
        ("/key", &[COOKIE, API_KEY], &[CSS, PLAIN_TTL]),
        ("/bearer", &[COOKIE, BEARER], &[CSS, PLAIN_TTL]),
        ("/link?token=1", &[COOKIE], &[CSS, PLAIN_TTL]),
        ("/pixel", &[COOKIE], &[IMAGE, TAG]),
    ];
    for (path, request, response) in rows {
        origin.script(path, add_headers(ok("file"), response));
        visit(&edge, path, request).await;
        assert_eq!(list_clients(&origin, path), ["anna"], "{path}");
    }
}

#[tokio::test]
async fn a_function_or_an_auth_service_prevents_the_check() {
    let (_code, table) = function("return fetch(request);");
    let service = ScriptedOrigin::start().await;
    service.script_default(ok(""));
    let auth = format!("[[rule]]\nforward_auth = {{ url = '{}', timeout = '1m' }}", service.url());
    for settings in [&table, &auth] {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(style_sheet());
        let edge = EdgeProcess::start(&origin, |edge| {
            site(settings)(edge);
            edge.functions = toml::from_str("cpu = '1m'\nstart = '1m'\nshare = 1.0").unwrap();
            edge.functions.allow_unsandboxed = true;
        })
        .await;
        assert_eq!(visit(&edge, "/a.css", &[COOKIE]).await.text(), "css");
        assert_eq!(list_clients(&origin, "/a.css"), ["anna"], "{settings}");
    }
}

/// The validators and the length are equal, as Express makes them from size and time.
#[tokio::test]
async fn a_users_request_never_caches_the_placeholder() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| {
        let body = if name_client(seen) == "anna" { "anna" } else { "none" };
        add_headers(ok(body), &[IMAGE, PLAIN_TTL, TAG, MODIFIED])
    });
    let edge = start_edge(&origin, "").await;
    for _ in 0..3 {
        assert_eq!(visit(&edge, "/avatar", &[COOKIE]).await.text(), "anna");
    }
    assert_eq!(list_clients(&origin, "/avatar"), ["anna", "guest", "anna", "anna"]);
}

/// A public picture has expired. Then users get another one and reload, or guests get another one.
#[tokio::test]
async fn a_users_request_never_renews_a_placeholder() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    for (path, for_anna, for_guests) in [("/uploaded", "new", "old"), ("/hidden", "old", "new")] {
        let serve = |name: &str, seen: &ReceivedRequest| {
            let tag = format!("\"{name}\"");
            let is_known = seen.header("if-none-match") == Some(&tag);
            let script = if is_known { status(304) } else { ok(name.to_owned()) };
            add_headers(script, &[IMAGE, MODIFIED]).header("etag", &tag)
        };
        origin.script_fn(path, move |seen| serve("old", seen).header("age", "4000"));
        visit(&edge, path, &[COOKIE]).await;
        origin.script_fn(path, move |seen| {
            serve(if name_client(seen) == "anna" { for_anna } else { for_guests }, seen)
        });
        if for_anna == "new" {
            visit(&edge, path, &[COOKIE, ("cache-control", "no-cache")]).await;
        }
        for _ in 0..3 {
            assert_eq!(visit(&edge, path, &[COOKIE]).await.text(), for_anna, "{path}");
        }
    }
}

#[tokio::test]
async fn private_images_cost_few_requests_and_leave_style_sheets_alone() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", guard_file(&[IMAGE, MODIFIED]));
    origin.script("/late.css", style_sheet());
    let edge = start_edge(&origin, "").await;
    for number in 0..1_000 {
        assert_eq!(edge.get_with(&format!("/{number}.png"), &[COOKIE]).await.text(), "anna");
    }
    wait_for_fetches(&edge).await;
    let count = origin.all_requests().len();
    assert_eq!(count, 1_003);
    visit(&edge, "/late.css", &[COOKIE]).await;
    assert!(edge.get_with("/late.css", &[COOKIE]).await.is_hit());
}

#[tokio::test]
async fn a_copy_that_users_cannot_get_is_not_fetched_again() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match name_client(seen) {
        "guest" => style_sheet().header("vary", "Cookie"),
        _ => style_sheet(),
    });
    let edge = start_edge(&origin, "").await;
    for _ in 0..3 {
        visit(&edge, "/a.css", &[COOKIE]).await;
    }
    assert_eq!(list_clients(&origin, "/a.css"), ["anna", "guest", "anna", "anna"]);
}

#[tokio::test]
async fn checks_that_succeed_spend_no_budget() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(style_sheet());
    let edge = start_edge(&origin, "").await;
    for number in 0..110 {
        let path = format!("/{number}.css");
        visit(&edge, &path, &[COOKIE]).await;
        assert!(edge.get_with(&path, &[OTHER_USER]).await.is_hit(), "{path}");
    }
}

#[tokio::test]
async fn failed_checks_open_no_breaker() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match name_client(seen) {
        "anna" => add_headers(ok("anna"), &[IMAGE, MODIFIED]),
        _ => status(502),
    });
    let edge =
        EdgeProcess::start(&origin, |edge| edge.origin[0].breaker.consecutive_failures = 1).await;
    for number in 0..10 {
        let path = format!("/{number}.png");
        assert_eq!(visit(&edge, &path, &[COOKIE]).await.text(), "anna", "{path}");
        assert_eq!(list_clients(&origin, &path), ["anna", "guest"]);
    }
}

/// It sets its cookie for every guest, and renews that of every user.
#[tokio::test]
async fn behind_a_sticky_load_balancer_each_client_keeps_its_cookie() {
    let origin = ScriptedOrigin::start().await;
    let serve = |seen: &ReceivedRequest| {
        let script = if seen.header("if-none-match").is_some() { status(304) } else { ok("css") };
        let cookie = format!("server={}", name_client(seen));
        add_headers(script, &[CSS, PLAIN_TTL, TAG]).header("set-cookie", &cookie)
    };
    let edge = start_edge(&origin, "").await;
    origin.script_default(add_headers(style_sheet(), &[TAG, ("age", "4000")]));
    edge.get("/expired.css").await;
    origin.script_fn("", serve);
    for path in ["/new.css", "/expired.css"] {
        let own = (path == "/new.css").then_some("server=anna");
        assert_eq!(visit(&edge, path, &[COOKIE]).await.header("set-cookie"), own);
        let reply = edge.get_with(path, &[OTHER_USER]).await;
        assert_eq!((reply.is_hit(), reply.header("set-cookie")), (true, None), "{path}");
    }
}

#[tokio::test]
async fn an_expired_asset_becomes_a_hit_again_if_only_users_request_it() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    for version in ["old", "new"] {
        let path = format!("/{version}.css");
        let file = File::at(&origin, &path, "old".into(), "\"old\"");
        file.says(CSS.0, CSS.1);
        file.says("age", "4000");
        edge.get(&path).await;
        file.says("age", "0");
        file.becomes(version.into(), &format!("\"{version}\""));
        assert_eq!(visit(&edge, &path, &[COOKIE]).await.text(), version);
        let reply = edge.get_with(&path, &[OTHER_USER]).await;
        assert_eq!((reply.is_hit(), reply.text()), (true, version), "{path}");
        assert_eq!(list_clients(&origin, &path), ["guest", "guest"], "{path}");
    }
}

#[tokio::test]
async fn an_asset_that_became_private_is_withdrawn() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    origin.script("/a.png", add_headers(ok("public"), &[IMAGE, PLAIN_TTL, ("age", "4000")]));
    edge.get("/a.png").await;
    origin.script_fn("/a.png", guard_file(&[IMAGE, PLAIN_TTL]));
    assert_eq!(visit(&edge, "/a.png", &[COOKIE]).await.text(), "anna");
    origin.script("/a.png", status(500));
    assert_eq!(edge.get("/a.png").await.status, 500);
}

#[tokio::test]
async fn a_returning_browser_fills_the_cache() {
    let origin = ScriptedOrigin::start().await;
    File::at(&origin, "/a.css", "css".into(), TAG.1).says(CSS.0, CSS.1);
    let edge = start_edge(&origin, "").await;
    let returning = [COOKIE, ("if-none-match", TAG.1)];
    visit(&edge, "/a.css", &returning).await;
    let reply = edge.get_with("/a.css", &returning).await;
    assert_eq!((reply.status.as_u16(), reply.is_hit()), (304, true));
}

/// Express sends `public, max-age=0` with every file.
#[tokio::test]
async fn an_asset_without_a_ttl_is_fetched_once_for_outages() {
    let origin = ScriptedOrigin::start().await;
    let headers = [CSS, TAG, ("cache-control", "public, max-age=0")];
    origin.script_default(add_headers(ok("css"), &headers));
    let edge = start_edge(&origin, "").await;
    for _ in 0..3 {
        visit(&edge, "/a.css", &[COOKIE]).await;
    }
    assert_eq!(list_clients(&origin, "/a.css"), ["anna", "guest", "anna", "anna"]);
    drop(origin);
    assert_eq!(edge.get_with("/a.css", &[COOKIE]).await.text(), "css");
}

#[tokio::test]
async fn a_purge_during_the_check_applies() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let held = gate.clone();
    origin.script_fn("", move |seen| match name_client(seen) {
        "guest" => style_sheet().wait_for(&held),
        _ => style_sheet(),
    });
    let edge = start_edge(&origin, "").await;
    edge.get_with("/a.css", &[COOKIE]).await;
    eventually("the origin has the check", WAIT_TIMEOUT, async || {
        (origin.count("/a.css") == 2).then_some(())
    })
    .await;
    call_admin(&edge, "/v1/purges", r#"{"selectors": [{"prefix": "/a"}]}"#).await;
    gate.open();
    wait_for_fetches(&edge).await;
    origin.script_default(style_sheet().body("new"));
    assert_eq!(edge.get_with("/a.css", &[COOKIE]).await.text(), "new");
}

#[tokio::test]
async fn the_shield_checks_once_and_its_child_caches_the_result() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a.css", style_sheet());
    origin.script_fn("/avatar", greet_client(&[IMAGE, PLAIN_TTL]));
    let [edge, shield] = start_shielded(&origin, "").await;
    for (path, body, is_public) in [("/a.css", "css", true), ("/avatar", "anna", false)] {
        for _ in 0..2 {
            assert_eq!(visit(&edge, path, &[COOKIE]).await.text(), body);
            wait_for_fetches(&shield).await;
        }
        let reply = edge.get_with(path, &[COOKIE]).await;
        assert_eq!(reply.cache_statuses().contains("fwd="), !is_public, "{reply:?}");
        let guests = list_clients(&origin, path).into_iter().filter(|name| *name == "guest");
        assert_eq!(guests.count(), 1, "{path}");
    }
}

/// Plays `path` from `start` on, in ranges of `step` bytes. Returns how many were hits.
async fn play(edge: &EdgeProcess, path: &str, film: &Bytes, start: usize, step: usize) -> usize {
    let mut hits = 0;
    for first in (start..film.len()).step_by(step) {
        let end = film.len().min(first + step);
        let range = format!("bytes={first}-{}", end - 1);
        let reply = visit(edge, path, &[COOKIE, ("range", &range)]).await;
        assert!(reply.body == film.slice(first..end), "{path} {range}: {}", reply.status);
        hits += usize::from(reply.is_hit());
    }
    hits
}

#[tokio::test]
async fn a_film_that_is_played_in_ranges_becomes_a_hit() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "").await;
    let film = Bytes::from(bytes(MIB + 8, 1).repeat(100)).slice(..100 * MIB);
    let rows = [("/film.mp4", 100, 0), ("/resumed.mp4", 40, 30), ("/clip.mp4", 5, 0)];
    for (path, length, start) in rows {
        let film = film.slice(..length * MIB);
        let file = File::at(&origin, path, film.clone(), TAG.1);
        file.says("content-type", "video/mp4");
        file.says("cache-control", "max-age=3600");
        file.says("accept-ranges", "bytes");
        // The first range starts the check, and the others fill the cache.
        play(&edge, path, &film, start * MIB, 2 * MIB).await;
        play(&edge, path, &film.slice(..(start + 2) * MIB), start * MIB, 2 * MIB).await;
        let before = origin.count(path);
        let hits = play(&edge, path, &film, start * MIB, 5 * MIB).await;
        assert_eq!((hits, origin.count(path)), ((length - start) / 5, before), "{path}");
    }
}

#[tokio::test]
async fn a_guests_film_with_equal_validators_is_not_cached() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, "slice_above = '2MiB'").await;
    for (path, length) in [("/sliced.mp4", 3 * MIB), ("/whole.mp4", 2 * MIB)] {
        let film = bytes(length, 1);
        let [own, other] = [film.clone(), bytes(length, 2)].map(|content| {
            let file = File::at(&origin, path, content, TAG.1);
            file.says("content-type", "video/mp4");
            file
        });
        origin.script_fn(path, move |seen| match name_client(seen) {
            "anna" => own.answer(seen),
            _ => other.answer(seen),
        });
        for _ in 0..2 {
            assert_eq!(play(&edge, path, &film, 0, MIB).await, 0);
        }
        assert!(list_clients(&origin, path).contains(&"guest"));
    }
}

/// The visitor has a cookie that the preset does not know, or one that it takes for a login.
#[tokio::test]
async fn presets_cost_no_hit_on_assets_and_public_pages() {
    let script = ("content-type", "text/javascript");
    let prerendered = ("cache-control", "s-maxage=31536000");
    let public = ("cache-control", "public, max-age=3600");
    let rows: [(&str, &str, Header, [Header; 2]); 11] = [
        ("nextjs", "/", CONSENT, [HTML, prerendered]),
        ("nextjs", "/logo.svg", COOKIE, [IMAGE, public]),
        ("nextjs", "/_next/static/a.js", COOKIE, [script, public]),
        ("nextjs", "/_next/image?url=a", COOKIE, [IMAGE, public]),
        ("wordpress", "/wp-content/uploads/a.jpg", ("cookie", "PHPSESSID=1"), [IMAGE, MODIFIED]),
        ("wordpress", "/wp-includes/js/a.min.js", ("cookie", "PHPSESSID=1"), [script, MODIFIED]),
        ("wordpress", "/wp-admin/css/login.css", ("cookie", "PHPSESSID=1"), [CSS, MODIFIED]),
        ("django", "/static/a.js", ("cookie", "sessionid=1"), [script, MODIFIED]),
        ("django", "/about/", ("cookie", "csrftoken=1"), [HTML, public]),
        ("drupal", "/core/misc/a.js", ("cookie", "SESS0=1"), [script, PLAIN_TTL]),
        ("spa", "/assets/a.js", COOKIE, [script, MODIFIED]),
    ];
    let mut wrong = Mismatches::default();
    for rows in rows.chunk_by(|one, next| one.0 == next.0) {
        let origin = ScriptedOrigin::start().await;
        let edge = start_edge(&origin, &format!("preset = '{}'", rows[0].0)).await;
        for (_, path, cookie, headers) in rows {
            origin.script(path, add_headers(ok("file"), headers));
            visit(&edge, path, &[*cookie]).await;
            wrong.compare(*path, edge.get_with(path, &[*cookie]).await.is_hit(), true);
            // A sticky load balancer needs it.
            let first = &origin.requests(path)[0];
            wrong.compare(format!("{path}, cookie"), first.header("cookie"), Some(cookie.1));
        }
    }
    wrong.assert_none();
}
