//! `meridian load --visitors`, thresholds, and what a load test says about its caches and origin.

use meridian_load::report::Report;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{Script, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;

fn html(body: &str) -> Script {
    ok(body.to_owned()).header("content-type", "text/html")
}

fn cacheable(script: Script) -> Script {
    script.header("cache-control", "public, max-age=3600")
}

async fn start_cdn(origin: &ScriptedOrigin, regions: &str) -> Cluster {
    origin.script_default(status(404).header("cache-control", "no-store"));
    Cluster::start(&[&origin.url(), "--regions", regions]).await
}

async fn load(cluster: &Cluster, arguments: &[&str]) -> Report {
    serde_json::from_str(&cluster.run_ok(&[&["load", "--json"], arguments].concat()).await).unwrap()
}

/// Two private pages that link to each other, and four assets. The first page starts a session.
fn script_shop(origin: &ScriptedOrigin, other: &ScriptedOrigin) {
    let other = other.url();
    let parts = format!(
        "<link rel=\"icon\" href=/static/i.png><link rel=stylesheet href=/static/a.css>\
         <img src=/static/b.png srcset='/large.png 2x'><script src={other}/tracker.js></script>\
         <a href={other}/>partner</a><a rel=nofollow href=/logout>out</a>"
    );
    let cart = html(&format!("{parts}<a href=/>home</a>")).header("cache-control", "private");
    origin.script("/cart/", cart);
    origin.script_fn("/", move |seen| {
        let page =
            html(&format!("{parts}<a href=cart/>cart</a>")).header("cache-control", "no-store");
        match seen.header("cookie") {
            Some(_) => page,
            None => page.header("set-cookie", &format!("session={}", rand::random::<u64>())),
        }
    });
    let styles =
        ok("@import 'c.css'; /*# sourceMappingURL=a.map */").header("content-type", "text/css");
    origin.script("/static/a.css", cacheable(styles));
    for path in ["/static/b.png", "/static/c.css", "/static/i.png"] {
        origin.script(path, cacheable(ok("asset")));
    }
}

#[tokio::test]
async fn visitors_browse_a_shop_with_their_own_cookies_and_caches() {
    let [origin, other] = [ScriptedOrigin::start().await, ScriptedOrigin::start().await];
    script_shop(&origin, &other);
    let cluster = start_cdn(&origin, "fra,iad").await;
    check_unknown_urls(&cluster).await;
    check_browsers(&origin, &other, &cluster).await;
    check_visitor_report(&cluster).await;
}

/// Visitors stand in if neither the cache nor a sitemap names a URL.
async fn check_unknown_urls(cluster: &Cluster) {
    let report = load(cluster, &["--requests", "60", "--regions", "fra"]).await;
    assert_eq!((report.total.served, report.urls), (60, 6), "{report:?}");
}

async fn check_browsers(origin: &ScriptedOrigin, other: &ScriptedOrigin, cluster: &Cluster) {
    let earlier = origin.count("/cart/");
    let report = load(cluster, &["--visitors", "4", "--regions", "fra=3,iad=1"]).await;

    let visitors = report.visitors.as_ref().unwrap();
    assert_eq!(
        (visitors.visits, visitors.page_views, report.total.failed()),
        (4, 20, 0),
        "{report:?}"
    );
    assert_eq!((visitors.pages.responses, visitors.pages.hits), (20, 0));
    assert_eq!(visitors.assets.responses, 4 * 4, "each browser requests each asset once");
    let requests = |name: &str| {
        report
            .regions
            .iter()
            .find(|region| region.region.as_str() == name)
            .unwrap()
            .figures
            .requests
    };
    assert_eq!([requests("fra"), requests("iad")], [27, 9]);
    let mut sessions = Vec::from_iter(
        origin.requests("/cart/")[earlier..]
            .iter()
            .map(|seen| seen.header("cookie").unwrap().to_owned()),
    );
    assert_eq!(sessions.len(), 8);
    sessions.sort();
    sessions.dedup();
    assert_eq!(sessions.len(), 4);
    assert!(origin.all_requests().iter().all(|seen| seen.method == "GET"));
    assert_eq!((other.all_requests().len(), origin.count("/logout")), (0, 0));
}

async fn check_visitor_report(cluster: &Cluster) {
    let file = cluster.home().join("load.html");
    let text = cluster
        .run_ok(&[
            "load",
            "--visitors",
            "2",
            "--regions",
            "fra",
            "--report",
            file.to_str().unwrap(),
        ])
        .await;
    for want in [
        "of 18 requests by 2 visitors were hits",
        "Pages: 0 % of 10 were hits. Assets: ",
        "A whole page with its assets: median ",
        "6 requests for `/`: Cache-Control: no-store\n  4 requests for `/cart/`: Cache-Control: private",
        "assets on other hosts were left out",
    ] {
        assert!(text.contains(want), "{want}: {text}");
    }
    let page = std::fs::read_to_string(file).unwrap();
    let site = cluster.file().site.replace("http://", "");
    let top = page.split("<section").next().unwrap();
    assert!(top.contains(&format!("Load test of {site}, 20")) && top.contains("<svg"), "{top}");
}

#[tokio::test]
async fn visitors_revalidate_and_follow_redirects_at_any_cache() {
    let server = ScriptedOrigin::start().await;
    server.script("/", status(302).header("location", "/a"));
    for (path, next) in [("/a", "b"), ("/b", "a")] {
        let page = html(&format!("<link rel=\"icon\" href=/i.png><a href={next}>next</a>"));
        server.script(path, page.header("x-cache-status", "MISS"));
    }
    server.script_fn("/i.png", |seen| {
        let script =
            if seen.header("if-none-match") == Some("\"1\"") { status(304) } else { ok("icon") };
        script.header("etag", "\"1\"").header("x-cache-status", "HIT")
    });
    let run = async |more: &[&str]| {
        Process::run(&[&["load", "--visitors", "1", "--target", &server.url()], more].concat())
            .await
    };

    let ended = run(&[]).await;
    assert!(ended.stdout.starts_with("45 % of 11 requests by 1 visitor were hits"), "{ended:?}");
    let icons = server.requests("/i.png");
    let conditional = icons.iter().filter(|seen| seen.header("if-none-match").is_some());
    assert_eq!((icons.len(), conditional.count()), (5, 4));

    let ended = run(&["--requests", "30", "--warm-up", "5"]).await;
    assert!(ended.stdout.contains("of 25 requests by 3 visitors"), "{ended:?}");
    assert_eq!(server.all_requests().len(), 11 + 30);
    let ended = run(&["--duration", "200ms"]).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    let ended = run(&["--rate", "5"]).await;
    assert!(ended.stderr.contains("--rate cannot be used with --visitors"), "{ended:?}");

    server.script("/", status(301).header("location", "https://shop.example/"));
    let ended = run(&[]).await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    assert!(ended.stderr.contains("/ redirects to \"https://shop.example/\""), "{ended:?}");
}

#[tokio::test]
async fn thresholds_set_the_exit_code() {
    let server = ScriptedOrigin::start().await;
    server.script(
        "/",
        html("<link rel=\"icon\" href=/a><img src=/b><img src=/c><img src=/d>")
            .header("x-cache", "MISS"),
    );
    server.script_default(ok("image").header("x-cache", "HIT"));
    server.script("/d", status(500));
    let rows: [(&[&str], &str); 4] = [
        (&["--min-hits", "75%", "--max-errors", "20%", "--max-p99", "1h"], ""),
        (
            &["--min-hits", "76%", "--max-errors", "20%"],
            "--min-hits failed: the hit ratio is 75.00 %, below 76.00 %.",
        ),
        (
            &["--max-errors", "0%"],
            "--max-errors failed: the share of errors is 20.00 %, above 0.00 %.",
        ),
        (&["--max-p99", "0s"], "--max-p99 failed: the p99 latency is "),
    ];
    for (flags, want) in rows {
        let ended = Process::run(
            &[&["load", "--visitors", "1", "--target", &server.url()], flags].concat(),
        )
        .await;
        assert_eq!(ended.status.code(), Some(i32::from(!want.is_empty())), "{ended:?}");
        assert!(ended.stdout.starts_with(want), "{ended:?}");
        assert_eq!(ended.stdout.matches(" failed: the ").count(), usize::from(!want.is_empty()));
    }
    server.script("/", html("no cache status"));
    server.script("/favicon.ico", status(404));
    let ended =
        Process::run(&["load", "--visitors", "1", "--target", &server.url(), "--min-hits", "0%"])
            .await;
    assert!(
        ended.stdout.starts_with("--min-hits failed: the hit ratio was not measured"),
        "{ended:?}"
    );
    assert!(ended.stdout.contains("None of 2 requests by 1 visitor failed"), "no icon is no error");
}

/// The first URL is the last in the alphabet.
fn script_sitemap(origin: &ScriptedOrigin, cache_control: &str) {
    let paths = ["/z", "/a", "/b", "/c", "/d", "/e"];
    let urls = paths.map(|path| format!("<url><loc>{path}</loc></url>")).concat();
    origin.script("/sitemap.xml", cacheable(ok(format!("<urlset>{urls}</urlset>"))));
    for path in paths {
        origin.script(path, ok("page").header("cache-control", cache_control));
    }
}

#[tokio::test]
async fn the_order_of_a_list_is_its_popularity() {
    let origin = ScriptedOrigin::start().await;
    script_sitemap(&origin, "no-store");
    let cluster = start_cdn(&origin, "fra").await;
    for (seed, sent) in [("1", 40), ("2", 80), ("3", 120)] {
        let text =
            cluster.run_ok(&["load", "--requests", "40", "--alpha", "5", "--seed", seed]).await;
        assert!(origin.count("/z") > sent - 10, "{} of {sent}", origin.count("/z"));
        assert!(
            text.contains("assuming that the first URLs of the list are the most popular."),
            "{text}"
        );
    }
}

#[tokio::test]
async fn only_cached_urls_of_the_run_make_a_cache_warm() {
    let origin = ScriptedOrigin::start().await;
    script_sitemap(&origin, "max-age=3600");
    let cluster = start_cdn(&origin, "fra").await;
    // The command itself brings the sitemap into the cache.
    let cold = cluster.run_ok(&["load", "--requests", "100"]).await;
    assert!(!cold.contains("not empty") && cold.contains("mainly first requests"), "{cold}");
    let warm = cluster.run_ok(&["load", "--requests", "100"]).await;
    assert!(warm.contains("the caches were not empty"), "{warm}");
}

#[tokio::test]
async fn copies_for_a_stopped_origin_are_no_requests_to_it() {
    let origin = ScriptedOrigin::start().await;
    let page = html("<link rel=\"icon\" href=/>").header("etag", "\"1\"");
    origin.script("/", page.header("cache-control", "public, max-age=0, stale-if-error=3600"));
    let cluster = start_cdn(&origin, "fra").await;
    assert_eq!(Client::get(&cluster.file().site).await.status, 200);
    drop(origin);

    let report = load(&cluster, &["--requests", "20"]).await;

    let total = &report.total;
    assert_eq!(
        (total.served, total.origin_requests, total.hit_ratio),
        (20, Some(0), Some(1.0)),
        "{report:?}"
    );
    assert!(
        report.notes.iter().any(|note| note.contains("the origin refused or closed connections")),
        "{report:?}"
    );
    let visitors = load(&cluster, &["--visitors", "1"]).await.visitors.unwrap();
    assert_eq!((visitors.pages.hits, visitors.top_misses), (1, Vec::new()));
}
