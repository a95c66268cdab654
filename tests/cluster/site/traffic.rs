//! `meridian traffic` and `meridian site try`: from a cause to its advice, a trial and the result.

use std::fs;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use http::{HeaderValue, Request};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;
use tempfile::TempDir;

use crate::site::advice::list_blocks;

const HOST: &str = "shop.example";

/// Requests of one workload.
const REQUESTS: usize = 200;

/// A cluster of two edges with the site `shop`.
struct Shop {
    cluster: Cluster,
    origin: ScriptedOrigin,
    folder: TempDir,
}

impl Shop {
    async fn start() -> Self {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(ok("page").header("cache-control", "max-age=3600"));
        let cluster = Cluster::start(&["--regions", "fra,iad", "--console", "off"]).await;
        let shop = Self { cluster, origin, folder: tempfile::tempdir().unwrap() };
        shop.run_json(&["site", "put", "shop", &shop.write_file("")]).await;
        shop
    }

    /// Writes the site file with `advice` at its end, and returns its path.
    fn write_file(&self, advice: &str) -> String {
        let file = self.folder.path().join("shop.toml");
        let text = format!("hosts = ['{HOST}']\norigin = '{}'\n{advice}\n", self.origin.url());
        fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    }

    async fn run(&self, words: &[&str]) -> ProcessOutput {
        Process::run(&[words, &["--dir", self.cluster.dir().to_str().unwrap()]].concat()).await
    }

    async fn run_json(&self, words: &[&str]) -> Value {
        let ended = self.run(&[words, &["--json"]].concat()).await;
        assert!(ended.status.success(), "{words:?}: {ended:?}");
        serde_json::from_str(&ended.stdout).unwrap()
    }

    /// Sends a workload, half to each edge, and returns its hit ratio.
    async fn send_requests(&self, make_path: impl Fn(usize) -> String) -> f64 {
        let mut hits = 0;
        for (region, numbers) in [("fra", 0..REQUESTS / 2), ("iad", REQUESTS / 2..REQUESTS)] {
            let mut client = Client::http1(&self.cluster.edge(region).url).await.unwrap();
            for number in numbers {
                let request = Request::get(make_path(number)).header("host", HOST);
                let reply = client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
                hits += usize::from(reply.cache_status().contains("; hit"));
            }
        }
        hits as f64 / REQUESTS as f64
    }

    /// The row with `detail`, once the edges have counted a whole workload.
    async fn find_cause(&self, detail: &str) -> Value {
        let report = eventually("all requests are counted", WAIT_TIMEOUT, async || {
            let report = self.run_json(&["traffic", "misses", "shop"]).await;
            (report["requests"] == REQUESTS).then_some(report)
        })
        .await;
        let row = report["causes"].as_array().unwrap().iter().find(|row| row["detail"] == detail);
        assert!(row.is_some(), "{report:#}");
        row.unwrap().clone()
    }

    /// Returns when all edges run the trial.
    async fn start_trial(&self, file: &str) -> Process {
        let (dir, requests) = (self.cluster.dir().to_str().unwrap(), REQUESTS.to_string());
        let words = ["site", "try", "shop", file, "--requests", &requests, "--json", "--dir", dir];
        let trial = Process::start(self.folder.path(), &words);
        wait_for_notice(&trial, "on live traffic at 2 edges").await;
        trial
    }
}

async fn wait_for_notice(process: &Process, text: &str) {
    eventually(text, WAIT_TIMEOUT, async || process.stderr().contains(text).then_some(())).await;
}

/// Five pages; three requests in five have a unique click id.
fn make_clicked_path(round: usize, number: usize) -> String {
    let page = format!("/page-{}", number / 5 % 5);
    if number % 5 < 2 { page } else { format!("{page}?gclid=secret{round}x{number}") }
}

#[tokio::test]
async fn a_trial_confirms_advice_and_fails_where_none_is_given() {
    let shop = Shop::start().await;

    check_predicted_hit_ratio(&shop).await;
    check_parameter_that_rarely_matters(&shop).await;
}

async fn check_predicted_hit_ratio(shop: &Shop) {
    let before = shop.send_requests(|number| make_clicked_path(0, number)).await;
    let cause = shop.find_cause("?gclid").await;
    assert_eq!((cause["cause"].as_str(), cause["share"].as_f64()), (Some("query"), Some(0.6)));
    let advice = cause["advice"].as_str().unwrap_or_default();
    assert_eq!(advice, "[query]\ndrop = [\"gclid\"]", "{cause:#}");
    let text = shop.run(&["traffic", "misses"]).await.stdout;
    assert!(
        list_blocks(&text, "end of the site file") == [format!("{advice}\n")]
            && !text.contains("secret"),
        "{text}"
    );

    let file = shop.write_file(advice);
    let mut trial = shop.start_trial(&file).await;
    shop.send_requests(|number| make_clicked_path(1, number)).await;
    let ended = trial.wait().await;
    assert!(ended.status.success(), "{ended:?}");
    let predicted: Value = serde_json::from_str(&ended.stdout).unwrap();

    shop.run_json(&["site", "put", "shop", &file, "--purge"]).await;
    let after = shop.send_requests(|number| make_clicked_path(2, number)).await;
    assert!(after > before + 0.5, "{before} {after}");
    for (version, actual) in [("current", before), ("proposed", after)] {
        let ratio = predicted[version]["hit_ratio"].as_f64().unwrap();
        assert!((ratio - actual).abs() <= 0.02, "{version}: {actual}, but {predicted:#}");
    }
}

async fn check_parameter_that_rarely_matters(shop: &Shop) {
    // A change of the site starts its counts again.
    shop.run_json(&["site", "put", "shop", &shop.write_file("")]).await;
    for number in (25..2 * REQUESTS).step_by(50) {
        let rare = ok("rare").header("cache-control", "max-age=3600");
        shop.origin.script(&format!("/item?v={number}"), rare);
    }
    shop.send_requests(|number| format!("/item?v={number}")).await;
    let cause = shop.find_cause("?v").await;
    assert!(cause["advice"].is_null(), "{cause:#}");
    assert!(cause["hint"].as_str().unwrap().contains("may use"), "{cause:#}");

    // An interrupted trial has seen nothing, and makes way for the next.
    let file = shop.write_file("query.drop = ['v']");
    let mut interrupted = shop.start_trial(&file).await;
    let second = shop.run(&["site", "try", "shop", &file]).await;
    assert!(second.status.code() == Some(1) && second.stderr.contains("409"), "{second:?}");
    interrupted.signal(Signal::INT);
    let ended = interrupted.wait().await;
    assert!(ended.status.code() == Some(1) && ended.stderr.contains("no request"), "{ended:?}");

    let mut trial = shop.start_trial(&file).await;
    shop.send_requests(|number| format!("/item?v={}", REQUESTS + number)).await;
    let ended = trial.wait().await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    let result: Value = serde_json::from_str(&ended.stdout).unwrap();
    assert_eq!(result["conflicts"], REQUESTS / 50, "{result:#}");
    assert_eq!(result["examples"][0]["inputs"][0], "?v", "{result:#}");
}

/// An edge before an origin whose pages have a request id and `Vary: Cookie`, as those of
/// `MediaWiki` do. They are private for a session.
async fn start_wiki() -> (ScriptedOrigin, EdgeProcess) {
    let origin = ScriptedOrigin::start().await;
    let next_id = AtomicU32::new(0);
    origin.script_fn("", move |seen| {
        let id = next_id.fetch_add(1, Ordering::Relaxed);
        let has_session = seen.header("cookie").is_some_and(|line| line.contains("session"));
        let directives = if has_session { "private" } else { "s-maxage=18000, must-revalidate" };
        let page = ok(format!(r#"{{"key":"s3cret","wgRequestId":"secret{id}"}}"#));
        page.header("cache-control", directives).header("vary", "Accept-Encoding, Cookie")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    (origin, edge)
}

/// Requests `/page` three times, each with another value of the cookie `name`.
async fn send_visitors(edge: &EdgeProcess, name: &str) {
    for visitor in 0..3 {
        let cookie = format!("{name}=secret{visitor}");
        Client::get_with(&format!("{}/page", edge.url()), &[("cookie", &cookie)]).await;
    }
}

/// The text of `traffic misses`, once it contains `expected`.
async fn wait_for_misses(edge: &EdgeProcess, expected: &str) -> String {
    eventually(expected, WAIT_TIMEOUT, async || {
        let ended = Process::run(&["traffic", "misses", "--details", "--edge", edge.admin()]).await;
        Some(ended.stdout).filter(|text| text.contains(expected))
    })
    .await
}

#[tokio::test]
async fn a_refused_guest_check_is_no_first_request() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| match seen.header("cookie") {
        Some(_) => {
            ok("own").header("content-type", "image/png").header("cache-control", "max-age=60")
        }
        None => status(403),
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    for number in 0..5 {
        edge.get_with(&format!("/{number}.png"), &[("cookie", "session=anna")]).await;
    }
    let text = wait_for_misses(&edge, "(5, not-stored)").await;
    assert!(text.contains("had a cookie") && !text.contains("first time"), "{text}");
}

#[tokio::test]
async fn the_report_names_the_cookie_that_keeps_visitors_from_a_page() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].default_ttl = "1h".parse().ok()).await;
    edge.get("/page").await;
    for _ in 0..3 {
        edge.get_with("/page", &[("cookie", "_ga=1; consent=secret")]).await;
    }
    let text = wait_for_misses(&edge, "(3, not-stored)").await;
    assert!(text.contains("cookies: consent.") && !text.contains("secret"), "{text}");
}

#[tokio::test]
async fn the_report_names_the_setting_that_shares_responses_to_logins() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "public, max-age=60"));
    let rule = format!(
        "name = 'staff'\nwhen.path = ['/staff']\nforward_auth.url = '{}/auth'",
        origin.url()
    );
    for (path, login) in [("/api", ("authorization", "Bearer a")), ("/staff", ("cookie", "id=1"))] {
        let edge = EdgeProcess::start(&origin, |edge| {
            edge.site[0].rule.push(toml::from_str(&rule).unwrap())
        })
        .await;
        for _ in 0..3 {
            assert_eq!(edge.get_with(path, &[login]).await.status, 200);
        }
        let text = wait_for_misses(&edge, "(3, not-stored)").await;
        assert!(text.contains("store_with_cookies = true"), "{text}");
    }
}

const SAMPLE: &str = r#"{"key":"*","wgRequestId":"[differs]"#;

#[tokio::test]
async fn a_page_that_always_differs_is_not_blamed_on_a_cookie() {
    let (origin, edge) = start_wiki().await;
    send_visitors(&edge, "_ga").await;
    let find_sample = async || {
        let ended = Process::run(&["traffic", "misses", "--json", "--edge", edge.admin()]).await;
        let report: Value = serde_json::from_str(&ended.stdout).unwrap();
        (report["unstable"][0]["difference"] == SAMPLE).then_some(())
    };
    eventually("the page is checked", WAIT_TIMEOUT, find_sample).await;

    // The page is checked once, without cookies and without filling the cache.
    let text = wait_for_misses(&edge, "meridian tune").await;
    assert!(!text.contains("differ") && !text.contains("cret"), "{text}");
    let fetches = origin.requests("/page");
    assert!(fetches.len() == 5 && fetches[3..].iter().all(|seen| seen.header("cookie").is_none()));
    assert!(!edge.get("/page").await.cache_status().contains("; hit"));
}

#[tokio::test]
async fn a_page_that_always_differs_leaves_a_trial_undecided_unless_it_is_private() {
    let (origin, edge) = start_wiki().await;
    let file = edge.home().join("proposed.toml");
    let file_name = file.to_str().unwrap();
    for (cookie, rule, verdict) in [
        ("theme", "", "cannot decide"),
        ("session", "ttl = '1h'\noverride_no_store = true", "do not apply"),
    ] {
        let text = format!(
            "origin = '{}'\n[[rule]]\nwhen.path = ['/page']\nrequest_remove = ['Cookie']\n{rule}",
            origin.url()
        );
        fs::write(&file, text).unwrap();
        let words =
            ["site", "try", "default", file_name, "--requests", "3", "--edge", edge.admin()];
        let logs = tempfile::tempdir().unwrap();
        let mut trial = Process::start(logs.path(), &words);
        wait_for_notice(&trial, "on live traffic").await;
        send_visitors(&edge, cookie).await;
        let ended = trial.wait().await;
        assert!(ended.status.code() == Some(1) && ended.stderr.contains(verdict), "{ended:?}");
        assert!(ended.stdout.contains(&format!("the cookie {cookie}")), "{ended:?}");
        assert_eq!(ended.stdout.contains(SAMPLE), cookie == "theme", "{ended:?}");
    }
}

#[tokio::test]
async fn a_trial_names_stripped_cookies_and_no_parameter_that_is_dropped_already() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| {
        let page = ok(rand::random::<u64>().to_string()).header("cache-control", "max-age=60");
        page.header("set-cookie", &format!("{}=1", &seen.path[1..]))
    });
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].query.drop.push("fbclid".to_owned())).await;
    let file = edge.home().join("proposed.toml");
    let rule = "query.drop = ['fbclid']\n[[rule]]\nset_cookie = 'strip'";
    fs::write(&file, format!("origin = '{}'\n{rule}", origin.url())).unwrap();
    for (cookie, verdict) in [("csrftoken", "do not apply"), ("lang", "cannot decide")] {
        let file = file.to_str().unwrap();
        let words = ["site", "try", "default", file, "--requests", "2", "--edge", edge.admin()];
        let logs = tempfile::tempdir().unwrap();
        let mut trial = Process::start(logs.path(), &words);
        wait_for_notice(&trial, "on live traffic").await;
        edge.get(&format!("/{cookie}")).await;
        edge.get(&format!("/{cookie}?fbclid=1")).await;
        let ProcessOutput { stdout, stderr, .. } = trial.wait().await;
        assert!(stdout.contains(&format!("strips the cookie {cookie}")), "{stdout}");
        assert!(stderr.contains("the real hit ratio may be lower"), "{stderr}");
        assert!(stderr.contains(verdict) && !stdout.contains("fbclid"), "{stdout}{stderr}");
    }
}

#[tokio::test]
async fn analytics_cookies_excuse_no_other_conflict() {
    let (origin, _unused) = start_wiki().await;
    origin.script_fn("/bucket", |seen| {
        let page = ok(seen.header("cookie").unwrap_or_default().to_owned());
        page.header("cache-control", "max-age=3600").header("vary", "Cookie")
    });
    let rule = toml::from_str("name = 'tenants'\nkey_headers = ['X-Tenant']").unwrap();
    let edge = EdgeProcess::start(&origin, |edge| edge.site[0].rule.push(rule)).await;
    let file = edge.home().join("proposed.toml");
    fs::write(&file, format!("origin = '{}'\n[[rule]]\nrequest_remove = ['Cookie']", origin.url()))
        .unwrap();
    for (path, header, verdict) in [
        ("/page", ("x-other", "a"), "No conflicts"),
        ("/page", ("x-tenant", "a"), "cannot decide"),
        ("/page", ("cookie", "session=a"), "do not apply"),
        ("/bucket", ("x-other", "a"), "do not apply"),
    ] {
        let file = file.to_str().unwrap();
        let words = ["site", "try", "default", file, "--requests", "2", "--edge", edge.admin()];
        let logs = tempfile::tempdir().unwrap();
        let mut trial = Process::start(logs.path(), &words);
        wait_for_notice(&trial, "on live traffic").await;
        edge.get(path).await;
        edge.get_with(path, &[("cookie", "_ga=1"), header]).await;
        let ProcessOutput { stdout, stderr, .. } = trial.wait().await;
        assert!(
            stdout.contains(verdict) || stderr.contains(verdict),
            "{verdict}: {stdout}{stderr}"
        );
    }
}

#[tokio::test]
async fn a_trial_accepts_a_page_that_only_repeats_a_click_id() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("", |seen| {
        let offer = if seen.path.starts_with("/offer?") { "cheap" } else { "normal" };
        ok(format!("<a href='/login?next={}'>{offer}</a>", seen.path.replace('=', "%3D")))
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let file = edge.home().join("proposed.toml");
    let settings = "preset = 'django'\nquery.drop = ['id']";
    fs::write(&file, format!("origin = '{}'\n{settings}", origin.url())).unwrap();
    for (path, name, is_safe) in
        [("/page", "fbclid", true), ("/page", "id", false), ("/offer", "fbclid", false)]
    {
        let file = file.to_str().unwrap();
        let words = ["site", "try", "default", file, "--requests", "2", "--edge", edge.admin()];
        let logs = tempfile::tempdir().unwrap();
        let mut trial = Process::start(logs.path(), &words);
        wait_for_notice(&trial, "on live traffic").await;
        edge.get(path).await;
        edge.get(&format!("{path}?{name}=secret")).await;
        let ended = trial.wait().await;
        assert_eq!(ended.status.success(), is_safe, "{ended:?}");
        assert_eq!(ended.stdout.contains("bypass = true"), !is_safe, "{ended:?}");
    }
    assert_eq!(origin.all_requests().iter().filter(|seen| seen.path.contains("secret")).count(), 3);
}

#[tokio::test]
async fn urls_and_user_agents_stay_text() {
    const PATH: &str = "/%3Cimg%20onerror=alert(1)%3E";
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=3600"));
    let (edge, logs) = (EdgeProcess::start(&origin, |_| {}).await, tempfile::tempdir().unwrap());
    let words = ["traffic", "tail", "--path", "/%3C", "--lines", "1", "--edge", edge.admin()];
    let mut tail = Process::start(logs.path(), &words);
    wait_for_notice(&tail, "following the requests of 1 edge").await;

    // HTTP forbids ESC in a header, but not its one-character form CSI.
    let agent = HeaderValue::from_bytes("bot\u{9b}2J\u{202e}".as_bytes()).unwrap();
    let mut client = Client::http1(edge.url()).await.unwrap();
    for path in ["/other", &format!("{PATH}?token=secret")] {
        let request = Request::get(path).header("host", HOST).header("user-agent", &agent);
        client.send(request.body(Bytes::new()).unwrap()).await.unwrap();
    }
    let ended = tail.wait().await;
    assert!(ended.stdout.ends_with(&format!("GET {HOST}{PATH}?token\n")), "{ended:?}");

    for (list, want) in [("misses", PATH), ("user-agents", "bot")] {
        for format in [&[][..], &["--json"]] {
            let words =
                [&["traffic", "top", "--by", list, "--edge", edge.admin()], format].concat();
            let text = eventually(want, WAIT_TIMEOUT, async || {
                Some(Process::run(&words).await.stdout).filter(|text| text.contains(want))
            })
            .await;
            assert!(!text.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{text:?}");
        }
    }
}
