//! `meridian seed --crawl`.

use std::sync::atomic::{AtomicBool, Ordering};

use meridian_tests::client::Client;
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::control::Control;
use meridian_tests::origin::{Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// What Chromium accepts.
const PAGE: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,image/jxl,image/avif,\
                    image/webp,image/apng,*/*;q=0.8,application/signed-exchange;v=b3;q=0.7";
const STYLE: &str = "text/css,*/*;q=0.1";
const IMAGE: &str = "image/jxl,image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8";

fn send_file(content_type: &str, body: &str) -> Script {
    ok(body.to_owned())
        .header("content-type", content_type)
        .header("cache-control", "max-age=3600")
        .header("vary", "Accept, Accept-Encoding, Origin")
}

#[tokio::test]
async fn a_crawl_reports_failures_and_gives_browsers_hits_in_every_region() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(404));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,nrt"]).await;
    check_limit_and_failures(&origin, &cluster).await;
    check_hits_for_browsers(&origin, &cluster).await;
}

async fn check_hits_for_browsers(origin: &ScriptedOrigin, cluster: &Cluster) {
    let other = ScriptedOrigin::start().await;
    let site = cluster.file().site;
    let away = other.url();
    let home = format!(
        "<link rel=stylesheet href=a.css><script type=module src=main.js></script>\
         <a href=login></a><a href=old></a><a href={site}/docs/x/../#top></a><a href=gone></a>\
         <a href={away}/no></a><img src={away}/no><a href=out></a><a href=no rel=nofollow></a>"
    );
    let files = [
        ("/", "text/html", home.as_str(), PAGE),
        ("/a.css", "text/css", "@import 'css/b.css';", STYLE),
        ("/css/b.css", "text/css", "a { background: url(c.png) }", STYLE),
        ("/css/c.png", "image/png", "c", IMAGE),
        ("/main.js", "text/javascript", "import './a.js'; import('./lazy.js')", "*/*"),
        ("/a.js", "text/javascript", "a()", "*/*"),
        ("/lazy.js", "text/javascript", "lazy()", "*/*"),
        ("/login.js", "text/javascript", "login()", "*/*"),
        ("/docs/", "text/html", "<a href=../></a>", PAGE),
        ("/new", "text/html", "new", PAGE),
        ("/favicon.ico", "image/x-icon", "icon", IMAGE),
    ];
    for (path, content_type, body, _) in files {
        origin.script(path, send_file(content_type, body));
    }
    let login = ok("<script src=login.js></script>").header("content-type", "text/html");
    origin.script("/login", login.header("set-cookie", "session=1"));
    origin.script("/old", status(302).header("location", "/new"));
    origin.script("/out", status(302).header("location", &format!("{away}/no")));
    cluster.run_ok(&["purge", "--all", "--wait", "effective", "--timeout", "60s"]).await;

    let ended = cluster.run(&["seed", "--crawl"]).await;
    assert!(ended.status.success() && ended.stdout.starts_with("done: 11 URLs"), "{ended:?}");
    for note in ["404 Not Found: 1, such as /gone", "`meridian explain URL`): 3, such as /login"] {
        assert!(ended.stderr.contains(note), "{note}: {ended:?}");
    }
    assert!(other.all_requests().is_empty() && origin.count("/no") == 0);
    for request in origin.all_requests() {
        assert_eq!(request.method, "GET");
        assert_eq!([request.header("cookie"), request.header("authorization")], [None, None]);
    }
    for region in ["fra", "nrt"] {
        for (path, _, _, accept) in files {
            let mut headers = vec![
                ("host", address(&site)),
                ("accept", accept),
                ("accept-encoding", "gzip, deflate, br, zstd"),
            ];
            if ["/main.js", "/a.css"].contains(&path) {
                headers.push(("origin", &site));
            }
            let url = format!("{}{path}", cluster.edge(region).url);
            let reply = Client::get_with(&url, &headers).await;
            assert!(reply.is_hit(), "{path} in {region}: {reply:?}");
        }
    }
}

async fn check_limit_and_failures(origin: &ScriptedOrigin, cluster: &Cluster) {
    for number in 1..=3 {
        let body = format!("<img src=/{number}.png><a href=/{}></a>", number + 1);
        origin.script(&format!("/{number}"), send_file("text/html", &body));
        origin.script(&format!("/{number}.png"), send_file("image/png", "image"));
    }
    origin.script("/private", ok("").header("cache-control", "private"));
    let has_failed = AtomicBool::new(false);
    origin.script_fn("/flaky", move |_| match has_failed.swap(true, Ordering::Relaxed) {
        false => status(500),
        true => send_file("text/html", "page"),
    });

    let start = format!("{}/1", cluster.file().site);
    let ended = cluster.run(&["seed", "--crawl", &start, "--max-pages", "2"]).await;
    assert!(ended.status.success() && ended.stdout.starts_with("done: 4 URLs"), "{ended:?}");
    assert!(ended.stderr.contains("--max-pages 2 was reached: 1, such as /3"), "{ended:?}");
    assert_eq!(origin.count("/3"), 0);

    let ended = cluster.run(&["seed", "--crawl", "/3", "/flaky"]).await;
    assert!(ended.stdout.starts_with("done: 3 URLs"), "the edges try again: {ended:?}");
    assert!(ended.stderr.contains("/flaky answered 500"), "{ended:?}");

    let with_password = start.replace("://", "://user:secret@");
    let rows = [
        (vec![], 1, "/ answered 404"),
        (vec!["/private"], 1, "nothing that may be cached"),
        (vec![with_password.as_str()], 2, "without a user or password"),
    ];
    for (starts, code, message) in rows {
        let ended = cluster.run(&[&["seed", "--crawl"], starts.as_slice()].concat()).await;
        assert!(ended.status.code() == Some(code) && ended.stderr.contains(message), "{ended:?}");
        assert!(!ended.stderr.contains("secret"), "{ended:?}");
    }
}

#[tokio::test]
async fn a_repeated_purge_leaves_the_seeded_pages_fresh() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(send_file("text/html", "page"));
    let folder = tempfile::tempdir().unwrap();
    let settings = folder.path().join("control.toml");
    std::fs::write(&settings, "[journal]\nrepeat_after = \"3s\"\n").unwrap();
    let arguments = ["--regions", "fra", "--replicas", "1", "--control-settings"];
    let url = origin.url();
    let arguments = [&[url.as_str()], &arguments[..], &[settings.to_str().unwrap()]].concat();
    let cluster = Cluster::with_default_timeouts(&arguments).await;
    let wait = ["--wait", "effective", "--timeout", "60s"];

    cluster.run_ok(&[&["purge", "--all"], &wait[..]].concat()).await;
    cluster.run_ok(&["seed", "--crawl"]).await;
    eventually("the purge is repeated", WAIT_TIMEOUT, async || {
        let history = Control::for_cluster(&cluster).history().await;
        history.iter().any(|purge| purge["soft"] == true).then_some(())
    })
    .await;
    // Edges apply purges in order.
    cluster.run_ok(&[&["purge", "--tag", "none"], &wait[..]].concat()).await;
    let reply = Client::get(&format!("{}/", cluster.file().site)).await;
    assert!(reply.is_hit() && !reply.cache_status().contains("ttl=-"), "{reply:?}");
}
