//! What a directory before a `fallback_origin` must not serve: deleted files, and source code.

use std::fs;

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};

use crate::access::fixtures::{cacheable, site, start_shielded};

/// Every request revalidates, and may get a stale response only after a failure.
const ALWAYS_STALE: &str = "serve_stale_after = '1h'\nfailure_ttl = '0s'\nnegative = {}\n\
     [[rule]]\nttl = '0s'\nstale_if_error = '1h'\n";

#[tokio::test]
async fn a_deleted_file_stays_deleted_when_the_fallback_fails() {
    let (app, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let text =
        format!("origins = [{:?}]\nfallback_origin = 'origin-1'\n{ALWAYS_STALE}", home.path());
    let edges = start_shielded(&app, &text).await;
    // The second is no valid response, so the shield sends an error of its own.
    let failures = [status(503), status(101).header("upgrade", "other")];
    for (case, failure) in failures.into_iter().enumerate() {
        for (tier, edge) in edges.iter().enumerate() {
            let [file, page] = ["file", "page"].map(|name| format!("/{name}-{case}-{tier}"));
            fs::write(home.path().join(&file[1..]), "file").unwrap();
            app.script(&page, ok("page").header("etag", "\"1\""));
            for (path, want) in [(&file, "file"), (&page, "page")].repeat(2) {
                let reply = edge.get(path).await;
                assert_eq!((reply.text(), reply.header("surrogate-source")), (want, None));
            }
            fs::remove_file(home.path().join(&file[1..])).unwrap();
            app.script(&file, failure.clone());
            app.script(&page, failure.clone());
            for _ in 0..2 {
                let reply = edge.get(&file).await;
                assert!(reply.status.is_server_error(), "{file}: {reply:?}");
                assert_eq!(reply.header("surrogate-source"), None);
            }
            assert_eq!(edge.get(&page).await.text(), "page", "the fallback's own page survives");
        }
    }
}

#[tokio::test]
async fn only_a_404_withdraws_the_page_of_the_first_origin() {
    let (first, app) = (ScriptedOrigin::start().await, ScriptedOrigin::start().await);
    let text = format!("fallback_origin = '{}'\n{ALWAYS_STALE}", app.url());
    let [edge, _shield] = start_shielded(&first, &text).await;
    let page = |body: &'static str| ok(body).header("etag", &format!("\"{body}\""));
    let steps = [
        (page("first"), status(503), "first"),
        (status(503), status(503), "first"),
        (status(404), status(503).body("down"), "down"),
        (status(503).body("down"), status(503), "down"),
        (page("first"), status(503), "first"),
        (status(404), page("app"), "app"),
        (status(404), status(503), "app"),
    ];
    for (step, (of_first, of_app, want)) in steps.into_iter().enumerate() {
        first.script("/a", of_first);
        app.script("/a", of_app);
        assert_eq!(edge.get("/a").await.text(), want, "step {step}");
    }
}

#[tokio::test]
async fn the_error_of_a_shield_reports_a_deleted_page() {
    let first = ScriptedOrigin::start().await;
    let app = ScriptedOrigin::start().await;
    app.script_default(status(500));
    let text = format!("fallback_origin = '{}'\n{ALWAYS_STALE}", app.url());
    let [edge, shield] = start_shielded(&first, &text).await;
    first.script("/a", ok("page").header("etag", "\"1\""));
    assert_eq!(edge.get("/a").await.text(), "page");
    first.script("/a", status(404));
    assert_eq!(shield.get("/a").await.status, 500);
    first.script("/a", status(500));
    assert_eq!(edge.get("/a").await.status, 500);
}

#[tokio::test]
async fn a_directory_serves_no_copy_of_a_script() {
    let (app, home) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    app.script_default(cacheable("app"));
    let by_name =
        ["wp-config.php_old", "a.php-bak", "a.PHPsave", "a.php-old.txt", "a.phps", "a.php~"];
    let by_content = [("wp-config.old", "<?php $a;"), ("db.inc", "\u{feff}\n<?PHP $a;")];
    let public = [("php.txt", "Start with <?php"), ("a.pharmacy.svg", "<?xml"), ("empty", "")];
    let files = [&by_name.map(|name| (name, "secret"))[..], &by_content, &public].concat();
    files.iter().for_each(|(name, text)| fs::write(home.path().join(name), text).unwrap());
    let text = format!("origins = [{:?}]\nfallback_origin = 'origin-1'", home.path());
    let edge = EdgeProcess::start(&app, site(&text)).await;
    let mut served = Vec::new();
    for (name, text) in files {
        served.extend((edge.get(&format!("/{name}")).await.text() == text).then_some((name, text)));
    }
    assert_eq!(served, public);
}
