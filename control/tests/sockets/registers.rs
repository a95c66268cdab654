//! Configuration registers: revisions, conditions, sites.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use meridian_config::control::acme::{Acme, Challenge};
use meridian_config::site_secrets::is_encrypted;
use meridian_control_wire::frame::Frame;
use serde_json::{Value, json};

use crate::harness::{Answer, Ask, CONFIGURER, FakeEdge, PURGER, Replica, ask};
use crate::stream_client::Listening;

fn put(replica: &Replica, key: &str, value: Value) -> Ask {
    let target = format!("/v1/config/{key}");
    ask(replica.address, "PUT", &target).bearer(CONFIGURER).body(json!({ "value": value }))
}

async fn delete(replica: &Replica, key: &str) -> Answer {
    ask(replica.address, "DELETE", &format!("/v1/config/{key}")).bearer(CONFIGURER).send().await
}

#[tokio::test]
async fn registers_change_only_from_the_read_revision() {
    let replica = Replica::start().await;
    assert_eq!(replica.get("/v1/config/a/b").await.status, 404);
    let answer = put(&replica, "a/b", json!([1, null])).send().await;
    assert_eq!(answer.status, 200);
    let first = answer.header("etag").to_owned();
    let read = replica.get("/v1/config/a/b").await;
    assert_eq!(read.header("etag"), first);
    assert_eq!((&read.json()["key"], &read.json()["value"]), (&json!("a/b"), &json!([1, null])));
    let held = |tag: &str, value| put(&replica, "a/b", value).header("if-match", tag).send();
    let second = held(&first, json!(2)).await;
    assert_eq!(second.status, 200);
    let late = held(&first, json!(3)).await;
    assert_eq!((late.status, late.code().as_str()), (412, "rev_conflict"));
    assert_eq!(replica.get("/v1/config/a/b").await.json()["value"], 2);
    let new = put(&replica, "a/b", json!(4)).header("if-none-match", "*").send().await;
    assert_eq!(new.status, 412);
    let replica = replica.pause().await.resume().await;
    assert_eq!(replica.get("/v1/config/a/b").await.header("etag"), second.header("etag"));
    assert_eq!(delete(&replica, "a/b").await.status, 204);
    assert_eq!(delete(&replica, "a/b").await.status, 404);
    assert_eq!(replica.get("/v1/config/a/b").await.status, 404);
    let null = put(&replica, "a/b", Value::Null).send().await; // an ordinary value
    assert_eq!((null.status, null.json()["value"].clone()), (200, Value::Null));
    let replica = replica.pause().await.resume().await;
    let null = replica.get("/v1/config/a/b").await;
    assert_eq!((null.status, null.json()["value"].clone()), (200, Value::Null));
    replica.stop().await;
}

#[tokio::test]
async fn lists_keys_without_values() {
    let replica = Replica::start().await;
    for key in ["b", "a"] {
        assert_eq!(put(&replica, key, json!("a value")).send().await.status, 200);
    }
    let list = |query: &str| {
        ask(replica.address, "GET", &format!("/v1/config{query}")).bearer(CONFIGURER).send()
    };
    let keys = list("?only=keys").await.json();
    assert_eq!((&keys["registers"], &keys["next"]), (&json!([]), &Value::Null));
    let names: Vec<_> = keys["keys"].as_array().unwrap().iter().map(|one| &one["key"]).collect();
    assert_eq!(names, ["a", "b"]);
    assert!(keys["keys"][0]["position"].as_str() > keys["keys"][1]["position"].as_str());
    assert!(!keys.to_string().contains("a value"));
    assert!(list("").await.json().get("keys").is_none());
    assert_eq!(list("?only=values").await.status, 400);
    replica.stop().await;
}

#[tokio::test]
async fn rejects_invalid_registers() {
    let replica = Replica::start().await;
    let long = "x".repeat(256);
    for key in ["", "a//b", "/a", "a/", "a%20b", "..", "a/../b", "a/.", &long] {
        let answer = put(&replica, key, json!(1)).send().await;
        assert_eq!((answer.status, answer.code().as_str()), (400, "bad_request"), "{key}");
    }
    let large = put(&replica, "a", json!("x".repeat(1_001 << 10))).send().await;
    assert_eq!(large.code(), "too_large");
    let target = "/v1/config/a";
    let ask_put = |secret, body| ask(replica.address, "PUT", target).bearer(secret).body(body);
    for body in ["", "{}", r#"{"value":1,"vlaue":2}"#] {
        assert_eq!(ask_put(CONFIGURER, body).send().await.code(), "bad_request", "{body}");
    }
    assert_eq!(ask_put(PURGER, r#"{"value":1}"#).send().await.code(), "forbidden");
    let post = ask(replica.address, "POST", target).send().await;
    assert_eq!((post.status, post.header("allow")), (405, "GET, HEAD, PUT, DELETE"));
    assert_eq!(replica.get(target).await.status, 404);
    replica.stop().await;
}

#[tokio::test]
async fn rejects_unavailable_levels_and_reports_the_actual_one() {
    let replica = Replica::start().await;
    put(&replica, "a", json!(1)).send().await;
    let read = |level: &str| {
        ask(replica.address, "GET", "/v1/config/a").header("consistency", level).send()
    };
    for level in ["linearizable", "local"] {
        let answer = read(level).await;
        assert_eq!(answer.status, 200);
        let said = answer.header("meridian-consistency");
        assert!(said.starts_with(&format!("level={level}; basis=single-replica; ")), "{said}");
        assert!(said.contains("; position=") && said.contains("; wait="), "{said}");
        assert!(said.ends_with("; staleness=0s"), "{said}");
    }
    for level in ["lease", "bounded=250ms", "one", "quorum"] {
        assert_eq!(read(level).await.code(), "not_offered", "{level}");
    }
    assert_eq!(read("strong").await.code(), "bad_request");
    let missing = replica.get("/v1/config/b").await;
    assert!(missing.header("meridian-consistency").starts_with("level=linearizable"));
    replica.stop().await;
}

#[tokio::test]
async fn validates_sites_and_sends_them_to_edges() {
    let replica = Replica::start().await;
    let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
    let bad = json!({"origins": [], "hosst": ["a"], "profile": "fast"});
    let answer = put(&replica, "site/shop", bad).send().await;
    assert_eq!((answer.status, answer.code().as_str()), (422, "invalid_value"));
    let reported = answer.json()["violations"].to_string();
    for want in
        ["at least one origin", "did you mean `hosts`", "must be one of", "must name a host"]
    {
        assert!(reported.contains(want), "{want} in {reported}");
    }
    let mut before = Listening::open(replica.address, &edge, None).await;
    let (frames, _) = before.until_bookmark().await;
    assert_eq!(frames, []);
    let good = json!({"hosts": ["shop.example"], "origins": ["origin-1"]});
    let stored = put(&replica, "site/shop", good.clone()).send().await;
    assert_eq!(stored.status, 200, "{stored:?}");
    put(&replica, "other", json!(1)).send().await;
    assert_eq!(delete(&replica, "site/shop").await.status, 204);
    for want in [Some(good.clone()), None] {
        match before.news().await {
            Frame::Config { key, value, .. } => {
                assert_eq!((key.as_str(), value), ("site/shop", want))
            }
            other => panic!("{other:?}"),
        }
    }
    drop(before);
    put(&replica, "site/shop", good.clone()).send().await;
    // A new edge gets the current value, not the earlier ones, and the time of the site's return.
    let mut after = Listening::open(replica.address, &edge, None).await;
    let (frames, _) = after.until_bookmark().await;
    assert!(
        matches!(&frames[..], [Frame::Config { key, value: Some(value), .. }, Frame::Config { key: reset, .. }]
            if key == "site/shop" && *value == good && reset == "site_reset/shop"),
        "{frames:?}"
    );
    replica.stop().await;
}

#[tokio::test]
async fn secrets_are_sent_sealed_and_never_shown() {
    let replica = Replica::start_with(|config| {
        let encryption_key_file = config.data.with_file_name("seal");
        fs::write(&encryption_key_file, "0123456789abcdef0123456789abcdef").unwrap();
        fs::set_permissions(&encryption_key_file, Permissions::from_mode(0o600)).unwrap();
        let directory = "https://ca.example/".to_owned(); // no site wants a certificate
        let (contact, roots, profile) = (None, None, String::new());
        let challenge = Challenge::default();
        config.acme = Some(Acme {
            directory,
            contact,
            profile,
            challenge,
            encryption_key_file,
            roots,
            external_account: None,
            dns: None,
        });
    })
    .await;
    let edge = FakeEdge::start(replica.address, "fra-1", "fra").await;
    let mut stream = Listening::open(replica.address, &edge, None).await;
    match stream.news().await {
        Frame::Config { key, value: Some(Value::String(value)), .. } => {
            assert_eq!((key.as_str(), is_encrypted(&value)), ("tls/tickets", true));
        }
        other => panic!("{other:?}"),
    }
    for method in ["GET", "PUT"] {
        let asked = ask(replica.address, method, "/v1/config/tls/tickets").bearer(CONFIGURER);
        let answer = asked.body(json!({"value": 1})).send().await;
        assert_eq!((answer.status, answer.code().as_str()), (403, "forbidden"), "{method}");
    }
    // Other registers below `tls/` are free storage.
    assert_eq!(put(&replica, "tls/a", json!(1)).send().await.status, 200);
    assert_eq!(put(&replica, "tls/a", json!(2)).send().await.status, 200);
    assert_eq!(replica.get("/v1/config/tls/a").await.json()["value"], 2);
    let all = ask(replica.address, "GET", "/v1/config").bearer(CONFIGURER).send().await;
    let listed = all.json()["registers"].clone();
    assert_eq!((&listed[0]["key"], &listed[1]), (&json!("tls/a"), &Value::Null));
    assert_eq!(delete(&replica, "tls/tickets").await.status, 204);
    let removed = stream.news().await;
    assert!(matches!(removed, Frame::Config { value: None, .. }), "{removed:?}");
    assert!(matches!(stream.news().await, Frame::Config { value: Some(_), .. }), "new ones");
    replica.stop().await;
}
