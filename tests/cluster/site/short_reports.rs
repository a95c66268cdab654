//! Reports fit a screen, begin with their answer, and agree with what then happens.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, freeze};

const PAGES: [&str; 4] = ["/", "/a", "/b", "/c"];

/// Asserts that `text` fits a screen, and returns the numbers in its first line.
fn read_answer(text: &str) -> Vec<usize> {
    // The directory of a test cluster is long.
    let fits = |line: &str| line.split(" --dir ").next().unwrap().len() <= 100;
    assert!(text.lines().count() <= 24 && text.lines().all(fits), "{text}");
    text.lines().next().unwrap().split(' ').filter_map(|word| word.parse().ok()).collect()
}

#[tokio::test]
async fn pages_count_once_at_the_ports_of_all_edges() {
    let origin = ScriptedOrigin::start().await;
    let page = ok("<script src=/app.js></script>").header("content-type", "text/html");
    origin.script_default(page.header("cache-control", "max-age=600"));
    let cluster =
        Cluster::start(&[&origin.url(), "--regions", "fra,iad", "--console", "off"]).await;
    let edges = ["fra", "iad"].map(|region| cluster.edge(region));
    for edge in &edges {
        for path in PAGES {
            edge.get(path).await;
        }
    }
    cluster.run_ok(&["purge", "--url", "/a", "--wait", "effective"]).await;
    let report = cluster.run_ok(&["outage"]).await;
    drop(origin);
    let mut served = 0;
    for path in PAGES {
        served += usize::from(edges[0].get(path).await.status.is_success());
    }
    assert_eq!(read_answer(&report)[..2], [served, PAGES.len()], "{report}");
    assert!(
        report.contains("\npurged: 25 % of page views") && report.contains(" /a\n"),
        "{report}"
    );
    let findings = report.lines().filter(|line| !line.contains("meridian seed"));
    assert_eq!(findings.filter(|line| line.contains("/app.js")).count(), 1, "{report}");
    assert!(edges.iter().all(|edge| !report.contains(&edge.url)), "{report}");
}

#[tokio::test]
async fn explain_promises_no_stale_response_after_a_purge() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600, stale-if-error=600"));
    let cluster = Cluster::start(&[&origin.url(), "--console", "off"]).await;
    let site = cluster.file().site;
    for path in PAGES {
        Client::get(&format!("{site}{path}")).await;
    }
    drop(origin);
    cluster.run_ok(&["purge", "--prefix", "/a", "--wait", "effective"]).await;
    cluster.run_ok(&["purge", "--prefix", "/b", "--soft", "--wait", "effective"]).await;
    for path in PAGES {
        let text = cluster.run_ok(&["explain", path]).await;
        let is_served = Client::get(&format!("{site}{path}")).await.status.is_success();
        assert_eq!(text.contains("served stale"), is_served, "{text}");
    }
}

#[tokio::test]
async fn misses_begin_with_the_hit_ratio_and_the_cause_that_costs_most() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("vary", "Cookie"));
    let directives = ["private", "no-store", "no-cache"];
    for name in directives {
        origin.script(&format!("/{name}"), ok("page").header("cache-control", name));
    }
    let edge =
        EdgeProcess::start(&origin, |edge| edge.site[0].default_ttl = "1h".parse().ok()).await;
    let mut replies = Vec::new();
    for name in directives.into_iter().chain(["page"; 12]) {
        replies.push(edge.get(&format!("/{name}")).await);
    }
    for visitor in 0..5 {
        replies.push(edge.get_with("/page", &[("cookie", &format!("consent={visitor}"))]).await);
    }
    let percent = replies.iter().filter(|reply| reply.is_hit()).count() * 100 / replies.len();
    let text = Process::run(&["traffic", "misses", "--edge", edge.admin()]).await.stdout;
    assert!(text.lines().nth(3).unwrap().contains("the request had a cookie"), "{text}");
    assert_eq!(read_answer(&text), [percent, replies.len()], "{text}");
    let all =
        Process::run(&["traffic", "misses", "--details", "--edge", edge.admin()]).await.stdout;
    assert!(all.contains("private") && all.contains("no-store") && all.len() > text.len(), "{all}");
}

#[tokio::test]
async fn status_begins_with_a_dead_node_and_has_its_error_once() {
    let cluster = Cluster::start(&["--regions", "fra,iad", "--console", "off"]).await;
    let edge = cluster.edge("fra");
    let _frozen = freeze(edge.pid.unwrap());
    let text = cluster.run_ok(&["status"]).await;
    assert_eq!(text.matches(edge.admin()).count(), 1, "{text}");
    assert!(text.starts_with("Edge fra-1 is down. Its visitors are sent to other"), "{text}");
    assert!(text.contains("read its log: meridian logs fra-1\n"), "{text}");
    let mut rest = text.lines().filter(|line| !line.starts_with("problem:"));
    assert!(rest.all(|line| line.len() <= 100), "{text}");
}
