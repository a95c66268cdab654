//! Commands as people type them.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

#[tokio::test]
async fn purge_counts_responses_and_explain_names_the_origin_and_the_rule() {
    let origin = ScriptedOrigin::start().await;
    let cluster = Cluster::start(&[&origin.url(), "--preset", "wordpress"]).await;
    check_explained_bypass(&cluster, &origin).await;
    check_counts_of_purges(&cluster, &origin).await;
}

async fn check_counts_of_purges(cluster: &Cluster, origin: &ScriptedOrigin) {
    let edge = cluster.edge("fra").url;
    let pages = ["/%C3%BCber%20uns.html", "/blog/a", "/blog/b", "/index.html"];
    for path in pages {
        origin.script(path, ok("page").header("cache-control", "max-age=600"));
        Client::get(&format!("{edge}{path}")).await;
    }
    let rows = [
        (["purge", "/über uns.html"], "removed 1 cached response across"),
        (["purge", "/blog/*"], "removed 2 cached responses across"),
        (["purge", "index.html"], "removed 1 cached response across"),
        (["purge", "/nothing.html"], "removed 0 cached responses across"),
    ];
    for (words, want) in rows {
        let ended = cluster.run(&[&words[..], &["--count", "--timeout", "30s"]].concat()).await;
        assert!(ended.status.success() && ended.stdout.contains(want), "{words:?}: {ended:?}");
    }
    let refused = cluster.run(&["purge", "--tag", "*"]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(refused.stderr.contains("--all"), "{}", refused.stderr);
    let explained = cluster.run(&["explain", "/über uns.html"]).await;
    assert!(explained.stdout.contains("/%C3%BCber%20uns.html"), "{explained:?}");
}

async fn check_explained_bypass(cluster: &Cluster, origin: &ScriptedOrigin) {
    let url = origin.url();
    let explained = cluster.run(&["explain", "/wp-admin/"]).await.stdout;
    assert!(explained.contains(&format!("origin-1 at {url}:")), "{explained}");
    assert!(explained.contains("bypass: the rule wordpress-paths skips the cache"), "{explained}");
}

#[tokio::test]
async fn commands_answer_what_people_type() {
    let cluster = Cluster::start(&[]).await;
    check_wildcard_seeds(&cluster).await;
    check_answers(&cluster).await;
    check_own_control_url(&cluster).await;
    check_config_commands(&cluster).await;
}

/// They use what the edges know.
async fn check_config_commands(cluster: &Cluster) {
    let site = async || -> Value {
        let ended = cluster.run(&["config", "get", "site/default"]).await;
        serde_json::from_str(&ended.stdout).unwrap_or_else(|error| panic!("{error}: {ended:?}"))
    };
    let before = site().await;
    assert_eq!(before["origins"], json!(["origin-1"]), "{before}");

    let wrong = r#"{"default":true,"origins":["nope"]}"#;
    let refused = cluster.run(&["config", "put", "site/default", wrong]).await;
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    for word in ["nope", "origin-1"] {
        assert!(refused.stderr.contains(word), "{}", refused.stderr);
    }
    for (change, name, value) in
        [("stale_max=2d", "stale_max", json!("2d")), ("spread=true", "spread", json!(true))]
    {
        let mut want = site().await;
        want[name] = value;
        let set = cluster.run(&["config", "set", "site/default", change]).await;
        assert!(set.status.success(), "{set:?}");
        assert_eq!(site().await, want);
    }
}

async fn check_wildcard_seeds(cluster: &Cluster) {
    let (typed, prefix) = (["seed", "/*", "--json"], ["seed", "--prefix", "/", "--json"]);
    let typed = cluster.run(&typed).await;
    let prefix = cluster.run(&prefix).await;
    let urls = |ended: &ProcessOutput| {
        serde_json::from_str::<Value>(&ended.stdout).unwrap()["urls"].clone()
    };
    assert!(typed.status.success(), "{typed:?}");
    assert!(urls(&typed) == urls(&prefix) && urls(&typed) != json!(0), "{typed:?}");
}

/// Only the control URL of an own cluster needs no token.
async fn check_own_control_url(cluster: &Cluster) {
    let control = cluster.file().controls.first().unwrap().url.clone();
    let purge = ["purge", "/", "--control", &control];
    let own = cluster.run(&purge).await;
    assert!(own.status.success(), "{own:?}");
    let elsewhere = tempfile::tempdir().unwrap();
    let other = ["--dir", elsewhere.path().to_str().unwrap()];
    let refused = Process::run(&[&purge[..], &other].concat()).await;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(refused.stderr.contains("MERIDIAN_TOKEN"), "{}", refused.stderr);
}

async fn check_answers(cluster: &Cluster) {
    // The edge is unhealthy for a moment if a stall delays its heartbeats.
    let healthy = ("region FRA", 0, "fra, Frankfurt: active, 1 of 1 edges healthy");
    eventually(healthy.2, WAIT_TIMEOUT, async || {
        wrong(healthy, &cluster.run(&["region", "FRA"]).await).is_none().then_some(())
    })
    .await;
    let rows = [
        ("region Frankfurt drain", 0, "fra is drained"),
        ("region fra", 0, "it gets no new clients"),
        ("region fra undrain", 0, "fra is active"),
        ("region syd", 2, "the regions are fra"),
        ("region syd stop", 2, "possible values: add, drain, undrain, remove"),
        ("net", 0, "links"),
        ("net cut fra nowhere", 2, "nowhere"),
        ("logs fra", 0, "fra-1"),
        ("logs FRA-1 --last 1", 0, "fra-1"),
        ("logs syd", 2, "there are console, control-1, fra-1"),
        ("purge --all --wait effective --timeout 30s", 0, "purged all, at 1 of 1 edges after"),
        ("purge", 2, "--all"),
        ("purge --urls /a", 2, "--url"),
        ("config get banner", 1, "no configuration key banner"),
        ("config get default", 1, "no configuration key default"),
        ("config set site/default stalemax=1d", 1, "did you mean `stale_max`?"),
        ("explain / --region FRA", 0, "fra-1"),
        ("explain / --region syd", 2, "the regions are fra"),
        ("seed / --region Frankfurt", 0, "done: 1 URL"),
        ("publish nowhere", 2, "cannot read nowhere"),
        ("rollback previous", 2, "no previous release"),
        ("status", 0, "serves the built-in sample"),
        ("status", 0, "https: front https://localhost:"),
        ("stauts", 2, "'status'"),
        ("seed", 2, "--sitemap"),
        ("seed --sitemap map.xml", 2, "map.xml: cannot be read"),
        ("load --requests ten", 2, "'ten'"),
        ("load --requests 20 --region syd", 2, "'--region'"),
        ("purge /a --wait soon", 2, "must be none, quorum"),
        ("backup", 2, "<FILE>"),
        ("restore nowhere.json", 1, "nowhere.json cannot be read"),
        ("open here", 2, "unexpected argument 'here'"),
        ("stop now", 2, "unexpected argument 'now'"),
    ];
    judge(cluster, &rows).await;
}

#[tokio::test]
async fn commands_without_a_cluster_answer_what_people_type() {
    let rows = [
        ("version", 0, "meridian 0."),
        ("start", 2, "use `meridian up`"),
        ("down", 2, "use `meridian stop`"),
        ("validate site.toml", 2, "use `meridian check FILE`"),
        ("cache clear", 2, "use `meridian purge --all`"),
        ("up nowhere", 2, "nowhere: the directory does not exist"),
        ("up --regions xyz", 2, "similar: "),
        ("up --region fra", 2, "'--regions'"),
        ("edge", 2, "--config <FILE>"),
        ("edge --config nowhere.toml", 78, "nowhere.toml: cannot be read"),
        ("origin --config nowhere.toml", 78, "nowhere.toml: cannot be read"),
        ("control --config nowhere.toml", 78, "nowhere.toml: cannot be read"),
        ("front --config nowhere.toml", 78, "nowhere.toml: cannot be read"),
        ("check nowhere.toml", 78, "nowhere.toml: cannot be read"),
        ("hold", 2, "<SOCKET>"),
        ("load plan nowhere.log", 1, "cannot read nowhere.log"),
        ("demo", 0, "retry-storm"),
        ("demo nowhere", 2, "possible values: outage"),
        ("api edge", 0, "\"openapi\""),
        ("api front", 2, "possible values"),
    ];
    let mut all = Vec::new();
    for row in rows {
        all.extend(wrong(row, &Process::run(&Vec::from_iter(row.0.split(' '))).await));
    }
    assert!(all.is_empty(), "{}", all.join("\n"));
}

type Row = (&'static str, i32, &'static str);

async fn judge(cluster: &Cluster, rows: &[Row]) {
    let mut all = Vec::new();
    for row in rows {
        let ended = cluster.run(&Vec::from_iter(row.0.split(' '))).await;
        all.extend(wrong(*row, &ended));
    }
    assert!(all.is_empty(), "{}", all.join("\n"));
}

/// What the command did in place of what it must do.
fn wrong(row: Row, ended: &ProcessOutput) -> Option<String> {
    let (line, code, want) = row;
    let text = format!("{}{}", ended.stdout, ended.stderr);
    let is_right = ended.status.code() == Some(code) && text.contains(want);
    (!is_right).then(|| format!("{line}: {:?}, not {code} with {want:?}: {text}", ended.status))
}
