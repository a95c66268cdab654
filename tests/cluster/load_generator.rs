//! The load generator with a complete cluster.

use std::fmt::Write;
use std::io::Write as _;
use std::process::{Command, Stdio};

use meridian_config::edge::access_log::AccessLog;
use meridian_load::plan::results::Plan;
use meridian_load::report::Report;
use meridian_tests::binary::meridian_binary;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, Signal};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

fn count_trace_requests() -> u64 {
    choose_size(750, 3_000)
}

/// Requests of 40 clients for objects of up to 20 kB, some more popular than others.
fn trace() -> String {
    let objects = count_trace_requests() / 15;
    let mut text = "t,client,key,size\n".to_owned();
    for at in 0..count_trace_requests() {
        let key = (at * 7_919 % objects) * (at * 104_729 % objects) / objects;
        writeln!(text, "{},{},{key},{}", at / 10, at % 40, key * 20_000 / objects + 1).unwrap();
    }
    text
}

async fn load(cluster: &Cluster, arguments: &[&str]) -> Report {
    let mut all = vec!["load", "--json", "--dir", cluster.dir().to_str().unwrap()];
    all.extend(arguments);
    let ended = Process::run(&all).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    serde_json::from_str(&ended.stdout).unwrap_or_else(|error| panic!("{error}: {}", ended.stdout))
}

#[tokio::test]
async fn loads_the_sample_site_without_options() {
    let cluster = Cluster::start(&["--regions", "fra,iad"]).await;
    check_default_paths(&cluster).await;
    check_debug_notice(&cluster).await;
    check_tables_in_pipe(&cluster).await;
}

/// The caches must be empty.
async fn check_default_paths(cluster: &Cluster) {
    let report = load(cluster, &["--requests", "200"]).await;
    assert_eq!((report.total.requests, report.total.failed()), (200, 0), "{report:?}");
    assert!(report.total.distinct >= 4, "{report:?}");
    assert_eq!(report.total.origin_requests, Some(report.total.distinct), "{report:?}");
}

/// `up` and `load` each say once that a debug build is slow.
async fn check_debug_notice(cluster: &Cluster) {
    let dir = cluster.dir().to_str().unwrap();
    let load = Process::run(&["load", "--requests", "1", "--dir", dir]).await;
    let is_debug = meridian_binary().parent().unwrap().ends_with("debug");
    for stderr in [cluster.up().stderr(), load.stderr] {
        assert_eq!(stderr.matches("debug build").count(), usize::from(is_debug), "{stderr}");
    }
}

/// They have no progress bar.
async fn check_tables_in_pipe(cluster: &Cluster) {
    let dir = cluster.dir().to_str().unwrap();
    let ended = Process::run(&["load", "--requests", "50", "--details", "--dir", dir]).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    for word in ["fra", "total", "hit", "claimed", "p99.9"] {
        assert!(ended.stdout.contains(word), "{word} is missing: {}", ended.stdout);
    }
    assert!(!ended.stderr.contains('\r') && !ended.stdout.contains('\r'), "{ended:?}");
    assert_eq!(Client::get(&format!("{}/", cluster.edge("fra").url)).await.status, 200);
}

#[tokio::test]
async fn with_enough_memory_misses_equal_distinct_keys() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("trace.csv");
    std::fs::write(&file, trace()).unwrap();
    let file = file.to_str().unwrap();
    let cluster = Cluster::start(&["--trace", file, "--regions", "iad,fra,nrt"]).await;

    let report = load(&cluster, &["--trace", file]).await;

    let sent = count_trace_requests();
    assert_eq!((report.total.requests, report.total.failed()), (sent, 0), "{report:?}");
    // Only the machine may be to blame: other tests keep it busy.
    let faults: Vec<_> = report.notes.iter().filter(|note| !note.contains("is busy")).collect();
    assert!(faults.is_empty(), "{faults:?}");
    for region in &report.regions {
        let figures = &region.figures;
        assert!(figures.requests > sent / 6, "{region:?}");
        assert_eq!(figures.origin_requests, Some(figures.distinct), "{region:?}");
        let expected = 1.0 - figures.distinct as f64 / figures.requests as f64;
        assert!((figures.hit_ratio.unwrap() - expected).abs() < 1e-9, "{region:?}");
        let claimed = figures.claimed_hit_ratio.unwrap();
        assert!((claimed - expected).abs() < 1e-9, "{region:?}");
    }
    assert_eq!(report.total.origin_requests, Some(cluster.origin_requests(None).await));

    // The second run finds everything stored.
    let warm = load(&cluster, &["--trace", file]).await;
    assert_eq!((warm.total.hit_ratio, warm.total.byte_hit_ratio), (Some(1.0), Some(1.0)));
    assert_eq!(warm.total.bytes, report.total.bytes);
}

#[tokio::test]
async fn measures_and_predicts_a_region_cache() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("trace.csv");
    std::fs::write(&file, trace()).unwrap();
    let file = file.to_str().unwrap();
    let cluster = Cluster::start(&["--trace", file, "--edges", "3"]).await;
    let edges = cluster.file().edges;
    for edge in &edges {
        eventually("the edge knows its peers", WAIT_TIMEOUT, async || {
            (metric(edge.admin(), "edge_peers").await == 3.0).then_some(())
        })
        .await;
    }

    let report = load(&cluster, &["--trace", file]).await;

    let total = &report.total;
    assert_eq!((total.failed(), total.origin_requests), (0, Some(total.distinct)), "{report:?}");
    let predicted = report.predicted.as_ref().unwrap().ratios.hit_ratio;
    for ratio in [total.claimed_hit_ratio.unwrap(), predicted] {
        assert!((ratio - total.hit_ratio.unwrap()).abs() < 0.01, "{ratio} {report:?}");
    }
    let mut fetches = 0.0;
    for edge in &edges {
        fetches += metric(edge.admin(), "edge_peer_fetches_total").await;
    }
    let ended =
        Process::run(&["load", "plan", file, "--edges", "3", "--memory", "1GiB", "--json"]).await;
    let plan: Plan = serde_json::from_str(&ended.stdout).unwrap();
    let planned = plan.region_cache.unwrap().points[0];
    assert!((planned.ratios.hit_ratio - predicted).abs() < 1e-9, "{planned:?} {predicted}");
    // Which hit is the tenth depends on the order of concurrent requests.
    let peer_ratio = fetches / count_trace_requests() as f64;
    assert!((planned.peer_ratio - peer_ratio).abs() < 0.1, "{planned:?} {fetches}");
}

/// A day of a real web server, if `MERIDIAN_TRACES` names a folder with it.
#[tokio::test]
async fn measures_a_real_trace_at_scale() {
    let name = "nasa_1995-08-01.csv";
    let folder = std::env::var_os("MERIDIAN_TRACES").map(std::path::PathBuf::from);
    let Some(file) = folder.map(|folder| folder.join(name)) else {
        println!("skipped: MERIDIAN_TRACES is not set");
        return;
    };
    let file = file.to_str().unwrap();
    let cluster = Cluster::start(&["--trace", file, "--regions", "iad,fra,nrt"]).await;

    let report = load(&cluster, &["--trace", file]).await;

    assert_eq!((report.total.requests, report.total.failed()), (30_286, 0), "{report:?}");
    assert_eq!(report.total.bytes, 553_347_136);
    for region in &report.regions {
        // 256 MiB are enough for the 109 MB of all objects, so only first requests miss.
        assert_eq!(region.figures.origin_requests, Some(region.figures.distinct), "{region:?}");
    }
    assert_eq!(report.total.origin_requests, Some(cluster.origin_requests(None).await));
    let (measured, claimed) = (report.total.hit_ratio, report.total.claimed_hit_ratio);
    assert!((measured.unwrap() - claimed.unwrap()).abs() < 1e-9, "{measured:?} {claimed:?}");
}

#[tokio::test]
async fn replays_the_log_of_a_web_server() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("access.log");
    let line = |client: u32, request: &str, after: &str| {
        let time = "[10/Oct/2000:13:55:36 -0700]";
        format!("10.0.0.{client} - - {time} \"{request} HTTP/1.1\" {after} \"-\" \"curl\"\r\n")
    };
    let mut text = "an entry that was cut off\" 200 7\r\n".to_owned();
    for client in 0..30 {
        text += &line(client, &format!("GET /page?id={}", client % 5), "200 700");
        text += &line(client, "GET /caf%C3%A9", if client % 2 == 0 { "304 0" } else { "200 900" });
        text += &line(client, "POST /page", "200 9");
        text += &line(client, "GET /gone", "404 9");
    }
    std::fs::write(&file, text).unwrap();
    let file = file.to_str().unwrap();
    let cluster = Cluster::start(&["--trace", file, "--regions", "fra"]).await;

    let report = load(&cluster, &["--trace", file]).await;

    let total = &report.total;
    assert_eq!((total.requests, total.failed(), total.distinct), (60, 0, 6), "{report:?}");
    assert_eq!((total.bytes, total.origin_requests), (30 * 700 + 30 * 900, Some(6)), "{report:?}");
    for note in ["60 lines of the log", "access.log:1: is not an entry"] {
        assert!(report.notes.iter().any(|one| one.contains(note)), "{note}: {:?}", report.notes);
    }
}

#[tokio::test]
async fn plans_with_a_log_from_standard_input() {
    let line =
        |path| format!("::1 - - [10/Oct/2000:13:55:36 +0000] \"GET {path} HTTP/1.1\" 200 4\n");
    let log = ["/a", "/b", "/a"].map(line).concat();
    let mut plan = Command::new(meridian_binary())
        .args(["load", "plan", "-", "--json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    plan.stdin.take().unwrap().write_all(log.as_bytes()).unwrap();
    let ended = plan.wait_with_output().unwrap();
    let plan: Plan = serde_json::from_slice(&ended.stdout).unwrap();
    let total = &plan.total;
    assert_eq!((total.requests, total.objects, total.working_set), (3, 2, 8), "{plan:?}");
}

#[tokio::test]
async fn plans_with_the_access_log_of_an_edge() {
    let origin = ScriptedOrigin::start().await;
    for path in ["/a?x=1", "/a?x=2", "/caf%C3%A9"] {
        origin.script(path, ok("page").header("cache-control", "max-age=60"));
    }
    for format in ["combined", "json"] {
        let mut edge = EdgeProcess::start(&origin, |edge| {
            let (to, format) = ("access.log".parse().unwrap(), format.parse().unwrap());
            edge.access_log = Some(AccessLog { to, format, queries: true, ..AccessLog::default() });
        })
        .await;
        for path in ["/a?x=1", "/a?x=2", "/a?x=1", "/caf%C3%A9"] {
            assert_eq!(edge.get(path).await.text(), "page");
        }
        edge.process().signal(Signal::TERM);
        edge.process().wait().await; // then all lines are written
        let file = edge.home().join("access.log");
        let ended = Process::run(&["load", "plan", file.to_str().unwrap(), "--json"]).await;
        let plan: Plan = serde_json::from_str(&ended.stdout)
            .unwrap_or_else(|error| panic!("{format}: {error}: {ended:?}"));
        let total = &plan.total;
        assert_eq!((total.requests, total.objects, total.working_set), (4, 3, 12), "{plan:?}");
    }
}

#[tokio::test]
async fn serves_objects_of_a_written_trace() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("objects.csv");
    let (file, sizes) = (file.to_str().unwrap(), "lognormal:median=2KiB,p99=20KiB");
    let written =
        Process::run(&["load", "objects", file, "--objects", "300", "--sizes", sizes]).await;
    assert_eq!(written.status.code(), Some(0), "{written:?}");
    let cluster = Cluster::start(&["--trace", file, "--regions", "fra"]).await;

    let arguments = ["--objects", "300", "--sizes", sizes, "--requests", "300", "--seed", "7"];
    let report = load(&cluster, &arguments).await;
    assert_eq!((report.total.requests, report.total.failed()), (300, 0), "{report:?}");
    assert_eq!(report.total.origin_requests, Some(report.total.distinct));

    // One object more than exist: its 404 is reported.
    let missing = load(&cluster, &["--objects", "600", "--requests", "100"]).await;
    assert!(missing.total.errors.get("status-404").is_some_and(|count| *count > 0), "{missing:?}");
}

const SITE: &str = r#"
origin = "http://127.0.0.1:1"
query = { drop = ["utm_*"] }
[[rule]]
when = { path = ["/cart"] }
bypass = true
[[rule]]
when = { path = ["/img/*"] }
ttl = "1h"
"#;

#[tokio::test]
async fn plans_with_the_rules_of_a_site_file() {
    let home = tempfile::tempdir().unwrap();
    let [trace, site] = ["trace.csv", "site.toml"].map(|name| home.path().join(name));
    let mut rows = "t,key,size\n".to_owned();
    for at in (0..1_000).step_by(100) {
        for path in ["/cart", "/img/a", "/news", &format!("/img/b?utm_id={at}")] {
            writeln!(rows, "{at},{path},10").unwrap();
        }
    }
    std::fs::write(&trace, rows).unwrap();
    std::fs::write(&site, SITE).unwrap();
    let [trace, site] = [&trace, &site].map(|file| file.to_str().unwrap());
    let plan = async |more: &[&str]| {
        Process::run(&[&["load", "plan", trace, "--site", site, "--ttl", "200s"], more].concat())
            .await
    };

    let text = plan(&[]).await.stdout;
    assert!(text.starts_with("57 % of 40 requests") && !text.contains("columns used"), "{text}");
    let text = plan(&["--details"]).await.stdout;
    assert!(text.contains("read 40 requests as a table\n  columns used: "), "{text}");
    let causes = "25 % not cacheable, 10 % expired, 8 % first requests";
    assert!(text.contains(causes) && !text.contains("sieve"), "{text}");
    assert!(plan(&["--all-policies"]).await.stdout.contains("sieve"));
    let json: Plan = serde_json::from_str(&plan(&["--json"]).await.stdout).unwrap();
    assert_eq!(json.forecast.ratios.hit_ratio, 23.0 / 40.0);
    assert_eq!((json.total.curves.len(), json.total.objects), (9, 4));

    let refused = plan(&["--memory", "12,500"]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(refused.stderr.contains("may be one size or two"), "{refused:?}");
}

/// A cluster in front of a server that has two pages and lists no paths. `more` goes into its site file.
async fn start_own_server(more: &str) -> (ScriptedOrigin, Cluster, tempfile::TempDir) {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(404).header("cache-control", "no-store"));
    for path in ["/a", "/b?page=2"] {
        origin.script(path, ok("page").header("cache-control", "max-age=3600"));
    }
    let home = tempfile::tempdir().unwrap();
    let site = home.path().join("site.toml");
    std::fs::write(&site, format!("origin = \"{}\"\n{more}", origin.url())).unwrap();
    let cluster = Cluster::start(&[site.to_str().unwrap(), "--regions", "fra"]).await;
    (origin, cluster, home)
}

#[tokio::test]
async fn redirects_to_https_are_no_hits() {
    let site = "[[rule]]\nredirect.to = \"https://shop.example/\"";
    let (_origin, cluster, _home) = start_own_server(site).await;
    let report = load(&cluster, &["--objects", "2", "--requests", "20"]).await;
    assert_eq!((report.total.served, report.total.hit_ratio), (20, None), "{report:?}");
    assert!(report.notes.iter().any(|note| note.contains("--target https://")), "{report:?}");
}

#[tokio::test]
async fn requests_the_sitemap_or_the_cached_urls_with_their_host() {
    let (origin, cluster, _home) = start_own_server("hosts = [\"shop.example\"]").await;
    check_sitemap_fallback(&origin, &cluster).await;
    check_cached_urls(&origin, &cluster).await;
}

/// The cache must be empty.
async fn check_sitemap_fallback(origin: &ScriptedOrigin, cluster: &Cluster) {
    let dir = cluster.dir().to_str().unwrap();
    // Visitors cannot stand in at a fixed rate.
    let refused = Process::run(&["load", "--rate", "100", "--dir", dir]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    for cause in ["the edges list no cached URL", "/sitemap.xml: 404", "use --sitemap, --paths"] {
        assert!(refused.stderr.contains(cause), "{cause}: {refused:?}");
    }

    let url = |path: &str| format!("<loc>http://shop.example{path}</loc>");
    let index = format!("<sitemapindex><sitemap>{}</sitemap></sitemapindex>", url("/pages.xml"));
    let pages = format!("<urlset><url>{}</url><url>{}</url></urlset>", url("/a"), url("/b?page=2"));
    origin.script("/robots.txt", ok("Sitemap: https://shop.example/maps.xml\n"));
    origin.script("/maps.xml", ok(index));
    origin.script("/pages.xml", ok(pages));
    let report = load(cluster, &["--requests", "200"]).await;
    assert_eq!((report.total.served, report.total.distinct), (200, 2), "{report:?}");
    assert_eq!(origin.requests("/a")[0].header("host"), Some("shop.example"));

    let sitemap = format!("{}/pages.xml", origin.url());
    let report = load(cluster, &["--requests", "200", "--sitemap", &sitemap]).await;
    assert_eq!((report.total.served, report.total.origin_requests), (200, Some(0)), "{report:?}");
}

async fn check_cached_urls(origin: &ScriptedOrigin, cluster: &Cluster) {
    // Without a sitemap, only the edge can name the URLs.
    for path in ["/robots.txt", "/maps.xml", "/pages.xml"] {
        origin.script(path, status(404).header("cache-control", "no-store"));
    }
    for path in ["/a", "/b?page=2"] {
        let url = format!("{}{path}", cluster.edge("fra").url);
        let host = [("host", "shop.example")];
        assert_eq!(
            Client::request(http::Method::GET, &url, &host, bytes::Bytes::new()).await.status,
            200
        );
    }
    let report = load(cluster, &["--requests", "200"]).await;
    assert_eq!((report.total.served, report.total.distinct), (200, 2), "{report:?}");
    // The host is in the key, so any other would have missed.
    assert_eq!((origin.count("/a"), origin.count("/b?page=2")), (1, 1));
}

#[tokio::test]
async fn loads_a_server_from_its_sitemaps_and_from_a_trace() {
    let (origin, cluster, home) = start_own_server("preserve_host = true").await;
    check_sitemap_host(&origin, &cluster).await;
    check_uncached_pages(&origin, &cluster, &home).await;
    check_missing_objects(&cluster).await;
    check_sitemap_redirects(&origin, &cluster).await;
}

/// Applications write the host of the request into their sitemap, which must fill the cache that
/// visitors use. The cache must be empty.
async fn check_sitemap_host(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script_fn("/sitemap.xml", |seen| {
        let host = seen.header("host").unwrap();
        ok(format!("<urlset><url><loc>http://{host}/a</loc></url></urlset>"))
    });
    assert_eq!(load(cluster, &["--requests", "9"]).await.total.served, 9);
    assert_eq!(Client::get(&format!("{}/a", cluster.file().site)).await.status, 200);
    assert_eq!(origin.count("/a"), 1);
}

/// They are no hits at the real pace.
async fn check_uncached_pages(
    origin: &ScriptedOrigin,
    cluster: &Cluster,
    home: &tempfile::TempDir,
) {
    let mut rows = "t,key\n".to_owned();
    for directive in ["max-age=600", "private", "no-store", "no-cache, max-age=600"] {
        let path = format!("/{}", directive.len());
        origin.script(&path, ok("page").header("cache-control", directive).header("etag", "\"a\""));
        rows.extend((0..5).map(|at| format!("{at},{path}\n")));
    }
    let file = write_input(home, "trace.csv", &rows);
    let dir = cluster.dir().to_str().unwrap();
    let ended = Process::run(&["load", "--trace", &file, "--dir", dir]).await;
    assert!(ended.stdout.starts_with("20 % of 20 requests would"), "{ended:?}");
}

async fn check_missing_objects(cluster: &Cluster) {
    let dir = cluster.dir().to_str().unwrap();
    let ended = Process::run(&["load", "--dir", dir, "--objects", "9", "--requests", "9"]).await;
    assert!(ended.stdout.contains("`meridian load objects objects.csv --objects 9`"), "{ended:?}");
}

async fn check_sitemap_redirects(origin: &ScriptedOrigin, cluster: &Cluster) {
    let dir = cluster.dir().to_str().unwrap();
    let other = ScriptedOrigin::start().await;
    origin.script("/sitemap.xml", status(301).header("location", &format!("{}/a/b", other.url())));
    other.script("/a/b", status(302).header("location", "map.xml"));
    other.script("/a/map.xml", ok("<urlset><url><loc>/a</loc></url></urlset>"));
    let sitemap = format!("{}/sitemap.xml", origin.url());
    assert_eq!(load(cluster, &["--requests", "9", "--sitemap", &sitemap]).await.total.served, 9);
    for (path, location, want) in
        [("/loop", "/loop", "10 redirects"), ("/file", "file:///map.xml", "neither http")]
    {
        other.script(path, status(302).header("location", location));
        let ended =
            Process::run(&["load", "--dir", dir, "--sitemap", &format!("{}{path}", other.url())])
                .await;
        assert!(ended.stderr.contains(want), "{ended:?}");
    }
}

/// Writes `text` to a file in `home`, and returns its path.
fn write_input(home: &tempfile::TempDir, name: &str, text: &str) -> String {
    let file = home.path().join(name);
    std::fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

#[tokio::test]
async fn replays_hosts_and_ranges() {
    let mut log = "host,url,status,bytes\n".to_owned();
    for at in 0..50 {
        writeln!(log, "h{}.example,/{},200,{}", at / 5, at % 5, at + 1).unwrap();
    }
    log += &"h0.example,/film,206,1000\n".repeat(10);
    let home = tempfile::tempdir().unwrap();
    let file = write_input(&home, "log.csv", &log);
    let cluster = Cluster::start(&["--trace", &file]).await;

    let cold = load(&cluster, &["--trace", &file, "--connections", "1"]).await;
    let total = &cold.total;
    assert_eq!(
        (total.origin_requests, total.bytes, total.byte_hit_ratio),
        (Some(51), 11_275, Some(0.0))
    );
    let predicted = cold.predicted.unwrap().ratios;
    assert_eq!((predicted.hit_ratio, predicted.byte_hit_ratio), (9.0 / 60.0, Some(0.0)));
    let warm = load(&cluster, &["--trace", &file, "--http2"]).await.total;
    assert_eq!((warm.origin_requests, warm.bytes), (Some(0), 11_275));

    let sites = [
        ("preserve_host = false", 6),
        ("preserve_host = true", 51),
        ("preserve_host = false\nhosts = ['h0.example', 'h1.example']", 51),
    ];
    for (keys, objects) in sites {
        let site =
            write_input(&home, "site.toml", &format!("origin = 'http://127.0.0.1:1'\n{keys}"));
        let ended = Process::run(&["load", "plan", &file, "--site", &site, "--json"]).await;
        assert_eq!(
            serde_json::from_str::<Plan>(&ended.stdout).unwrap().total.objects,
            objects,
            "{keys}"
        );
    }
}

#[tokio::test]
async fn a_fast_replay_leads_with_the_real_pace() {
    let rows: String = (0..100).map(|at| format!("{},1,10\n", at * 400)).collect();
    let home = tempfile::tempdir().unwrap();
    let file = write_input(&home, "trace.csv", &format!("t,key,size\n{rows}"));
    let cluster = Cluster::start(&["--trace", &file, "--ttl", "10m"]).await;
    for caches in ["cold", "warm"] {
        let text =
            Process::run(&["load", "--trace", &file, "--dir", cluster.dir().to_str().unwrap()])
                .await
                .stdout;
        assert!(text.starts_with("50 % of 100 requests"), "{caches}: {text}");
    }
}

#[tokio::test]
async fn a_replay_names_the_plan_that_gives_its_figure() {
    // 30 clients read the same six objects: each region misses six times.
    let rows: String = (0..180).map(|at| format!("{at},{},{},10\n", at / 6, at % 6)).collect();
    let home = tempfile::tempdir().unwrap();
    let file = write_input(&home, "trace.csv", &format!("t,client,key,size\n{rows}"));
    let cluster =
        Cluster::start(&["--trace", &file, "--ttl", "10m", "--regions", "fra,iad,nrt"]).await;
    let replay = cluster.run(&["load", "--trace", &file]).await.stdout;
    assert!(replay.starts_with("90 % of 180 ") && replay.contains(" 6 URLs"), "{replay}");
    assert!(replay.lines().count() <= 24, "{replay}");

    let mut plan = vec!["load", "plan", &file, "--ttl", "10m"];
    let text = Process::run(&plan).await.stdout;
    assert!(text.starts_with("97 % of 180 ") && text.contains("one cache"), "{text}");
    plan.extend(
        replay
            .split('`')
            .find_map(|part| part.strip_prefix("meridian load plan LOG "))
            .unwrap()
            .split(' '),
    );
    let text = Process::run(&plan).await.stdout;
    assert!(text.starts_with("90 % of 180 ") && text.contains("3 caches"), "{text}");

    let timed = load(&cluster, &["--duration", "300ms"]).await;
    assert!(timed.duration_seconds >= 0.3 && !timed.stopped, "{timed:?}");
}

#[tokio::test]
async fn escape_characters_in_files_do_not_reach_the_terminal() {
    let home = tempfile::tempdir().unwrap();
    let origin = ScriptedOrigin::start().await;
    origin.script_default(status(404));
    let sitemap = format!("load --requests 1 --target {} --sitemap", origin.url());
    let inputs = [
        ("load plan --details", "key,region,ESC\n1,ESC,\n2,fra,\n"),
        (&*sitemap, "<sitemapindex><sitemap><loc>ESC</loc></sitemap></sitemapindex>"),
        (&*sitemap, "<urlset><url><loc>/aESC</loc></url></urlset>"),
        (&*sitemap, "<aESC/>"),
    ];
    for (command, text) in inputs {
        let file = write_input(&home, "input", &text.replace("ESC", "\u{1b}[2j\u{9b}\u{202e}x"));
        let words: Vec<&str> = command.split(' ').chain([&*file]).collect();
        let ended = Process::run(&words).await;
        let output = ended.stdout + &ended.stderr;
        assert!(
            output.contains("2j") && !output.contains(['\u{1b}', '\u{9b}', '\u{202e}']),
            "{output:?}"
        );
    }
}

/// Plans with `log`, and compares the result with these shares of requests and bytes at the origin.
async fn compare_plan(log: &str, rules: &str, at_origin: [f64; 2]) {
    let home = tempfile::tempdir().unwrap();
    let site = write_input(&home, "site.toml", &format!("origin = 'http://127.0.0.1:1'\n{rules}"));
    let file = write_input(&home, "log.csv", log);
    let ended = Process::run(&["load", "plan", &file, "--site", &site, "--json"]).await;
    let ratios = serde_json::from_str::<Plan>(&ended.stdout).unwrap().forecast.ratios;
    for (planned, real) in [ratios.hit_ratio, ratios.byte_hit_ratio.unwrap()].iter().zip(at_origin)
    {
        assert!((planned + real - 1.0).abs() < 0.001, "{ratios:?}, {at_origin:?} for {log}");
    }
}

#[tokio::test]
async fn a_plan_caches_without_a_ttl_only_what_the_log_shows() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/plain", ok("page"));
    origin.script("/fresh", ok("page").header("cache-control", "max-age=3600"));
    origin.script_fn("/tagged", |seen| {
        let page = if seen.header("if-none-match").is_some() { status(304) } else { ok("page") };
        page.header("etag", "\"1\"")
    });
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let paths = ["/plain", "/fresh", "/tagged"];
    let mut log = "time,url,bytes,outcome\n".to_owned();
    for (time, path) in paths.repeat(4).into_iter().enumerate() {
        let reply = edge.get(path).await;
        let status = reply.cache_status();
        let outcome = status.split("; ").nth(1).unwrap().trim_start_matches("fwd=");
        writeln!(log, "{time},{path},4,{outcome}").unwrap();
    }
    let fetches = Vec::from_iter(paths.iter().flat_map(|path| origin.requests(path)));
    let bodies = fetches.iter().filter(|seen| seen.header("if-none-match").is_none()).count();
    compare_plan(&log, "", [fetches.len(), bodies].map(|count| count as f64 / 12.0)).await;
    compare_plan(&log.replace("outcome", "other"), "", [1.0; 2]).await;

    // The log does not show whether the other two paths would accept a TTL.
    let home = tempfile::tempdir().unwrap();
    let file = write_input(&home, "log.csv", &log);
    let text = Process::run(&["load", "plan", &file, "--ttl", "1h"]).await.stdout;
    assert!(text.starts_with("25 % to 75 % of 12 "), "{text}");
}

#[tokio::test]
async fn a_plan_predicts_the_gain_of_a_dropped_parameter() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=3600"));
    let setting = "drop = ['fbclid']";
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].query = toml::from_str(setting).unwrap())
            .await;
    // Without the setting, each of these requests has missed.
    let mut log = "time,url,bytes,outcome\n".to_owned();
    for number in 0..10 {
        edge.get(&format!("/a?fbclid={number}")).await;
        writeln!(log, "{number},/a?fbclid={number},4,uri-miss").unwrap();
    }
    assert_eq!(origin.count("/a"), 1);
    compare_plan(&log, &format!("query.{setting}"), [0.1; 2]).await;
}

#[tokio::test]
async fn a_plan_fetches_seeks_into_a_cold_file_like_an_edge() {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/film", |seen| {
        let part = seen.header("range").map(|range| {
            let range = format!("{}/9000", range.replace('=', " "));
            status(206).body("x".repeat(1_000)).header("content-range", &range)
        });
        let response = part.unwrap_or_else(|| ok("x".repeat(9_000)));
        response.header("etag", "\"1\"").header("cache-control", "max-age=3600")
    });
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].range_skip = "1KiB".parse().unwrap()).await;
    let mut log = "url,status,content_range\n".to_owned();
    let starts = [5_000, 6_000, 5_500, 8_000, 3_000, 8_000, 0, 2_000, 4_000, 7_000];
    for start in starts.repeat(2) {
        let range = format!("bytes={start}-{}", start + 999);
        let reply = Client::get_with(&format!("{}/film", edge.url()), &[("range", &range)]).await;
        writeln!(log, "/film,206,{}", reply.header("content-range").unwrap()).unwrap();
    }
    let fetches = origin.requests("/film");
    let kilobytes: f64 = fetches.iter().map(|seen| seen.header("range").map_or(9.0, |_| 1.0)).sum();
    let rules = "default_ttl = '1h'\nrange_skip = '1KiB'";
    compare_plan(&log, rules, [fetches.len() as f64 / 20.0, kilobytes / 20.0]).await;
}
