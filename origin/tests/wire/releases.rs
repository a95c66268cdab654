//! Releases: preparing, publishing, and the served files.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use meridian_config::origin::{Origin, Releases};
use meridian_config::shared::{Scope, Token};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::charsets::FILES;
use crate::client::{Answer, Client};
use crate::server::{Running, config, sample};

const SECRET: &str = "0123456789abcdef";

pub(crate) fn publishing(dir: &Path) -> Origin {
    let file = dir.join("token");
    fs::write(&file, SECRET).unwrap();
    fs::write(dir.join("other"), "fedcba9876543210").unwrap();
    let token = |name: &str, scope, file| Token {
        name: name.into(),
        scopes: vec![scope],
        sites: None,
        file,
    };
    Origin {
        releases: Releases { folder: Some(dir.join("releases")), ..Releases::default() },
        token: vec![
            token("ci", Scope::Publish, file),
            token("other", Scope::Purge, dir.join("other")),
        ],
        ..config(sample())
    }
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A manifest; a `!` before a path makes it immutable.
pub(crate) fn manifest<C: AsRef<[u8]>>(files: &[(&str, C)]) -> Value {
    let entry = |(path, content): &(&str, C)| {
        let (digest, size) = (sha256(content.as_ref()), content.as_ref().len());
        let immutable = path.starts_with('!');
        let entry = json!({"sha256": digest, "size": size, "immutable": immutable});
        (path.trim_start_matches('!').to_owned(), entry)
    };
    json!({ "files": files.iter().map(entry).collect::<serde_json::Map<_, _>>() })
}

async fn send(origin: &Running, line: &str, fields: &str, body: &[u8]) -> Answer {
    let mut client = Client::connect(origin.addresses.admin).await;
    let length = body.len();
    let head =
        format!("{line} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n{fields}");
    client.send([head.as_bytes(), b"\r\n", body].concat()).await;
    client.answer(line.split(' ').next().unwrap()).await
}

pub(crate) async fn order(origin: &Running, line: &str, key: &str, body: &Value) -> Answer {
    let fields = format!("Authorization: Bearer {SECRET}\r\nIdempotency-Key: {key}\r\n");
    send(origin, line, &fields, body.to_string().as_bytes()).await
}

/// Prepares a release with these files, and returns its name.
pub(crate) async fn prepared<C: AsRef<[u8]> + Debug>(
    origin: &Running,
    files: &[(&str, C)],
) -> String {
    let key = sha256(format!("{files:?}").as_bytes());
    let answer = order(origin, "POST /v1/releases", &key, &manifest(files)).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let reported: Value = serde_json::from_str(answer.text()).unwrap();
    for (_, content) in files {
        let digest = sha256(content.as_ref());
        if reported["missing"].get(&digest).is_some() {
            let line = format!("PUT /v1/releases/contents/{digest}");
            let token = format!("Authorization: Bearer {SECRET}\r\n");
            let answer = send(origin, &line, &token, content.as_ref()).await;
            assert_eq!(answer.status, 200, "{}", answer.text());
        }
    }
    reported["release"].as_str().unwrap().to_owned()
}

pub(crate) async fn switch(origin: &Running, key: &str, release: &str) -> Value {
    let wish = json!({ "release": release });
    let answer = order(origin, "PUT /v1/releases/current", key, &wish).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    serde_json::from_str(answer.text()).unwrap()
}

pub(crate) const FIRST: [(&str, &str); 4] = [
    ("/index.html", "one app.1.css"),
    ("/docs/index.html", "docs"),
    ("/app.css", "css one"),
    ("!/app.1.css", "css one"),
];
pub(crate) const SECOND: [(&str, &str); 5] = [
    ("/index.html", "two app.2.css"),
    ("/docs/index.html", "docs"),
    ("/404.html", "gone"),
    ("/app.css", "css two"),
    ("!/app.2.css", "css two"),
];

#[tokio::test]
async fn publishing_switches_at_once_and_keeps_old_assets() {
    let origin = Running::start(publishing).await;
    assert!(origin.get("/").await.text().contains("<html"), "the sample, until something comes");
    let first = prepared(&origin, &FIRST).await;
    assert!(origin.get("/").await.text().contains("<html"), "prepared is not served");
    let done = switch(&origin, "s1", &first).await;
    assert_eq!(done["changed"], json!(["/app.css", "/docs/index.html", "/index.html"]));
    assert_eq!((&done["before"], &done["switch"]), (&Value::Null, &json!(1)));

    let page = origin.get("/").await;
    assert_eq!((page.status, page.text()), (200, "one app.1.css"));
    assert_eq!(page.field("cache-control"), Some("max-age=0"));
    assert_eq!(page.field("cdn-cache-control"), Some("max-age=60"));
    assert_eq!(page.field("surrogate-key"), Some("file:* file:/index.html"));
    let tag = format!("\"{}\"", sha256(b"one app.1.css"));
    assert_eq!(page.field("etag"), Some(tag.as_str()));
    let asset = origin.get("/app.1.css").await;
    assert_eq!(asset.field("cache-control"), Some("public, max-age=31536000, immutable"));
    assert_eq!(asset.field("content-type"), Some("text/css; charset=utf-8"));
    assert_eq!(origin.get("/docs").await.field("location"), Some("/docs/"));

    let second = prepared(&origin, &SECOND).await;
    assert_eq!(origin.get("/app.2.css").await.text(), "css two", "before the switch already");
    let done = switch(&origin, "s2", &second).await;
    assert_eq!(done["changed"], json!(["/404.html", "/app.css", "/index.html"]));
    assert_eq!(done["before"], json!(first));
    assert_eq!(origin.get("/?x").await.text(), "two app.2.css");
    assert_eq!(origin.get("/app.1.css").await.text(), "css one", "yesterday's page works");
    let gone = origin.get("/nothing").await;
    assert_eq!((gone.status, gone.text()), (404, "gone"));
    let tags = "file:* file:/nothing file:/nothing/index.html file:/404.html";
    assert_eq!(gone.field("surrogate-key"), Some(tags));
    let listed: Value =
        serde_json::from_str(origin.admin("GET", "/v1/paths", "").await.text()).unwrap();
    assert_eq!(listed["paths"].as_array().unwrap().len(), 4);

    // A late repetition changes nothing; a rollback is a normal switch.
    assert_eq!(switch(&origin, "s1", &first).await["replayed"], json!(true));
    assert_eq!(origin.get("/").await.text(), "two app.2.css");
    let back = switch(&origin, "s3", &first).await;
    assert_eq!((&back["switch"], &back["replayed"]), (&json!(3), &json!(false)));
    assert_eq!(origin.get("/").await.text(), "one app.1.css");
    assert_eq!(origin.get("/app.2.css").await.text(), "css two");
    let list: Value =
        serde_json::from_str(origin.admin("GET", "/v1/releases", "").await.text()).unwrap();
    assert_eq!(list["current"], json!(first));
    let reported = origin.admin("GET", &format!("/v1/releases/{first}"), "").await;
    assert_eq!(serde_json::from_str::<Value>(reported.text()).unwrap(), manifest(&FIRST));
    assert_eq!(origin.admin("GET", "/v1/releases/..%2fhistory", "").await.status, 404);
    let states: Vec<&str> =
        list["releases"].as_array().unwrap().iter().map(|r| r["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["current", "kept"]);
}

#[tokio::test]
async fn returns_to_its_own_content() {
    let origin = Running::start(publishing).await;
    let release = prepared(&origin, &FIRST).await;
    switch(&origin, "s1", &release).await;
    let back = order(&origin, "PUT /v1/releases/current", "s2", &json!({"release": null})).await;
    let back: Value = serde_json::from_str(back.text()).unwrap();
    assert_eq!((&back["release"], &back["before"]), (&Value::Null, &json!(release)));
    assert!(origin.get("/").await.text().contains("<html"), "the sample again");
    assert_eq!(origin.get("/app.1.css").await.text(), "css one", "for pages that are still open");
    assert_eq!(switch(&origin, "s3", &release).await["before"], Value::Null);
    assert_eq!(origin.get("/").await.text(), "one app.1.css");
}

#[tokio::test]
async fn released_texts_have_their_charset() {
    let origin = Running::start(publishing).await;
    let files = FILES.map(|(name, content, _)| (format!("/{name}"), content));
    let files = files.each_ref().map(|(path, content)| (path.as_str(), *content));
    let release = prepared(&origin, &files).await;
    switch(&origin, "s1", &release).await;
    for (name, content, want) in FILES {
        for _ in 0..2 {
            let answer = origin.get(&format!("/{name}")).await;
            assert_eq!(answer.field("content-type"), Some(want), "{name}");
            assert_eq!(answer.body, content, "{name}");
        }
    }
}

#[tokio::test]
async fn publishing_needs_permission_and_complete_contents() {
    let origin = Running::start(publishing).await;
    let body = manifest(&FIRST).to_string();
    let rows = [
        ("", 401),
        ("Authorization: Bearer fedcba9876543210\r\nIdempotency-Key: a\r\n", 403),
        ("Authorization: Bearer 0123456789abcdef\r\n", 400),
        ("Authorization: Bearer 0123456789abcdef\r\nIdempotency-Key: a\r\n", 200),
    ];
    for (fields, want) in rows {
        let answer = send(&origin, "POST /v1/releases", fields, body.as_bytes()).await;
        assert_eq!(answer.status, want, "{fields} {}", answer.text());
    }
    let reported: Value = serde_json::from_str(
        order(&origin, "POST /v1/releases", "a", &manifest(&FIRST)).await.text(),
    )
    .unwrap();
    assert_eq!(reported["replayed"], json!(true));
    assert_eq!(reported["missing"].as_object().unwrap().len(), 3);
    let wish = json!({ "release": reported["release"] });
    let rows = [
        ("PUT /v1/releases/current", "b", wish.clone(), "conflict"), // its contents are missing
        ("PUT /v1/releases/current", "b", json!({"release": "x"}), "not_found"),
        ("PUT /v1/releases/current", "a", wish, "conflict"),
        ("PUT /v1/releases/current", "b", json!({}), "bad_request"),
        ("POST /v1/releases", "a", manifest(&SECOND), "idempotency_mismatch"),
        ("POST /v1/releases", "c", manifest(&[("/.git/config", "")]), "bad_request"),
        ("POST /v1/releases", "c", manifest(&[("!/app.1.css", "other")]), "conflict"),
        ("PUT /v1/releases/contents/ab", "c", json!({}), "not_found"),
        ("DELETE /v1/releases", "c", json!({}), "method_not_allowed"),
    ];
    for (line, key, body, want) in rows {
        let answer = order(&origin, line, key, &body).await;
        assert_eq!(answer.code(), want, "{line} {key}: {}", answer.text());
    }
}

#[tokio::test]
async fn restarted_origins_serve_the_same_release() {
    let origin = Running::start(publishing).await;
    let first = prepared(&origin, &FIRST).await;
    switch(&origin, "s1", &first).await;
    let second = prepared(&origin, &SECOND).await;
    switch(&origin, "s2", &second).await;
    let folder = origin.path("releases");
    let kept = tempfile::TempDir::new().unwrap();
    fs::rename(&folder, kept.path().join("releases")).unwrap();
    origin.stopped().await;
    let again = Running::start(|dir| Origin {
        releases: Releases { folder: Some(kept.path().join("releases")), ..Releases::default() },
        ..publishing(dir)
    })
    .await;
    assert_eq!(again.get("/").await.text(), "two app.2.css");
    assert_eq!(again.get("/app.1.css").await.text(), "css one");
    assert_eq!(switch(&again, "s1", &first).await["replayed"], json!(true));
}
