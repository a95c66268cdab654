//! Commands and the console refuse the same sites, for the same reason: those that an edge would
//! reject.

use std::fs;

use http::Method;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

use crate::console::Console;
use crate::fail_closed::reconfigure;

const PATH: &str = "/v1/sites/shop";
const GOOD: &str = "hosts = ['shop.example']\norigin = 'origin-1'\n";

/// An edit of the current version of the site.
async fn build_edit(console: &Console, text: &str) -> Value {
    let site = eventually("the console reads the site", WAIT_TIMEOUT, async || {
        let reply = console.ask(Method::GET, PATH, &Value::Null).await;
        (reply.status == 200).then(|| reply.json())
    });
    json!({"version": site.await["version"], "text": text})
}

#[tokio::test]
async fn what_an_edge_would_reject_is_not_saved() {
    let mut cluster = Cluster::start(&["--regions", "fra,nrt", "--replicas", "1"]).await;
    reconfigure(&mut cluster, |node| {
        if node["name"].as_str() == Some("nrt-1") {
            node["control"].as_table_mut().unwrap().insert("max_origins".to_owned(), 1.into());
        }
    })
    .await;
    let console = Console::of(&cluster);
    let file = cluster.home().join("shop.toml");
    let put = ["site", "put", "shop", file.to_str().unwrap()];
    fs::write(&file, GOOD).unwrap();
    cluster.run_ok(&put).await;
    cluster.run_ok(&["site", "add", "blog", "blog.example", "--origin", "origin-1"]).await;

    let taken = GOOD.replace("shop.", "blog.");
    let too_many =
        "hosts = ['shop.example']\norigins = ['http://127.0.0.1:1', 'http://127.0.0.1:2']";
    let no_code = format!("{GOOD}function.code = 'sha256:{}'", "0".repeat(64));
    for (text, line, reason) in [
        (&*GOOD.replace("origin-1", "nope"), json!(2), r#"no edge has the origin "nope""#),
        (&taken, json!(1), r#"it: hosts[0] = "blog.example": already belongs to site blog"#),
        (too_many, Value::Null, "nrt-1 would reject it: sites would have more origins"),
        (&no_code, Value::Null, "of its function has not arrived"),
    ] {
        let edit = build_edit(&console, text).await;
        let check = console.ask(Method::POST, &format!("{PATH}/check"), &edit).await.json();
        let message = check["errors"][0]["message"].as_str().unwrap_or_default();
        assert!(message.contains(reason) && check["errors"][0]["line"] == line, "{check}");
        fs::write(&file, text).unwrap();
        let tried = cluster.run(&[&put[..], &["--dry-run"]].concat()).await;
        assert!(!tried.status.success() && tried.stderr.contains(message), "{tried:?}");
    }

    // Only one edge rejects this. The writes run together, as each first waits for it to give in.
    fs::write(&file, too_many).unwrap();
    let edit = build_edit(&console, too_many).await;
    let rollout = json!({"edit": edit, "stages": ["fra"], "hold": "1h"});
    let rollout_path = format!("{PATH}/rollout");
    let staged_put = [&put[..], &["--stages", "fra", "--detach"]].concat();
    let value = r#"{"hosts": ["blog.example"], "origin": "origin-1"}"#;
    let config_put = ["config", "put", "site/shop", value];
    let (saved, staged, plain, in_stages, register) = tokio::join!(
        console.ask(Method::PUT, PATH, &edit),
        console.ask(Method::POST, &rollout_path, &rollout),
        cluster.run(&put),
        cluster.run(&staged_put),
        cluster.run(&config_put),
    );
    for said in [saved.text(), staged.text(), &plain.stderr, &in_stages.stderr, &register.stderr] {
        assert!(said.contains("site shop is not saved: "), "{said}");
    }
    assert_eq!(build_edit(&console, too_many).await, edit, "the version is the same");

    let forced = cluster.run(&[&put[..], &["--force"]].concat()).await;
    assert!(forced.stderr.contains("is saved, but nrt-1 rejects it"), "{forced:?}");
    let rollback = format!("{PATH}/rollback");
    let restored = console.ask(Method::POST, &rollback, &json!({"to": 1})).await.json();
    assert_eq!(restored, json!({"edges": ["fra-1", "nrt-1"], "unknown": [], "failure": null}));
    let to_rejected = json!({"to": 2});
    let (clicked, typed) = tokio::join!(
        console.ask(Method::POST, &rollback, &to_rejected),
        cluster.run(&["site", "rollback", "shop", "--to", "2"]),
    );
    for said in [clicked.text(), &typed.stderr] {
        assert!(said.contains("site shop is not saved: nrt-1 would reject it"), "{said}");
    }
}

#[tokio::test]
async fn a_rejected_site_with_secrets_can_be_corrected_and_removed() {
    let cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let console = Console::of(&cluster);
    let rule = json!({"request_set": ["X-Key: hidden"]});
    let site = json!({"value": {"hosts": ["shop.example"], "origin": "nope", "rule": [rule]}});
    let control = Control::for_cluster(&cluster);
    let stored = control.call(Method::PUT, "/v1/config/site/shop", &[], site.to_string()).await;
    assert!(stored.status.is_success(), "{stored:?}");

    let old = build_edit(&console, "").await["version"].as_str().unwrap().to_owned();
    let shown = console.ask(Method::GET, PATH, &Value::Null).await.json();
    let corrected = shown["text"].as_str().unwrap().replace("nope", "origin-1");
    let edit = build_edit(&console, &corrected).await;
    let saved = console.ask(Method::PUT, PATH, &edit).await.json();
    assert_eq!(saved["applied"]["edges"], json!(["fra-1"]), "{saved}");

    let remove = async |version: &str| {
        console.ask(Method::DELETE, &format!("{PATH}?version={version}"), &Value::Null).await
    };
    assert_eq!(remove(&old).await.status, 409);
    let removed = remove(saved["version"].as_str().unwrap()).await.json();
    assert_eq!(removed["applied"]["edges"], json!(["fra-1"]), "{removed}");
    assert!(!cluster.run_ok(&["site", "list"]).await.contains("shop"));
}
