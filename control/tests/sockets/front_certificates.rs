//! Front doors show certificates that the control plane has ordered, and answer its CA.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use meridian_config::control::acme::{Acme, Challenge};
use meridian_config::tls::Tls;
use meridian_control_node::sys;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::roots;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::harness::{CONFIGURER, Door, Replica, ask, eventually};

const HOUR: u64 = 3_600;
const QUESTION: &str = "/.well-known/acme-challenge/abc";

fn seal(folder: &Path, name: &str, text: &str) -> PathBuf {
    let file = folder.join(name);
    fs::write(&file, text).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    file
}

/// A replica with a certificate for `shop.example`, and an order that waits for its CA.
async fn ordering(authority: &Authority, encryption_key_file: PathBuf) -> Replica {
    let (now, seals) = (sys::wall().as_secs(), Keyring::read(&encryption_key_file).unwrap());
    let sealed = |key: &str, value: &Value| -> Value {
        seals.encrypt(key, value.to_string().as_bytes()).unwrap().into()
    };
    let made = authority.issue(&["shop.example"], sys::wall(), sys::wall()).unwrap();
    let certificate = json!({"names": ["shop.example"], "chain": made.chain, "key": made.key,
        "valid_from": now, "expires": now + 9_000 * HOUR});
    let open = json!({"key": "none", "url": null});
    let order = json!({"names": ["new.example"], "open": open, "not_before": now + HOUR});
    let site =
        |host: &str| json!({"hosts": [host], "origins": ["origin-1"], "certificate": "acme"});
    // As an earlier leader has left them: a replica with [acme] takes no such values from outside.
    let before = Replica::start().await;
    for (key, value) in [
        ("site/shop", site("shop.example")),
        ("site/new", site("new.example")),
        ("tls/cert/shop", sealed("tls/cert/shop", &certificate)),
        ("tls/order/new", sealed("tls/order/new", &order)),
        ("tls/proof/abc", sealed("tls/proof/abc", &json!({"site": "new", "answer": "abc.xyz"}))),
    ] {
        let put = ask(before.address, "PUT", &format!("/v1/config/{key}")).bearer(CONFIGURER);
        assert_eq!(put.body(json!({ "value": value })).send().await.status, 200, "{key}");
    }
    let mut replica = before.pause().await;
    let directory = "https://ca.example/".to_owned(); // never asked: nothing is due
    let (contact, roots, profile) = (None, None, String::new());
    let challenge = Challenge::default();
    replica.config.acme = Some(Acme {
        directory,
        contact,
        profile,
        challenge,
        encryption_key_file,
        roots,
        external_account: None,
        dns: None,
    });
    replica.resume().await
}

fn tls() -> Tls {
    serde_json::from_value(json!({"listen": "127.0.0.1:0"})).unwrap()
}

async fn shows(door: &Door, authority: &Authority, name: &str) -> bool {
    let roots = roots::from_pem(authority.certificate.as_bytes()).unwrap();
    let connector = Connector::new(for_origins(roots, None, false).unwrap(), name).unwrap();
    let stream = TcpStream::connect(door.https.unwrap()).await.unwrap();
    connector.connect(stream).await.is_ok()
}

async fn wait_for_problem(door: &Door, code: &str) {
    eventually(code, async || {
        ask(door.admin, "GET", "/v1/status").send().await.text().contains(code).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_site_that_leaves_acme_keeps_its_certificate() {
    for source in ["files", "local"] {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::new("test", Scope::Everything, sys::wall()).unwrap();
        let key_file = seal(folder.path(), "seal", "0123456789abcdef0123456789abcdef");
        let replica = ordering(&authority, key_file.clone()).await;
        let door = Door::start(&[("control-1", replica.address)], |config| {
            config.tls = Some(tls());
            config.encryption_key_file = Some(key_file);
        })
        .await;
        let site =
            json!({"hosts": ["shop.example"], "origins": ["origin-1"], "certificate": source});
        let put = ask(replica.address, "PUT", "/v1/config/site/shop").bearer(CONFIGURER);
        assert_eq!(put.body(json!({ "value": site })).send().await.status, 200);
        wait_for_problem(&door, "certificate_not_renewed").await;
        assert!(shows(&door, &authority, "shop.example").await, "{source}");
        door.stop().await;
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_front_door_has_the_certificates_and_answers_of_edges() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("test", Scope::Everything, sys::wall()).unwrap();
    let encryption_key_file = seal(folder.path(), "seal", "0123456789abcdef0123456789abcdef");
    let other = seal(folder.path(), "other", "fedcba9876543210fedcba9876543210");
    let replica = ordering(&authority, encryption_key_file.clone()).await;
    let replicas = [("control-1", replica.address)];
    let state = folder.path().join("state");
    let start = async |encryption_key_file: &PathBuf| {
        Door::start(&replicas, |config| {
            (config.tls, config.encryption_key_file) =
                (Some(tls()), Some(encryption_key_file.clone()));
            config.state = Some(state.clone());
        })
        .await
    };
    let (door, stranger) = (start(&encryption_key_file).await, start(&other).await);
    eventually("the certificate is shown", async || {
        shows(&door, &authority, "shop.example").await.then_some(())
    })
    .await;
    assert!(!shows(&door, &authority, "other.example").await);
    let answer = door.get(QUESTION).await; // there is no edge to send it to
    assert_eq!((answer.status, answer.text()), (200, "abc.xyz"));
    assert_eq!(stranger.get(QUESTION).await.code(), "no_edge", "it has another seal");
    assert!(!shows(&stranger, &authority, "shop.example").await);
    wait_for_problem(&stranger, "encryption_key_refused").await;
    let status = ask(door.admin, "GET", "/v1/status").send().await;
    assert!(!status.ok_text().contains("encryption_key"));
    let target = "/v1/tls";
    assert_eq!(replica.get(target).await.status, 401);
    let guessed = ask(replica.address, "GET", target).bearer(CONFIGURER).send().await;
    assert_eq!(guessed.code(), "forbidden");

    stranger.stop().await;
    door.stop().await;
    replica.stop().await;
    let alone = start(&encryption_key_file).await;
    assert!(shows(&alone, &authority, "shop.example").await, "without the control plane");
    alone.stop().await;
}

#[tokio::test]
async fn local_certificates_need_no_encryption_key() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("test", Scope::Everything, sys::wall()).unwrap();
    fs::write(folder.path().join("ca.pem"), &authority.certificate).unwrap();
    seal(folder.path(), "ca.key", &authority.key);
    let replica = Replica::start().await;
    let site = json!({"hosts": ["a.example"], "origins": ["origin-1"], "certificate": "local"});
    let put = ask(replica.address, "PUT", "/v1/config/site/a").bearer(CONFIGURER);
    assert_eq!(put.body(json!({ "value": site })).send().await.status, 200);
    let replicas = [("control-1", replica.address)];
    let check_door = async || {
        let door = Door::start(&replicas, |config| {
            let local_authority = Some(folder.path().to_owned());
            config.tls = Some(Tls { local_authority, ..tls() });
            config.state = Some(folder.path().join("state"));
        })
        .await;
        eventually("the certificate is made", async || {
            shows(&door, &authority, "a.example").await.then_some(())
        })
        .await;
        assert!(!shows(&door, &authority, "b.example").await);
        door.stop().await;
    };
    check_door().await;
    replica.stop().await;
    check_door().await; // from its saved state
}

#[tokio::test]
async fn operators_cannot_take_the_place_of_a_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("test", Scope::Everything, sys::wall()).unwrap();
    let encryption_key_file = seal(folder.path(), "seal", "0123456789abcdef0123456789abcdef");
    let replica = ordering(&authority, encryption_key_file).await;
    for key in ["tls/cert/blog", "tls/order/blog", "tls/proof/x", "tls/account", "tls/tickets"] {
        let put = ask(replica.address, "PUT", &format!("/v1/config/{key}")).bearer(CONFIGURER);
        assert_eq!(put.body(json!({"value": "mine"})).send().await.code(), "forbidden", "{key}");
    }
    let put = ask(replica.address, "PUT", "/v1/config/tls/mine").bearer(CONFIGURER);
    assert_eq!(put.body(json!({"value": "mine"})).send().await.status, 200);
    replica.stop().await;
}
