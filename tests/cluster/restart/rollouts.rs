//! Staged rollouts with real edges: under load, behind a shield, and across restarts.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use meridian_tests::client::Client;
use meridian_tests::cluster::Node;
use meridian_tests::origin::{ReceivedRequest, ok, status};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};

use crate::restart::{World, loaded};

const REGIONS: [&str; 3] = ["nrt", "fra", "iad"];
const DENY: &str = "respond = { status = 403 }";
/// Each edge gets one request per period. Rollouts wait for heartbeats, so more only costs CPU.
const LOAD_PERIOD: Duration = Duration::from_millis(20);

async fn start_regions(more: &[&str]) -> (World, [Node; 3]) {
    let world = World::start(
        &[&["--regions", "nrt,fra,iad", "--replicas", "1", "--direct"], more].concat(),
    )
    .await;
    world.origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let edges = REGIONS.map(|region| world.cluster.edge(region));
    (world, edges)
}

/// Runs `site put` for a default site with one rule. Its responses name `version`.
async fn put_site(world: &World, version: &str, rule: &str, flags: &str) -> ProcessOutput {
    let file = world.cluster.home().join("site.toml");
    let named = format!(
        "[[rule]]\nwhen = {{ path = ['/version'] }}\nrespond = {{ status = 200, body = '{version}' }}"
    );
    let rule = if rule.is_empty() { String::new() } else { format!("[[rule]]\n{rule}") };
    std::fs::write(&file, format!("origin = 'origin-1'\n{rule}\n{named}")).unwrap();
    let words = [
        "site",
        "put",
        "default",
        file.to_str().unwrap(),
        "--dir",
        world.cluster.dir().to_str().unwrap(),
    ];
    Process::run(&Vec::from_iter(words.into_iter().chain(flags.split_whitespace()))).await
}

async fn await_version(edge: &Node, version: &str) {
    let has_it = async || (edge.get("/version").await.text() == version).then_some(());
    eventually(format!("{} has {version}", edge.name), WAIT_TIMEOUT, has_it).await;
}

/// Waits until every edge has applied and recorded all changes: it acknowledges a purge only then.
async fn await_recorded(world: &World) {
    world.control.purge_everywhere(&json!({"tag": "none"})).await;
}

/// Starts a rollout, and waits until the edge of its first stage has it.
async fn stage_site(world: &World, version: &str, rule: &str, stages: &str) {
    let ended =
        put_site(world, version, rule, &format!("--detach --hold 1h --stages {stages}")).await;
    assert!(ended.status.success(), "{ended:?}");
    await_version(&world.cluster.edge(&stages[..3]), version).await;
}

async fn await_status(world: &World, text: &str) -> Value {
    eventually(text, WAIT_TIMEOUT, async || {
        let reply =
            world.control.send(Method::GET, "/v1/sites/default/rollout", &[], "").await.ok()?;
        reply.text().contains(text).then(|| reply.json())
    })
    .await
}

/// Requests `path` from all edges during `work`. Also returns the edges that have answered 403.
async fn run_under_load<T>(
    edges: &[Node],
    path: &str,
    work: impl Future<Output = T>,
) -> (T, Vec<String>) {
    let mut denying = BTreeSet::new();
    let load = async {
        let mut clients = Vec::new();
        for edge in edges {
            clients.push((&edge.name, Client::http1(&edge.url).await.unwrap()));
        }
        let mut pace = interval(LOAD_PERIOD);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            pace.tick().await;
            for (name, client) in &mut clients {
                if client.get_path(path).await.status == 403 {
                    denying.insert((*name).clone());
                }
            }
        }
    };
    let done = tokio::select! {
        done = work => done,
        never = load => never,
    };
    (done, Vec::from_iter(denying))
}

#[tokio::test]
async fn bad_rules_and_broken_code_roll_back_in_the_first_region() {
    let (world, edges) = start_regions(&[]).await;
    check_rule_that_denies_everything(&world, &edges).await;
    check_functions_and_secrets(&world, &edges).await;
}

async fn check_rule_that_denies_everything(world: &World, edges: &[Node; 3]) {
    put_site(world, "old", "", "").await;
    world.keep(&edges[1], &["/kept"]).await;
    let flags = "--stages nrt,fra,rest --hold 0s --min-requests 20";
    let (ended, denying) = run_under_load(edges, "/", put_site(world, "bad", DENY, flags)).await;
    assert!(ended.stdout.contains("rolled back in stage 1 of 3 (nrt): 4xx responses"), "{ended:?}");
    assert_eq!((ended.status.code(), denying), (Some(1), vec!["nrt-1".to_owned()]));
    await_version(&edges[0], "old").await;
    assert!(edges[1].get("/kept").await.is_hit(), "other regions keep their cache");

    // The broken variant.
    let flags = format!("{flags} --tolerate 100%");
    let (ended, denying) = run_under_load(edges, "/", put_site(world, "bad", DENY, &flags)).await;
    assert!(ended.stdout.contains("is done: the site has revision 3"), "{ended:?}");
    assert_eq!((ended.status.code(), denying.len()), (Some(0), 3));
}

#[tokio::test]
async fn an_origin_outage_rolls_nothing_back() {
    let (world, edges) = start_regions(&[]).await;
    world.origin.script("/down", status(500).header("cache-control", "no-store"));
    put_site(&world, "old", "", "").await; // drops the `default_host` of `up`, which purges
    put_site(&world, "new", "", "--stages nrt,fra --hold 0s --min-requests 50 --detach").await;
    run_under_load(&edges[..1], "/", await_status(&world, r#""stage":1"#)).await;
    world.keep(&edges[1], &["/"]).await;
    world.keep(&edges[2], &["/"]).await;
    let (rollout, _) =
        run_under_load(&edges, "/down", await_status(&world, "in other regions too")).await;
    assert_eq!((&rollout["state"], &rollout["stage"]), (&json!("running"), &json!(1)));
    run_under_load(&edges, "/", await_status(&world, r#""state":"done""#)).await;
    assert_eq!(world.origin.count("/"), 3, "a good rollout purges nothing");
}

#[tokio::test]
async fn a_shield_never_mixes_two_versions() {
    let (world, [nrt, fra, iad]) = start_regions(&["--shield", "iad"]).await;
    for path in ["/a", "/b", "/c"] {
        world.origin.script_fn(path, |seen: &ReceivedRequest| {
            ok(seen.header("x-version").unwrap_or("old").to_owned())
                .header("cache-control", "max-age=600")
        });
    }
    let rule = "request_set = ['X-Version: new']";
    put_site(&world, "old", "", "").await;
    for (stage, staged, path) in [("nrt", &nrt, "/a"), ("iad", &iad, "/b")] {
        stage_site(&world, "new", rule, stage).await;
        assert_eq!(staged.get(path).await.text(), "new");
        assert_eq!(fra.get(path).await.text(), "old", "{stage}");
        world.cluster.run_ok(&["site", "abort", "default"]).await;
        await_version(staged, "old").await;
        assert_eq!(staged.get(path).await.text(), "old");
    }
    stage_site(&world, "new", rule, "iad").await;
    world.cluster.run_ok(&["site", "promote", "default"]).await;
    await_recorded(&world).await; // also at the shield, whose version does not change
    for edge in [&nrt, &fra] {
        assert_eq!(edge.get("/c").await.text(), "new");
    }
    assert_eq!(world.origin.count("/c"), 1, "the last stage uses the shield");
}

#[tokio::test]
async fn a_stage_survives_a_restart_and_an_edge_that_missed_its_end_purges_its_disk() {
    let mut world = World::direct().await;
    world.be_patient("fra-1");
    // The last row is the broken variant.
    for (end, want) in [("abort", "Bob"), ("promote", "Ann")] {
        let path = format!("/{end}");
        stage_site(&world, "new", "ttl = '1h'", "fra").await;
        await_recorded(&world).await; // an edge that is killed earlier purges the site
        world.origin.script(&path, ok("Ann"));
        world.keep(&world.cluster.edge("fra"), &[&path]).await;
        world.origin.script(&path, ok("Bob"));
        for (verb, want) in [("status", "Ann"), (end, want)] {
            let away = world.kill("fra-1").await;
            world.cluster.run_ok(&["site", verb, "default"]).await;
            let killed = away.killed.clone();
            drop(away);
            let edge = world.cluster.wait_for_restart(&killed).await;
            loaded(&edge).await;
            assert_eq!(edge.get(&path).await.text(), want, "{end} {verb}");
        }
    }
}

#[tokio::test]
async fn other_changes_end_a_rollout() {
    let world =
        World::start(&["--regions", "nrt,fra", "--direct", "--consistency", "purges=ap"]).await;
    world.origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let nrt = world.cluster.edge("nrt");
    put_site(&world, "oldest", "", "").await;
    put_site(&world, "old", "", "").await;
    for (put, want) in [(false, "old"), (true, "old"), (true, "urgent")] {
        stage_site(&world, "new", "", "nrt").await;
        if put {
            put_site(&world, want, "", "").await;
        } else {
            world.cluster.run_ok(&["site", "rollback", "default"]).await;
        }
        assert_eq!(nrt.get("/version").await.text(), want);
        await_status(&world, "aborted").await;
    }
    stage_site(&world, "new", "", "nrt").await;
    world.cluster.run_ok(&["site", "remove", "default"]).await;
    await_version(&nrt, "page").await;
}

/// Both are staged, and broken code rolls back.
async fn check_functions_and_secrets(world: &World, [nrt, fra, _]: &[Node; 3]) {
    put_site(world, "old", "", "").await;
    let [good, broken] = [
        (
            "0a84990db345996df6018badc49aa46074c76273f3db947e163c820bf7807326",
            "export default { fetch: (_, env) => new Response(env.KEY) }",
        ),
        ("17426e77d79da62533489390f87ff8246bfe8d6626d852dc08f7d08f9ade8938", "export {{"),
    ]
    .map(|(hash, code)| {
        (
            hash,
            code,
            format!(
                "ttl = '1m'\n[function]\ncode = 'sha256:{hash}'\nsecrets = {{ KEY = 'swordfish' }}"
            ),
        )
    });
    // Unlike the command, the API does not ask the edges first.
    let start_unchecked = async |hash: &str| {
        let function = json!({"code": format!("sha256:{hash}")});
        let site = json!({"default": true, "origin": "origin-1", "function": function});
        let body = json!({"value": site, "stages": ["nrt"]}).to_string();
        world.control.call(Method::POST, "/v1/sites/default/rollout", &[], body).await
    };
    for (hash, code, rule) in [&good, &broken] {
        let refused = put_site(world, "new", rule, "--stages nrt").await;
        assert!(refused.stderr.contains("of its function has not arrived"), "{refused:?}");
        assert!(start_unchecked(hash).await.text().contains("needs code/"));
        world
            .cluster
            .run_ok(&["config", "put", &format!("code/{hash}"), &json!(code).to_string()])
            .await;
    }
    let ended = put_site(world, "new", &broken.2, "--stages nrt").await;
    assert!(ended.stderr.contains("would reject it: its function"), "{ended:?}");
    let started = start_unchecked(broken.0).await;
    assert!(started.status.is_success(), "{started:?}");
    await_status(world, "rejects the site").await;
    let shown = world.cluster.run_ok(&["site", "status", "default"]).await;
    assert!(shown.contains("nrt-1 rejects the site: its function"), "{shown}");
    stage_site(world, "new", &good.2, "nrt").await;
    assert_eq!((nrt.get("/").await.text(), fra.get("/").await.text()), ("swordfish", "page"));
    let shown = world.cluster.run_ok(&["site", "status", "default"]).await;
    assert!(shown.contains("(secret 1)") && !shown.contains("swordfish"), "{shown}");
}
