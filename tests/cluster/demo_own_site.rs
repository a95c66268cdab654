//! The demos with a URL, against scripted sites.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::raw_origin::{
    RawOrigin, RawRequest, RawScript, ok_response, send_and_keep_open,
};
use meridian_tests::tls_relay::{CloseMode, TestAuthority, TlsRelay};
use serde_json::{Value, json};

use crate::demo_output::{assert_readable, find_bad_line};

fn send_page(cache_control: &str, body: &str) -> RawScript {
    ok_response(&format!("Content-Type: text/html\r\nCache-Control: {cache_control}\r\n"), body)
}

fn send_status(status: u16, location: &str) -> RawScript {
    send_and_keep_open(format!(
        "HTTP/1.1 {status} X\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n"
    ))
}

/// Returns the report page too.
async fn run_demo(url: &str, options: &[&str]) -> (ProcessOutput, String) {
    run_named_demo("outage", url, options).await
}

async fn run_named_demo(name: &str, url: &str, options: &[&str]) -> (ProcessOutput, String) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("report.html");
    let rate: &[&str] = if options.contains(&"--rate") { &[] } else { &["--rate", "1000"] };
    let command = ["demo", name, url, "--report", file.to_str().unwrap()];
    let ended = Process::run(&[&command, rate, options].concat()).await;
    if ended.status.success() && !options.contains(&"--json") {
        assert_eq!(find_bad_line(&ended.stderr), None);
        if options.contains(&"--details") {
            assert_eq!(find_bad_line(&ended.stdout), None);
        } else {
            assert_readable(&ended.stdout);
        }
    }
    (ended, fs::read_to_string(&file).unwrap_or_default())
}

async fn read_report(url: &str, options: &[&str]) -> Value {
    let (ended, _) = run_demo(url, &[options, &["--json"]].concat()).await;
    assert!(ended.status.success(), "{ended:?}");
    serde_json::from_str(&ended.stdout).unwrap()
}

async fn expect_failure(url: &str, options: &[&str], code: i32, message: &str) {
    let (ended, page) = run_demo(url, options).await;
    assert!(
        ended.status.code() == Some(code) && ended.stderr.contains(message),
        "{message}: {ended:?}"
    );
    assert_eq!(page, "");
}

fn find_row<'a>(report: &'a Value, url: &str) -> &'a Value {
    let found = report["urls"].as_array().unwrap().iter().find(|row| row["url"] == url);
    found.unwrap_or_else(|| panic!("no {url} in {report:#}"))
}

fn format_url(origin: &RawOrigin) -> String {
    format!("http://{}", origin.address())
}

fn serve_shop(request: &RawRequest) -> RawScript {
    match request.target() {
        "/" => send_page(
            "max-age=600",
            "<link rel=stylesheet href='css/a.css?v=1&amp;w=2'><a href=fresh></a><a href=bare></a><a href=private></a>\
             <a href=cookie></a><a href=missing></a>",
        ),
        "/css/a.css?v=1&w=2" => ok_response(
            "Content-Type: text/css\r\nCache-Control: max-age=600\r\n",
            "@import 'b.css';",
        ),
        "/css/b.css" => ok_response("Content-Type: text/css\r\nCache-Control: no-cache\r\n", "a{}"),
        "/fresh" => send_page("max-age=3000, must-revalidate", "fresh"),
        "/bare" => ok_response("Content-Type: text/html\r\n", "bare"),
        "/private" => send_page("private, x=\"<script>\"", "private"),
        "/cookie" => send_page("max-age=60\r\nSet-Cookie: a=b", "cookie"),
        _ => send_status(404, "/"),
    }
}

#[tokio::test]
async fn measures_each_url_and_what_a_seed_saves() {
    let origin = RawOrigin::start(serve_shop).await;
    let report = read_report(&format_url(&origin), &[]).await;
    let rows = [
        ("/", [true, true, false], None, 1),
        ("/fresh", [true, false, true], Some("seed"), 3), // a copy, and a response with a TTL,
        ("/bare", [false, false, true], Some("seed"), 2),
        ("/css/b.css", [false, false, true], Some("seed"), 2),
        ("/private", [false, false, true], Some("seed"), 2),
        ("/cookie", [false, false, true], Some("seed"), 2),
        ("/missing", [false; 3], None, 1),
    ];
    for (url, answered, fix, requests) in rows {
        let row = find_row(&report, url);
        assert_eq!(
            ["at_once", "after", "with_last_resort"].map(|phase| row[phase] == 200),
            answered,
            "{row}"
        );
        assert_eq!((&row["survives"], row["fix"].as_str()), (&json!(answered[1]), fix), "{row}");
        assert_eq!(
            row["seconds_left"].as_u64().unwrap() > 3_600,
            answered[1],
            "the forecast: {row}"
        );
        let received = origin.requests().iter().filter(|request| request.target() == url).count();
        assert_eq!(received, requests, "no request for {url} passes a cut link");
    }
    assert_eq!(find_row(&report, "/fresh")["reason"], "must-revalidate");
    assert_eq!(find_row(&report, "/private")["reason"], "private");
    assert_eq!(find_row(&report, "/")["lost_assets"], json!(["/css/b.css"]));

    let (ended, page) = run_demo(&format_url(&origin), &["--after", "1s"]).await;
    for text in ["1 of 5 pages still load", "saves 4 of 4 failing URLs", "/css/b.css"] {
        assert!(ended.stdout.contains(text) && page.contains(text), "{text}: {ended:?}");
    }
    assert!(
        page.contains("<h1>After 1s") && page.contains("<polyline"),
        "answer and chart: {page}"
    );
    assert!(page.contains("&lt;script&gt;") && !page.contains("<script"), "{page}");

    let (ended, _) = run_demo(&format_url(&origin), &["--details"]).await;
    for text in ["/fresh", "/bare", "/private", "/cookie", "seed --for-outage"] {
        assert!(ended.stdout.contains(text), "{text}: {ended:?}");
    }
}

/// Two pages that may be served stale, one that may not, and a style sheet.
fn serve_blog(request: &RawRequest) -> RawScript {
    match request.target() {
        "/" => send_page("max-age=600", "<link rel=stylesheet href=a.css><a href=b><a href=cart>"),
        "/a.css" => ok_response("Content-Type: text/css\r\nCache-Control: max-age=600\r\n", ""),
        "/b" => send_page("max-age=600", "b"),
        "/cart" => send_page("private", "cart"),
        _ => send_status(404, "/"),
    }
}

/// Returns the JSON report, and the tallies of both edges while the origin fails.
async fn run_drill(name: &str, origin: &RawOrigin, options: &[&str]) -> (Value, [Value; 2]) {
    let options = [options, &["--json"]].concat();
    let (ended, page) = run_named_demo(name, &format_url(origin), &options).await;
    assert!(ended.status.success(), "{ended:?}");
    assert_eq!(find_bad_line(&ended.stderr), None);
    let result = ended.stderr.lines().skip_while(|line| !line.contains("requests for pages"));
    assert_readable(&Vec::from_iter(result).join("\n"));
    assert!(page.contains("requests for pages were served") && page.contains("/cart"), "{page}");
    let report: Value = serde_json::from_str(&ended.stdout).unwrap();
    let failing = ["protected", "unprotected"].map(|edge| report[edge]["failing"].clone());
    (report, failing)
}

#[tokio::test]
async fn slow_origin_holds_only_the_visitors_without_a_copy() {
    let origin = RawOrigin::start(serve_blog).await;
    // With a preset, whose last-resort copies the second edge must not use either.
    let (report, [with, without]) = run_drill("slow-origin", &origin, &["--preset", "spa"]).await;
    assert_eq!([&with["pages"], &with["pages_served"], &with["assets_served"]], [150, 100, 50]);
    assert_eq!(with["failed_urls"], json!(["/cart"]));
    assert_eq!([&without["pages_served"], &without["assets_served"]], [0, 0], "{report:#}");
    assert!(with["origin_connections"].as_u64().unwrap() > 0, "{report:#}");
    for path in ["/a.css", "/b", "/cart"] {
        assert_eq!(origin.requests_for(path).len(), 2, "{path}: once for each edge");
    }
}

#[tokio::test]
async fn flapping_origin_is_spared_by_the_breaker() {
    let origin = RawOrigin::start(serve_blog).await;
    let (report, [with, without]) = run_drill("flapping", &origin, &[]).await;
    assert_eq!([&with["pages"], &with["pages_served"], &without["pages_served"]], [225, 150, 0]);
    let connections = [with, without].map(|tally| tally["origin_connections"].as_u64().unwrap());
    assert!(connections[0] < 300 && connections[1] >= 300, "of 300 requests: {report:#}");
    assert_eq!(report["unprotected"]["recovered"]["pages_served"], 45, "{report:#}");
    assert!(origin.requests_for("/cart").len() <= 2 + 2 * 15, "none while a link is down");
}

#[tokio::test]
async fn flapping_ends_when_the_site_answers_429() {
    let requests = AtomicUsize::new(0);
    let origin = RawOrigin::start(move |request| match request.target() {
        "/cart" if requests.fetch_add(1, Ordering::Relaxed) >= 2 => send_status(429, "/"),
        _ => serve_blog(request),
    })
    .await;
    let (ended, _) = run_named_demo("flapping", &format_url(&origin), &[]).await;
    assert!(ended.status.code() == Some(1) && ended.stderr.contains("answered 429"), "{ended:?}");
    assert_eq!(origin.requests_for("/cart").len(), 3);
}

#[tokio::test]
async fn applies_a_preset_and_a_site_file() {
    let (origin, folder) = (RawOrigin::start(serve_shop).await, tempfile::tempdir().unwrap());
    let (url, file) = (format_url(&origin), folder.path().join("site.toml"));
    let site = format!(
        "origin = '{url}/replaced'\n[[rule]]\nwhen.path = ['/cookie']\nset_cookie = 'strip'\n"
    );
    fs::write(&file, &site).unwrap();
    let options = ["--preset", "wordpress", "--site", file.to_str().unwrap()];
    let report = read_report(&url, &options).await;
    for (path, survives) in [("/fresh", true), ("/cookie", true), ("/private", false)] {
        assert_eq!(find_row(&report, path)["survives"], survives, "{path}: {report:#}");
    }
    assert_eq!(find_row(&report, "/")["lost_assets"], json!([]));
    fs::write(&file, format!("{site}origin = '{url}/second'")).unwrap();
    expect_failure(&url, &options, 2, "connects only to URL").await;
}

#[tokio::test]
async fn stays_on_the_host_and_obeys_robots_txt() {
    let other = RawOrigin::start(serve_shop).await;
    let away = format_url(&other);
    let origin = RawOrigin::start(move |request| {
        let own = format!("http://{}", request.header_values("host")[0]);
        let list = |root: &str, tag: &str, path: &str| {
            let entries = [format!("{own}{path}"), format!("{away}/no")];
            let entries = entries.map(|url| format!("<{tag}><loc>{url}</loc></{tag}>")).concat();
            ok_response("", &format!("<{root}>{entries}</{root}>"))
        };
        match request.target() {
            "/robots.txt" => send_status(301, "/rules"),
            "/rules" => ok_response("", &format!("\u{feff}User-agent: *\r\nDisallow: /secret\r\nSitemap: {own}/maps")),
            "/maps" => list("sitemapindex", "sitemap", "/map"),
            "/map" => list("urlset", "url", "/listed"),
            "/" => send_page(
                "max-age=600",
                &format!(
                    "<a href={away}/no></a><img src={away}/no><a href=/out></a><a href={own}/in#x></a><a href=/secret></a>\
                     <a href=/no rel=nofollow></a><link rel=pingback href=/no><form action=/no></form><a href=mailto:no>"
                ),
            ),
            "/out" => send_status(302, &format!("{away}/no")),
            "/in" => send_status(302, "/secret/2"),
            _ => send_page("max-age=600", ""),
        }
    })
    .await;
    let url = format_url(&origin);
    let report = read_report(&url, &["--host", "shop.test"]).await;
    assert_eq!(find_row(&report, "/listed")["survives"], true);
    assert!(report["notes"].to_string().contains("--ignore-robots): 2"), "{report:#}");
    assert!(
        origin
            .requests()
            .iter()
            .all(|request| request.method() == "GET"
                && request.header_values("host") == ["shop.test"])
    );
    expect_failure(&format!("{url}/secret"), &[], 1, "robots.txt disallows").await;
    expect_failure(&format!("{url}/out"), &[], 1, "redirects to").await;
    assert_eq!(origin.requests_for("/secret"), []);
    read_report(&url, &["--ignore-robots"]).await;
    assert_eq!(origin.requests_for("/secret").len(), 2);
    assert_eq!((other.requests(), origin.requests_for("/no")), (vec![], vec![]));
}

#[tokio::test]
async fn bounds_the_crawl() {
    let origin = RawOrigin::start(|request| match request.target() {
        "/busy" => send_page("max-age=600", "<img src=/1-huge><img src=/2-limited><a href=/never>"),
        "/1-huge" => ok_response("", &"x".repeat(17 << 20)),
        "/2-limited" => send_status(429, "/"),
        path if path.starts_with("/page") => send_page("max-age=600", &format!("<a href={path}x>")),
        path if path.starts_with("/loop") => send_status(302, &format!("{path}x")),
        _ => send_status(404, "/"),
    })
    .await;
    let (url, began) = (format_url(&origin), Instant::now());
    let report = read_report(&format!("{url}/page"), &["--max-pages", "3", "--rate", "5"]).await;
    assert_eq!((origin.requests_for("/page").len(), origin.requests().len()), (3, 7));
    assert!(began.elapsed() >= Duration::from_millis(1_200), "7 requests at 5 per second");
    assert!(report["notes"].to_string().contains("--max-pages"), "{report:#}");

    let notes = read_report(&format!("{url}/busy"), &[]).await["notes"].to_string();
    assert!(notes.contains("answered 429") && notes.contains("larger than 16MiB"), "{notes}");
    assert_eq!(origin.requests_for("/never"), []);
    expect_failure(&format!("{url}/loop"), &[], 1, "more than 5 redirects").await;

    let slow = RawOrigin::start(|_| ok_response("", "User-agent: *\nCrawl-delay: 86400")).await;
    expect_failure(&format_url(&slow), &["--max-time", "500ms"], 1, "--max-time").await;
}

#[tokio::test]
async fn verifies_an_https_site() {
    let (origin, authority) = (RawOrigin::start(serve_shop).await, TestAuthority::new());
    let relay =
        TlsRelay::in_front_of(&origin.address(), authority.server("localhost"), CloseMode::Clean)
            .await;
    let url = format!("https://{}", relay.address().replace("127.0.0.1", "localhost"));
    let stranger = TestAuthority::new();
    expect_failure(
        &url,
        &["--origin-ca", stranger.origin_tls().roots.to_str().unwrap()],
        1,
        "cannot crawl",
    )
    .await;
    assert_eq!(origin.requests(), []);
    let report =
        read_report(&url, &["--origin-ca", authority.origin_tls().roots.to_str().unwrap()]).await;
    assert_eq!(find_row(&report, "/")["reason"], "stale");
    assert_eq!(find_row(&report, "/bare")["fix"], "seed");
}

#[tokio::test]
async fn rejects_options_that_would_be_ignored() {
    let origin = RawOrigin::start(serve_shop).await;
    let (url, address) = (format_url(&origin), origin.address());
    expect_failure(&address, &[], 2, "must be an http://").await;
    expect_failure(&format!("http://a:b@{address}"), &[], 2, "no user").await;
    expect_failure(&url, &["--broken"], 2, "cannot be used with").await;
    expect_failure(&url, &["--host", &url], 2, "must be a host").await;
    expect_failure(&url, &["--after", "31d"], 2, "at most 30d").await;
    for arguments in [["demo", "herd", &url], ["demo", "outage", "--rate=1"]] {
        assert_eq!(Process::run(&arguments).await.status.code(), Some(2), "{arguments:?}");
    }
    assert_eq!(origin.requests(), []);
}

#[tokio::test]
async fn long_urls_are_cut_only_in_the_terminal() {
    let origin = RawOrigin::start(|_: &RawRequest| send_page("private", "")).await;
    let path = "a".repeat(200);
    let (ended, page) = run_demo(&format!("{}/{path}", format_url(&origin)), &[]).await;
    assert!(ended.stdout.contains("aaa...") && page.contains(&path), "{ended:?}");
}
