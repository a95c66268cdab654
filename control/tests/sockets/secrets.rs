//! Secrets of sites: sealed wherever replicas store, send or show them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use meridian_config::control::Control;
use meridian_config::site_secrets::has_encrypted;
use meridian_control_wire::frame::Frame;
use serde_json::{Value, json};

use crate::harness::{
    Answer, CONFIGURER, FakeEdge, Replica, ask, eventually, is_ordered_elsewhere,
};
use crate::stream_client::Listening;

pub(crate) const OLD: &str = "0123456789abcdef0123456789abcdef";
pub(crate) const NEW: &str = "fedcba9876543210fedcba9876543210";
/// What must not be found.
const SECRET: &str = "c2VjcmV0LW9mLXNob3A";
const SITE: &str = "/v1/config/site/shop";

/// Gives a replica a seal file.
pub(crate) fn seal(config: &mut Control, lines: &str) {
    let file = config.data.with_file_name("seal");
    fs::write(&file, lines).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    config.encryption_key_file = Some(file);
}

fn site(fields: &[&str]) -> Value {
    json!({"hosts": ["shop.example"], "origins": ["o"],
        "rule": [{"name": "login", "request_set": fields}]})
}

fn credentials() -> String {
    format!("Authorization: Basic {SECRET}")
}

async fn put(replica: &Replica, target: &str, value: &Value, tag: &str) -> Answer {
    let put = ask(replica.address, "PUT", target).bearer(CONFIGURER).body(json!({"value": value}));
    let put = if tag.is_empty() { put } else { put.header("if-match", tag) };
    put.send().await
}

/// Whether a file below `folder` contains `text`.
pub(crate) fn is_on_disk(folder: &Path, text: &str) -> bool {
    fs::read_dir(folder).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return is_on_disk(&path, text);
        }
        let bytes = fs::read(&path).unwrap();
        bytes.windows(text.len()).any(|part| part == text.as_bytes())
    })
}

/// The value of the site that a new edge gets.
async fn told(address: std::net::SocketAddr, edge: &FakeEdge) -> Value {
    let (frames, _) = Listening::open(address, edge, None).await.until_bookmark().await;
    let site = frames.into_iter().find_map(|frame| match frame {
        Frame::Config { key, value, .. } if key == "site/shop" => value,
        _ => None,
    });
    site.expect("the edge gets the site")
}

/// The classes of data to test: an external engine has no `ap` mode.
pub(crate) fn modes() -> &'static [&'static str] {
    if is_ordered_elsewhere() { &["cp"] } else { &["cp", "ap"] }
}

#[tokio::test]
async fn old_key_names_are_refused_without_their_secrets() {
    let replica = Replica::start_with(|config| seal(config, OLD)).await;
    let hash = "$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu";
    let site = json!({"hosts": ["shop.example"], "origins": ["o"], "default_lifetime": "1m",
        "rule": [{"name": "login", "passwords": {"users": {"anna": hash}}}]});
    let refused = put(&replica, SITE, &site, "").await;
    assert!(refused.status == 422 && !refused.text().contains(hash), "{refused:?}");
    for name in ["`default_ttl`", "`basic_auth`"] {
        assert!(refused.text().contains(name), "{name} in {refused:?}");
    }
    replica.stop().await;
}

#[tokio::test]
async fn no_file_and_no_answer_has_a_secret() {
    for mode in modes() {
        let replica = Replica::start_with(|config| {
            seal(config, OLD);
            config.consistency = mode.parse().unwrap();
        })
        .await;
        let data = replica.folder.path().join("data");
        let stored = put(&replica, SITE, &site(&[&credentials()]), "").await;
        assert_eq!(stored.status, 200, "{stored:?}");
        let mut answers = vec![stored];
        // A program that changes something else writes back what it has read.
        let read = replica.get(SITE).await;
        let mut value = read.json()["value"].clone();
        assert!(has_encrypted(&value), "{value}");
        value["rule"][0]["name"] = json!("other");
        let fields = value["rule"][0]["request_set"].as_array_mut().unwrap();
        fields.push(json!(format!("X-Key: {SECRET}")));
        let written = put(&replica, SITE, &value, read.header("etag")).await;
        assert_eq!(written.status, 200, "{written:?}");
        assert_eq!(
            written.json()["value"]["rule"][0]["request_set"][0],
            value["rule"][0]["request_set"][0]
        );
        let broken = site(&[&credentials(), SECRET, &format!("Host: {SECRET}")]);
        let refused = put(&replica, SITE, &broken, "").await;
        assert_eq!(
            (refused.status, refused.code().as_str()),
            (422, "invalid_value"),
            "{refused:?}"
        );
        answers.extend([read, written, refused]);
        for target in ["/v1/config", "/v1/conflicts", "/v1/status", "/metrics", SITE] {
            answers.push(ask(replica.address, "GET", target).bearer(CONFIGURER).send().await);
        }
        let shown = answers.iter().find(|answer| answer.text().contains(SECRET));
        assert!(shown.is_none(), "{mode}: {shown:?}");
        assert!(!is_on_disk(&data, SECRET), "{mode}");
        replica.stop().await;
    }
}

#[tokio::test]
async fn without_a_seal_file_secrets_are_redacted_and_survive_an_edit() {
    for mode in modes() {
        let replica =
            Replica::start_with(|config| config.consistency = mode.parse().unwrap()).await;
        let clear = site(&[&credentials()]);
        let list = |target| ask(replica.address, "GET", target).bearer(CONFIGURER).send();
        let (written, read) = (put(&replica, SITE, &clear, "").await, replica.get(SITE).await);
        for answer in [&written, &read, &list("/v1/config").await] {
            assert!(answer.status == 200 && !answer.text().contains(SECRET), "{answer:?}");
        }
        let (mut edited, mut want) = (read.json()["value"].clone(), clear);
        (edited["stale_max"], want["stale_max"]) = (json!("2d"), json!("2d"));
        assert_eq!(put(&replica, SITE, &edited, read.header("etag")).await.status, 200);
        assert_eq!(put(&replica, "/v1/config/site/blog", &edited, "").await.status, 422);
        let backup = list("/v1/config?secrets=stored").await.json();
        assert_eq!(backup["registers"][0]["value"], want);
        let is_found = is_on_disk(&replica.folder.path().join("data"), SECRET);
        assert!(is_found || is_ordered_elsewhere(), "the search of the other test finds nothing");
        let sealed = put(&replica, SITE, &site(&["Authorization sealed:1:AAAA"]), "").await;
        assert_eq!((sealed.status, sealed.code().as_str()), (422, "invalid_value"));
        assert!(sealed.text().contains("no encryption_key_file"), "{sealed:?}");
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_sealed_text_is_refused_in_another_place() {
    let replica = Replica::start_with(|config| seal(config, OLD)).await;
    let stored = put(&replica, SITE, &site(&[&credentials()]), "").await.json()["value"].clone();
    let line = stored["rule"][0]["request_set"][0].as_str().unwrap();
    let renamed = site(&[&line.replace("Authorization", "X-Echo")]);
    for (target, value) in [("/v1/config/site/blog", &stored), (SITE, &renamed)] {
        let refused = put(&replica, target, value, "").await;
        assert_eq!((refused.status, refused.code().as_str()), (422, "invalid_value"));
        assert!(refused.text().contains("was encrypted for another"), "{refused:?}");
    }
    replica.stop().await;
}

#[tokio::test]
async fn old_sites_are_sealed_and_sealed_again_with_a_new_secret() {
    for mode in modes() {
        let mut replica =
            Replica::start_with(|config| config.consistency = mode.parse().unwrap()).await;
        let mut before = site(&[&credentials()]);
        put(&replica, SITE, &before, "").await;
        for lines in [OLD.to_owned(), format!("{NEW}\n{OLD}")] {
            let mut paused = replica.pause().await;
            seal(&mut paused.config, &lines);
            replica = paused.resume().await;
            assert!(!replica.get(SITE).await.text().contains(SECRET), "it shows none meanwhile");
            let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
            before = eventually("the site is sealed", async || {
                Some(told(replica.address, &edge).await)
                    .filter(|told| has_encrypted(told) && *told != before)
            })
            .await;
        }
        let mut paused = replica.pause().await;
        seal(&mut paused.config, NEW);
        let replica = paused.resume().await;
        let read = replica.get(SITE).await;
        let again = put(&replica, SITE, &read.json()["value"], read.header("etag")).await;
        assert_eq!((again.status, &again.json()["value"]), (200, &before), "{again:?}");
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_history_hides_secrets_and_follows_the_encryption_key() {
    let mut replica = Replica::start().await;
    put(&replica, SITE, &site(&[&credentials()]), "").await;
    put(&replica, SITE, &site(&["Authorization: other"]), "").await;
    let get = |target| ask(replica.address, "GET", target).bearer(CONFIGURER).send();
    let diff = "/v1/sites/shop/diff";
    for target in [diff, "/v1/sites/shop/history", "/v1/config/site_history/shop", "/v1/config"] {
        assert!(!get(target).await.text().contains(SECRET), "{target}");
    }
    assert!(get(diff).await.text().contains("(secret 2)"));
    for lines in [OLD.to_owned(), format!("{NEW}\n{OLD}")] {
        let before = replica.get(SITE).await.header("etag").to_owned();
        replica = replica.restart_with(|config| seal(config, &lines)).await;
        // Histories are encrypted before sites.
        eventually("the site is encrypted", async || {
            (replica.get(SITE).await.header("etag") != before).then_some(())
        })
        .await;
    }
    let replica = replica.restart_with(|config| seal(config, NEW)).await;
    let rollback = ask(replica.address, "POST", "/v1/sites/shop/rollback").bearer(CONFIGURER);
    let answer = rollback.body(json!({"to": 1})).send().await;
    assert!(answer.json()["revision"] == 3 && !answer.text().contains(SECRET), "{answer:?}");
    replica.stop().await;
}
