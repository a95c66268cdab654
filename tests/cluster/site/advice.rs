//! Applies the printed text of every kind of advice. Its cause must vanish, and the advice with it.

mod cases;

use std::collections::BTreeSet;
use std::fs;

use futures_util::{StreamExt, stream};
use meridian_config::edge::Edge;
use meridian_config::load::parse_site_with_warnings;
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;

use crate::site::advice::cases::{CASES, Case, FRESH, REQUESTS, answer};

/// Advice for the edges: its kind, the size of responses, and the number of URLs.
const EDGE_CASES: [(&str, usize, usize); 2] =
    [("raise-capacity", 40_000, 32), ("raise-max-body", 100_000, 2)];

#[test]
fn every_kind_of_advice_has_a_case() {
    let source = include_str!("../../../deploy/tools/report/src/traffic/remedy.rs");
    let items = syn::parse_file(source).unwrap().items;
    let variants = items.into_iter().find_map(|item| match item {
        syn::Item::Enum(item) if item.ident == "Remedy" => Some(item.variants),
        _ => None,
    });
    let kinds = variants.unwrap().into_iter().map(|one| one.ident.to_string().to_lowercase());
    let tested = CASES.iter().map(|case| case.remedy).chain(EDGE_CASES.map(|case| case.0));
    let tested: BTreeSet<_> = tested.map(|kind| kind.replace('-', "")).collect();
    let kinds = kinds.filter(|kind| kind != "tune"); // it has tests of its own
    assert_eq!(kinds.collect::<BTreeSet<_>>(), tested);
}

pub(super) fn assert_no_warning(file: &str) {
    let text = fs::read_to_string(file).unwrap();
    let (_, warnings) = parse_site_with_warnings(&text, file.as_ref()).unwrap();
    assert!(warnings.is_empty(), "{warnings:?} in {text}");
}

fn find_between<'t>(text: &'t str, start: &str, end: &str) -> Option<&'t str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

/// The blocks below the lines that contain `heading`, which are indented further than those.
pub(super) fn list_blocks(report: &str, heading: &str) -> Vec<String> {
    let measure_indent = |line: &str| line.len() - line.trim_start().len();
    let lines = Vec::from_iter(report.lines());
    let read_block = |(index, first): (usize, &&str)| {
        let below = lines[index + 1..].iter();
        let block = below.take_while(|line| measure_indent(line) > measure_indent(first));
        block.map(|line| format!("{}\n", line.trim_start())).collect()
    };
    lines.iter().enumerate().filter(|(_, line)| line.contains(heading)).map(read_block).collect()
}

/// Edits a site file as `text` tells its reader to.
fn edit_file(mut file: String, text: &str) -> String {
    if let Some(names) = find_between(text, "In the site file, add ", " to query.drop") {
        file = file.replace("drop = [", &format!("drop = [{names}, "));
    }
    file + &list_blocks(text, "to the end of the site file").concat()
}

/// The report of `traffic misses`, once it has this many requests.
async fn read_report(arguments: &[&str], requests: usize) -> Value {
    eventually(format!("{arguments:?} has {requests} requests"), WAIT_TIMEOUT, async || {
        let ended = Process::run(&[&["traffic", "misses", "--json"], arguments].concat()).await;
        let report: Value = serde_json::from_str(&ended.stdout).unwrap();
        (report["requests"] == requests).then_some(report)
    })
    .await
}

fn list_rows(report: &Value) -> impl Iterator<Item = &Value> {
    report["causes"].as_array().unwrap().iter()
}

fn check_cure(remedy: &str, before: &Value, after: &Value) -> Result<(), String> {
    let advised = list_rows(before).find(|row| row["remedy"] == remedy);
    let advised = advised.ok_or_else(|| format!("{remedy} is not advised: {before:#}"))?;
    let is_same = |row: &Value| ["cause", "detail"].iter().all(|key| row[key] == advised[key]);
    let gain = after["hit_ratio"].as_f64().unwrap() - before["hit_ratio"].as_f64().unwrap();
    if gain < 0.1 || list_rows(after).any(|row| is_same(row) || !row["remedy"].is_null()) {
        return Err(format!("{remedy} does not work: {before:#} became {after:#}"));
    }
    Ok(())
}

/// The site of one case, with an origin of its own.
struct Site<'c> {
    cluster: &'c Cluster,
    name: &'c str,
    case: &'c Case,
    origin: ScriptedOrigin,
    file: String,
}

impl<'c> Site<'c> {
    async fn add(cluster: &'c Cluster, name: &'c str, case: &'c Case) -> Self {
        let origin = ScriptedOrigin::start().await;
        origin.script_fn("", answer);
        let file = format!("{}/{name}.toml", cluster.home().display());
        let text =
            format!("hosts = ['{name}.example']\norigin = '{}'\n{}", origin.url(), case.site);
        fs::write(&file, text).unwrap();
        cluster.run_ok(&["site", "put", name, &file]).await;
        Self { cluster, name, case, origin, file }
    }

    /// `request` is a path, and optionally a space and a header line.
    async fn get(&self, request: &str) -> Reply {
        let (path, line) = request.split_once(' ').unwrap_or((request, ""));
        let host = format!("{}.example", self.name);
        let headers = Vec::from_iter(line.split_once(": ").into_iter().chain([("host", &*host)]));
        Client::get_with(&format!("{}{path}", self.cluster.edge("fra").url), &headers).await
    }

    async fn send_requests(&self, round: usize) {
        for (number, request) in self.case.requests.iter().cycle().take(REQUESTS).enumerate() {
            self.get(&request.replace('#', &format!("{round}x{number}"))).await;
        }
    }

    async fn measure(&self, round: usize) -> Value {
        self.send_requests(round).await;
        self.read_report(REQUESTS).await
    }

    async fn read_report(&self, requests: usize) -> Value {
        read_report(&[self.name, "--dir", self.cluster.dir().to_str().unwrap()], requests).await
    }

    /// The arguments of the printed `meridian site VERB`.
    fn read_command<'t>(&'t self, text: &'t str, verb: &'t str) -> Vec<&'t str> {
        let (_, rest) = text.rsplit_once(&format!("meridian site {verb} ")).expect(text);
        let line = rest.lines().next().unwrap();
        let words = line.trim_end_matches(" >site.toml").split(' ');
        let words = words.map(|word| if word == "site.toml" { &self.file } else { word });
        ["site", verb].into_iter().chain(words).collect()
    }

    async fn follow_text(&self, text: &str) {
        let file = Process::run(&self.read_command(text, "get")).await.stdout;
        fs::write(&self.file, edit_file(file, text)).unwrap();
        let put = Process::run(&self.read_command(text, "put")).await;
        assert!(put.status.success(), "{text}: {put:?}");
        let has_dropped = !put.stdout.contains("dropped no cached");
        assert_eq!(text.contains("empties the cache"), has_dropped, "{text}: {put:?}");
        assert_no_warning(&self.file);
    }

    /// Follows the advice, except for the text `omitted`.
    async fn check_advice(&self, omitted: &str) -> Result<(), String> {
        let before = self.measure(0).await;
        let text = self.cluster.run_ok(&["traffic", "misses", self.name]).await;
        assert!(text.lines().count() <= 24, "{text}");
        self.follow_text(&text.replace(omitted, "")).await;
        check_cure(self.case.remedy, &before, &self.measure(2).await)
    }
}

#[tokio::test]
async fn advice_for_a_site_removes_its_cause() {
    let cluster = Cluster::start(&[]).await;
    let check =
        async |case: &Case| Site::add(&cluster, case.name, case).await.check_advice("").await;
    let results: Vec<_> = stream::iter(CASES).map(check).buffer_unordered(4).collect().await;
    let failures: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    check_broken_advice(&cluster).await;
}

#[tokio::test]
async fn no_setting_is_advised_where_it_could_harm_or_would_not_help() {
    let cluster = Cluster::start(&["--console", "off"]).await;
    // This step comes first, as it reads the reports on all sites.
    check_harmful_settings(&cluster).await;
    check_ttls_and_cookies(&cluster).await;
    check_csrf_token(&cluster).await;
}

/// TTLs and cookies are left to `meridian tune`.
async fn check_ttls_and_cookies(cluster: &Cluster) {
    let site = Site::add(cluster, "tuned", &CASES[0]).await;
    let requests = ["/plain", "/etag", "/logo", "/vary cookie: _ga=#", "/table cookie: _ga=#"];
    for (number, request) in requests.repeat(3).into_iter().enumerate() {
        site.get(&request.replace('#', &number.to_string())).await;
    }
    site.read_report(requests.len() * 3).await;
    let tune = format!("run: meridian tune {}", site.origin.url());
    for (command, cause) in
        [(&["traffic", "misses"][..], "the cookie _ga"), (&["outage"], "no TTL")]
    {
        let text = cluster.run_ok(&[command, &[site.name, "--details"]].concat()).await;
        assert!(text.contains(cause) && text.matches(&tune).count() == 1, "{text}");
        assert!(!text.contains("[[rule]]") && !text.contains("max-age=3600"), "{text}");
    }
}

#[tokio::test]
async fn nothing_is_advised_for_data_or_errors_without_a_ttl() {
    let origin = ScriptedOrigin::start().await;
    let json = ok("[]").header("content-type", "application/json");
    origin.script("/cart", json.clone());
    origin.script("/orders", json.header("etag", "\"1\""));
    origin.script("/missing", status(404));
    for flags in [&[][..], &["--preset", "django"]] {
        let cluster = Cluster::start(&[&[&origin.url(), "--console", "off"], flags].concat()).await;
        for path in ["/cart", "/orders", "/missing"].repeat(3) {
            cluster.edge("fra").get(path).await;
        }
        for command in [&["traffic", "misses"][..], &["outage"]] {
            let text = cluster.run_ok(&[command, &["--details"]].concat()).await;
            assert!(text.contains("no TTL"), "{text}");
            assert!(!text.contains("[[rule]]") && !text.contains("meridian seed"), "{text}");
        }
    }
}

/// The broken variant omits a part of the advice, and must be caught.
async fn check_broken_advice(cluster: &Cluster) {
    let site = Site::add(cluster, "broken", &CASES[0]).await;
    let error = site.check_advice("clid").await;
    assert!(error.unwrap_err().contains("does not work"));
}

async fn check_harmful_settings(cluster: &Cluster) {
    let site = Site::add(cluster, "parameter", &CASES[0]).await;
    let requests = [
        "/events",
        "/strict",
        "/private cookie: _ga=1",
        "/table",
        "/table cookie: _ga=1; id=1",
        "/wiki cookie: DokuWiki=#",
        "/plain cookie: phpMyAdmin=#",
        "/vary x-device: #",
        "/welcome",
        "/no-cache",
        "/zero",
        "/no-validator",
        "/style.css?v=#",
        "/feed?since=#",
    ];
    for (number, request) in requests.repeat(REQUESTS).into_iter().enumerate() {
        site.get(&request.replace('#', &number.to_string())).await;
    }
    let report = site.read_report(requests.len() * REQUESTS).await;
    let is_advised = |row: &&Value| !row["remedy"].is_null();
    assert!(list_rows(&report).filter(is_advised).all(|it| it["remedy"] == "tune"), "{report:#}");
    assert!(list_rows(&report).any(|row| row["detail"] == "event-stream"), "{report:#}");
    for command in [&["traffic", "misses"][..], &["outage"]] {
        let text = cluster.run_ok(&[command, &["--details"]].concat()).await;
        for setting in ["cookies.remove", "harmless_cookies =", "set_cookie", "override", " ttl ="]
        {
            assert!(!text.contains(setting), "{text}");
        }
        let text = cluster.run_ok(command).await;
        assert!(text.lines().count() <= 24, "{text}");
    }
}

async fn check_csrf_token(cluster: &Cluster) {
    let site = Site::add(cluster, "form", &CASES[0]).await;
    for _ in 0..REQUESTS {
        site.get("/form").await;
    }
    for (command, want) in [(&["outage"][..], "CSRF token"), (&["traffic", "misses"], "csrftoken")]
    {
        let text = cluster.run_ok(&[command, &[site.name]].concat()).await;
        assert!(text.contains(want) && !text.contains("[[rule]]"), "{text}");
    }
}

#[tokio::test]
async fn advice_for_the_edges_removes_its_cause() {
    for (remedy, size, urls) in EDGE_CASES {
        let origin = ScriptedOrigin::start().await;
        origin.script_default(ok("x".repeat(size)).header("cache-control", FRESH));
        let shrink = |edge: &mut Edge| {
            edge.cache.capacity = "1MiB".parse().unwrap();
            edge.cache.max_body = "64KiB".parse().unwrap();
        };
        let mut edge = EdgeProcess::start(&origin, shrink).await;
        let measure = async |edge: &EdgeProcess| {
            for number in 0..urls * 5 {
                edge.get(&format!("/{}", number % urls)).await;
            }
            read_report(&["--edge", edge.admin()], urls * 5).await
        };
        let before = measure(&edge).await;
        let text = Process::run(&["traffic", "misses", "--edge", edge.admin()]).await.stdout;
        let key = find_between(&text, "Raise ", " at the edges").expect(&text);
        let (table, key) = key.split_once('.').unwrap();
        let file = edge.home().join("edge.toml");
        let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
        let old: ByteSize = config[table][key].as_str().unwrap().parse().unwrap();
        config[table][key] = format!("{}B", old.get() * 2).into();
        fs::write(&file, config.to_string()).unwrap();
        edge.restart(Signal::KILL).await;
        check_cure(remedy, &before, &measure(&edge).await).unwrap();
    }
}
