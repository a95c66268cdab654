//! `default_ttl` caches no response to a request with an unknown cookie.

use std::path::Path;

use meridian_config::load::parse_site;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};

use crate::access::fixtures::{get, rule, site};

/// Answers with the cookies of the request, without any caching header.
fn echo_cookies(origin: &ScriptedOrigin, path: &str) {
    origin.script_fn(path, |seen: &ReceivedRequest| {
        ok(seen.header("cookie").unwrap_or("none").to_owned())
    });
}

#[tokio::test]
async fn a_page_for_a_cookie_reaches_no_other_client() {
    let origin = ScriptedOrigin::start().await;
    echo_cookies(&origin, "/a");
    origin.script("/stated", ok("for all").header("cache-control", "public, max-age=3600"));
    let edge =
        EdgeProcess::start(&origin, site("default_ttl = '1h'\nstore_with_cookies = true")).await;
    let cookie = [("cookie", "comment_author_1=anna")];
    assert_eq!(get(&edge, "/a", &cookie).await.text(), "comment_author_1=anna");
    let explained = Client::get(&format!("{}/v1/explain?url=/a", edge.admin())).await.json();
    assert_eq!(explained["not_stored"]["reason"], "cookie", "{explained:#}");
    for _ in 0..2 {
        assert_eq!(get(&edge, "/a", &[]).await.text(), "none");
        get(&edge, "/stated", &cookie).await;
    }
    assert_eq!((origin.count("/a"), origin.count("/stated")), (2, 1));
}

#[tokio::test]
async fn an_error_page_for_a_cookie_reaches_no_other_client() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(
        &origin,
        site("negative = { 404 = '1h', 5xx = '1h' }\nfailure_ttl = '0s'"),
    )
    .await;
    for code in [404, 500] {
        let path = format!("/{code}");
        origin.script_fn(&path, move |seen: &ReceivedRequest| {
            status(code).body(seen.header("cookie").unwrap_or("none").to_owned())
        });
        assert_eq!(get(&edge, &path, &[("cookie", "s=anna")]).await.text(), "s=anna");
        assert_eq!(get(&edge, &path, &[]).await.text(), "none", "{code}");
    }
}

#[tokio::test]
async fn a_page_for_a_cookie_with_only_an_etag_replaces_no_error() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/a", |seen: &ReceivedRequest| match seen.header("cookie") {
        Some(cookie) => ok(cookie.to_owned()).header("etag", "\"1\""),
        None => status(503),
    });
    let edge = EdgeProcess::start(&origin, site("")).await;
    assert_eq!(get(&edge, "/a", &[("cookie", "s=anna")]).await.text(), "s=anna");
    assert_eq!(get(&edge, "/a", &[]).await.status, 503);
}

#[tokio::test]
async fn harmless_keyed_and_removed_cookies_do_not_prevent_caching() {
    let origin = ScriptedOrigin::start().await;
    let rules = rule("/keyed*", "key_cookies = ['lang']")
        + &rule("/removed", "request_remove = ['Cookie']");
    let text = format!("default_ttl = '1h'\nharmless_cookies = ['_ga*', 'theme']\n{rules}");
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    let rows = [
        ("/harmless", "_ga_1=x; theme=dark;", 1),
        ("/mixed", "_ga=x; session=1", 2),
        ("/nameless", "secret", 2),
        ("/keyed", "lang=de; theme=dark", 1),
        ("/keyed-and-more", "lang=de; session=1", 2),
        ("/removed", "session=1", 1),
    ];
    for (path, cookie, fetches) in rows {
        echo_cookies(&origin, path);
        for _ in 0..2 {
            get(&edge, path, &[("cookie", cookie)]).await;
        }
        assert_eq!(origin.count(path), fetches, "{path}");
    }
}

#[tokio::test]
async fn the_wordpress_preset_keeps_personal_pages_apart() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        let file = format!("preset = 'wordpress'\norigin = '{}'", origin.url());
        edge.site[0] = parse_site(&file, Path::new("site.toml")).unwrap().site;
    })
    .await;
    for name in
        ["wordpress_logged_in_1", "comment_author_1", "comment_author_email_1", "wp-postpass_1"]
    {
        let (path, cookie) = (format!("/{name}"), format!("{name}=anna"));
        echo_cookies(&origin, &path);
        for _ in 0..2 {
            assert_eq!(get(&edge, &path, &[("cookie", &cookie)]).await.text(), cookie);
            assert_eq!(get(&edge, &path, &[]).await.text(), "none", "{name}");
        }
    }
}
