//! Rules that change while edges run, front doors, `explain` and seeds.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

const PAGE: &str = "/staff/page";
const CONTENT: &str = "for staff alone";
/// The same password, by two hashes, and another one.
const HASHES: [&str; 2] = [
    "$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu",
    "$5$rounds=1000$saltsalt$TWdBOWiYhmVJkQgbrDSNb2rxBkKSiutz24Rm5ti0vID",
];
const ANNA: [(&str, &str); 1] = [("authorization", "Basic YW5uYTpnZWhlaW0=")];

/// Gives the default site this rule, as soon as there is a leader.
async fn put(cluster: &Cluster, rule: &Value) {
    let url = format!("{}/v1/config/site/default", cluster.file().controls[0].url);
    let site = json!({"default": true, "origins": ["origin-1"], "rule": [rule]});
    let (body, token) = (json!({ "value": site }).to_string(), cluster.token());
    eventually("the rule is written", WAIT_TIMEOUT, async || {
        let reply = Client::put_json(&url, &body, Some(&token)).await;
        assert!(!reply.status.is_client_error(), "{reply:?}");
        reply.status.is_success().then_some(())
    })
    .await;
}

async fn put_users(cluster: &Cluster, users: &Value) {
    let when = json!({"path": ["/staff/*"]});
    put(cluster, &json!({"name": "staff", "when": when, "basic_auth": {"users": users}})).await;
}

async fn put_keys(cluster: &Cluster, keys: &[&str]) {
    put(cluster, &json!({"name": "s", "signed": {"keys": keys}})).await;
}

#[tokio::test]
async fn a_new_rule_protects_what_is_stored_at_every_listener() {
    let origin = ScriptedOrigin::start().await;
    origin.script(PAGE, ok(CONTENT).header("cache-control", "max-age=3600"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra"]).await;
    let pages = [cluster.file().site, cluster.edge("fra").url].map(|url| format!("{url}{PAGE}"));
    for page in &pages {
        assert_eq!(Client::get(page).await.text(), CONTENT);
    }
    put_users(&cluster, &json!({ "anna": HASHES[0] })).await;
    for page in &pages {
        eventually("the page is protected", WAIT_TIMEOUT, async || {
            (Client::get(page).await.status == 401).then_some(())
        })
        .await;
        assert_eq!(Client::get_with(page, &ANNA).await.text(), CONTENT);
    }
    // What operators may ask does not tell the page, and a seed opens nothing.
    assert!(!cluster.run_ok(&["explain", PAGE]).await.contains(CONTENT));
    cluster.run_ok(&["seed", PAGE]).await;
    cluster.run_ok(&["purge", "--url", PAGE, "--wait", "effective"]).await;
    for page in &pages {
        assert_eq!(Client::get(page).await.status, 401);
    }
    // The user is gone at once, though the edge remembers the password.
    put_users(&cluster, &json!({ "ben": HASHES[1] })).await;
    for page in &pages {
        eventually("the user has left", WAIT_TIMEOUT, async || {
            (Client::get_with(page, &ANNA).await.status == 401).then_some(())
        })
        .await;
        let ben = [("authorization", "Basic YmVuOmdlaGVpbQ==")];
        assert_eq!(Client::get_with(page, &ben).await.text(), CONTENT);
    }
}

/// Waits until the URL gets this status.
async fn becomes(url: &str, status: u16) {
    let what = format!("{url} is answered with {status}");
    eventually(what, WAIT_TIMEOUT, async || {
        (Client::get(url).await.status == status).then_some(())
    })
    .await;
}

#[tokio::test]
async fn keys_are_replaced_while_clients_use_them() {
    let origin = ScriptedOrigin::start().await;
    origin.script(PAGE, ok(CONTENT).header("cache-control", "max-age=3600"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra"]).await;
    let [old, new] = ["0123456789abcdef0123456789abcdef", "fedcba9876543210fedcba9876543210"];
    let file = cluster.home().join("new-key");
    std::fs::write(&file, new).unwrap();
    let page = format!("{}{PAGE}", cluster.edge("fra").url);
    put_keys(&cluster, &[old]).await;
    becomes(&page, 403).await;
    let by_old = cluster.run_ok(&["sign", &page]).await.trim().to_owned();
    assert_eq!(Client::get(&by_old).await.text(), CONTENT, "{by_old}");
    let by_file = cluster.run_ok(&["sign", &page, "--key", file.to_str().unwrap()]).await;
    assert_eq!(Client::get(by_file.trim()).await.status, 403);
    put_keys(&cluster, &[new, old]).await;
    becomes(by_file.trim(), 200).await;
    let by_new = cluster.run_ok(&["sign", &page]).await.trim().to_owned();
    for url in [&by_old, &by_new] {
        assert_eq!(Client::get(url).await.text(), CONTENT, "{url}");
    }
    put_keys(&cluster, &[new]).await;
    becomes(&by_old, 403).await;
    assert_eq!(Client::get(&by_new).await.text(), CONTENT, "{by_new}");
    // The same page through the front door, which passes requests on.
    let by_new = by_new.replace(&cluster.edge("fra").url, &cluster.file().site);
    assert_eq!(Client::get(&by_new).await.text(), CONTENT, "{by_new}");
    assert_eq!(Client::get(&by_new.replace("mac=", "mac=0")).await.status, 403);
}
