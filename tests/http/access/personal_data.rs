//! What the origin sends to one user enters no shared response, and no file.

use std::fs;
use std::path::Path;

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::access::fixtures::{cacheable, function, get, rule, site};
use crate::access::mismatches::Mismatches;
use crate::buckets::{add_disk, send, wait_for_disk};

const COOKIE: (&str, &str) = ("cookie", "sid=anna-secret");
const BEARER: (&str, &str) = ("authorization", "Bearer anna-secret");
const API_KEY: (&str, &str) = ("x-api-key", "anna-secret");
const TOKEN: (&str, &str) = ("x-auth-token", "anna-secret");

const PRESETS: [&str; 5] = ["wordpress", "django", "spa", "nextjs", "drupal"];

fn is_anna(seen: &ReceivedRequest) -> bool {
    [COOKIE, BEARER, API_KEY, TOKEN].iter().any(|(name, value)| seen.header(name) == Some(value))
}

fn name_user(seen: &ReceivedRequest) -> &'static str {
    if is_anna(seen) { "anna-secret" } else { "anonymous" }
}

#[tokio::test]
async fn headers_of_a_personal_304_or_head_reach_only_their_client() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, site("")).await;
    let rows: [(_, &[(&str, &str)]); 6] = [
        (COOKIE, &[("cache-control", "private, max-age=600")]),
        (COOKIE, &[("cache-control", "no-store")]),
        (COOKIE, &[("cache-control", "max-age=600"), ("set-cookie", "sid=renewed")]),
        (COOKIE, &[("set-cookie", "sid=renewed")]),
        (API_KEY, &[("cache-control", "private")]),
        (BEARER, &[("cache-control", "max-age=600")]),
    ];
    let mut wrong = Mismatches::default();
    for (index, (credentials, headers)) in rows.into_iter().enumerate() {
        for method in ["GET", "HEAD"] {
            let path = format!("/{method}/{index}");
            origin.script_fn(&path, move |seen| {
                let is_conditional = seen.header("if-none-match").is_some();
                let page = if is_conditional { status(304) } else { ok("page") };
                let page = page.header("etag", "\"shared\"");
                if !is_anna(seen) {
                    return page.header("cache-control", "max-age=60").header("age", "100");
                }
                let page = page.header("x-csrf-token", "anna");
                headers.iter().fold(page, |page, (name, value)| page.header(name, value))
            });
            edge.get(&path).await;
            let row = format!("{method} {credentials:?} {headers:?}");
            let own = send(&edge, &format!("{method} {path}"), &[credentials]).await;
            wrong.compare(format!("{row}, own"), own.header("x-csrf-token"), Some("anna"));
            let other = edge.get(&path).await;
            let got = (other.text(), other.header("x-csrf-token"), other.header("set-cookie"));
            wrong.compare(format!("{row}, other"), got, ("page", None, None));
        }
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_default_ttl_does_not_apply_to_requests_with_identity_headers() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| ok(name_user(seen)).header("content-type", "text/html"));
    let presets = PRESETS[..3].iter().map(|preset| format!("preset = '{preset}'"));
    let mut wrong = Mismatches::default();
    for text in presets.chain(["default_ttl = '1h'".to_owned()]) {
        let edge = EdgeProcess::start(&origin, site(&text)).await;
        for credentials in [API_KEY, TOKEN, BEARER, COOKIE] {
            let path = format!("/{}", credentials.0);
            assert_eq!(get(&edge, &path, &[credentials]).await.text(), "anna-secret");
            wrong.compare(format!("{text} {path}"), edge.get(&path).await.text(), "anonymous");
        }
        eventually("anonymous clients get a hit", WAIT_TIMEOUT, async || {
            edge.get("/").await.cache_status().contains("; hit").then_some(())
        })
        .await;
    }
    wrong.assert_none();
}

#[tokio::test]
async fn presets_do_not_share_a_page_that_needs_credentials() {
    let origin = ScriptedOrigin::start().await;
    // Next.js and Drupal send these even after their middleware has checked a password.
    let pages = [("/next", "s-maxage=31536000"), ("/drupal", "public, max-age=3600")];
    let mut wrong = Mismatches::default();
    for preset in PRESETS {
        let edge = EdgeProcess::start(&origin, site(&format!("preset = '{preset}'"))).await;
        for (folder, cache_control) in pages {
            for credentials in [BEARER, API_KEY] {
                let path = format!("{folder}/{}", credentials.0);
                origin.script_fn(&path, move |seen| match is_anna(seen) {
                    true => ok("members").header("cache-control", cache_control),
                    false => status(401),
                });
                assert_eq!(edge.get(&path).await.status, 401);
                assert_eq!(get(&edge, &path, &[credentials]).await.text(), "members");
                let got = edge.get(&path).await.status.as_u16();
                wrong.compare(format!("{preset} {path}"), got, 401);
            }
        }
    }
    wrong.assert_none();
}

fn search_files(folder: &Path, text: &str) -> bool {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        if path.is_dir() {
            return search_files(&path, text);
        }
        String::from_utf8_lossy(&fs::read(path).unwrap()).contains(text)
    })
}

#[tokio::test]
async fn responses_keyed_by_credentials_stay_off_the_disk() {
    let rows = [
        ("key_cookies = ['sid']", COOKIE, "Accept"),
        ("key_headers = ['Authorization']", BEARER, "Accept"),
        ("key_headers = ['X-Api-Key']", API_KEY, "Accept"),
        ("bypass = false", COOKIE, "Cookie"),
        ("bypass = false", BEARER, "Authorization"),
    ];
    let mut wrong = Mismatches::default();
    for (setting, credentials, vary) in rows {
        let origin = ScriptedOrigin::start().await;
        origin.script("/public", cacheable("a page for all"));
        origin.script_fn("/me", move |seen| {
            ok(name_user(seen)).header("cache-control", "public, max-age=600").header("vary", vary)
        });
        let mut edge = EdgeProcess::start(&origin, |edge| {
            site(&rule("/me", setting))(edge);
            add_disk(edge);
        })
        .await;
        wait_for_disk(&edge).await;
        for _ in 0..2 {
            assert_eq!(get(&edge, "/me", &[credentials]).await.text(), "anna-secret");
            edge.get("/public").await;
        }
        let row = format!("{setting}, Vary: {vary}");
        wrong.compare(format!("{row}, origin requests"), origin.count("/me"), 1);
        // A clean shutdown finishes all writes.
        edge.process().signal(Signal::TERM);
        edge.process().wait().await;
        let disk = edge.home().join("disk");
        assert!(search_files(&disk, "a page for all"), "{row}");
        wrong.compare(format!("{row}, on disk"), search_files(&disk, "anna-secret"), false);
    }
    wrong.assert_none();
}

/// Caches the origin's page, or a fallback if the origin fails, under a TTL of its own.
const CACHING_FUNCTION: &str = "
    const cached = await caches.default.match(request.url);
    if (cached) return cached;
    const source = await fetch(request).catch(() => null);
    const text = source?.ok ? await source.text() : 'fallback';
    const response = new Response(text, { headers: { 'cache-control': 'max-age=600' } });
    await caches.default.put(request.url, response.clone());
    return response;";

#[tokio::test]
async fn a_function_caches_nothing_in_a_rehearsal() {
    let (origin, (_file, table)) = (ScriptedOrigin::start().await, function(CACHING_FUNCTION));
    origin.script_default(ok("page"));
    let edge = EdgeProcess::start(&origin, site(&table)).await;
    let (url, json) =
        (format!("{}/v1/rehearsals", edge.admin()), [("content-type", "application/json")]);
    let rehearsal =
        Client::request(Method::POST, &url, &json, r#"{"url":"/"}"#.into()).await.json();
    let mark = rehearsal["mark"].as_str().unwrap();
    let cookie = format!("meridian-outage={mark}");
    let mut wrong = Mismatches::default();
    for header in [("meridian-outage", mark), ("cookie", &cookie)] {
        let path = format!("/{}", header.0);
        assert_eq!(get(&edge, &path, &[header]).await.text(), "fallback");
        wrong.compare(&path, edge.get(&path).await.text(), "page");
        edge.get(&path).await;
        wrong.compare(format!("{path}, origin requests"), origin.count(&path), 1);
    }
    wrong.assert_none();
}

#[tokio::test]
async fn a_function_does_not_cache_headers_with_variables() {
    let code = "
        const cached = await caches.default.match(request.url);
        if (cached) return cached;
        const response = await fetch(new URL('/source', request.url));
        await caches.default.put(request.url, response.clone());
        return response;";
    let (origin, (_file, table)) = (ScriptedOrigin::start().await, function(code));
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let rule = "[[rule]]\nwhen.path = ['/source']\nresponse_set = ['x-client: $client_ip']";
    let edge = EdgeProcess::start(&origin, site(&format!("{table}\n{rule}"))).await;
    assert_eq!(edge.get("/").await.header("x-client"), Some("127.0.0.1"));
    let cached = edge.get("/").await;
    assert!(cached.cache_status().contains("cache-api"), "{cached:?}");
    assert_eq!(cached.header("x-client"), None);
}

#[tokio::test]
async fn a_ttl_keeps_a_temporary_redirect_only_if_it_names_the_status() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match seen.header("cookie") {
        Some(_) => ok("photo"),
        None => status(seen.path[1..4].parse().unwrap()).header("location", "/login"),
    });
    let rules = rule("*.jpg", "ttl = '30d'")
        + "[[rule]]\nwhen.path = ['*/named']\nwhen.status = ['302']\nttl = '1h'";
    let edge = EdgeProcess::start(&origin, site(&rules)).await;
    for (path, is_kept) in [
        ("/302.jpg", false),
        ("/303.jpg", false),
        ("/307.jpg", false),
        ("/301.jpg", true),
        ("/302/named", true),
    ] {
        get(&edge, path, &[]).await;
        let reply = get(&edge, path, &[("cookie", "session=anna")]).await;
        assert_eq!(reply.text() != "photo", is_kept, "{path}: {reply:?}");
    }
}
