//! An edit that removes the last entry of an access rule is rejected, and the path stays closed.

use std::fs;
use std::path::Path;

use meridian_control_tls::encrypted_sites::encrypt_secrets;
use meridian_control_tls::encryption::Keyring;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

const HASH: &str = "$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu";
const RULES: &str = "
[[rule]]
when.path = ['/0/*']
basic_auth.users.anna = 'HASH'
[[rule]]
when.path = ['/1/*']
signed.keys = ['0123456789abcdef0123456789abcdef']
[[rule]]
when.path = ['/2/*']
networks.allow = ['192.0.2.0/24']
[[rule]]
when.path = ['/3/*']
networks = { allow = ['192.0.2.0/24'], deny = ['192.0.2.7/32'] }
[[rule]]
when.path = ['/4/*']
forward_auth.url = 'ORIGIN/auth'
[[rule]]
when.path = ['/5/*']
unless = { network = ['192.0.2.0/24'], method = ['GET'] }
respond.status = 403
[[rule]]
when = { path = ['/0/open'], method = ['GET'] }
basic_auth = {}
";

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script("/auth", status(401));
    origin.script_default(ok("page"));
    origin
}

async fn put_site(cluster: &Cluster, site: &Value) -> ProcessOutput {
    let (site, dir) = (site.to_string(), cluster.dir().to_str().unwrap());
    Process::run(&["config", "put", "site/default", &site, "--dir", dir]).await
}

async fn read_status(cluster: &Cluster, host: &str, path: &str) -> u16 {
    let url = format!("{}{path}", cluster.edge("fra").url);
    Client::get_with(&url, &[("host", host)]).await.status.as_u16()
}

#[tokio::test]
async fn empty_lists_are_restored_from_earlier_releases_and_rejected_in_edits() {
    let (origin, folder) = (start_origin().await, tempfile::tempdir().unwrap());
    let file = folder.path().join("site.toml");
    let text = format!("origin = 'ORIGIN'{RULES}");
    fs::write(&file, text.replace("ORIGIN", &origin.url()).replace("HASH", HASH)).unwrap();
    let cluster = Cluster::start(&[file.to_str().unwrap()]).await;
    check_long_forms(&cluster, &origin).await;
    check_emptied_lists(&cluster, &file).await;
}

async fn check_emptied_lists(cluster: &Cluster, file: &Path) {
    let edits = [
        ("/0/basic_auth/users", json!({}), "has no users"),
        ("/1/signed/keys", json!([]), "must have a key"),
        ("/2/networks/allow", json!([]), "names no network"),
        ("/3/networks/allow", json!([]), "allows no network"),
        ("/4/forward_auth/url", Value::Null, "url: is required"),
        ("/5/unless/network", json!([]), "is empty"),
        ("/6/when/path", json!([]), "is empty"),
    ];
    cluster.run_ok(&["site", "move", "default"]).await;
    for source in ["the moved site", "the site from `config put`"] {
        let shown = cluster.run_ok(&["config", "get", "site/default"]).await;
        let shown: Value = serde_json::from_str(&shown).unwrap();
        for (list, empty, want) in &edits {
            let mut site = shown.clone();
            *site["rule"].pointer_mut(list).unwrap() = empty.clone();
            let ended = put_site(cluster, &site).await;
            assert!(
                !ended.status.success() && ended.stderr.contains(want),
                "{source}, {list}: {ended:?}"
            );
        }
        let ended = put_site(cluster, &shown).await;
        assert!(ended.status.success(), "{source}: {ended:?}");
        for (number, want) in [401, 403, 403, 403, 401, 403].into_iter().enumerate() {
            assert_eq!(read_status(cluster, "a", &format!("/{number}/a")).await, want, "{number}");
        }
        assert_eq!(read_status(cluster, "a", "/0/open").await, 200);
    }
    // Confirmed only if the edge shows the site as the command has written it.
    cluster.run_ok(&["site", "put", "default", file.to_str().unwrap()]).await;
}

/// The long forms of earlier releases are restored, and can be edited.
async fn check_long_forms(cluster: &Cluster, origin: &ScriptedOrigin) {
    let long_when = |path: &str| {
        json!({"path": [path], "host": [], "method": [], "header": [], "query": [], "status": [],
            "response_header": []})
    };
    let passwords = |users| json!({"realm": "restricted", "users": users, "htpasswd": ""});
    let mut site = json!({"hosts": ["old.example"], "origins": [origin.url()], "rule": [
        {"when": long_when("/staff/*"), "passwords": passwords(json!({"anna": HASH}))},
        {"when": long_when("/staff/open"), "passwords": passwords(json!({}))},
        {"networks": {"allow": [], "deny": ["192.0.2.0/24"], "allow_countries": [], "deny_countries": []}},
    ]});
    encrypt_secrets(
        &Keyring::read(&cluster.dir().join("encryption-key")).unwrap(),
        "old",
        &mut site,
    );
    let file = cluster.home().join("backup.json");
    let short = json!({"hosts": ["short.example"], "origins": [origin.url()],
        "rule": [{"when": {"path": []}, "bypass": true},
            {"when": {"host": ["short.example:8080"]}, "respond": {"status": 403}}]});
    let config = json!({"site/old": site, "site/short": short});
    let backup = json!({"meridian_backup": 1, "at": "", "drained": [], "config": config});
    fs::write(&file, backup.to_string()).unwrap();
    cluster.run_ok(&["restore", file.to_str().unwrap()]).await;
    eventually("the edge has the site", WAIT_TIMEOUT, async || {
        (read_status(cluster, "old.example", "/staff/pay").await == 401).then_some(())
    })
    .await;
    assert_eq!(read_status(cluster, "old.example", "/staff/open").await, 200);
    let again = cluster.run_ok(&["restore", file.to_str().unwrap()]).await;
    assert!(again.contains("already"), "{again}");

    cluster.run_ok(&["config", "set", "site/old", "default_ttl=1m"]).await;
}
