//! Sends known traffic through generated clusters, and compares every figure with its counts.
//!
//! `MERIDIAN_FUZZ_SEED` selects other clusters, `MERIDIAN_FUZZ_CASES` their number, and
//! `MERIDIAN_FUZZ_CASE` a single one. A cluster of the full size also needs `MERIDIAN_TEST_FULL_SIZE`.

use std::collections::BTreeMap;
use std::env;

use meridian_load::report::Report;
use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::size::choose_size;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::console::{Console, Stream};
use crate::figures::case::Case;

const PAGES: u64 = 12;
/// Of every response.
const BODY_SIZE: usize = 500;
const OWN_REQUESTS: u64 = 40;
const LIST_REQUESTS: u64 = 60;
const VISITORS: u64 = 6;
/// Five pages, which no browser caches, and the icon.
const REQUESTS_PER_VISIT: u64 = 6;

fn read_setting(name: &str) -> Option<u64> {
    env::var(name).ok().map(|text| text.parse().unwrap())
}

#[tokio::test]
async fn figures_equal_the_counts_of_origin_and_clients() {
    let seed = read_setting("MERIDIAN_FUZZ_SEED").unwrap_or(1);
    let count = read_setting("MERIDIAN_FUZZ_CASES").unwrap_or(choose_size(3, 12));
    let numbers = read_setting("MERIDIAN_FUZZ_CASE").map_or(0..count, |only| only..only + 1);
    for number in numbers {
        let case = Case::generate(seed, number);
        eprintln!("MERIDIAN_FUZZ_SEED={seed} MERIDIAN_FUZZ_CASE={number}: {case:?}");
        let mut run = Run::start(&case).await;
        run.send_own_clients().await;
        run.check_status().await;
        run.check_live_counts().await;
        run.check_list_load().await;
        run.check_visitor_load().await;
        run.check_status().await;
        run.check_series().await;
    }
}

/// Scripts the pages `/NAME/0` and so on, which link to each other. A quarter are uncacheable.
fn script_pages(origin: &ScriptedOrigin, name: &str, random: &mut StdRng) -> Vec<String> {
    let paths = Vec::from_iter((0..PAGES).map(|number| format!("/{name}/{number}")));
    let links = String::from_iter(paths.iter().map(|path| format!("<a href={path}>a</a>")));
    let body = format!("{:BODY_SIZE$}", format!("<link rel=icon href=/icon>{links}"));
    let page = |control| {
        ok(body.clone()).header("content-type", "text/html").header("cache-control", control)
    };
    let shared = "public, max-age=0, s-maxage=3600";
    for path in &paths {
        origin.script(path, page(if random.random_bool(0.25) { "no-store" } else { shared }));
    }
    origin.script("/", page(shared));
    origin.script("/icon", ok(vec![0; BODY_SIZE]).header("cache-control", "max-age=3600"));
    paths
}

/// A cluster, and what its clients have counted so far.
struct Run<'a> {
    case: &'a Case,
    live: Stream,
    console: Console,
    cluster: Cluster,
    origin: ScriptedOrigin,
    random: StdRng,
    /// By the edge that has served them.
    requests: BTreeMap<String, u64>,
    /// Those of the test's own clients, in the region that has served them.
    hits: u64,
}

impl<'a> Run<'a> {
    async fn start(case: &'a Case) -> Self {
        let origin = ScriptedOrigin::start().await;
        let cluster = case.start_cluster(&origin).await;
        let edges = cluster.file().edges;
        let console = Console::of(&cluster);
        let mut live = console.stream("").await.unwrap();
        // The console counts an edge from its first report on.
        let has_all_edges = |view: &Value| {
            let nodes = view["nodes"].as_array().unwrap().iter();
            let up = nodes.filter(|node| node["role"] == "edge" && node["state"] == "healthy");
            up.count() == edges.len()
        };
        live.until("cluster", has_all_edges).await;
        live.until("second", |_| true).await;
        case.apply_faults(&cluster).await;
        let requests = edges.into_iter().map(|edge| (edge.name, 0)).collect();
        let random = StdRng::seed_from_u64(case.seed);
        Self { case, live, console, cluster, origin, random, requests, hits: 0 }
    }

    fn count_at_origin(&self) -> u64 {
        self.origin.all_requests().len() as u64
    }

    async fn send_own_clients(&mut self) {
        let paths = script_pages(&self.origin, "own", &mut self.random);
        let site = self.cluster.file().site;
        for _ in 0..OWN_REQUESTS {
            let path = paths.choose(&mut self.random).unwrap();
            let region = self.case.regions.choose(&mut self.random).unwrap();
            let reply = Client::get(&format!("{site}{path}?meridian-from={region}")).await;
            assert_eq!(reply.status, 200, "{reply:?}");
            self.count_reply(&reply);
        }
    }

    fn count_reply(&mut self, reply: &Reply) {
        let statuses = reply.cache_statuses();
        let mut members = statuses.rsplit(", ").map(|member| member.split_once("; ").unwrap());
        let (edge, _) = members.next().unwrap();
        let is_hit_at_owner = members.next().is_some_and(|(owner, outcome)| {
            self.case.has_region_cache && owner[..3] == edge[..3] && outcome.starts_with("hit")
        });
        *self.requests.get_mut(edge).unwrap() += 1;
        self.hits += u64::from(reply.is_hit() || is_hit_at_owner);
    }

    /// Runs `meridian load`, which must send `sent` requests.
    async fn check_load(&mut self, sent: u64, options: &str) -> Report {
        let before = self.count_at_origin();
        let line = format!("load --json --seed {} {options}", self.case.seed);
        let output = self.cluster.run_ok(&Vec::from_iter(line.split(' '))).await;
        let report: Report = serde_json::from_str(&output).unwrap();
        let fetched = self.count_at_origin() - before;
        let total = &report.total;
        assert_eq!((total.requests, total.served), (sent, sent), "{line}: {total:?}");
        assert_eq!(total.origin_requests, Some(fetched), "{line}: {total:?}");
        assert_eq!(total.origin_bytes, Some(fetched * BODY_SIZE as u64), "{line}: {total:?}");
        let spared = 1.0 - fetched as f64 / sent as f64;
        for ratio in [total.hit_ratio, total.claimed_hit_ratio] {
            assert!((ratio.unwrap() - spared).abs() < 1e-9, "{line}: {spared}, not {total:?}");
        }
        for edge in report.regions.iter().flat_map(|region| &region.edges) {
            *self.requests.get_mut(edge.edge.as_str()).unwrap() += edge.figures.requests;
        }
        report
    }

    /// The clients are in only some regions, so the shield may be in none of them.
    async fn check_list_load(&mut self) {
        let file = self.cluster.home().join("paths");
        let paths = script_pages(&self.origin, "list", &mut self.random);
        std::fs::write(&file, paths.join("\n")).unwrap();
        let connected = self.case.regions.iter().filter(|region| self.case.is_connected(region));
        let mut regions = Vec::from_iter(connected.copied());
        if regions.len() > 1 {
            regions.remove(self.random.random_range(0..regions.len()));
        }
        let (file, regions) = (file.display(), regions.join(","));
        let options = format!("--paths {file} --regions {regions} --requests {LIST_REQUESTS}");
        self.check_load(LIST_REQUESTS, &options).await;
    }

    async fn check_visitor_load(&mut self) {
        script_pages(&self.origin, "visit", &mut self.random);
        let before = self.count_at_origin();
        let sent = VISITORS * REQUESTS_PER_VISIT;
        let report = self.check_load(sent, &format!("--visitors {VISITORS}")).await;
        let visitors = report.visitors.unwrap();
        let misses = visitors.pages.misses + visitors.assets.misses;
        assert_eq!(misses, self.count_at_origin() - before, "{visitors:?}");
        let edges = report.regions.iter().flat_map(|region| &region.edges);
        for edge in edges.filter(|edge| self.case.is_drained(edge.edge.as_str())) {
            assert_eq!(edge.figures.requests, 0, "{} is drained", edge.edge);
        }
    }

    /// This also checks how `load` has divided its requests among the edges.
    async fn check_status(&self) {
        let ended = self.cluster.run(&["status", "--json"]).await;
        let status: Value = serde_json::from_str(&ended.stdout).unwrap();
        let mut requests = BTreeMap::new();
        let mut fetched = 0;
        for edge in status["nodes"].as_array().unwrap().iter().filter(|it| it["role"] == "edge") {
            let count = edge["traffic"]["client_requests"].as_u64();
            requests.insert(edge["name"].as_str().unwrap().to_owned(), count.unwrap_or_default());
            let mut upstreams = edge["origins"].as_array().unwrap().iter();
            let origin = upstreams.find(|upstream| upstream["origin"] == "origin-1").unwrap();
            fetched += origin["asked"].as_u64().unwrap();
        }
        assert_eq!((&requests, fetched), (&self.requests, self.count_at_origin()), "status");
    }

    /// The seconds of the console's map, which `status --watch` shows too.
    async fn check_live_counts(&mut self) {
        let want = [OWN_REQUESTS, self.hits, 0, self.count_at_origin()];
        let mut sums = [0; 4];
        while sums.iter().zip(want).any(|(sum, want)| *sum < want) {
            let has_counts = |second: &Value| !second["edges"].as_object().unwrap().is_empty();
            let second = self.live.until("second", has_counts).await;
            for counts in second["edges"].as_object().unwrap().values() {
                for (sum, name) in sums.iter_mut().zip(["requests", "hits", "errors", "attempts"]) {
                    *sum += counts[name].as_u64().unwrap();
                }
            }
        }
        assert_eq!(sums, want, "requests, hits, errors, and requests to the origin");
    }

    /// The console's charts.
    async fn check_series(&self) {
        let requests: u64 = self.requests.values().sum();
        let origin_bytes = self.count_at_origin() * BODY_SIZE as u64;
        let client_bytes = requests * BODY_SIZE as u64;
        let want = [requests, client_bytes, origin_bytes];
        let read_total = |series: &Value| {
            ["requests", "client_bytes", "origin_bytes"]
                .map(|name| series["total"][name].as_u64().unwrap())
        };
        let has_all = |series: &Value| read_total(series).iter().zip(&want).all(|(a, b)| a >= b);
        let series = self.console.read_until("/v1/series", has_all).await;
        assert_eq!(read_total(&series), want, "requests, and bytes to clients and from the origin");
        for region in self.case.regions {
            let edges = self.requests.iter().filter(|(edge, _)| edge.starts_with(region));
            let served: u64 = edges.map(|(_, count)| count).sum();
            assert_eq!(series["by_region"][region]["requests"], served, "{region}");
        }
    }
}
