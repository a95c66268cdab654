//! `status`, `explain` and `purge` for an edge without a control plane.

use std::fs;

use meridian_config::identity::IdentityConfig;
use meridian_config::shared::{Scope, Token};
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::tls;
use serde_json::Value;

const TOKEN: &str = "operator-0123456789abcdef";

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    origin
}

async fn is_page_cached(edge: &EdgeProcess) -> bool {
    edge.get_with("/a", &[("host", "shop.example")]).await.is_hit()
}

/// Runs the three commands with `target`, and asserts that each has reached `edge`.
async fn operate(edge: &EdgeProcess, variables: &[(&str, &str)], target: &[&str]) {
    let run = async |words: &[&str]| -> Value {
        let ended = Process::run_with(variables, &[words, &["--json"], target].concat()).await;
        assert!(ended.status.success(), "{words:?} {target:?}: {ended:?}");
        serde_json::from_str(&ended.stdout).unwrap()
    };
    is_page_cached(edge).await;
    assert!(is_page_cached(edge).await);
    assert_eq!(run(&["status", "--check"]).await["nodes"][0]["name"], "fra-1");
    assert_eq!(run(&["explain", "/a"]).await[0]["stored"][0]["status"], 200);
    let purge = ["purge", "/a", "--count", "--wait", "effective", "--timeout", "30s"];
    assert_eq!(run(&purge).await["removed"], 1);
    assert!(!is_page_cached(edge).await, "{target:?}");
}

async fn assert_fails(words: &[&str], code: i32, want: &str) {
    let ended = Process::run(words).await;
    assert!(
        ended.status.code() == Some(code) && ended.stderr.contains(want),
        "{words:?}: {ended:?}"
    );
}

#[tokio::test]
async fn commands_find_an_edge_by_its_address_file_or_directory() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let (dir, file) = (edge.home().to_str().unwrap(), edge.home().join("edge.toml"));
    for target in [
        ["--edge", address(edge.admin())],
        ["--control", edge.admin()],
        ["--edge", file.to_str().unwrap()],
        ["--dir", dir],
    ] {
        operate(&edge, &[], &target).await;
    }
    for words in [
        &["status", "--pacelc"][..],
        &["status", "--watch"],
        &["explain", "/a", "--region", "fra"],
        &["purge", "/a", "--wait", "region:fra"],
        &["purge", "/a", "--idempotency-key", "k"],
    ] {
        assert_fails(&[words, &["--edge", dir]].concat(), 2, "needs a control plane").await;
    }
}

#[tokio::test]
async fn commands_use_tokens_and_tls() {
    let (origin, home) = (start_origin().await, tempfile::tempdir().unwrap());
    let [own, authority, file] = ["fra-1", "ca.pem", "token"].map(|name| home.path().join(name));
    fs::write(&authority, tls::root_pem()).unwrap();
    fs::write(&file, TOKEN).unwrap();
    let identity = tls::issue_identity(&["fra-1", "edge.meridian.internal"], 365);
    tls::write_files(home.path(), "fra-1", identity);
    let edge = EdgeProcess::start(&origin, |edge| {
        let scopes = vec![Scope::Read, Scope::Purge, Scope::Operate];
        edge.token = vec![Token { name: "operator".to_owned(), scopes, sites: None, file }];
        edge.require_read_token = true;
        edge.identity = Some(IdentityConfig { own, authority: authority.clone(), strict: true });
    })
    .await;
    operate(&edge, &[], &["--edge", edge.home().to_str().unwrap()]).await;
    let https = edge.admin().replace("http:", "https:");
    let variables =
        [("MERIDIAN_TOKEN", TOKEN), ("MERIDIAN_AUTHORITY", authority.to_str().unwrap())];
    operate(&edge, &variables, &["--control", &https]).await;
    assert_fails(&["purge", "/a", "--edge", edge.admin()], 1, "MERIDIAN_TOKEN").await;
    assert_fails(&["status", &https], 1, "MERIDIAN_AUTHORITY").await;

    // The origin answers 200 to everything, and must not see the token.
    let ended = Process::run_with(&variables, &["purge", "/a", "--edge", edge.url()]).await;
    assert!(
        !ended.status.success() && ended.stderr.contains("not the admin listener"),
        "{ended:?}"
    );
    assert!(origin.all_requests().iter().all(|seen| seen.header("authorization").is_none()));
    assert!(is_page_cached(&edge).await);
}

#[tokio::test]
async fn a_purge_that_leaves_the_page_fails() {
    let origin = start_origin().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site[0].default = false;
        edge.site[0].hosts = vec!["shop.example".parse().unwrap()];
    })
    .await;
    is_page_cached(&edge).await;
    let purge = ["purge", "--timeout", "30s", "--edge", edge.admin()];
    for urls in [&["shpo.example/a"][..], &["shpo.example/a", "shop.example/b"]] {
        assert_fails(&[&purge, urls].concat(), 1, "no site has the host shpo.example").await;
        assert!(is_page_cached(&edge).await, "{urls:?}");
    }
    for url in ["shop.example/a", "/a"] {
        let ended = Process::run(&[&purge[..], &[url]].concat()).await;
        assert_eq!(ended.stdout, format!("purged url:{url}, at fra-1\n"), "{ended:?}");
        assert!(!is_page_cached(&edge).await, "{url}");
    }

    let cluster = Cluster::start(&[]).await;
    let file = cluster.dir().join("nodes/fra-1.toml");
    let purge = ["purge", "--all", "--timeout", "30s", "--edge", file.to_str().unwrap()];
    assert_fails(&purge, 2, "has a control plane").await;
}
