//! `try_files`: which candidate answers, and what covers them all.

use std::path::Path;

use http::Method;
use meridian_config::load::parse_site;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use serde_json::json;

use crate::access::fixtures::{ANNA, PASSWORDS, cacheable, function, rule, site, start_shielded};
use crate::access::mismatches::Mismatches;

const FILES: &str = "try_files = ['$path', '$path.html', '$path/main.html', '/app.html']\n";

/// Each page contains its own path. All others are missing.
async fn start_origin(paths: &[&str]) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for path in paths {
        origin.script(path, cacheable(*path));
    }
    origin
}

#[tokio::test]
async fn only_a_404_to_a_read_leads_to_the_next_candidate() {
    let origin = start_origin(&["/a", "/b.html?q", "/c/main.html", "/app.html"]).await;
    origin.script("/closed", status(403));
    let rules = rule("/off/*", "try_files = []") + &rule("/own/*", "origin = 'origin-1'");
    let [edge, _shield] = start_shielded(&origin, &format!("{FILES}{rules}")).await;
    let rows = [
        (Method::GET, "/a", 200, "/a"),
        (Method::GET, "/b?q", 200, "/b?q /b.html?q"),
        (Method::GET, "/c/", 200, "/c/ /c/main.html"),
        (Method::HEAD, "/c", 200, "/c /c.html /c/main.html"),
        (Method::GET, "/d", 200, "/d /d.html /d/main.html /app.html"),
        (Method::POST, "/e", 404, "/e"),
        (Method::GET, "/d", 200, ""),
        (Method::GET, "/closed", 403, "/closed"),
        (Method::GET, "/off/a", 404, "/off/a"),
        (Method::GET, "/own/a", 404, "/own/a"),
    ];
    for (method, path, code, want) in rows {
        let before = origin.all_requests().len();
        let reply = Client::request(method, &format!("{}{path}", edge.url()), &[], "".into()).await;
        let seen: Vec<_> =
            origin.all_requests().into_iter().skip(before).map(|it| it.path).collect();
        assert_eq!((reply.status.as_u16(), &*seen.join(" ")), (code, want), "{path}");
        assert!(
            !reply.headers.keys().any(|name| name.as_str().starts_with("surrogate")),
            "{reply:?}"
        );
    }
}

#[tokio::test]
async fn a_bucket_gets_each_candidate() {
    let origin = start_origin(&["/media/b.html", "/media/app.html"]).await;
    origin.script_default(status(404).body("<Error><Code>NoSuchKey</Code></Error>"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.origin[0].s3 = Some(toml::from_str("bucket = 'media'\nkey = 'ID:SECRET'").unwrap());
        site(FILES)(edge);
    })
    .await;
    for (path, want) in [("/b", "b"), ("/", "app"), ("/users/7?tab=1", "app")] {
        assert_eq!(edge.get(path).await.text(), format!("/media/{want}.html"));
    }
}

#[tokio::test]
async fn a_purge_covers_the_urls_that_have_its_candidate() {
    let origin = start_origin(&["/a", "/b.html", "/c/main.html", "/app.html"]).await;
    origin.script("/e.html", status(404).header("surrogate-key", "new-file"));
    let edges = start_shielded(&origin, FILES).await;
    let rows = [
        (json!({"all": true}), "/a /b /c /c/ /d /e"),
        (json!({"url": "/%62.html"}), "/b"),
        (json!({"url": "/c/main.html"}), "/c /c/"),
        (json!({"url": "/d"}), "/d"),
        (json!({"url": "/d.html"}), "/d"),
        (json!({"url": "/app.html"}), "/d /e"),
        (json!({"prefix": "/ap"}), "/d /e"),
        (json!({"prefix": "/b.h"}), "/b"),
        (json!({"prefix": "/c/"}), "/c /c/"),
        (json!({"tag": "new-file"}), "/e"),
        (json!({"url": "/other.html"}), ""),
    ];
    for (order, want) in rows {
        for edge in edges.iter().rev() {
            let url = format!("{}/v1/purges", edge.admin());
            let reply = Client::request(Method::POST, &url, &[], order.to_string().into()).await;
            assert_eq!(reply.status, 200);
        }
        let mut fetched = Vec::new();
        for path in ["/a", "/b", "/c", "/c/", "/d", "/e"] {
            let before = origin.count(path);
            assert_eq!(edges[0].get(path).await.status, 200);
            fetched.extend((origin.count(path) > before).then_some(path));
        }
        assert_eq!(fetched.join(" "), want, "{order}");
    }
}

#[tokio::test]
async fn access_rules_and_functions_cover_every_candidate() {
    let origin = start_origin(&["/a/main.html", "/staff/x", "/c/main.html", "/app.html"]).await;
    let (_file, guard) = function("return new Response('', { status: 403 })");
    let rules = [
        rule("/a/main.html", PASSWORDS),
        rule("/staff/*", PASSWORDS),
        rule("/b", "try_files = ['$path', '/staff/x']"),
    ];
    let text = format!("{FILES}{guard}when.path = ['/c/main.html']\n{}", rules.concat());
    let edge = EdgeProcess::start(&origin, site(&text)).await;
    for path in ["/a", "/%61/", "/b"] {
        assert_eq!(edge.get_with(path, &[ANNA]).await.status, 200, "{path}");
        assert_eq!(edge.get(path).await.status, 401, "{path}");
    }
    assert_eq!(edge.get("/c").await.status, 403);
    assert_eq!(edge.get("/d").await.text(), "/app.html");
}

#[tokio::test]
async fn a_candidate_with_stricter_cache_rules_is_not_shared() {
    let origin = ScriptedOrigin::start().await;
    let rules = [
        rule("/*", "ttl = '1h'\noverride_no_store = true"),
        rule("/a.html", "bypass = true"),
        rule("/b.html", "key_headers = ['X-Team']"),
    ];
    let [edge, _shield] = start_shielded(&origin, &format!("{FILES}{}", rules.concat())).await;
    for (path, want) in [("/a", "red"), ("/b", "red"), ("/no-rule", "blue")] {
        origin.script_fn(&format!("{path}.html"), |seen| cacheable(seen.header("x-team").unwrap()));
        edge.get_with(path, &[("x-team", "blue")]).await;
        assert_eq!(edge.get_with(path, &[("x-team", "red")]).await.text(), want, "{path}");
    }
}

#[tokio::test]
async fn a_deleted_candidate_does_not_return() {
    let origin = ScriptedOrigin::start().await;
    let text = "try_files = ['$path', '$path.html', '/app.html']\nserve_stale_after = '1h'\n\
                failure_ttl = '0s'\nnegative = {}\n[[rule]]\nttl = '0s'\nstale_if_error = '1h'";
    let [edge, _shield] = start_shielded(&origin, text).await;
    let steps = [
        ([200, 200, 200], "/a"),
        ([404, 200, 200], "/a.html"),
        ([404, 503, 200], "/a.html"),
        ([404, 404, 503], ""),
        ([503, 503, 503], ""),
        ([404, 404, 200], "/app.html"),
        ([404, 404, 503], "/app.html"),
        ([200, 404, 200], "/a"),
    ];
    for (codes, want) in steps {
        for (path, code) in ["/a", "/a.html", "/app.html"].into_iter().zip(codes) {
            // All have one validator, like files of one size and time at nginx.
            origin.script_fn(path, move |seen| match (code, seen.header("if-none-match")) {
                (200, None) => ok(path).header("etag", "\"1\""),
                (200, Some(_)) => status(304).header("etag", "\"1\""),
                _ => status(code),
            });
        }
        assert_eq!(edge.get("/a").await.text(), want, "{codes:?}");
    }
}

#[test]
fn rejects_candidates_that_would_not_work() {
    let route = "[[rule]]\nwhen.path = ['/a/*']\norigin = 'http://b'\nrewrite = '/$1'";
    let rows = [
        ("", "'$uri'", "$path in place of $uri"),
        ("", "'=404'", "is a 404 if none exists"),
        ("", "'@app'", "use fallback_origin"),
        ("", "'index.html'", "must be like"),
        ("", "'/index.php?$query'", "only letters"),
        ("", "'$path/../a'", "ends with a dot"),
        ("", "'/1', '/2', '/3', '/4', '/5', '/6', '/7', '/8', '/9'", "at most 8"),
        ("[[rule]]\nwhen.status = ['404']", "'/a'", "before there is a response"),
        (route, "'/index.html'", "that this rule matches"),
    ];
    for (table, list, want) in rows {
        let file = format!("origin = 'http://a'\n{table}\ntry_files = [{list}]");
        let error = parse_site(&file, Path::new("site.toml")).err().unwrap().to_string();
        assert!(error.contains(want), "{error}");
    }
}

#[test]
fn the_spa_preset_neither_hides_a_fallback_nor_closes_an_open_page() {
    let closed = rule("/*", PASSWORDS);
    let rows = [
        (closed.clone(), true),
        (rule("/admin/*", PASSWORDS), true),
        (format!("{closed}unless.path = ['/login']"), false),
        (closed + &rule("/login", "basic_auth = {}"), false),
        (rule("/", PASSWORDS), false),
        (rule("/*", "forward_auth.url = 'http://b/auth'"), false),
        ("fallback_origin = 'http://b'".to_owned(), false),
        (FILES.to_owned(), false),
    ];
    for (text, want) in rows {
        let file = format!("origin = 'http://a'\npreset = 'spa'\n{text}");
        let rules = parse_site(&file, Path::new("site.toml")).unwrap().site.rule;
        assert_eq!(rules.iter().any(|rule| rule.try_files.is_some()), want, "{text}");
    }
}

#[tokio::test]
async fn a_purge_covers_every_encoding_of_a_file_name() {
    let origin = start_origin(&[]).await;
    let directory = tempfile::tempdir().unwrap();
    let rows = [
        ("[id].js", "/%5Bid%5D.js", json!({"url": "/[id].js"})),
        ("a@2x.png", "/a%402x.png?v=1", json!({"url": "/a@2x.png?v=1"})),
        ("a,b.pdf", "/a,b.pdf", json!({"prefix": "/a%2C"})),
        ("c,d.html", "/c%2Cd", json!({"url": "/c,d.html"})),
    ];
    for fallback in ["", "fallback_origin = 'origin-1'"] {
        let setting = format!("origin = '{}'\n{FILES}{fallback}", directory.path().display());
        let edge = EdgeProcess::start(&origin, site(&rule("/*", &setting))).await;
        for (name, path, order) in &rows {
            let file = directory.path().join(name);
            std::fs::write(&file, "old").unwrap();
            assert_eq!(edge.get(path).await.text(), "old");
            std::fs::remove_file(file).unwrap();
            assert_eq!(edge.get(path).await.text(), "old");
            let url = format!("{}/v1/purges", edge.admin());
            Client::request(Method::POST, &url, &[], order.to_string().into()).await;
            assert_eq!(edge.get(path).await.status, 404, "{order} {fallback}");
        }
    }
}

#[tokio::test]
async fn a_purge_covers_the_other_urls_of_a_page() {
    let origin = start_origin(&["/50%25.png", "/%5Bid%5D/a", "/x?q=it%27s+a", "/q/k"]).await;
    origin.script_default(cacheable("page"));
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("docs")).unwrap();
    std::fs::write(directory.path().join("docs/index.html"), "page").unwrap();
    let rules = [
        rule("/docs/*", &format!("origin = '{}'\nttl = '1h'", directory.path().display())),
        rule("/rq/*", "rewrite = '/q/$1'"),
        "[[rule]]\nwhen = { path = ['/if/*'], header = [{ name = 'x-beta', regex = '1' }] }\n\
         rewrite = '/q/$1'\n"
            .to_owned(),
        rule("/q/*", "query.drop = ['u']"),
    ];
    let edge = EdgeProcess::start(&origin, site(&rules.concat())).await;
    let rows = [
        ("/50%25.png", json!({"url": "/50%.png"}), true),
        ("/%5Bid%5D/a", json!({"prefix": "/[id]/"}), true),
        ("/x?q=it%27s+a", json!({"url": "/x?q=it's%20a"}), true),
        ("/docs/", json!({"url": "/docs/index.html"}), true),
        ("/blog/a", json!({"url": "/blog/a/index.html"}), true),
        ("/blog/a?b", json!({"url": "/blog/a.html?b"}), true),
        ("/blog", json!({"url": "/blog/a/index.html"}), false),
        ("/docs/?a", json!({"prefix": "/docs/index."}), true),
        ("/docs/", json!({"url": "/docs/index"}), false),
        ("/docs/", json!({"prefix": "/docs/img"}), false),
        ("/if/k?u=1", json!({"url": "/if/k"}), true),
        ("/rq/k?u=1", json!({"url": "/rq/k"}), true),
        ("/rq/k?u=1", json!({"url": "/rq/k?v=1"}), false),
    ];
    let mut wrong = Mismatches::default();
    for (path, order, is_purged) in rows {
        let headers = [("x-beta", "1")];
        let is_hit = async || edge.get_with(path, &headers).await.cache_status().contains("; hit");
        edge.get_with(path, &headers).await;
        assert!(is_hit().await, "{path}");
        let url = format!("{}/v1/purges", edge.admin());
        Client::request(Method::POST, &url, &[], order.to_string().into()).await;
        wrong.compare(format!("{path} after {order}"), !is_hit().await, is_purged);
    }
    wrong.assert_none();
}
