//! `meridian outage` and `meridian explain` agree with a real outage, for each state of an entry in
//! each state of the cluster. `outage_steps::report` has edges that join and die.

use std::collections::BTreeSet;
use std::fs;

use bytes::Bytes;
use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::replica::wait_for_members;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;

const SITE: &str = "
stale_if_error = '1h'
serve_stale_after = '30s'
[[rule]]
when.path = ['/copy*']
last_resort = '1d'
[[rule]]
when.path = ['/cookieless']
when.header = [{ name = 'Cookie', present = false }]
set_cookie = 'strip'
last_resort = '1d'
[[rule]]
when.path = ['/bypass']
bypass = true
[[rule]]
when.path = ['/maintenance']
respond.status = 503
[[rule]]
when.path = ['/fixed']
respond.body = 'fixed'
";

const FRESH: &str = "cache-control: max-age=600";
const STALE: &str = "cache-control: max-age=600\nage: 700";

/// The path, the origin's headers, and whether the edge that fetched it serves it in an outage.
const ENTRIES: [(&str, &str, bool); 23] = [
    ("/fresh", FRESH, true),
    ("/stale", STALE, true),
    ("/only-if-disconnected", "cache-control: max-age=600\nage: 9000", true),
    ("/too-old", "cache-control: max-age=600\nage: 900000\netag: \"1\"", false),
    ("/must-revalidate", "cache-control: max-age=0, must-revalidate\netag: \"1\"", false),
    ("/no-cache", "cache-control: no-cache\netag: \"1\"", false),
    ("/no-ttl", "", false),
    ("/private", "cache-control: private", false),
    ("/variant", "cache-control: max-age=600\nvary: cookie", false),
    ("/copy", "", true),
    ("/copy-no-cache", "cache-control: no-cache\netag: \"1\"", true),
    ("/copy-anonymous", "vary: cookie", true),
    ("/cookieless", "set-cookie: id=1", true),
    ("/copy-too-old", "age: 900000", false),
    ("/copy-withdrawn", "", false),
    ("/withdrawn", STALE, false),
    ("/purged", FRESH, false),
    ("/soft-purged", FRESH, true),
    ("/posted", FRESH, false),
    ("/never-requested", FRESH, false),
    ("/bypass", FRESH, false),
    ("/maintenance", FRESH, false),
    ("/fixed", FRESH, true),
];

/// `explain` takes one URL at a time. Except for one edge, a default run asks it about these only.
const EXPLAINED: [&str; 5] = ["/fresh", "/stale", "/copy", "/withdrawn", "/copy-withdrawn"];

const FROM_FRA: (&str, &str) = ("meridian-from", "fra");

struct Stage {
    origin: ScriptedOrigin,
    cluster: Cluster,
}

/// What the clients in `fra` got in the outage, and the reasons that the report gave.
#[derive(Debug, Default)]
struct Outcome {
    served: Vec<&'static str>,
    reasons: BTreeSet<String>,
}

impl Stage {
    async fn start(options: &str) -> Self {
        Self::with_rules(options, "").await
    }

    async fn with_rules(options: &str, rules: &str) -> Self {
        let origin = ScriptedOrigin::start().await;
        for (path, headers, _) in ENTRIES {
            let lines = headers.lines().filter_map(|line| line.split_once(": "));
            origin.script(
                path,
                lines.fold(ok("page"), |page, (name, value)| page.header(name, value)),
            );
        }
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("site.toml");
        fs::write(&file, format!("origin = '{}'{SITE}{rules}", origin.url())).unwrap();
        let mut arguments = vec![file.to_str().unwrap(), "--console", "off"];
        arguments.extend(options.split_whitespace());
        Self { origin, cluster: Cluster::start_in(home, &arguments).await }
    }

    /// Brings each entry into its state, with clients in `region`.
    async fn fill(&self, region: &str) {
        let site = self.cluster.file().site;
        let send = async |method, path: &str| {
            let from = [("meridian-from", region)];
            Client::request(method, &format!("{site}{path}"), &from, Bytes::new()).await.status
        };
        for (path, ..) in ENTRIES.iter().filter(|entry| entry.0 != "/never-requested") {
            send(Method::GET, path).await;
        }
        for words in [&["/purged"][..], &["/soft-purged", "--soft"]] {
            self.cluster
                .run_ok(&[&["purge", "--wait", "effective", "--url"], words].concat())
                .await;
        }
        for path in ["/withdrawn", "/copy-withdrawn"] {
            self.origin.script(path, status(403));
            assert_eq!(send(Method::GET, path).await, 403);
        }
        assert_eq!(send(Method::POST, "/posted").await, 200);
    }

    async fn wait_for_members(&self, count: u32) {
        for edge in self.cluster.file().edges {
            wait_for_members(edge.admin(), count).await;
            eventually("the handovers end", WAIT_TIMEOUT, async || {
                (metric(edge.admin(), "edge_handovers_running").await == 0.0).then_some(())
            })
            .await;
        }
    }

    /// Waits until the front door sends clients in `fra` to exactly these edges.
    async fn wait_for_front(&self, names: &[&str]) {
        let file = self.cluster.file();
        let wanted: BTreeSet<_> = names.iter().map(|name| file.node(name).url).collect();
        eventually("the front door follows", WAIT_TIMEOUT, async || {
            let mut chosen = BTreeSet::new();
            for (path, ..) in ENTRIES {
                let reply = Client::get_with(&format!("{}{path}", file.front), &[FROM_FRA]).await;
                chosen.insert(reply.header("location")?.strip_suffix(path)?.to_owned());
            }
            (chosen == wanted).then_some(())
        })
        .await;
    }

    async fn crash_edge(&mut self, name: &str) {
        let killed = self.cluster.kill(name);
        self.cluster.wait_for_restart(&killed).await;
    }

    /// Gets the predictions, stops the origin, and compares.
    async fn compare(self) -> Outcome {
        let is_sampled = choose_size(true, false);
        self.compare_with(|path| !is_sampled || EXPLAINED.contains(&path)).await
    }

    async fn compare_with(self, is_explained: impl Fn(&str) -> bool) -> Outcome {
        let Self { origin, cluster } = self;
        let file = cluster.file();
        let urls = ENTRIES.map(|(path, ..)| format!("{}{path}", file.site));
        let by_name = [&["outage", "--url"][..], &urls.each_ref().map(String::as_str)].concat();
        let mut reports =
            vec![predict(&cluster, &by_name).await, predict(&cluster, &["outage"]).await];
        let mut explanations = Vec::new();
        for ((path, ..), url) in ENTRIES.iter().zip(&urls) {
            let mut answers = Vec::new();
            if is_explained(path) {
                let explained = predict(&cluster, &["explain", url, "--region", "fra"]).await;
                answers.clone_from(explained.as_array().unwrap());
            }
            explanations.push(answers);
        }
        drop(origin);

        let is_served = async |url: &str| {
            let headers = [FROM_FRA, ("cookie", "theme=dark"), ("host", address(&file.site))];
            Client::get_with(url, &headers).await.status.is_success()
        };
        let mut outcome = Outcome::default();
        let mut wrong = Vec::new();
        for ((path, ..), explanation) in ENTRIES.into_iter().zip(&explanations) {
            if is_served(&format!("{}{path}", file.site)).await {
                outcome.served.push(path);
            }
            for answer in explanation {
                let edge = file.node(answer["edge"].as_str().unwrap());
                let real = is_served(&format!("{}{path}", edge.url)).await;
                if answer["outage"]["survives"] != real
                    || answer["next"]["stale_may_stand_in"] == true && !real
                {
                    wrong.push(format!("explain {path} at {}: {}", edge.name, answer["outage"]));
                }
            }
        }
        reports.push(predict(&cluster, &by_name).await);
        for (kind, report) in ["named", "top list", "in the outage"].iter().zip(&reports) {
            let all = report["urls"].as_array().unwrap();
            let rows: Vec<_> = all.iter().filter(|row| row["region"] == "fra").collect();
            assert!(*kind == "top list" || rows.len() == ENTRIES.len(), "{report:#}");
            for row in rows {
                let url = row["url"].as_str().unwrap();
                if row["survives"] != outcome.served.iter().any(|path| url.ends_with(path)) {
                    wrong.push(format!("outage, {kind}: {row}"));
                }
                outcome.reasons.insert(row["reason"].as_str().unwrap().to_owned());
            }
        }
        assert!(wrong.is_empty(), "wrong predictions:\n{}", wrong.join("\n"));
        outcome
    }
}

/// The paths that a rehearsal serves.
async fn rehearse(cluster: &Cluster) -> Vec<&'static str> {
    let link: Value =
        serde_json::from_str(&cluster.run_ok(&["open", "--outage", "--json"]).await).unwrap();
    let headers =
        [FROM_FRA, ("cookie", "theme=dark"), ("meridian-outage", link["mark"].as_str().unwrap())];
    let mut served = Vec::new();
    for (path, ..) in ENTRIES {
        let reply = Client::get_with(&format!("{}{path}", cluster.file().site), &headers).await;
        served.extend(reply.status.is_success().then_some(path));
    }
    served
}

async fn predict(cluster: &Cluster, words: &[&str]) -> Value {
    let options = ["--json", "--header", "Cookie: theme=dark"];
    serde_json::from_str(&cluster.run_ok(&[words, &options].concat()).await).unwrap()
}

fn list_survivors() -> Vec<&'static str> {
    ENTRIES.iter().filter(|entry| entry.2).map(|entry| entry.0).collect()
}

#[tokio::test]
async fn predicts_one_edge() {
    let stage = Stage::start("").await;
    stage.fill("fra").await;
    assert_eq!(stage.compare_with(|_| true).await.served, list_survivors());
}

#[tokio::test]
async fn predicts_an_edge_that_has_only_its_disk() {
    let mut stage = Stage::start("--disk 1GiB").await;
    stage.fill("fra").await;
    let edge = stage.cluster.edge("fra");
    eventually("the disk has the page", WAIT_TIMEOUT, async || {
        predict(&stage.cluster, &["explain", "/fresh"]).await[0].get("disk").map(drop)
    })
    .await;
    stage.crash_edge(&edge.name).await;
    eventually("the disk is in use again", WAIT_TIMEOUT, async || {
        let status = Client::get(&format!("{}/v1/status", edge.admin())).await.json();
        (status["disk"]["state"] == "on").then_some(())
    })
    .await;
    stage.wait_for_front(&["fra-1"]).await;
    assert!(stage.compare().await.served.contains(&"/fresh"));
}

#[tokio::test]
async fn predicts_an_edge_without_the_control_plane() {
    let rules = "[[rule]]\ncontrol_loss = 'revalidate'\nmax_control_lag = '2s'\n\
                 [[rule]]\nwhen.path = ['/fresh', '/copy']\ncontrol_loss = 'fail_closed'";
    let stage = Stage::with_rules("", rules).await;
    stage.fill("fra").await;
    stage.cluster.net(&["cut", "fra-1", "control"]).await;
    let url = format!("{}/v1/explain?url=/stale", stage.cluster.edge("fra").admin());
    let control = Control::for_cluster(&stage.cluster);
    eventually("the edge notices", WAIT_TIMEOUT, async || {
        let answer = Client::get_with(&url, &[("authorization", control.bearer())]).await.json();
        (answer["purges"]["control"]["lagging"] == true).then_some(())
    })
    .await;
    let served = stage.compare().await.served;
    assert!(served.contains(&"/stale") && !served.contains(&"/fresh"), "{served:?}");
}

#[tokio::test]
async fn predicts_a_drain_in_a_region_cache() {
    let stage = Stage::start("--edges 3").await;
    stage.wait_for_members(3).await;
    stage.fill("fra").await;
    stage.cluster.run_ok(&["node", "drain", "fra-1"]).await;
    stage.wait_for_front(&["fra-2", "fra-3"]).await;
    stage.wait_for_members(2).await;
    assert_eq!(stage.compare().await.served, list_survivors());
}

#[tokio::test]
async fn predicts_a_drain_among_separate_caches() {
    let stage = Stage::start("--edges 2 --region-cache no").await;
    stage.wait_for_front(&["fra-1", "fra-2"]).await;
    stage.fill("fra").await;
    stage.cluster.run_ok(&["node", "drain", "fra-1"]).await;
    stage.wait_for_front(&["fra-2"]).await;
    let served = stage.compare().await.served;
    assert!((2..list_survivors().len()).contains(&served.len()), "{served:?}");
}

#[tokio::test]
async fn predicts_a_drained_region() {
    let stage = Stage::start("--regions fra,iad").await;
    stage.fill("fra").await;
    stage.cluster.run_ok(&["region", "fra", "drain"]).await;
    stage.wait_for_front(&["iad-1"]).await;
    assert!(stage.cluster.run_ok(&["outage"]).await.contains("\nDrained: fra-1."));
    assert_eq!(stage.compare().await.served, ["/fixed"]);
}

async fn leave_copies_at_a_sibling() -> Stage {
    let mut stage = Stage::start("--edges 2 --disk off").await;
    stage.wait_for_members(2).await;
    stage.fill("fra").await;
    // A drained edge keeps copies, but does not hand them over a second time.
    stage.cluster.run_ok(&["node", "drain", "fra-1"]).await;
    stage.wait_for_members(1).await;
    stage.crash_edge("fra-2").await;
    stage.wait_for_front(&["fra-2"]).await;
    stage.wait_for_members(1).await;
    stage
}

#[tokio::test]
async fn predicts_copies_that_only_a_sibling_has() {
    let outcome = leave_copies_at_a_sibling().await.compare().await;
    assert!(outcome.reasons.contains("sibling"), "{outcome:?}");
}

/// A rehearsal takes the copies of siblings, so the real requests no longer need to.
#[tokio::test]
async fn a_rehearsal_asks_siblings() {
    let stage = leave_copies_at_a_sibling().await;
    let rehearsed = rehearse(&stage.cluster).await;
    assert_eq!(rehearsed, stage.compare_with(|_| false).await.served);
}

#[tokio::test]
async fn predicts_copies_at_a_shield_and_its_withdrawals() {
    let stage = Stage::start("--regions fra,iad --shield iad").await;
    for path in ["/withdrawn", "/copy-withdrawn"] {
        Client::get_with(&format!("{}{path}", stage.cluster.file().site), &[FROM_FRA]).await;
    }
    stage.fill("iad").await;
    assert_eq!(stage.compare().await.served, list_survivors());
}

#[tokio::test]
async fn predicts_an_edge_behind_an_empty_shield() {
    let mut stage = Stage::start("--regions fra,iad --shield iad --disk off").await;
    stage.fill("fra").await;
    stage.crash_edge("iad-1").await;
    assert!(stage.compare().await.served.contains(&"/stale"));
}
