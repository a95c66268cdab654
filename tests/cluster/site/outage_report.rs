//! `meridian outage` and `meridian open --outage`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use http::{Method, StatusCode};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// `/` loads two assets, `/news` must be revalidated, and `/cart` is private.
async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    let cacheable = |body| ok(body).header("cache-control", "max-age=7200, must-revalidate");
    origin.script_default(cacheable("text"));
    let page = cacheable("<link rel=stylesheet href=/site.css><script src=/app.js></script>");
    origin.script("/", page.header("content-type", "text/html"));
    origin.script("/news", ok("news").header("cache-control", "no-cache").header("etag", "\"1\""));
    origin.script("/cart", ok("cart").header("cache-control", "private"));
    origin
}

async fn request_paths(base: &str, paths: &[&str]) {
    for path in paths {
        assert_eq!(Client::get(&format!("{base}{path}")).await.status, StatusCode::OK);
    }
}

/// Runs `line` for the cluster or edge that `target` selects.
async fn run(target: [&str; 2], line: &str) -> ProcessOutput {
    Process::run(&line.split(' ').chain(target).collect::<Vec<_>>()).await
}

async fn assert_fails(target: [&str; 2], line: &str, code: i32, message: &str) {
    let ended = run(target, line).await;
    assert!(
        ended.status.code() == Some(code) && ended.stderr.contains(message),
        "{line}: {ended:?}"
    );
}

/// An edge may store and count a response just after the client has it.
async fn wait_for_report(target: [&str; 2], line: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(line, WAIT_TIMEOUT, async || {
        let ended = run(target, &format!("{line} --json")).await;
        assert!(ended.status.success(), "{line}: {ended:?}");
        Some(serde_json::from_str(&ended.stdout).unwrap()).filter(&holds)
    })
    .await
}

#[tokio::test]
async fn reports_traffic_and_missing_assets_without_origin_requests() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let target = ["--edge", edge.admin()];
    let probe = http::Request::options("*").body(Bytes::new()).unwrap();
    let probed = Client::http1(edge.url()).await.unwrap().send(probe).await.unwrap();
    assert_eq!(probed.status, StatusCode::NO_CONTENT);
    assert_fails(target, "outage --min 0%", 1, "no URLs").await;
    request_paths(edge.url(), &["/", "/cart", "/site.css", "/"]).await;
    let report = wait_for_report(target, "outage", |report| report["share"] == 0.75).await;
    let requests = origin.all_requests().len();
    let shares = ["now", "after_1h", "after_1d"].map(|time| report["regions"][0][time].clone());
    assert_eq!(shares, [0.75, 0.75, 0.0], "{report:#}");
    assert_eq!(report["failures"][0]["reason"], "private");
    let missing = json!({"/app.js": "not-cached"});
    assert_eq!(report["incomplete_pages"][0]["missing"], missing, "{report:#}");

    let ended = run(target, "outage --after 1h --min 75%").await;
    assert!(ended.status.success() && ended.stdout.contains("/app.js (not-cached)"), "{ended:?}");
    assert_fails(target, "outage --min 76%", 1, "serves 75.0 %").await;
    assert_fails(target, "outage --after 3h --min 1%", 1, "serves 0.0 %").await;
    assert_fails(target, "outage blog --url /", 1, "site").await;
    assert_fails(target, "outage --min 95", 2, "such as 90%").await;
    let trace = edge.home().join("trace.csv");
    fs::write(&trace, "\u{feff}path\r\n/\r\n/new\r\n/new\r\n/new\r\n").unwrap();
    let line = format!("outage --trace {} --min 26%", trace.display());
    assert_fails(target, &line, 1, "serves 25.0 %").await;
    assert_eq!(
        (origin.all_requests().len(), origin.count("/app.js"), origin.count("/")),
        (requests, 0, 1)
    );
}

#[tokio::test]
async fn the_answer_says_for_how_long_it_holds() {
    let origin = ScriptedOrigin::start().await;
    let page =
        |control| ok("page").header("content-type", "text/html").header("cache-control", control);
    origin.script("/", page("max-age=600"));
    origin.script("/news", page("max-age=500, must-revalidate"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let target = ["--edge", edge.admin()];
    request_paths(edge.url(), &["/", "/news"]).await;
    wait_for_report(target, "outage", |report| report["pages"]["surviving"] == 2).await;

    let file = edge.home().join("report.html");
    let text = run(target, "outage --details").await.stdout;
    let answer = "2 of 2 pages still served. That holds for 1m to 10m.";
    assert!(text.lines().next().unwrap().ends_with(answer), "{text}");
    assert!(
        text.contains("Within 10m, /news fails.") && !text.contains("Nothing to fix"),
        "{text}"
    );
    let mut table = text.lines().skip_while(|line| !line.starts_with("page views served"));
    let last = [table.next(), table.next()].map(|line| line.unwrap().rsplit("  ").next().unwrap());
    assert_eq!(last, ["after 12h", "50 %"], "{text}");
    let text = run(target, "outage --url /").await.stdout;
    assert!(text.contains("at least 12h.\nNothing to fix."), "{text}");

    let ended = run(target, &format!("outage --json --report {}", file.display())).await;
    assert!(ended.status.success(), "{ended:?}");
    let page = fs::read_to_string(&file).unwrap();
    let figure = "<b>50 %</b>of page views served after 1h";
    for part in [&format!("{answer}</h1>"), figure, "<polyline", ">/news</td>"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert_fails(target, "outage --report /nonexistent/report.html", 1, "write the report").await;
}

/// An edge before an origin with versioned assets, as `WordPress` has, and with public and private
/// pages under one path, as wikis have.
async fn start_application() -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| {
        let is_private =
            seen.path.contains("action=") || seen.header("cookie") == Some("session=secret");
        let directives = if is_private { "private" } else { "max-age=3600" };
        ok("text").header("cache-control", directives).header("vary", "Cookie")
    });
    let edge = EdgeProcess::start(&origin, |edge| {
        let rule = "when.cookie = ['logged_in_*']\nbypass = true";
        edge.site[0].rule = vec![toml::from_str(rule).unwrap()];
    })
    .await;
    (origin, edge)
}

#[tokio::test]
async fn the_default_report_agrees_with_a_real_outage() {
    let (origin, edge) = start_application().await;
    let assets = (0..10).map(|index| format!("/{index}.css?ver=secret"));
    let mut requests: Vec<_> = assets.map(|path| (Method::GET, path, None)).collect();
    for (method, path, cookie) in [
        (Method::GET, "/index.php?title=a", None),
        (Method::GET, "/index.php?title=a", None),
        (Method::GET, "/index.php?title=b", None),
        (Method::GET, "/index.php?title=a&action=secret", None),
        (Method::POST, "/index.php?title=c", None),
        (Method::GET, "/", None),
        (Method::GET, "/", None),
        (Method::GET, "/", None),
        (Method::GET, "/", Some("logged_in_0123456789abcdef0123456789abcdef=secret")),
        (Method::GET, "/", Some("session=secret")),
    ] {
        requests.push((method, path.to_owned(), cookie));
    }
    let count_served = async || {
        let mut served = 0;
        for (method, path, cookie) in &requests {
            let url = format!("{}{path}", edge.url());
            let headers = Vec::from_iter(cookie.map(|cookie| ("cookie", cookie)));
            let reply = Client::request(method.clone(), &url, &headers, Bytes::new()).await;
            served += u32::from(reply.status.is_success());
        }
        served
    };
    assert_eq!(count_served().await, 20);
    let is_complete = |report: &Value| report["coverage"] == 1.0;
    let report = wait_for_report(["--edge", edge.admin()], "outage", is_complete).await;
    drop(origin);
    assert_eq!(count_served().await, 16);
    assert_eq!((&report["share"], &report["unknown"]), (&json!(0.8), &json!(0.0)), "{report:#}");
    let failures = report["failures"].as_array().unwrap();
    let reasons = Vec::from_iter(failures.iter().map(|row| row["reason"].as_str().unwrap()));
    assert_eq!(reasons, ["bypass", "method", "private", "variant"]);
    assert_eq!(failures[2]["examples"], json!(["/index.php?title&action"]));
    assert!(!report.to_string().contains("secret"), "{report:#}");
}

#[tokio::test]
async fn queries_that_never_repeat_are_unknown() {
    let (_origin, edge) = start_application().await;
    let target = ["--edge", edge.admin()];
    for click in 0..25 {
        edge.get(&format!("/?click={click}")).await;
    }
    let report = wait_for_report(target, "outage", |report| report["coverage"] == 1.0).await;
    assert_eq!((&report["share"], &report["unknown"]), (&json!(0.04), &json!(0.96)), "{report:#}");
    let text = run(target, "outage").await.stdout;
    assert!(text.contains(" are unknown (") && !text.contains(" fail ("), "{text}");
}

#[tokio::test]
async fn visitors_with_variants_of_their_own_are_unknown() {
    let (_origin, edge) = start_application().await;
    edge.get("/").await;
    for cookie in ["_ga=1", "_ga=1", "_ga=2"] {
        Client::get_with(&format!("{}/", edge.url()), &[("cookie", cookie)]).await;
    }
    let is_complete = |report: &Value| report["coverage"] == 1.0;
    let report = wait_for_report(["--edge", edge.admin()], "outage", is_complete).await;
    assert_eq!((&report["share"], &report["unknown"]), (&json!(0.25), &json!(0.75)), "{report:#}");
}

#[tokio::test]
async fn counts_the_shield_and_never_passes_without_an_edge() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,iad", "--shield", "iad"]).await;
    let target = ["--dir", cluster.dir().to_str().unwrap()];
    request_paths(&cluster.edge("iad").url, &["/", "/site.css"]).await;
    let line = "outage --url / /site.css";
    let report = wait_for_report(target, line, |report| report["share"] == 1.0).await;
    let row = json!({"url": "/", "region": "fra", "edge": "fra-1", "survives": true, "is_page": true, "reason": "shield"});
    assert_eq!(report["urls"][0], row);
    let pages =
        json!([{"url": "/", "regions": ["fra", "iad"], "missing": {"/app.js": "not-cached"}}]);
    assert_eq!(report["incomplete_pages"], pages);

    // `up` would restart a killed edge, so the description names a closed port instead.
    let (file, closed) = (cluster.dir().join("cluster.json"), reserve_port());
    let [open, address] =
        [cluster.edge("fra").admin(), &format!("http://{}", bound_address(&closed))]
            .map(|url| format!("{url:?}"));
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&open, &address)).unwrap();
    assert_fails(target, "outage --url /", 0, "warning: fra-1").await;
    assert_fails(target, "outage --url / --min 0%", 1, "1 edge did not respond").await;
}

#[tokio::test]
async fn a_rule_and_the_advised_seed_make_urls_survive() {
    let (origin, cluster) = (start_origin().await, Cluster::start(&[]).await);
    let (target, file) =
        (["--dir", cluster.dir().to_str().unwrap()], cluster.home().join("shop.toml"));
    let put_site = async |rule: &str| {
        let text = format!("hosts = ['shop.example']\norigin = '{}'\n{rule}", origin.url());
        fs::write(&file, text).unwrap();
        let ended = run(target, &format!("site put shop {}", file.display())).await;
        assert!(ended.status.success(), "{ended:?}");
        let url = format!("{}/news", cluster.edge("fra").url);
        Client::get_with(&url, &[("host", "shop.example")]).await;
    };
    put_site("").await;
    let line = "outage shop --url shop.example/news shop.example/new";
    let report =
        wait_for_report(target, line, |report| report["failures"][0]["reason"] == "no-cache").await;
    assert_eq!(report["failures"][0]["needs_tune"], true, "{report}");
    let seed = report["failures"][1]["advice"].as_str().unwrap();
    put_site("[[rule]]\nlast_resort = '1d'").await;
    let ended = Process::run(&seed.split(' ').skip(1).collect::<Vec<_>>()).await;
    assert!(ended.status.success(), "{ended:?}");
    wait_for_report(target, line, |report| report["share"] == 1.0).await;
}

#[tokio::test]
async fn urls_from_clients_stay_text() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let target = ["--edge", edge.admin()];
    // HTTP forbids ESC and < in a path, but not CSI, bidi overrides or quotes.
    request_paths(edge.url(), &["/a\u{9b}2J\u{202e}", "/%3Cb%3E\"]"]).await;
    wait_for_report(target, "outage", |report| report["checked_urls"] == 2).await;
    for line in ["outage --details", "outage --json", "outage --url /<b>\u{1b}[2J\u{9b}"] {
        let text = run(target, line).await.stdout;
        assert!(
            text.contains("2J") && !text.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
            "{text:?}"
        );
    }
}

#[tokio::test]
async fn the_browser_gets_the_mark_in_a_private_file() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    assert_fails(["--edge", edge.admin()], "open --outage", 2, "name the site's URL").await;
    assert_fails(["--edge", edge.admin()], "open", 2, "need --outage").await;
    let (opener, home) = (edge.home().join("xdg-open"), edge.home().to_str().unwrap());
    fs::write(&opener, "#!/bin/sh\nprintf %s \"$*\" >\"$TMPDIR/arguments\"\n").unwrap();
    fs::set_permissions(&opener, fs::Permissions::from_mode(0o700)).unwrap();
    let page = format!("{}/cart", edge.url());
    let words = ["open", "--outage", &page, "--edge", edge.admin()];
    let ended = Process::run_with(&[("PATH", home), ("TMPDIR", home)], &words).await;
    assert!(ended.stderr.contains("/.meridian/outage/stop"), "{ended:?}");
    let (link, file) =
        (ended.stdout.trim(), fs::read_to_string(edge.home().join("arguments")).unwrap());
    assert!(fs::read_to_string(&file).unwrap().contains(link));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    let started = Client::get(link).await;
    let cookie = started.header("set-cookie").unwrap().split(';').next().unwrap();
    assert!(Client::get_with(&page, &[("cookie", cookie)]).await.status.is_server_error());
    assert_eq!(Client::get(&page).await.status, StatusCode::OK);
}
