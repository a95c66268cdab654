//! What `meridian load` counts with a shield, without cache headers, and after redirects; and where
//! its visitors go.

use std::fs;

use meridian_load::report::Report;
use meridian_tests::cluster::Cluster;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{Script, ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::size::choose_size;
use serde_json::Value;

use crate::figures::case::wait_for_drain;

fn parse_report(ended: &ProcessOutput) -> Report {
    serde_json::from_str(&ended.stdout).unwrap_or_else(|error| panic!("{error}: {ended:?}"))
}

fn count_requests(report: &Report, region: &str) -> u64 {
    let found = report.regions.iter().find(|stats| stats.region.as_str() == region);
    found.map_or(0, |stats| stats.figures.requests)
}

/// A page whose icon is `/icon`.
fn page(body: &str) -> Script {
    ok(format!("<link rel=icon href=/icon>{body}")).header("content-type", "text/html")
}

fn redirect(location: &str) -> Script {
    status(301).header("location", location).header("cache-control", "max-age=3600")
}

#[tokio::test]
async fn a_shield_counts_wherever_the_clients_are() {
    // 30 clients read the same six objects.
    let rows: String = (0..180).map(|at| format!("{at},{},{},10\n", at / 6, at % 6)).collect();
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("trace.csv");
    fs::write(&file, format!("t,client,key,size\n{rows}")).unwrap();
    let file = file.to_str().unwrap();
    let topology = ["--regions", "iad,fra,nrt", "--shield", "iad"];
    let cluster =
        Cluster::start(&[&["--trace", file, "--ttl", "10m"], &topology[..]].concat()).await;
    let replay = ["load", "--trace", file, "--regions", "fra,nrt"];

    let report = parse_report(&cluster.run(&[&replay[..], &["--json"]].concat()).await);

    assert_eq!((report.total.origin_requests, cluster.origin_requests(None).await), (Some(6), 6));
    assert!(report.regions.iter().all(|region| region.figures.hit_ratio.is_none()), "{report:?}");
    let text = cluster.run_ok(&replay).await;
    let want = "97 % of 180 requests would be hits at the log's own pace, with a cache in each of 2 \
                regions and a shield.";
    assert!(text.starts_with(want), "{text}");
}

#[tokio::test]
async fn responses_without_a_cache_header_are_no_hits() {
    let server = ScriptedOrigin::start().await;
    let images = String::from_iter((0..9).map(|number| format!("<img src=/images/{number}>")));
    server.script("/", page(&images));
    server.script("/icon", ok("icon").header("x-cache-status", "HIT"));
    server.script_default(ok("image"));
    let line = format!("load --visitors 1 --min-hits 50% --warm-up 0 --target {}", server.url());

    let ended = Process::run(&Vec::from_iter(line.split(' '))).await;

    assert_eq!((ended.status.code(), server.all_requests().len()), (Some(1), 11), "{ended:?}");
    for want in [
        "9 % of 11 requests",
        "Pages: 0 % of 1 were hits. Assets: 10 % of 10 were hits.",
        "9 requests for `/images/*`: no cache header",
        "10 of 11 responses had no cache header",
    ] {
        assert!(ended.stdout.contains(want), "{want}: {}", ended.stdout);
    }
}

#[tokio::test]
async fn redirects_lead_to_their_pages_or_to_errors() {
    let [origin, other] = [ScriptedOrigin::start().await, ScriptedOrigin::start().await];
    origin.script("/old", redirect("/new"));
    origin.script("/new", ok("page").header("cache-control", "no-store"));
    origin.script("/a", redirect("/b"));
    origin.script("/b", redirect("/a"));
    origin.script("/away", redirect(&other.url()));
    let cluster = Cluster::start(&[&origin.url()]).await;
    let run = async |path: &str, more: &[&str]| {
        let file = cluster.home().join("sitemap.xml");
        fs::write(&file, format!("<urlset><url><loc>{path}</loc></url></urlset>")).unwrap();
        let words = ["load", "--json", "--requests", "20", "--max-errors", "0%", "--sitemap"];
        cluster.run(&[&words[..], &[file.to_str().unwrap()], more].concat()).await
    };

    for (runs, protocol) in [(1, &[][..]), (2, &["--http2"])] {
        let before = origin.all_requests().len();
        let total = parse_report(&run("/old", protocol).await).total;
        let fetched = (origin.all_requests().len() - before) as u64;
        assert_eq!((origin.count("/new"), total.served), (20 * runs, 40), "{total:?}");
        assert_eq!(total.hit_ratio, Some(1.0 - fetched as f64 / 40.0), "{total:?}");
    }

    let ended = run("/a", &[]).await;
    let total = parse_report(&ended).total;
    assert_eq!((ended.status.code(), total.served), (Some(1), 0), "{total:?}");
    assert_eq!(total.errors.get("redirect-loop"), Some(&40), "{total:?}");

    let report = parse_report(&run("/away", &[]).await);
    assert_eq!((report.total.served, other.all_requests().len()), (20, 0));
    assert!(report.notes.iter().any(|note| note.contains("to another host")), "{report:?}");

    // A visitor's browser caches the loop. It also follows a long chain that ends.
    origin.script("/", page("<img src=/a><img src=/chain/0>"));
    origin.script_default(ok("image"));
    for hop in 0..8 {
        origin.script(&format!("/chain/{hop}"), redirect(&format!("/chain/{}", hop + 1)));
    }
    let ended = cluster.run(&["load", "--json", "--visitors", "1", "--max-errors", "0%"]).await;
    let total = parse_report(&ended).total;
    assert_eq!((ended.status.code(), origin.count("/chain/8")), (Some(1), 1), "{total:?}");
    assert_eq!((total.served, total.errors.get("redirect-loop")), (11, Some(&2)), "{total:?}");
}

#[tokio::test]
async fn visitors_go_where_the_front_door_sends_them() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page("<img src=/a?b>"));
    origin.script_default(ok("image"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "iad,fra"]).await;
    let visit = ["load", "--json", "--visitors", "2", "--regions", "fra"];
    cluster.run_ok(&["region", "fra", "drain"]).await;
    wait_for_drain(&cluster, "fra", |edge| edge == "fra-1").await;
    let file = cluster.dir().join("cluster.json");
    let original = fs::read(&file).unwrap();

    for mode in ["proxy", "redirect"] {
        let report = parse_report(&cluster.run(&visit).await);
        let served = ["fra", "iad"].map(|region| count_requests(&report, region));
        assert_eq!((served, report.total.origin_requests), ([0, 6], Some(6)), "{mode}: {report:?}");
        assert_eq!(report.visitors.unwrap().moved_requests, 6, "{mode}");
        // Without `site`, as under Compose, only the listener that redirects is known.
        let mut description: Value = serde_json::from_slice(&original).unwrap();
        description["site"].take();
        fs::write(&file, description.to_string()).unwrap();
    }
    assert_eq!((origin.count("/"), origin.count("/a?b")), (4, 4), "the URLs are unchanged");

    fs::write(&file, original).unwrap();
    cluster.run_ok(&["region", "iad", "drain"]).await;
    wait_for_drain(&cluster, "fra", |_| true).await;
    let total = parse_report(&cluster.run(&visit).await).total;
    assert_eq!((total.errors.get("status-503"), total.relayed), (Some(&2), 0), "{total:?}");
}

#[tokio::test]
async fn visitors_follow_the_control_plane_if_no_front_door_is_known() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", page(""));
    origin.script("/icon", ok("icon"));
    let mut cluster = InitCluster::start().await;
    cluster.add("edge", "nrt").await;
    cluster.put_site(&origin.url(), "").await;
    cluster.run_json(&["region", "fra", "drain"]).await;

    let ended = cluster.run(&["load", "--json", "--visitors", "2", "--host", "shop.example"]).await;

    let report = parse_report(&ended);
    assert_eq!(["fra", "nrt"].map(|region| count_requests(&report, region)), [0, 4], "{report:?}");
    assert_eq!(report.total.origin_requests, Some(origin.all_requests().len() as u64));
}

#[tokio::test]
async fn thresholds_give_one_verdict_for_a_cold_and_a_warm_cache() {
    let origin = ScriptedOrigin::start().await;
    let links = String::from_iter((0..200).map(|number| format!("<a href=/{number}>a</a>")));
    origin.script_default(page(&links).header("cache-control", "public, max-age=3600"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "iad,fra"]).await;
    // At full size, this is the manual's example.
    let visitors = choose_size(4, 20);
    let line =
        format!("load --visitors {visitors} --min-hits 80% --max-errors 0% --max-p99 10s --json");
    let words = Vec::from_iter(line.split(' '));

    for cache in ["cold", "warm"] {
        let ended = cluster.run(&words).await;
        let total = parse_report(&ended).total;
        assert_eq!((ended.status.code(), total.hit_ratio), (Some(0), Some(1.0)), "{cache}");
    }

    let cold = cluster.run(&[&words[..], &["--warm-up", "0", "--seed", "2"]].concat()).await;
    assert!(cold.stderr.contains("--min-hits failed"), "{cold:?}");
}
