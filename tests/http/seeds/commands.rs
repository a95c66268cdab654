//! `meridian seed` and `meridian purge history` with a single edge.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use meridian_config::units::ByteSize;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use super::fixtures::{GUEST, NO_STORE, PRIVATE, SETS_COOKIE, send_page, use_disk};
use crate::buckets::wait_for_disk;
use crate::last_word::fixtures::{BROWSER, CSS, HTML, MAX_AGE, add_headers};
use crate::reports::access_log::{in_json, lines};

/// Only the first page's links with `nofollow` are followed.
const ABOUT: &str = "<a href=edit rel=nofollow></a>";

async fn run_at(edge: &EdgeProcess, arguments: &[&str]) -> ProcessOutput {
    let output = Process::run(&[arguments, &["--edge", edge.admin()]].concat()).await;
    assert!(output.status.success(), "{output:?}");
    output
}

fn compress_text(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn a_crawl_keeps_gzipped_pages_with_their_assets_and_says_what_is_missing() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, use_disk).await;
    let home =
        "<link rel=stylesheet href=a.css><a href=about rel=nofollow></a><a href=account></a>";
    let headers = [HTML, NO_STORE, SETS_COOKIE, ("content-encoding", "gzip")];
    origin.script_default(status(404));
    origin.script("/", add_headers(ok(compress_text(home)), &headers));
    origin.script("/about", send_page(ABOUT, &[PRIVATE]));
    origin.script("/account", status(302).header("location", "/about"));
    origin.script("/a.css", add_headers(ok("style"), &[CSS, PRIVATE]));
    for (unlinked, visits) in [("/welcome", 3), ("/confirm/a1b2", 1)] {
        origin.script(unlinked, send_page("unlinked", &[PRIVATE]));
        for _ in 0..visits {
            edge.get_with(unlinked, GUEST).await;
        }
    }
    wait_for_disk(&edge).await;

    let output = run_at(&edge, &["seed", "--crawl", "--for-outage", "7d", "--rate", "500"]).await;

    let summary = "3 pages and 1 asset survive an outage for the next 7d";
    assert!(output.stdout.contains(summary), "{output:?}");
    assert!(output.stderr.contains("may lead to a login: 1, such as /account"), "{output:?}");
    assert_eq!(["/edit", "/confirm/a1b2"].map(|path| origin.count(path)), [0, 1]);
    drop(origin);
    let report = run_at(&edge, &["outage", "--url", "/about"]).await;
    assert!(report.stdout.contains("1 of 1 page"), "{report:?}");
    let reply = edge.get_with("/", &[BROWSER, ("accept-encoding", "gzip")]).await;
    assert_eq!(reply.body, compress_text(home));
    for (path, body) in [("/about", ABOUT), ("/welcome", "unlinked"), ("/a.css", "style")] {
        assert_eq!(edge.get_with(path, GUEST).await.text(), body);
    }
}

#[tokio::test]
async fn copies_that_do_not_fit_fail_the_command_and_name_the_key() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        (edge.cache.capacity, edge.cache.max_body) = (ByteSize::mib(2), ByteSize::kib(256));
    })
    .await;
    origin.script_default(send_page(&"x".repeat(200_000), &[PRIVATE]));
    let paths = Vec::from_iter((0..20).map(|number| format!("/{number}")));
    let mut arguments = vec!["seed", "--for-outage", "1d", "--edge", edge.admin()];
    arguments.extend(paths.iter().map(String::as_str));

    let output = Process::run(&arguments).await;

    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stdout.contains("raise cache.capacity"), "{output:?}");
}

#[tokio::test]
async fn one_edge_takes_lists_and_pushes() {
    let (origin, folder) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let edge = EdgeProcess::start(&origin, use_disk).await;
    origin.script_default(send_page("page", &[MAX_AGE]));
    origin.script("/sitemap.xml", ok("<urlset><url><loc>/mapped</loc></url></urlset>"));
    let list = folder.path().join("list.txt");
    std::fs::write(&list, "/listed\n").unwrap();

    run_at(&edge, &["seed", "/named", "--manifest", list.to_str().unwrap()]).await;
    run_at(&edge, &["seed", "--sitemap", &format!("{}/sitemap.xml", origin.url())]).await;
    run_at(&edge, &["seed", "--push", folder.path().to_str().unwrap()]).await;

    for path in ["/named", "/listed", "/mapped", "/list.txt"] {
        assert!(edge.get(path).await.is_hit(), "{path}");
    }
    assert_eq!(run_at(&edge, &["seed", "--list"]).await.stdout.matches("done").count(), 2);
}

#[tokio::test]
async fn the_logs_tell_why_a_client_got_an_old_page() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, in_json).await;
    origin.script("/blog/a", send_page("page", &[MAX_AGE, ("age", "500")]));
    for _ in 0..3 {
        edge.get("/blog/a").await;
    }
    // Commands in the folder of an edge find it. Its record is in the home of its account.
    let home = edge.home().to_str().unwrap();
    let variables = [("HOME", home), ("MERIDIAN_DIR", home)];
    Process::run_with(&variables, &["purge", "--prefix", "/blog/"]).await;

    let history = Process::run_with(&variables, &["purge", "history"]).await;
    assert!(history.stdout.contains("/blog/"), "{history:?}");
    let log = edge.process().stderr();
    assert!(
        log.lines().any(|line| line.contains("purge applied") && line.contains("/blog/")),
        "{log}"
    );
    let lines = eventually("the access log is written", WAIT_TIMEOUT, async || {
        Some(lines(&edge)).filter(|lines| lines.len() == 3)
    })
    .await;
    for line in lines {
        assert!(line["meridian.age"].as_u64() >= Some(500), "{line}");
    }
}
