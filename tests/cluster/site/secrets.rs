//! Secrets of a site, while all is done with it that commands and APIs offer: no output and no file has them.

use std::fs;
use std::path::{Path, PathBuf};

use http::Method;
use meridian_config::site_secrets::{SECRETS, replace_secrets};
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ReceivedRequest, ScriptedOrigin, ok, status};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::fail_closed::reconfigure;

/// What the origin asks for.
const CREDENTIALS: &str = "Basic b3JpZ2luOnNlY3JldC1vbmU";
/// A text for each place that `SECRETS` of the configuration names, in its order.
const TEXTS: [&str; 7] = [
    CREDENTIALS,
    "$2y$04$secretTwosecretTwosecreuuQnYx2ZzWy5Jd0h1pV6Nn3Yk8sFq9",
    "$2y$04$secretThreesecretThreeuuQnYx2ZzWy5Jd0h1pV6Nn3Yk8sFq9a",
    "secret-four-of-thirty-two-letters",
    "secret-five",
    "id:secret-six",
    "id:secret-seven",
];
/// A function, and the name of its code.
const CODE: &str = "export default { fetch(request) { return fetch(request) } }";
const HASH: &str = "60e91153d172809b84e1770c50b93c25f1ead6424e64a501c85172b3cbefc24d";
/// Not secret, so that the search has something to find.
const HOST: &str = "shop-of-secrets.example";

fn site(origin: &str) -> Value {
    let [field, hash, other_hash, key, value, of_site, of_upstream] = TEXTS;
    let s3 = |key| json!({"endpoint": "http://127.0.0.1:1", "key": key}); // never requested
    let passwords = json!({"users": {"ann": hash}, "htpasswd": format!("bob:{other_hash}\n")});
    let site = json!({"hosts": [HOST], "origins": [origin], "rule": [
        {"name": "origin", "request_set": [format!("Authorization: {field}")]},
        {"name": "login", "when": {"path": ["/private/*"]}, "basic_auth": passwords},
        {"name": "film", "when": {"path": ["/film/*"]}, "signed": {"keys": [key]}},
        {"name": "a", "when": {"path": ["/s3/a"]}, "origin": "s3://a"},
        {"name": "b", "when": {"path": ["/s3/b"]}, "origin": "b"},
    ], "s3": s3(of_site), "upstream": [
        {"name": "b", "url": "s3://b", "s3": s3(of_upstream)},
    ], "function": {"code": format!("sha256:{HASH}"), "when": {"path": ["/code/*"]}, "secrets": {"KEY": value}}});
    let mut texts = Vec::new();
    let Ok(()) = replace_secrets(&mut site.clone(), &mut |_, text| {
        texts.push(text.to_owned());
        Ok::<_, !>(None)
    });
    let is_there = texts.iter().zip(TEXTS).all(|(text, secret)| text.contains(secret));
    assert!(is_there && texts.len() == SECRETS.len(), "a place without a test: {texts:?}");
    site
}

/// All files below `folder` with their text. A socket or a file that has just gone has none.
fn read_files(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.is_symlink() {
            files.extend(read_files(&path));
        } else if let Ok(bytes) = fs::read(&path) {
            files.push((path, String::from_utf8_lossy(&bytes).into_owned()));
        }
    }
    files
}

/// Waits until the edge shows the origin its credentials.
async fn is_served(cluster: &Cluster) {
    let url = format!("{}/page", cluster.edge("fra").url);
    eventually("the origin gets its credentials", WAIT_TIMEOUT, async || {
        let reply = Client::try_request(Method::GET, &url, &[("host", HOST)], "".into()).await;
        (reply.ok()?.status == 200).then_some(())
    })
    .await;
}

/// Does all that commands offer, and returns their output.
async fn by_commands(cluster: &Cluster, good: &Value) -> Vec<String> {
    let (inputs, dir) = (tempfile::tempdir().unwrap(), cluster.dir().to_str().unwrap());
    let input = |name: &str, text: String| {
        let file = inputs.path().join(name);
        fs::write(&file, text).unwrap();
        format!("@{}", file.display())
    };
    let mut broken = good.clone();
    broken["rule"][0]["request_set"] = json!([format!("Host: {CREDENTIALS}"), CREDENTIALS]);
    broken["rule"][1]["basic_auth"]["users"] = json!([TEXTS[1]]);
    broken["rule"][2]["signed"]["keys"] = json!([TEXTS[3], TEXTS[3], 7]);
    broken["function"]["env"] = json!({"KEY": 1});
    let (good_file, broken_file) =
        (input("site.json", good.to_string()), input("broken.json", broken.to_string()));
    let (code, page) = (format!("code/{HASH}"), format!("http://{HOST}/page"));
    let (private, film) = (format!("http://{HOST}/private/a"), format!("http://{HOST}/film/a"));
    let backup = cluster.home().join("backup.json");
    let backup = backup.to_str().unwrap();
    let mut said = Vec::new();
    for (words, works) in [
        (&["config", "put", &code, &json!(CODE).to_string()][..], true),
        (&["config", "put", "site/shop", &good_file, "--json"], true),
        (&["config", "get", "site/shop"], true),
        (&["config", "set", "site/shop", "stale_max=2d"], true),
        (&["config", "put", "site/shop", &broken_file], false),
        (&["config", "conflicts"], true),
        (&["backup", backup], true),
        (&["config", "set", "site/shop", "stale_max=3d"], true),
        (&["site", "history", "shop", "--json"], true),
        (&["site", "diff", "shop", "0"], true),
        (&["site", "rollback", "shop", "--to", "1", "--json"], true),
        (&["restore", backup, "--replace", "--json"], true),
    ] {
        let ended = Process::run(&[words, &["--dir", dir]].concat()).await;
        assert_eq!(ended.status.success(), works, "{words:?}: {ended:?}");
        said.push(ended.stdout + &ended.stderr);
    }
    is_served(cluster).await;
    for words in [
        &["explain", &page][..],
        &["explain", &private, "--json"],
        &["sign", &film],
        &["status", "--all"],
        &["status", "--json"],
    ] {
        let ended = Process::run(&[words, &["--dir", dir]].concat()).await;
        assert!(ended.status.success(), "{words:?}: {ended:?}");
        said.push(ended.stdout + &ended.stderr);
    }
    let file = toml::Table::try_from(json!({"name": "e", "site": [broken]})).unwrap();
    let file = input("edge.toml", file.to_string());
    let checked = Process::run(&["check", file.trim_start_matches('@')]).await;
    assert!(!checked.status.success(), "{checked:?}");
    said.push(checked.stdout + &checked.stderr);
    said
}

/// What the APIs of a replica and an edge answer.
async fn by_requests(cluster: &Cluster) -> Vec<String> {
    let (control, edge) = (Control::for_cluster(cluster), cluster.edge("fra"));
    let of_control =
        ["/v1/config", "/v1/config/site/shop", "/v1/conflicts", "/v1/status", "/metrics"];
    let explained = format!("/v1/explain?url=http://{HOST}/private/a");
    let of_edge = ["/v1/sites/shop", "/v1/status", "/metrics", "/v1/store", &explained];
    let urls = of_control.iter().map(|target| format!("{}{target}", control.url()));
    let urls = urls.chain(of_edge.iter().map(|target| format!("{}{target}", edge.admin())));
    let mut said = Vec::new();
    for url in urls {
        let reply = Client::get_with(&url, &[("authorization", control.bearer())]).await;
        assert_eq!(reply.status, 200, "{url}: {reply:?}");
        said.push(reply.text().to_owned());
    }
    said
}

async fn no_output_or_file_has_a_secret(arguments: &[&str]) {
    let origin = ScriptedOrigin::start().await;
    origin.script_fn("/page", |seen: &ReceivedRequest| match seen.header("authorization") {
        Some(CREDENTIALS) => ok("page").header("cache-control", "no-store"),
        _ => status(401),
    });
    let url = origin.url();
    let all = [&[url.as_str(), "--regions", "fra", "--disk", "1GiB"], arguments].concat();
    let mut cluster = Cluster::start(&all).await;
    reconfigure(&mut cluster, |node| {
        node.insert("log".to_owned(), toml::toml! { level = "debug" }.into());
    })
    .await;
    let known = Client::get(&format!("{}/v1/status", cluster.edge("fra").admin())).await.json();
    let good = site(known["origins"][0]["name"].as_str().unwrap());
    let mut said = by_commands(&cluster, &good).await;
    said.extend(by_requests(&cluster).await);

    // The edge begins with the sites on its disk.
    let edge = cluster.kill("fra-1");
    cluster.wait_for_restart(&edge).await;
    is_served(&cluster).await;
    let files = read_files(cluster.home());
    let find_files = |text: &str| {
        Vec::from_iter(files.iter().filter(|file| file.1.contains(text)).map(|file| &file.0))
    };
    assert!(said.iter().any(|text| text.contains(HOST)) && !find_files(HOST).is_empty());
    said.push(cluster.up().stderr());
    for secret in TEXTS {
        let shown: Vec<_> = said.iter().filter(|text| text.contains(secret)).collect();
        assert!(shown.is_empty(), "{secret}: {shown:?}");
        let files = find_files(secret);
        assert!(files.is_empty(), "{secret}: {files:?}");
    }
}

#[tokio::test]
async fn secrets_of_sites_stay_secret() {
    no_output_or_file_has_a_secret(&["--replicas", "1"]).await;
}

#[tokio::test]
async fn secrets_of_sites_stay_secret_with_ap_replicas() {
    no_output_or_file_has_a_secret(&["--replicas", "2", "--consistency", "ap"]).await;
}

#[tokio::test]
async fn without_an_encryption_key_edits_and_backups_keep_redacted_secrets() {
    let mut cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    reconfigure(&mut cluster, |node| {
        node.remove("encryption_key_file");
        let Some(control) = node.get_mut("control") else { return };
        control.as_table_mut().unwrap().remove("encryption_key_file");
        let line = format!("Authorization: {CREDENTIALS}");
        let rules = toml::Value::try_from(json!([{"name": "origin", "request_set": [line]}]));
        node["site"][0].as_table_mut().unwrap().insert("rule".to_owned(), rules.unwrap());
    })
    .await;
    // First from the edge's file, then from the control plane.
    for stale_max in ["2d", "3d"] {
        let shown = cluster.run_ok(&["config", "get", "site/default"]).await;
        assert!(!shown.contains(CREDENTIALS), "{shown}");
        let mut site: Value = serde_json::from_str(&shown).unwrap();
        site["stale_max"] = json!(stale_max);
        cluster.run_ok(&["config", "put", "site/default", &site.to_string()]).await;
    }
    let backup = cluster.home().join("backup.json");
    cluster.run_ok(&["backup", backup.to_str().unwrap()]).await;
    let saved: Value = serde_json::from_slice(&fs::read(backup).unwrap()).unwrap();
    let site = &saved["config"]["site/default"];
    assert_eq!(site["stale_max"], "3d");
    assert_eq!(site["rule"][0]["request_set"][0], format!("Authorization: {CREDENTIALS}"));
}
