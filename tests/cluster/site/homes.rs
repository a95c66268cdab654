//! A site is changed either in its file or in the control plane, and its first change can be undone.

use std::fs;

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use crate::console::Console;
use crate::site::files::{save, wait_for_output};

const DENY: &str = "[[rule]]\nwhen.path = ['/admin']\nrespond.status = 403\n";

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    origin
}

async fn assert_refused(cluster: &Cluster, words: &[&str], message: &str) {
    let ended = cluster.run(words).await;
    assert!(!ended.status.success() && ended.stderr.contains(message), "{words:?}: {ended:?}");
}

async fn wait_for_admin(cluster: &Cluster, status: u16) {
    eventually(format!("/admin gets {status}"), WAIT_TIMEOUT, async || {
        (cluster.edge("fra").get("/admin").await.status == status).then_some(())
    })
    .await;
}

async fn wait_for_problem(cluster: &Cluster, is_reported: bool) {
    eventually(format!("site_ignored is {is_reported}"), WAIT_TIMEOUT, async || {
        (cluster.run_ok(&["status"]).await.contains("site_ignored") == is_reported).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_site_file_of_up_is_changed_only_there_until_it_moves() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let [file, code] = ["site.toml", "a.js"].map(|name| folder.path().join(name));
    let head = format!("origin = '{}'\n", origin.url());
    save(&file, &head);
    save(&code, "export default { fetch: request => fetch(request) }");
    let name = file.to_str().unwrap();
    let mut cluster = Cluster::start(&[name]).await;

    let home = format!("site default is defined in {name}");
    let reply = Console::of(&cluster).add_rules(DENY).await;
    assert!(reply.status == 409 && reply.text().contains(&home), "{reply:?}");
    for words in [
        &["config", "set", "site/default", "stale_max=2d"][..],
        &["config", "put", "site/default", r#"{"default":true,"origin":"origin-1"}"#],
        &["site", "put", "default", name],
        &["site", "put", "default", name, "--stages", "fra", "--detach"],
        &["site", "rollback", "default"],
        &["function", "deploy", "default", code.to_str().unwrap()],
    ] {
        assert_refused(&cluster, words, &home).await;
    }

    cluster.run_ok(&["site", "move", "default"]).await;
    assert_eq!(Console::of(&cluster).add_rules(DENY).await.status, 200);
    wait_for_admin(&cluster, 403).await;
    cluster.crash_and_restart(&[name]).await;
    wait_for_problem(&cluster, true).await;
    assert_eq!(cluster.edge("fra").get("/admin").await.status, 403);

    save(&file, &format!("{head}stale_max = '2d'"));
    wait_for_output(cluster.up(), "is not applied", 1).await;
    assert!(cluster.up().stderr().contains("is defined in the control plane"));
    cluster.shut_down().await;
    assert_refused(&cluster, &["up", name, "--port", "0", "--replicas", "1"], "site remove").await;
    cluster.start_again(&[&origin.url()]).await;
    assert_eq!(cluster.edge("fra").get("/admin").await.status, 403);
    wait_for_problem(&cluster, false).await;
}

#[tokio::test]
async fn a_job_that_applies_a_file_overwrites_no_other_change() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.toml");
    save(&file, &format!("origin = '{}'\n", origin.url()));
    let cluster = Cluster::start(&[&origin.url()]).await;
    let job = ["site", "put", "default", file.to_str().unwrap(), "--home=config/site.toml"];
    for _ in 0..2 {
        cluster.run_ok(&job).await;
    }

    let home = "site default is defined in config/site.toml";
    let reply = Console::of(&cluster).add_rules(DENY).await;
    assert!(reply.status == 409 && reply.text().contains(home), "{reply:?}");
    assert_refused(&cluster, &["config", "set", "site/default", "stale_max=2d"], home).await;
    assert_refused(&cluster, &job[..4], home).await;

    cluster.run_ok(&["site", "move", "default"]).await;
    assert_eq!(Console::of(&cluster).add_rules(DENY).await.status, 200);
    assert_refused(&cluster, &job, "has moved from config/site.toml").await;
    wait_for_admin(&cluster, 403).await;
    cluster.run_ok(&["site", "remove", "default"]).await;
    cluster.run_ok(&job).await;
}

/// Starts a cluster whose edge has its site in a file of its own, and returns the text of that.
async fn start_with_own_file(origin: &ScriptedOrigin) -> (Cluster, String) {
    let cluster = Cluster::start(&[&origin.url()]).await;
    let file = cluster.dir().join("nodes/fra-1.toml");
    let text = fs::read_to_string(&file).unwrap().replace("initial_site = \"default\"\n", "");
    save(&file, &text);
    (cluster, text)
}

#[tokio::test]
async fn a_rule_in_the_file_of_an_edge_is_applied_refused_or_reported() {
    let origin = start_origin().await;
    let (mut cluster, text) = start_with_own_file(&origin).await;
    let killed = cluster.kill("fra-1");
    cluster.wait_for_restart(&killed).await;
    let file = cluster.dir().join("nodes/fra-1.toml");
    let reload = ["reload", file.to_str().unwrap()];
    let set = ["config", "set", "site/default", "stale_max=2d"];
    assert_refused(&cluster, &set, file.to_str().unwrap()).await;

    cluster.run_ok(&["site", "move", "default"]).await;
    cluster.run_ok(&set).await;
    cluster.run_ok(&reload).await; // other keys, such as tokens, can still change
    let rule = "{ when.path = ['/admin'], respond.status = 403 }";
    save(&file, &text.replace("\nrule = []", &format!("\nrule = [{rule}]")));
    assert_refused(&cluster, &reload, "site default is defined in the control plane").await;

    // Such a file does not keep the edge from starting, as after an upgrade.
    let killed = cluster.kill("fra-1");
    cluster.wait_for_restart(&killed).await;
    assert_eq!(cluster.edge("fra").get("/admin").await.text(), "page");
    wait_for_problem(&cluster, true).await;

    cluster.run_ok(&["site", "remove", "default"]).await;
    wait_for_admin(&cluster, 403).await;
    wait_for_problem(&cluster, false).await;
}

#[tokio::test]
async fn up_refuses_options_that_a_saved_site_would_override() {
    let origin = start_origin().await;
    let url = origin.url();
    let mut cluster = Cluster::start(&[&url]).await;
    let code = cluster.home().join("a.js");
    save(&code, "export default { fetch: request => fetch(request) }");
    assert_eq!(Console::of(&cluster).add_rules(DENY).await.status, 200);
    wait_for_admin(&cluster, 403).await;
    cluster.shut_down().await;
    for option in [
        ["--preset", "wordpress"],
        ["--function", code.to_str().unwrap()],
        ["--profile", "rfc"],
        ["--preserve-host", "no"],
    ] {
        let words = [&["up", &url, "--port", "0", "--replicas", "1"], &option[..]].concat();
        assert_refused(&cluster, &words, &format!("{} would have no effect", option[0])).await;
    }

    cluster.start_again(&[&url]).await;
    assert_eq!(cluster.edge("fra").get("/admin").await.status, 403);
    wait_for_problem(&cluster, false).await;
    cluster.run_ok(&["site", "remove", "default"]).await;
    wait_for_admin(&cluster, 200).await;
    cluster.shut_down().await;
    cluster.start_again(&[&url, "--preset", "wordpress"]).await;
    assert!(cluster.run_ok(&["site", "get", "default"]).await.contains("wordpress-paths"));

    // An unchanged option never stops a start, but is reported.
    cluster.run_ok(&["config", "set", "site/default", "rule=[]"]).await;
    eventually("the edge has stored the site", WAIT_TIMEOUT, async || {
        let stored = fs::read_to_string(cluster.dir().join("data/fra-1/sites.json")).unwrap();
        (stored.contains("default") && !stored.contains("wordpress-paths")).then_some(())
    })
    .await;
    cluster.crash_and_restart(&[&url, "--preset", "wordpress"]).await;
    wait_for_problem(&cluster, true).await;
}

#[tokio::test]
async fn the_first_change_of_a_site_can_be_rolled_back() {
    let origin = start_origin().await;
    let folder = tempfile::tempdir().unwrap();
    let [file, code] = ["site.toml", "a.js"].map(|name| folder.path().join(name));
    save(&file, &format!("origin = '{}'\n{DENY}", origin.url()));
    save(&code, "export default { fetch: () => new Response('', { status: 403 }) }");
    let rule = r#"rule=[{"when":{"path":["/admin"]},"respond":{"status":403}}]"#;
    let rows = [
        (&["config", "set", "site/default", rule][..], "ap"),
        (&["site", "put", "default", file.to_str().unwrap()], "ap"),
        (&["function", "deploy", "default", code.to_str().unwrap()], "cp"),
        (&["config", "set", "site/default", rule], "cp"),
    ];
    for (words, mode) in rows.into_iter().take(choose_size(3, 4)) {
        let cluster =
            Cluster::start(&[&origin.url(), "--consistency", mode, "--console", "off"]).await;
        let before = cluster.run_ok(&["site", "get", "default"]).await;
        assert_refused(&cluster, &["config", "set", "site/default", "typo=1"], "typo").await;
        assert!(cluster.run_ok(&["site", "list"]).await.contains("file"), "it has not moved");
        cluster.run_ok(words).await;
        wait_for_admin(&cluster, 403).await;
        cluster.run_ok(&["site", "rollback", "default"]).await;
        assert_eq!(cluster.edge("fra").get("/admin").await.text(), "page", "{words:?}");
        assert_eq!(cluster.run_ok(&["site", "get", "default"]).await, before, "{words:?}");
    }
}

#[tokio::test]
async fn the_first_save_in_the_console_can_be_rolled_back() {
    let origin = start_origin().await;
    let cluster = Cluster::start(&[&origin.url()]).await;
    let console = Console::of(&cluster);
    assert_eq!(console.add_rules(DENY).await.status, 200);
    wait_for_admin(&cluster, 403).await;
    let path = "/v1/sites/default/rollback";
    let reply = console.ask(Method::POST, path, &json!({"to": 1, "from": 2})).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    wait_for_admin(&cluster, 200).await;
}
