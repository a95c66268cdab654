//! The rules of presets, with the headers that their applications send.

use std::path::Path;

use meridian_config::load::parse_site;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};

use crate::access::fixtures::{get, site};
use crate::access::mismatches::Mismatches;

const JSON: (&str, &str) = ("content-type", "application/json");
const YEAR: (&str, &str) = ("cache-control", "s-maxage=31536000");
const DAY: u64 = 86_400;

async fn start(preset: &str) -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        let file = format!("preset = '{preset}'\norigin = '{}'", origin.url());
        edge.site[0] = parse_site(&file, Path::new("site.toml")).unwrap().site;
    })
    .await;
    (origin, edge)
}

/// A path, the status and headers of its response, and its TTL in seconds.
type Row<'a> = (&'a str, u16, &'a [(&'a str, &'a str)], u64);

async fn check_ttls(preset: &str, rows: &[Row<'_>]) {
    let (origin, edge) = start(preset).await;
    let mut wrong = Mismatches::default();
    for (path, code, headers, want) in rows {
        let script =
            headers.iter().fold(status(*code), |script, line| script.header(line.0, line.1));
        origin.script(path, script);
        let reply = get(&edge, path, &[]).await;
        let ttl = reply.cache_status().split("; ").find_map(|part| part.strip_prefix("ttl="));
        let ttl = ttl.and_then(|seconds| seconds.parse::<u64>().ok()).unwrap_or(0);
        // The response has aged while it was sent.
        let rounded = [0, 10, 60, 300, 30 * DAY].into_iter().find(|limit| ttl <= *limit);
        wrong.compare((*path).to_owned(), rounded.unwrap_or(ttl), *want);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn nextjs_keeps_no_prerendered_response_for_a_year() {
    let rows: [Row<'_>; 3] =
        [("/", 200, &[YEAR], 60), ("/moved", 308, &[YEAR], 60), ("/draft", 404, &[YEAR], 60)];
    check_ttls("nextjs", &rows).await;
}

#[tokio::test]
async fn spa_keeps_only_hashed_files_for_long() {
    let hashed = [
        "/assets/index-BxK3_q9Z.js",
        "/assets/index-CtmCW1-S.js",
        "/assets/index-4f3a2b1c.css",
        "/static/js/main.8d1f0c2e.js",
        "/static/js/787.8d1f0c2e.chunk.js",
    ];
    let named = [
        "/assets/app-settings.json",
        "/assets/i18n/en-messages.json",
        "/assets/logo-on-white.svg",
        "/assets/Inter-SemiBold.woff2",
        "/assets/hero-1024x768.png",
        "/assets/hero-slide-12.png",
        "/assets/icon-home24px.svg",
        "/assets/prices-20240101.json",
        "/assets/prices.20240101.json",
    ];
    let mut rows: Vec<Row<'_>> = vec![
        ("/assets/a-BxK3_q9Z.js", 200, &[JSON, ("cache-control", "public, max-age=0")], 0),
        ("/assets/b-BxK3_q9Z.js", 200, &[JSON, ("surrogate-control", "max-age=60")], 60),
        ("/assets/c-BxK3_q9Z.js", 200, &[("content-type", "text/html")], 10),
    ];
    rows.extend(hashed.map(|path| -> Row<'_> { (path, 200, &[JSON], 30 * DAY) }));
    rows.extend(named.map(|path| -> Row<'_> { (path, 200, &[JSON], 0) }));
    check_ttls("spa", &rows).await;
}

#[tokio::test]
async fn wordpress_gives_feeds_the_ttl_of_pages() {
    let feed = [
        ("content-type", "application/rss+xml; charset=UTF-8"),
        ("last-modified", "Mon, 01 Jan 2024 00:00:00 GMT"),
    ];
    check_ttls("wordpress", &[("/", 200, &[], 300), ("/feed/", 200, &feed, 300)]).await;
}

#[tokio::test]
async fn presets_guess_no_ttl_for_data() {
    let html = [("content-type", "text/html")];
    let css = [("content-type", "text/css")];
    for (preset, ttl) in [("wordpress", 300), ("django", 60)] {
        let rows: [Row<'_>; 3] =
            [("/", 200, &html, ttl), ("/style", 200, &css, ttl), ("/stock", 200, &[JSON], 0)];
        check_ttls(preset, &rows).await;
    }
}

#[tokio::test]
async fn the_default_ttl_of_a_site_replaces_that_of_its_preset() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("page"));
    let edge = EdgeProcess::start(&origin, site("preset = 'wordpress'\ndefault_ttl = '0s'")).await;
    get(&edge, "/", &[]).await;
    get(&edge, "/", &[]).await;
    assert_eq!(origin.count("/"), 2);
}

#[tokio::test]
async fn presets_keep_pages_for_an_outage_but_no_data() {
    let (origin, edge) = start("drupal").await;
    let rows = [("/news", "text/html", 200), ("/basket", "application/json", 503)];
    for (path, content_type, want) in rows {
        origin.script(path, ok("[]").header("content-type", content_type));
        get(&edge, path, &[]).await;
        origin.script(path, status(503));
        assert_eq!(get(&edge, path, &[("accept", content_type)]).await.status, want, "{path}");
    }
}

#[tokio::test]
async fn wordpress_keeps_pages_apart_from_their_json() {
    let (origin, edge) = start("wordpress").await;
    origin.script_fn("/post/", |seen| {
        ok(if seen.header("accept").unwrap().contains("json") { "json" } else { "html" })
    });
    for (accept, want) in [
        ("application/activity+json, application/ld+json", "json"),
        ("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8", "html"),
        ("application/json", "json"),
        ("*/*", "html"),
    ] {
        assert_eq!(get(&edge, "/post/", &[("accept", accept)]).await.text(), want, "{accept}");
    }
    assert_eq!(origin.count("/post/"), 3);
}

#[tokio::test]
async fn nextjs_tells_sessions_from_analytics() {
    let (origin, edge) = start("nextjs").await;
    origin.script("/", ok("page").header(YEAR.0, YEAR.1));
    get(&edge, "/", &[]).await;
    let analytics = "_hjSession_1=a; _hjSessionUser_1=b;sbjs_session=c; _ga=session";
    for cookie in analytics.split(';').chain([analytics]) {
        let reply = get(&edge, "/", &[("cookie", cookie.trim())]).await;
        assert!(reply.cache_status().contains("; hit"), "{cookie}: {reply:?}");
    }
    let names = "authjs.session-token appSession __session x_hjSession _HJSession sb-a-auth-token.0 \
                 __prerender_bypass __next_preview_data __clerk_db_jwt";
    let mut names: Vec<String> = names.split(' ').map(str::to_owned).collect();
    // Names that only begin like those of analytics.
    for start in ["", "_", "_h", "s", "sb", "sbj", "sbjs"] {
        names.extend([format!("{start}session"), format!("{start}x_SESSION_id")]);
    }
    for name in names {
        for cookie in [format!("{name}=1"), format!("{analytics}; {name}=1; {analytics}")] {
            let reply = get(&edge, "/", &[("cookie", &cookie)]).await;
            assert!(reply.cache_status().contains("fwd=bypass"), "{cookie}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn presets_neither_strip_nor_miss_a_login() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| ok(seen.header("cookie").unwrap_or("guest").to_owned()));
    origin.script_fn("/public", |seen| {
        ok(seen.header("cookie").unwrap_or("guest").to_owned()).header(YEAR.0, YEAR.1)
    });
    let rows = [
        ("spa", "/account", ["_gateway_session=anna", "__hsmem=anna"]),
        ("nextjs", "/public", ["access_token=anna", "id_token=anna"]),
        ("wordpress", "/public", ["woo-share=anna", "wordpress_logged_in_1=anna"]),
    ];
    let mut wrong = Mismatches::default();
    for (preset, path, logins) in rows {
        let edge = EdgeProcess::start(&origin, site(&format!("preset = '{preset}'"))).await;
        get(&edge, path, &[]).await;
        for login in logins {
            let cookie = format!("_gat=1; {login}; __hstc=1; _gat_gtag_UA_1=1");
            wrong.compare(login, get(&edge, path, &[("cookie", &cookie)]).await.text(), login);
        }
    }
    wrong.assert_none();
}

/// Presets set `serve_with_cookies`, and their bypass of logins skips these paths.
#[tokio::test]
async fn a_user_gets_her_picture_after_a_guest_was_refused() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match seen.header("cookie") {
        Some(_) => ok("picture").header("cache-control", "private"),
        None => status(seen.header("x-refusal").unwrap().parse().unwrap())
            .header("content-type", "text/html")
            .header("cache-control", "max-age=60"),
    });
    let rows = [
        ("django", "/media/a.png", "sessionid=anna"),
        ("drupal", "/sites/default/files/a.png", "SESS1=anna"),
        ("nextjs", "/files/a.png", "session=anna"),
        ("wordpress", "/wp-content/uploads/a.png", "wordpress_logged_in_1=anna"),
    ];
    let mut wrong = Mismatches::default();
    for (preset, path, login) in rows {
        let edge = EdgeProcess::start(&origin, site(&format!("preset = '{preset}'"))).await;
        for code in ["200", "302", "404"] {
            let path = format!("{path}?v={code}");
            assert_eq!(get(&edge, &path, &[("x-refusal", code)]).await.status.as_str(), code);
            let reply = get(&edge, &path, &[("cookie", login)]).await;
            wrong.compare(format!("{preset} {path}"), reply.text(), "picture");
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn health_checks_and_cron_calls_reach_the_application() {
    let paths = ["/healthz", "/api/Health/", "/health/live", "/up", "/cron.php", "/__heartbeat__"];
    let browser = [("accept", "text/html")];
    for preset in ["django", "wordpress", "nextjs"] {
        let (origin, edge) = start(preset).await;
        let page = if preset == "nextjs" { ok("ok").header(YEAR.0, YEAR.1) } else { ok("ok") };
        origin.script_default(page);
        for path in paths.into_iter().chain(["/healthcare"]) {
            get(&edge, path, &browser).await;
        }
        origin.script_default(status(503));
        for path in paths {
            assert_eq!(get(&edge, path, &browser).await.status, 503, "{preset} {path}");
        }
        assert!(get(&edge, "/healthcare", &browser).await.is_hit(), "{preset}");
    }
}

#[tokio::test]
async fn a_browser_gets_no_fragment() {
    for preset in ["django", "wordpress"] {
        let (origin, edge) = start(preset).await;
        origin.script_fn("/", |seen| ok(seen.header("hx-request").map_or("page", |_| "part")));
        for (headers, want) in [(&[("hx-request", "true")][..], "part"), (&[], "page")].repeat(2) {
            assert_eq!(get(&edge, "/", headers).await.text(), want, "{preset}");
        }
    }
}

#[tokio::test]
async fn spa_gives_a_script_the_404_of_its_api() {
    let (origin, edge) = start("spa").await;
    let html = ("content-type", "text/html");
    origin.script("/index.html", ok("app").header(html.0, html.1));
    origin.script("/about.html", ok("about").header(html.0, html.1));
    origin.script("/orders/7", status(404).body("no order").header(JSON.0, JSON.1));
    origin.script("/orders", ok("[]").header(JSON.0, JSON.1).header("cache-control", "max-age=60"));
    let script = &[("sec-fetch-dest", "empty"), ("sec-fetch-mode", "cors")][..];
    let turbo = &[script, &[("accept", "text/html")]].concat()[..];
    let rows = [
        ("/orders/7", script, 404, "no order"),
        ("/orders/7", &[], 200, "app"),
        ("/orders/7", turbo, 200, "app"),
        ("/about", script, 200, "about"),
        ("/", script, 200, "app"),
    ];
    for (path, headers, code, body) in rows.repeat(2) {
        let reply = get(&edge, path, headers).await;
        assert_eq!((reply.status.as_u16(), reply.text()), (code, body), "{path} {headers:?}");
    }
    get(&edge, "/orders", &[]).await;
    assert!(get(&edge, "/orders", script).await.is_hit());
}
