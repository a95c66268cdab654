//! A change drops the paths that its preview and its report name, and no others.

use std::path::Path;

use http::Method;
use meridian_config::edge::Site;
use meridian_config::edge::site_json::without_defaults;
use meridian_tests::client::{Client, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use serde_json::{Value, json};

use crate::site::changes::{add_disk, reload, restart, wait_for_disk, write_sites};

const PATHS: [&str; 7] = ["/", "/a/1", "/%61/2?q", "/a/b/1", "/A/1", "/b/1", "/c@2x/1"];

const RULES: [(&str, &str); 22] = [
    ("a", "when.path = ['/a/*'], request_set = ['X: 1']"),
    ("a2", "when.path = ['/a/*'], request_set = ['X: 2']"),
    ("ab", "when.path = ['/a/b/*'], request_set = ['X: 3']"),
    ("b", "when.path = ['/b/*'], request_set = ['X: 1']"),
    ("c", "when.path = ['/c@2x/*'], set_cookie = 'strip'"),
    ("escaped", "when.path = ['/%61/*'], set_cookie = 'strip'"),
    ("regex", "when.path_regex = ['^/a/b?'], set_cookie = 'strip'"),
    ("any-case", "when = { path = ['/a/*'], ignore_case = true }, set_cookie = 'strip'"),
    ("suffix", "when.path = ['/b/*', '*1'], set_cookie = 'strip'"),
    ("unless", "unless.path = ['/a/*'], set_cookie = 'strip'"),
    ("rewrite", "when.path = ['/b/*'], rewrite = '/a/$1'"),
    ("force", "when.path = ['/a/*'], ttl = '1h', override_no_store = true, browser_ttl = '1m'"),
    ("ttl", "ttl = '2h', last_resort = '2d'"),
    ("longer", "ttl = '3h'"),
    ("ttl-a", "when.path = ['/a/*'], ttl = '2h'"),
    ("keyed", "unless.cookie = ['s'], ttl = '1h'"),
    ("keyed-b", "when.path = ['/b/*'], unless.cookie = ['t'], ttl = '1h'"),
    ("bot", "when.header = [{ name = 'User-Agent', matches = '*bot*' }], respond.status = 403"),
    ("closed", "unless.cookie = ['s'], respond.status = 503, response_set = ['Retry-After: 9']"),
    ("open", "respond = {}"),
    ("moved", "when.cookie = ['s'], redirect.to = '/x', response_set = ['X: 1']"),
    ("deny", "networks.deny = ['192.0.2.0/24']"),
];

/// The rules before and after, the prefixes that it drops, and the keys that it names.
const CHANGES: [[&str; 4]; 20] = [
    ["keyed", "bot deny moved keyed", "", ""],
    ["bot keyed", "keyed", "", ""],
    ["keyed", "closed open keyed", "", ""],
    ["a ttl b", "b longer a", "", ""],
    ["keyed", "keyed-b keyed", "/b/", "rule.rule-1"],
    ["b", "a b", "/a/", "rule.rule-1.request_set"],
    ["a ab b", "b", "/a/", "rule.rule-1.request_set rule.rule-2.request_set"],
    ["a", "bot a2", "/a/", "rule.rule-2.request_set"],
    ["a", "b", "/a/ /b/", "rule.rule-1.when"],
    ["a ab", "ab a", "/a/b/", "rule"],
    ["", "escaped", "/a/", "rule.rule-1.set_cookie"],
    ["", "regex", "/a/", "rule.rule-1.set_cookie"],
    ["", "any-case", "/", "rule.rule-1.set_cookie"],
    ["", "suffix", "/", "rule.rule-1.set_cookie"],
    ["unless", "", "/", "rule.rule-1.set_cookie"],
    ["", "rewrite", "/b/", "rule.rule-1.rewrite"],
    ["rewrite a", "rewrite a2", "/a/", "rule.rule-2.request_set"],
    ["force", "force ttl-a", "/a/", "rule.rule-2"],
    ["bucket ttl", "bucket bot longer", "", ""],
    ["bucket c", "bucket", "/c@2x/", "rule.rule-1.set_cookie"],
];

fn build_sites(column: usize) -> Vec<Site> {
    let sites = CHANGES.iter().enumerate().map(|(number, change)| {
        let names = change[column].split_whitespace().filter(|name| *name != "bucket");
        let rules = names.map(|name| RULES.iter().find(|rule| rule.0 == name).unwrap().1);
        let rules = Vec::from_iter(rules.map(|keys| format!("{{ {keys} }}"))).join(",");
        let origin = if change[column].contains("bucket") { "bucket" } else { "origin-1" };
        let head = format!("name = 's{number}'\nhosts = ['s{number}']\norigins = ['{origin}']");
        toml::from_str(&format!("{head}\nrule = [{rules}]")).unwrap()
    });
    sites.collect()
}

/// For each site, the paths that send `content` once the origin has it.
async fn list_fetched(
    origin: &ScriptedOrigin,
    edge: &EdgeProcess,
    content: &'static str,
) -> Vec<Vec<&'static str>> {
    origin.script_default(ok(content).header("cache-control", "max-age=3600"));
    let mut client = Client::http1(edge.url()).await.unwrap();
    let mut all = vec![Vec::new(); CHANGES.len()];
    for (number, fetched) in all.iter_mut().enumerate() {
        for path in PATHS {
            let mut request = get(path);
            request.headers_mut().insert("host", format!("s{number}").parse().unwrap());
            let reply = client.send(request).await.unwrap();
            assert_eq!(reply.status, 200, "{:?} {path}", CHANGES[number]);
            fetched.extend((reply.text() == content).then_some(path));
        }
    }
    all
}

/// An edge that has cached all paths, and whose file has the changed sites.
async fn start_edge(origin: &ScriptedOrigin, disk: Option<&Path>) -> EdgeProcess {
    origin.script("/unhealthy", status(500));
    let edge = EdgeProcess::start(origin, |edge| {
        edge.site = build_sites(0);
        disk.into_iter().for_each(|folder| add_disk(edge, folder));
        let mut bucket = edge.origin[0].clone();
        bucket.name = "bucket".parse().unwrap();
        bucket.s3 = Some(
            toml::from_str("bucket = 'media'\nindex = 'i'\nstyle = 'path'\nkey = 'ID:SECRET'")
                .unwrap(),
        );
        edge.peers.insert(bucket.name.clone(), origin.address().parse().unwrap());
        edge.origin.push(bucket);
    })
    .await;
    if disk.is_some() {
        wait_for_disk(&edge).await;
    }
    list_fetched(origin, &edge, "old").await;
    write_sites(&edge, build_sites(1));
    edge
}

async fn assert_dropped(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    for (change, fetched) in CHANGES.iter().zip(list_fetched(origin, edge, "new").await) {
        let is_dropped = |path: &&str| {
            let mut path = path.replace("%61", "a");
            if change[0].contains("rewrite") && path == "/b/1" {
                path = "/a/1".to_owned();
            }
            change[2].split_whitespace().any(|prefix| path.starts_with(prefix))
        };
        assert_eq!(fetched, Vec::from_iter(PATHS.into_iter().filter(is_dropped)), "{change:?}");
    }
}

#[tokio::test]
async fn a_reload_drops_what_it_and_the_preview_report() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_edge(&origin, None).await;
    let mut previews = Vec::new();
    for (change, site) in CHANGES.iter().zip(build_sites(1)) {
        let url = format!("{}/v1/sites/{}/preview", edge.admin(), site.name);
        let headers = [("content-type", "application/json")];
        let body = without_defaults(&site).to_string();
        let reply = Client::request(Method::POST, &url, &headers, body.into()).await;
        assert_eq!(reply.status, 200, "{reply:?}");
        let [.., prefixes, keys] = change.map(|words| Vec::from_iter(words.split_whitespace()));
        let want = json!({"site": site.name, "prefixes": prefixes, "keys": keys});
        let want = (!prefixes.is_empty()).then_some(want);
        assert_eq!(reply.json()["dropped"], json!(want), "{change:?}");
        previews.extend(want);
    }
    assert!(list_fetched(&origin, &edge, "previewed").await.concat().is_empty());
    previews.sort_by_key(|one| one["site"].to_string());
    assert_eq!(reload(&edge).await["dropped"], Value::from(previews));
    assert_dropped(&origin, &edge).await;

    // What the old keys had must not return with them.
    write_sites(&edge, build_sites(0));
    reload(&edge).await;
    assert_dropped(&origin, &edge).await;
}

#[tokio::test]
async fn a_change_while_the_edge_is_stopped_drops_the_same_paths_once() {
    let origin = ScriptedOrigin::start().await;
    let folder = tempfile::tempdir().unwrap();
    let mut edge = start_edge(&origin, Some(folder.path())).await;
    restart(&mut edge).await;
    assert_dropped(&origin, &edge).await;
    restart(&mut edge).await;
    assert!(list_fetched(&origin, &edge, "again").await.concat().is_empty());
}
