//! While its origin is down, no step purges a whole site without a confirmation.

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use serde_json::json;

use crate::console::Console;
use crate::site::changes::write_sites;
use crate::site::files::{save, wait_for_output};

const REFUSAL: &str = "the origin of site default is down";

async fn start_cluster() -> (ScriptedOrigin, Cluster) {
    let origin = start_origin().await;
    let cluster = Cluster::start(&[&origin.url()]).await;
    (origin, cluster)
}

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    origin
}

/// Caches `/page`, and lets the edge find out that the origin fails afterwards.
async fn begin_outage(origin: &ScriptedOrigin, cluster: &Cluster) {
    assert!(is_served(cluster).await);
    origin.script_default(status(503));
    assert_eq!(cluster.edge("fra").get("/other").await.status, 503);
}

async fn is_served(cluster: &Cluster) -> bool {
    cluster.edge("fra").get("/page").await.text() == "page"
}

#[tokio::test]
async fn a_rollback_of_a_browser_ttl_keeps_the_pages() {
    let (origin, cluster) = start_cluster().await;
    let console = Console::of(&cluster);
    for ttl in ["1m", "2m", "3m"] {
        let rule = format!("[[rule]]\nwhen.path = ['/{ttl}', '/page']\nbrowser_ttl = '{ttl}'");
        let reply = console.add_rules(&rule).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }
    begin_outage(&origin, &cluster).await;
    let done = cluster.run_ok(&["site", "rollback", "default"]).await;
    assert!(is_served(&cluster).await && done.contains("dropped no cached"), "{done}");
    let path = "/v1/sites/default/rollback";
    let reply = console.ask(Method::POST, path, &json!({"to": 2})).await;
    assert!(reply.status == 200 && reply.json()["failure"].is_null(), "{reply:?}");
    cluster.run_ok(&["site", "rollback", "default", "--to", "2"]).await; // waits for the edge
    assert!(is_served(&cluster).await);
}

#[tokio::test]
async fn commands_and_the_console_need_a_confirmation() {
    let (origin, cluster) = start_cluster().await;

    check_unnoticed_recovery(&origin, &cluster).await;
    check_refusals(&origin, &cluster).await;
}

async fn check_refusals(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let file = cluster.home().join("site.toml");
    let name = file.to_str().unwrap();
    let head = format!("origin = '{}'\n", origin.url());
    for keys in ["query.drop = ['a']", "query.drop = ['b']"] {
        save(&file, &format!("{head}{keys}"));
        cluster.run_ok(&["site", "put", "default", name]).await;
    }
    cluster.run_ok(&["site", "add", "blog", "blog.example", "--origin", &origin.url()]).await;
    let same = cluster.home().join("same.toml");
    std::fs::copy(&file, &same).unwrap();
    save(&file, &head);
    begin_outage(origin, cluster).await;

    for words in [
        &["purge", "--all"][..],
        &["purge", "--host", "shop.example"],
        &["purge", "--prefix", "/"],
        &["site", "put", "default", name],
        &["site", "put", "default", name, "--stages", "fra", "--detach"],
        &["site", "put", "default", same.to_str().unwrap(), "--purge"],
        &["site", "rollback", "default"],
        &["site", "remove", "default"],
        &["config", "set", "site/default", "query=null"],
        &["config", "put", "site/default", r#"{"default":true,"origin":"origin-1"}"#],
    ] {
        let ended = cluster.run(words).await;
        assert!(ended.stderr.contains(REFUSAL) && ended.stderr.contains("--force"), "{ended:?}");
        assert_eq!(ended.status.code(), Some(1), "{words:?}");
    }
    let console = Console::of(cluster);
    let post = async |path: &str, body| console.ask(Method::POST, path, &body).await;
    for reply in [
        console.add_rules("[[rule]]\nrequest_set = ['X-Key: 1']").await,
        post("/v1/sites/default/rollback", json!({"to": 2})).await,
        post("/v1/nodes/control/v1/purges", json!({"all": true})).await,
    ] {
        assert!(reply.status == 409 && reply.json()["code"] == "unconfirmed", "{reply:?}");
    }

    // Less than a site, and a site that is not known to fail.
    let wait = ["--wait", "effective", "--timeout", "30s"];
    for words in [&["purge", "--prefix", "/img/"], &["purge", "--host", "blog.example"]] {
        cluster.run_ok(&[&words[..], &wait].concat()).await;
    }
    cluster.run_ok(&["config", "set", "site/default", "stale_max=2d"]).await;
    assert!(is_served(cluster).await);
    cluster.run_ok(&["site", "put", "default", name, "--force"]).await;
    assert!(!is_served(cluster).await);
}

/// An origin that has recovered unnoticed needs no confirmation.
async fn check_unnoticed_recovery(origin: &ScriptedOrigin, cluster: &Cluster) {
    begin_outage(origin, cluster).await;
    let purge = ["purge", "--all", "--wait", "effective", "--timeout", "30s"];
    assert!(cluster.run(&purge).await.stderr.contains(REFUSAL));
    origin.script_default(ok("new"));
    cluster.run_ok(&purge).await;
    assert_eq!(cluster.edge("fra").get("/page").await.text(), "new");
}

#[tokio::test]
async fn a_save_under_up_does_not_purge_the_site() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    let head = format!("origin = '{}'\n", origin.url());
    save(&file, &head);
    let cluster = Cluster::start(&[file.to_str().unwrap()]).await;
    begin_outage(&origin, &cluster).await;
    save(&file, &format!("{head}query.drop = ['a']"));
    wait_for_output(cluster.up(), "applied", 1).await;
    assert!(is_served(&cluster).await && cluster.up().stderr().contains(REFUSAL));
}

#[tokio::test]
async fn a_single_edge_needs_force_for_a_purge_and_a_reload() {
    let origin = start_origin().await;
    let parse = |keys: &str| {
        let head = "name = 'default'\ndefault = true\norigins = ['origin-1']";
        vec![toml::from_str(&format!("{head}\n{keys}")).unwrap()]
    };
    let edge = EdgeProcess::start(&origin, |edge| edge.site = parse("")).await;
    edge.get("/page").await;
    drop(origin);
    edge.get("/other").await;
    write_sites(&edge, parse("query.drop = ['a']"));
    let file = edge.home().join("edge.toml");
    let file = file.to_str().unwrap();
    for words in [&["purge", "--all", "--edge", file][..], &["reload", file]] {
        let ended = Process::run(words).await;
        assert!(!ended.status.success() && ended.stderr.contains(REFUSAL), "{ended:?}");
    }
    assert_eq!(edge.get("/page").await.text(), "page");
    let ended = Process::run(&["reload", file, "--force"]).await;
    assert!(ended.stdout.contains("dropped all cached"), "{ended:?}");
}
