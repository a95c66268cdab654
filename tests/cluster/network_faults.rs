//! Links between the nodes of a cluster are cut, delayed and healed by command.

use std::time::{Duration, Instant};

use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::site::Site;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};
use serde_json::Value;

/// Origin settings with a `total_timeout` far below the default.
fn short_timeouts() -> String {
    format!("connect_timeout = \"{0}\"\ntotal_timeout = \"{0}\"\n", timer(4_000))
}

/// Checks that a timeout of [`short_timeouts`] ended the request, not the default of 60 seconds.
fn assert_short_timeout(reply: &Reply) {
    assert_eq!(reply.status, 504, "{reply:?}");
    let status = reply.header("proxy-status").unwrap();
    assert!(status.contains(" within ") && !status.contains("within 60s"), "{status}");
}

/// Runs `meridian net`.
async fn net(cluster: &Cluster, words: &str) -> ProcessOutput {
    let dir = cluster.dir().to_str().unwrap();
    let mut all = vec!["net"];
    all.extend(words.split(' '));
    all.extend(["--dir", dir]);
    Process::run(&all).await
}

/// Runs `meridian net`, which must succeed.
async fn order(cluster: &Cluster, words: &str) -> ProcessOutput {
    let ended = net(cluster, words).await;
    assert!(ended.status.success(), "{words}: {}", ended.stderr);
    ended
}

/// The edge that the front door chooses for clients from `from`.
async fn steered(cluster: &Cluster, from: &str) -> String {
    let url = format!("{}/", cluster.file().front);
    let reply = Client::get_with(&url, &[("meridian-from", from)]).await;
    reply.header("location").unwrap_or_default().trim_end_matches('/').to_owned()
}

async fn is_steered_to(cluster: &Cluster, from: &str, region: &str, within: Duration) {
    let want = cluster.edge(region).url;
    eventually(format!("clients of {from} are sent to {region}"), within, async || {
        (steered(cluster, from).await == want).then_some(())
    })
    .await;
}

/// A server whose answers are fresh for a second or a minute.
async fn origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    let close = |body: &str| ok(body.to_owned()).header("connection", "close");
    origin.script("/fresh", close("fresh").header("cache-control", "max-age=600"));
    let short = "max-age=1, stale-if-error=600";
    origin.script("/stale", close("stale").header("cache-control", short));
    origin.script("/miss", close("miss").header("cache-control", "max-age=600"));
    for path in ["/other", "/delayed", "/healed"] {
        origin.script(path, close("other").header("cache-control", "max-age=600"));
    }
    origin
}

/// Waits until the stored response for `path` is stale.
async fn is_stale(edge: &Node, path: &str) {
    let explain = format!("{}/v1/explain?url={path}", edge.admin());
    eventually(format!("{path} is stale at {}", edge.name), WAIT_TIMEOUT, async || {
        let reported = Client::get(&explain).await.json().to_string();
        reported.contains("\"fresh\":false").then_some(())
    })
    .await;
}

#[tokio::test]
async fn faults_of_origin_links_affect_only_misses() {
    let origin = origin().await;
    let arguments = [&*origin.url(), "--regions", "fra,iad", "--preserve-host", "no"];
    let cluster = Cluster::with_origin_settings(&short_timeouts(), &arguments).await;
    check_cut_origin(&cluster, &origin).await;
    check_slow_origin(&cluster).await;
}

/// Edges without an origin serve stored responses and fail in time.
async fn check_cut_origin(cluster: &Cluster, origin: &ScriptedOrigin) {
    let (edge, other) = (cluster.edge("fra"), cluster.edge("iad"));
    for path in ["/fresh", "/stale"] {
        assert_eq!(edge.get(path).await.status, 200);
    }
    order(cluster, "cut fra origin").await;

    let fresh = edge.get("/fresh").await;
    assert!(fresh.cache_status().contains("; hit"), "{fresh:?}");
    let miss = edge.get("/miss").await;
    assert_short_timeout(&miss);
    is_stale(&edge, "/stale").await;
    let stale = edge.get("/stale").await;
    assert_eq!((stale.status.as_u16(), stale.text()), (200, "stale"), "{stale:?}");
    assert!(stale.cache_status().contains("fwd=stale"), "{stale:?}");
    assert_eq!((origin.count("/stale"), origin.count("/miss")), (1, 0), "nothing got through");
    assert_eq!(other.get("/other").await.status, 200, "another edge's link is whole");

    order(cluster, "heal").await;
    let healed = edge.get("/miss").await;
    assert_eq!((healed.status.as_u16(), healed.text()), (200, "miss"), "{healed:?}");
    assert_eq!(origin.count("/miss"), 1, "what was asked during the cut is not delivered later");
    let seen = origin.requests("/miss");
    assert_eq!(
        seen.first().unwrap().header("host"),
        Some(&*origin.address()),
        "not that of a link"
    );
}

#[tokio::test]
async fn clients_leave_a_region_without_an_origin_and_return() {
    let origin = origin().await;
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,iad"]).await;
    check_first_loss(&cluster).await;
    check_second_loss(&cluster).await;
}

/// Clients leave a region without an origin only if another has one.
async fn check_first_loss(cluster: &Cluster) {
    let (edge, other) = (cluster.edge("fra"), cluster.edge("iad"));
    is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
    order(cluster, "cut fra origin").await;
    // One visitor is enough, and the other region needs none.
    assert_eq!(edge.get("/miss").await.status, 504);
    is_steered_to(cluster, "fra", "iad", WAIT_TIMEOUT).await;
    assert_eq!(other.get("/miss").await.text(), "miss");
    let status = cluster.run(&["status", "--json"]).await;
    assert!(status.stdout.contains("edge_without_origin"), "{status:?}");
    assert!(!status.stdout.contains("edge_down"), "{status:?}");
    wait_for_health_checks(cluster, [503, 200]).await;

    order(cluster, "cut iad origin").await;
    is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
    wait_for_health_checks(cluster, [200, 200]).await;
    order(cluster, "heal iad origin").await;
    is_steered_to(cluster, "fra", "iad", WAIT_TIMEOUT).await;
    order(cluster, "heal").await;
    is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
}

/// Waits until a DNS provider gets these statuses from `fra` and `iad`.
async fn wait_for_health_checks(cluster: &Cluster, want: [u16; 2]) {
    for (region, want) in ["fra", "iad"].into_iter().zip(want) {
        eventually("the health check follows", WAIT_TIMEOUT, async || {
            (cluster.edge(region).get("/.meridian/health").await.status == want).then_some(())
        })
        .await;
    }
}

/// Clients return later to a region that loses the origin again.
async fn check_second_loss(cluster: &Cluster) {
    let edge = cluster.edge("fra");
    let cut_at = Instant::now();
    order(cluster, "cut fra origin").await;
    eventually("clients leave the region", WAIT_TIMEOUT, async || {
        assert!(edge.get("/other").await.status.is_server_error());
        (steered(cluster, "fra").await == cluster.edge("iad").url).then_some(())
    })
    .await;
    order(cluster, "heal").await;
    is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
    // A slow machine only adds to the 3 s of silence, four probes and the wait of 15 s.
    assert!(cut_at.elapsed() > Duration::from_secs(20), "{:?}", cut_at.elapsed());
}

#[tokio::test]
async fn links_are_shown_and_nodes_serve_without_control() {
    let site = Site::small();
    let cluster = Cluster::with_default_timeouts(&[site.argument(), "--regions", "iad,fra"]).await;
    check_link_commands(&cluster).await;
    order(&cluster, "heal").await;
    check_front_without_control(&cluster).await;
    order(&cluster, "heal").await;
    check_edge_without_control(&cluster).await;
}

/// Edges without control lose their clients but still serve.
async fn check_edge_without_control(cluster: &Cluster) {
    is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
    let edge = cluster.edge("fra");
    // Both directions, and each alone: lost heartbeats, and lost answers.
    for cut in ["cut fra-1 control", "cut fra-1 control --one-way", "cut control fra-1 --one-way"] {
        order(cluster, cut).await;
        is_steered_to(cluster, "fra", "iad", WAIT_TIMEOUT).await;
        assert_eq!(edge.get("/style.css").await.status, 200);
        order(cluster, "heal").await;
        is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
    }
}

/// Front doors continue without control.
async fn check_front_without_control(cluster: &Cluster) {
    let cut = async || {
        order(cluster, "cut front control").await;
        for region in ["iad", "fra"] {
            if steered(cluster, region).await != cluster.edge(region).url {
                // The cut preserves a failover.
                order(cluster, "heal").await;
                is_steered_to(cluster, region, region, WAIT_TIMEOUT).await;
                return None;
            }
        }
        Some(())
    };
    cluster.tolerate_failover("clients keep the edge of their region", cut).await;
    order(cluster, "cut edge control").await;
    assert_eq!(steered(cluster, "fra").await, cluster.edge("fra").url, "it cannot know better");
    order(cluster, "heal front control").await;
    is_steered_to(cluster, "fra", "fra", WAIT_TIMEOUT).await;
}

/// Slow origin links delay only misses.
async fn check_slow_origin(cluster: &Cluster) {
    let edge = cluster.edge("fra");
    assert_eq!(edge.get("/fresh").await.status, 200);
    order(cluster, "delay edge origin 1h").await;
    assert!(edge.get("/fresh").await.cache_status().contains("; hit"));
    let miss = edge.get("/delayed").await;
    assert_short_timeout(&miss);
    order(cluster, "heal edge origin").await;
    assert_eq!(edge.get("/healed").await.status, 200);
}

#[tokio::test]
async fn isolated_regions_serve_stored_responses() {
    let site = Site::small();
    let cluster = Cluster::with_default_timeouts(&[
        site.argument(),
        "--regions",
        "iad,fra",
        "--replicas",
        "3",
    ])
    .await;
    let edge = cluster.edge("fra");
    assert_eq!(edge.get("/style.css").await.status, 200);
    let cut = order(&cluster, "cut fra rest --json").await;
    let reported: Value = serde_json::from_str(&cut.stdout).unwrap();
    let links = reported.get("links").and_then(Value::as_array).unwrap();
    let in_region = |link: &Value, end: &str| {
        ["fra-1", "control-2"].contains(&link.get(end).and_then(Value::as_str).unwrap())
    };
    let crosses = |link: &&Value| in_region(link, "from") != in_region(link, "to");
    assert_eq!(links.iter().filter(crosses).count(), links.len(), "{}", cut.stdout);
    // Those of the edge, and those of the region's replica, which has two with each other replica.
    assert_eq!(links.len(), 16, "{}", cut.stdout);
    is_steered_to(&cluster, "fra", "iad", WAIT_TIMEOUT).await;
    assert!(edge.get("/style.css").await.cache_status().contains("; hit"));
    assert_eq!(cluster.edge("iad").get("/img/all.png").await.status, 200);
    order(&cluster, "heal fra rest").await;
    is_steered_to(&cluster, "fra", "fra", WAIT_TIMEOUT).await;
    assert_eq!(edge.get("/img/all.png").await.status, 200);
}

#[tokio::test]
async fn nodes_recover_from_restarts_freezes_and_packet_loss() {
    let site = Site::small();
    let mut cluster = Cluster::start(&[site.argument()]).await;
    check_restart(&mut cluster).await;
    check_freeze_and_loss(&cluster).await;
}

/// Restarted nodes keep their links.
async fn check_restart(cluster: &mut Cluster) {
    let edge = cluster.edge("fra");
    let before = order(cluster, "show --json").await.stdout;
    let killed = cluster.kill("origin-1");
    cluster.wait_for_restart(&killed).await;
    assert_eq!(edge.get("/style.css").await.status, 200);
    let listens = |text: &str| -> Vec<Value> {
        let reported: Value = serde_json::from_str(text).unwrap();
        let links = reported.get("links").and_then(Value::as_array).unwrap();
        links.iter().map(|link| link.get("listen").unwrap().clone()).collect()
    };
    assert_eq!(listens(&before), listens(&order(cluster, "show --json").await.stdout));
}

/// `net` shows links and rejects unknown names.
async fn check_link_commands(cluster: &Cluster) {
    let shown = order(cluster, "show").await.stdout;
    assert!(shown.contains("links, none of them cut") && shown.lines().count() == 1, "{shown}");
    let shown = order(cluster, "show --all").await.stdout;
    for pair in ["fra-1      control-1", "fra-1      origin-1", "control-1  fra-1"] {
        assert!(shown.contains(pair), "no {pair} in\n{shown}");
    }
    let reported = order(cluster, "delay iad-1 origin-1 20ms --jitter 5ms").await.stdout;
    assert!(reported.contains("+20ms, jitter 5ms"), "{reported}");
    assert!(!reported.contains("fra-1"), "only what was changed is told: {reported}");
    assert!(reported.starts_with("A round trip now takes 40ms longer"), "{reported}");
    let reported = order(cluster, "delay iad-1 origin-1 5ms --one-way").await.stdout;
    assert!(reported.contains("takes 25ms longer: 5ms out and 20ms in"), "{reported}");
    let rows = [
        ("cut fre origin", "unknown node, region or role \"fre\""),
        ("cut fra-1 iad-1", "there is no link between fra-1 and iad-1"),
        ("delay fra origin 2h", "must be at most 1h"),
        ("rate fra origin 0B", "must be above 0"),
    ];
    for (words, why) in rows {
        let refused = net(cluster, words).await;
        assert_eq!(refused.status.code(), Some(2), "{words}: {}", refused.stderr);
        assert!(refused.stderr.contains(why), "{words}: {}", refused.stderr);
        assert_eq!(refused.stdout, "", "{words}");
    }
    let url = format!("{}/v1/links", cluster.file().net.unwrap());
    let body = br#"{"action":"heal"}"#.as_slice().into();
    let refused = Client::request(http::Method::POST, &url, &[], body).await;
    assert_eq!((refused.status.as_u16(), refused.problem_code().as_str()), (401, "unauthorized"));
}

#[tokio::test]
async fn direct_links_cannot_be_changed() {
    let cluster = Cluster::start(&["--regions", "fra", "--direct"]).await;
    assert_eq!(cluster.file().net, None);
    assert_eq!(cluster.edge("fra").get("/").await.status, 200);
    let refused = net(&cluster, "show").await;
    assert_eq!(refused.status.code(), Some(1), "{}", refused.stderr);
    assert!(refused.stderr.contains("started with --direct"), "{}", refused.stderr);
}

#[tokio::test]
async fn a_cluster_works_over_real_distances() {
    let site = Site::small();
    let words = [site.argument(), "--rtt", "real", "--regions", "iad,fra,nrt", "--replicas", "3"];
    let cluster = Cluster::start(&words).await;
    check_agreement(&cluster).await;
    check_round_trips(&cluster).await;
}

/// Distant replicas agree.
async fn check_agreement(cluster: &Cluster) {
    for number in 0..5 {
        let url = format!("http://x/{number}");
        let dir = cluster.dir().to_str().unwrap();
        let purged =
            Process::run(&["purge", "--url", &url, "--timeout", "30s", "--dir", dir]).await;
        assert_eq!(purged.status.code(), Some(0), "{number}: {}", purged.stderr);
    }
}

/// Misses take real round trips.
async fn check_round_trips(cluster: &Cluster) {
    let took = async |edge: &Node| {
        let start = Instant::now();
        assert_eq!(edge.get("/style.css").await.status, 200);
        start.elapsed()
    };
    // Frankfurt to Washington and back takes about 90 ms, once for connecting and once for the
    // request.
    let far = took(&cluster.edge("fra")).await;
    assert!(far > Duration::from_millis(120), "{far:?}");
    order(cluster, "heal").await;
    let shown = order(cluster, "show").await.stdout;
    assert!(shown.contains("+4"), "healing returns to the distance, not to nothing: {shown}");
}

/// Nodes freeze and links drop packets until healed.
async fn check_freeze_and_loss(cluster: &Cluster) {
    let wait_for_frozen = async |want: Value| {
        eventually(format!("{want} are frozen"), WAIT_TIMEOUT, async || {
            let shown: Value =
                serde_json::from_str(&order(cluster, "show --json").await.stdout).unwrap();
            (shown["frozen"] == want).then_some(())
        })
        .await;
    };
    assert_eq!(net(cluster, "freeze fra-9").await.status.code(), Some(2));
    assert_eq!(order(cluster, "freeze edge").await.stdout.trim(), "frozen: fra-1");
    order(cluster, "freeze origin-1").await;
    wait_for_frozen(["origin-1", "fra-1"].into()).await;
    order(cluster, "thaw origin").await;
    wait_for_frozen(["fra-1"].into()).await;
    assert!(order(cluster, "loss edge origin 20%").await.stdout.contains("20% loss"));
    assert_eq!(net(cluster, "loss edge origin 100%").await.status.code(), Some(2));
    assert_eq!(order(cluster, "heal").await.stdout, "All links are restored.\n");
    assert!(!order(cluster, "show").await.stdout.contains("loss"));
    wait_for_frozen(Value::Array(Vec::new())).await;
    assert_eq!(cluster.edge("fra").get("/img/all.png").await.status, 200);
}
