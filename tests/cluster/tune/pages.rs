//! Which pages `meridian tune` caches after a yes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;

use crate::tune::{STRANGER, Tuned, Tuning, is_from_office, page, start_edge};

const HTML: (&str, &str) = ("accept", "text/html");

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(page("plain"));
    origin
}

/// Visits two plain pages and then `paths`, and starts an edge with the file.
async fn tune(
    origin: &ScriptedOrigin,
    paths: &[&str],
    headers: &[(&str, &str)],
) -> (Tuned, EdgeProcess) {
    let tuning = Tuning::start(&origin.url()).await;
    for path in ["/", "/about/"].iter().chain(paths) {
        tuning.get(path, headers).await;
    }
    let tuned = tuning.finish("y\n").await;
    let edge = start_edge(origin, &tuned.file).await;
    (tuned, edge)
}

async fn is_cached(edge: &EdgeProcess, path: &str) -> bool {
    edge.get(path).await;
    edge.get(path).await.is_hit()
}

#[tokio::test]
async fn only_visited_pages_and_well_known_folders_are_cached() {
    let origin = start_origin().await;
    origin.script("/shop/orders", status(302).header("location", "/login"));
    let paths = [
        ["/blog/a", "/blog/b", "/blog/c"],
        ["/docs/a", "/docs/b", "/docs/c?page=2"],
        ["/shop/a", "/shop/b", "/shop/c"],
        ["/link/a", "/link/b", "/link/c"],
        ["/shop/orders", "/link/9f86d081884c7d65", "/contact"],
    ];
    let (tuned, edge) = tune(&origin, paths.as_flattened(), &[]).await;
    assert!(
        tuned.output.contains("guests: /, /about/, /blog/*, /contact, /docs/a, /docs/b, /link/a"),
        "{tuned:?}"
    );
    for path in ["/", "/about/", "/blog/new", "/docs/a", "/shop/a"] {
        assert!(is_cached(&edge, path).await, "{path}");
    }
    for path in
        ["/form", "/?page=orders", "/blog/a?once", "/about/me", "/docs/c", "/shop/new", "/link/new"]
    {
        assert!(!is_cached(&edge, path).await, "{path}");
    }
}

#[tokio::test]
async fn pages_need_a_yes() {
    let origin = start_origin().await;
    let rows = [
        (&[][..], "", false),
        (&[], "n\n", false),
        (&[], "Yes\n", true),
        (&["--pages", "yes"], "n\n", true),
        (&["--pages", "no"], "y\n", false),
    ];
    for (options, answers, has_rule) in rows {
        let tuning = Tuning::start_with(&origin.url(), options).await;
        tuning.get("/", &[]).await;
        let tuned = tuning.finish(answers).await;
        assert_eq!(tuned.file.contains("default_ttl"), has_rule, "{tuned:?}");
        assert_eq!(tuned.output.contains("[y/N]"), options.is_empty(), "{tuned:?}");
    }
}

#[tokio::test]
async fn a_page_for_the_office_reaches_no_stranger() {
    let origin = start_origin().await;
    for path in ["/staff/", "/staff/pay", "/admin"] {
        origin.script_fn(
            path,
            |seen| if is_from_office(seen) { page("office") } else { status(403) },
        );
    }
    let (_, edge) = tune(&origin, &["/staff/", "/admin"], &[]).await;
    let stranger = origin.requests("/admin")[2].clone();
    assert_eq!(stranger.header("x-forwarded-for"), Some("192.88.99.1"));
    assert_eq!(edge.get("/staff/").await.text(), "office");
    assert_eq!(edge.get_with("/staff/", &[STRANGER]).await.status, 403);

    let paths = ["/staff/", "/staff/pay", "/admin"];
    for path in paths.into_iter().chain(["/public"]) {
        edge.get(path).await;
    }
    drop(origin);
    for path in paths {
        assert!(edge.get_with(path, &[STRANGER, HTML]).await.status.is_server_error(), "{path}");
    }
    assert_eq!(edge.get_with("/public", &[STRANGER, HTML]).await.text(), "plain");
}

#[tokio::test]
async fn health_checks_and_cron_calls_reach_the_application() {
    let origin = start_origin().await;
    let (_, edge) = tune(&origin, &["/healthz", "/cron", "/api/a", "/api/b", "/api/c"], &[]).await;
    for _ in 0..5 {
        edge.get("/cron").await;
    }
    assert_eq!(origin.count("/cron"), 6);
    for path in ["/healthz", "/api/health"] {
        edge.get(path).await;
        origin.script(path, status(503));
        assert_eq!(edge.get(path).await.status, 503, "{path}");
    }
    drop(origin);
    assert!(edge.get("/healthz").await.status.is_server_error());
}

#[tokio::test]
async fn a_page_that_changed_during_the_visit_is_not_cached() {
    for headers in [&[][..], &[("cookie", "sid=1")]] {
        let origin = start_origin().await;
        let writes = Arc::new(AtomicU32::new(0));
        origin.script_fn("/notes", move |seen| {
            page(
                writes
                    .fetch_add(u32::from(seen.method == Method::POST), Ordering::Relaxed)
                    .to_string(),
            )
        });
        let tuning = Tuning::start(&origin.url()).await;
        tuning.get("/", &[]).await;
        tuning.get("/notes", headers).await;
        Client::request(Method::POST, &format!("{}/notes", tuning.url), headers, "a".into()).await;
        tuning.get("/notes", &[]).await;
        let tuned = tuning.finish("y\n").await;
        let edge = start_edge(&origin, &tuned.file).await;
        assert!(is_cached(&edge, "/").await && !is_cached(&edge, "/notes").await, "{tuned:?}");
    }
}

#[tokio::test]
async fn each_guest_gets_its_language() {
    for own in ["nl,en;q=0.9", "en-US,en;q=0.9"] {
        let origin = start_origin().await;
        origin.script_fn("/welcome", |seen| {
            let mut names =
                seen.header("accept-language").unwrap_or_default().split([',', ';', '-']);
            page(names.find(|name| ["nl", "en"].contains(name)).unwrap_or(&own[..2]))
        });
        let (_, edge) = tune(&origin, &["/welcome"], &[("accept-language", own)]).await;
        for language in ["en", "nl"] {
            assert_eq!(
                edge.get_with("/welcome", &[("accept-language", language)]).await.text(),
                language
            );
        }
    }
}

#[tokio::test]
async fn scripts_get_what_a_seed_has_cached() {
    let origin = start_origin().await;
    let json = ok("[]").header("content-type", "application/json");
    origin.script("/items", json.header("cache-control", "max-age=600"));
    let (_, edge) = tune(&origin, &[], &[]).await;
    edge.get("/items").await;
    assert!(edge.get_with("/items", &[("sec-fetch-dest", "empty")]).await.is_hit());
}

#[tokio::test]
async fn the_navigation_of_a_service_worker_is_a_page() {
    let origin = start_origin().await;
    let worker = [("sec-fetch-dest", "empty"), ("sec-fetch-mode", "navigate")];
    let tuning = Tuning::start(&origin.url()).await;
    tuning.get("/", &[]).await;
    tuning.get("/news", &worker).await;
    let tuned = tuning.finish("y\n").await;
    assert!(tuned.output.contains("about 100 %"), "{tuned:?}");
    let edge = start_edge(&origin, &tuned.file).await;
    edge.get_with("/news", &worker).await;
    assert!(edge.get_with("/news", &worker).await.is_hit());
}

#[tokio::test]
async fn reports_say_what_survives_an_outage_and_do_not_advise_tuning_again() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(page("plain").header("set-cookie", "sid=1"));
    origin.script("/terms", page("terms"));
    let (tuned, _) = tune(&origin, &[], &[]).await;
    assert!(
        tuned.output.contains("get 0 of 2 pages. The others give each guest a cookie."),
        "{tuned:?}"
    );
    assert!(
        tuned.output.contains("Next: meridian up '") && tuned.output.contains("/my site.toml'"),
        "{tuned:?}"
    );

    let (tuned, edge) = tune(&origin, &["/terms"], &[]).await;
    assert!(tuned.output.contains("get 1 of 3 pages"), "{tuned:?}");
    origin.script("/other", page("other"));
    assert!(!is_cached(&edge, "/other").await);
    let report = Process::run(&["traffic", "misses", "--edge", edge.admin()]).await.stdout;
    assert!(report.contains("no TTL") && !report.contains("meridian tune"), "{report}");
}

#[tokio::test]
async fn the_result_counts_the_page_that_a_login_purges() {
    let origin = start_origin().await;
    origin.script("/login", status(303).header("location", "/"));
    let tuning = Tuning::start(&origin.url()).await;
    for path in ["/", "/about", "/terms"] {
        tuning.get(path, &[]).await;
    }
    Client::request(Method::POST, &format!("{}/login", tuning.url), &[], "a".into()).await;
    let tuned = tuning.finish("y\n").await;
    assert!(
        tuned.output.contains("about 50 %") && tuned.output.contains("purges 1 page"),
        "{tuned:?}"
    );
    assert!(is_cached(&start_edge(&origin, &tuned.file).await, "/").await);
}
