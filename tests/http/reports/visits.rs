//! `--visit` and `--header` of `load`, `seed`, `outage` and `demo outage`, at one edge.

use meridian_tests::edge::EdgeProcess;
use meridian_tests::har::{Recorded, write_har};
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::seed::run_seed;
use serde_json::{Value, json};

use crate::access::fixtures::site;
use crate::last_word::fixtures::{BROWSER, HTML, Header, JSON, MAX_AGE, add_headers};

const GERMAN: Header = ("accept-language", "de");
const LOGIN: Header = ("cookie", "session=recorded-secret");
const EURO: Header = ("cookie", "currency=eur");
const KEYED: &str = "[[rule]]\nkey_cookies = ['currency']";

const VISIT: [Recorded<'_>; 8] = [
    ("GET /", &[BROWSER, GERMAN, LOGIN, ("user-agent", "Firefox")]),
    ("GET /api/prices", &[GERMAN, LOGIN, ("authorization", "Bearer recorded-secret")]),
    ("GET /next", &[GERMAN, ("rsc", "1")]),
    ("HEAD /api/prices", &[GERMAN]),
    ("GET /cart", &[GERMAN]),
    ("POST /cart", &[]),
    ("GET /api/me?token=recorded-secret", &[]),
    ("GET /next", &[BROWSER, GERMAN]),
];

async fn start_shop() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(404));
    origin.script("/", add_headers(ok("home"), &[HTML, MAX_AGE, ("vary", "Accept-Language")]));
    origin.script("/api/prices", add_headers(ok("[]"), &[JSON, MAX_AGE]));
    origin.script_fn("/next", |seen| {
        let kind = if seen.header("rsc").is_some() { JSON } else { HTML };
        add_headers(ok(kind.1), &[kind, MAX_AGE, ("vary", "RSC")])
    });
    let cart = add_headers(ok("[]"), &[JSON, ("cache-control", "private")]);
    origin.script("/cart", cart.header("set-cookie", "cart=1"));
    origin
}

fn write_visit(edge: &EdgeProcess) -> String {
    write_har(edge.home(), "visit.har", "http://127.0.0.1:1", &VISIT)
}

async fn run_at(edge: &EdgeProcess, arguments: &[&str]) -> ProcessOutput {
    Process::run(&[arguments, &["--edge", edge.admin()]].concat()).await
}

fn read_json(output: &ProcessOutput) -> Value {
    assert!(output.status.success(), "{output:?}");
    assert!(!format!("{output:?}").contains("recorded-secret"), "{output:?}");
    serde_json::from_str(&output.stdout).unwrap()
}

fn assert_no_credential(origin: &ScriptedOrigin) {
    assert!(!format!("{:?}", origin.all_requests()).contains("recorded-secret"));
    assert!(origin.all_requests().iter().all(|seen| seen.method != "POST"));
}

#[tokio::test]
async fn visitors_repeat_each_visit_with_their_own_cookies() {
    let origin = start_shop().await;
    let home = tempfile::tempdir().unwrap();
    let shopper = write_har(home.path(), "shopper.har", "https://shop.example", &VISIT);
    let reader =
        write_har(home.path(), "reader.har", "https://shop.example", &[("GET /", &[BROWSER])]);
    let words = [
        "load",
        "--json",
        "--target",
        &origin.url(),
        "--visitors",
        "4",
        "--header",
        "Cookie: consent=yes",
    ];
    let output =
        Process::run(&[&words[..], &["--visit", &shopper, "--visit", &reader]].concat()).await;

    let report = read_json(&output);
    assert_eq!(
        (&report["total"]["served"], &report["visitors"]["page_views"]),
        (&json!(14), &json!(6)),
        "{report:#}"
    );
    assert!(
        output.stderr.contains("6 requests to shop.example, 2 of them for pages; left out: 1 "),
        "{output:?}"
    );
    assert_no_credential(&origin);
    assert_eq!(
        origin
            .requests("/")
            .iter()
            .filter(|seen| seen.header("user-agent") == Some("Firefox"))
            .count(),
        2
    );
    assert!(origin.requests("/").iter().all(|seen| seen.header("cookie") == Some("consent=yes")));
    let pages = Vec::from_iter(
        origin.requests("/next").into_iter().filter(|seen| seen.header("rsc").is_none()),
    );
    assert_eq!(
        Vec::from_iter(pages.iter().map(|seen| seen.header("cookie"))),
        [Some("cart=1; consent=yes"); 2]
    );
    assert_eq!(
        origin.requests("/api/prices").iter().filter(|seen| seen.method == "HEAD").count(),
        2
    );
}

#[tokio::test]
async fn a_list_of_urls_is_requested_with_the_header() {
    let origin = start_shop().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let words = [
        "load",
        "--target",
        edge.url(),
        "--objects",
        "1",
        "--requests",
        "1",
        "--header",
        "X-Test: 1",
    ];
    for protocol in [&[][..], &["--http2"]] {
        origin.script("/o/1", ok("object").header("cache-control", "no-store"));
        let output = Process::run(&[&words, protocol].concat()).await;
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(
        Vec::from_iter(origin.requests("/o/1").iter().map(|seen| seen.header("x-test"))),
        [Some("1"); 2]
    );
    for (option, value, rule) in [
        ("--host", "http://a.example/", "such as a.example"),
        ("--header", "Host: a", "use --host"),
        ("--header", "secret", "Name: value"),
    ] {
        let output = Process::run(&[&words[..], &[option, value]].concat()).await;
        assert!(output.stderr.contains(rule) && !output.stderr.contains("secret"), "{output:?}");
    }
}

#[tokio::test]
async fn a_seeded_visit_gets_hits_and_the_outage_report_is_what_then_happens() {
    let origin = start_shop().await;
    let edge = EdgeProcess::start(&origin, site(KEYED)).await;
    let visit = write_visit(&edge);
    let plain = run_at(&edge, &["seed", "/"]).await;
    assert!(
        plain.stderr.contains("browsers will miss 1 URL with Vary: Accept-Language"),
        "{plain:?}"
    );
    let report = read_json(&run_at(&edge, &["outage", "--json", "--visit", &visit]).await);
    assert_eq!(report["share"], 0.0, "{report:#}");

    let seeded =
        run_at(&edge, &["seed", "--json", "--visit", &visit, "--header", "Cookie: currency=eur"])
            .await;
    assert_eq!(read_json(&seeded)["urls"], 4, "{seeded:?}");
    assert!(
        seeded.stderr.contains("may not be cached (see `meridian explain URL`): 1, such as /cart"),
        "{seeded:?}"
    );
    assert_no_credential(&origin);
    let report = read_json(&run_at(&edge, &["outage", "--json", "--visit", &visit]).await);

    drop(origin);
    let requests: [(&str, &[Header]); 6] = [
        ("/", &[BROWSER, GERMAN, EURO]),
        ("/api/prices", &[EURO]),
        ("/next", &[("rsc", "1"), EURO]),
        ("/api/prices", &[EURO]),
        ("/cart", &[EURO]),
        ("/next", &[BROWSER, EURO]),
    ];
    let mut hits = 0.0;
    for (path, headers) in requests {
        hits += f64::from(edge.get_with(path, headers).await.is_hit());
    }
    assert_eq!((hits, report["share"].as_f64()), (5.0, Some(5.0 / 6.0)), "{report:#}");
}

#[tokio::test]
async fn a_seed_takes_no_credentials() {
    let origin = start_shop().await;
    let edge = EdgeProcess::start(&origin, site(KEYED)).await;
    let refused = [
        "Cookie: session=secret",
        "Authorization: secret",
        "X-Api-Key: secret",
        "X-Forwarded-Host: secret",
    ];
    for header in refused {
        let output = run_at(&edge, &["seed", "/", "--header", header]).await;
        assert!(output.status.code() == Some(2) && !output.stderr.contains("secret"), "{output:?}");
        let seed =
            run_seed(edge.admin(), &json!({"urls": [{"url": "/", "headers": [header]}]})).await;
        assert!(seed["state"] == "incomplete" && !seed.to_string().contains("secret"), "{seed}");
    }
    assert_eq!(origin.count("/"), 0);
    let output = run_at(&edge, &["seed", "/", "--header", "Cookie: _ga=1"]).await;
    assert!(output.status.success() && origin.count("/") == 1, "{output:?}");
}

#[tokio::test]
async fn the_outage_demo_measures_the_urls_of_a_visit() {
    let origin = start_shop().await;
    origin.script("/robots.txt", ok("User-agent: *\nDisallow: /api/"));
    let home = tempfile::tempdir().unwrap();
    let visit = write_har(home.path(), "visit.har", "https://shop.example", &VISIT);
    let page = home.path().join("report.html");
    let words = [
        "demo",
        "outage",
        &origin.url(),
        "--json",
        "--rate",
        "1000",
        "--report",
        page.to_str().unwrap(),
    ];
    let report = read_json(
        &Process::run(&[&words[..], &["--visit", &visit, "--header", "X-Test: 1"]].concat()).await,
    );
    let urls = Vec::from_iter(
        report["urls"].as_array().unwrap().iter().map(|row| row["url"].as_str().unwrap()),
    );
    assert_eq!(urls, ["/", "/api/prices", "/next", "/cart"], "{report:#}");
    let first = &origin.requests("/api/prices")[0];
    assert_eq!([first.header("accept-language"), first.header("x-test")], [Some("de"), Some("1")]);
    assert_no_credential(&origin);
}
