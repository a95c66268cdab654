//! Releases whose files were damaged on disk, or written by a later version.

use std::fs;
use std::path::Path;
use std::time::Duration;

use meridian_config::origin::{Origin, Releases};
use meridian_origin::bind;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::client::Answer;
use crate::releases::{FIRST, SECOND, manifest, order, prepared, publishing, sha256, switch};
use crate::server::Running;

fn config(folder: &Path, dir: &Path) -> Origin {
    let releases = Releases { folder: Some(folder.to_owned()), ..Releases::default() };
    Origin { releases, ..publishing(dir) }
}

/// An origin whose releases outlive it.
async fn started(folder: &Path) -> Running {
    Running::start(|dir| config(folder, dir)).await
}

/// A folder with both releases, of which the second is current, and their names.
async fn published() -> (TempDir, String, String) {
    let folder = TempDir::new().unwrap();
    let origin = started(folder.path()).await;
    let first = prepared(&origin, &FIRST).await;
    switch(&origin, "s1", &first).await;
    let second = prepared(&origin, &SECOND).await;
    switch(&origin, "s2", &second).await;
    origin.stopped().await;
    (folder, first, second)
}

async fn listed(origin: &Running) -> Value {
    serde_json::from_str(origin.admin("GET", "/v1/releases", "").await.text()).unwrap()
}

/// What the list says about a release.
async fn about(origin: &Running, release: &str) -> Value {
    let all = listed(origin).await;
    let mut all = all["releases"].as_array().unwrap().iter();
    all.find(|one| one["release"] == release).unwrap().clone()
}

fn is_refused(answer: &Answer) -> bool {
    answer.status == 500 && answer.field("cache-control") == Some("no-store")
}

#[tokio::test]
async fn damaged_files_are_not_served_until_they_are_published_again() {
    let (folder, _, _) = published().await;
    let blob = folder.path().join("blobs").join(sha256(b"css two"));
    for damaged in ["css twO", "css"] {
        fs::write(&blob, damaged).unwrap();
        let origin = started(folder.path()).await;
        for _ in 0..2 {
            let answer = origin.get("/app.2.css").await;
            assert!(is_refused(&answer), "{damaged}: {answer:?}");
        }
        assert_eq!(origin.get("/").await.text(), "two app.2.css", "the others are served");
        let answer =
            order(&origin, "POST /v1/releases", &sha256(damaged.as_bytes()), &manifest(&SECOND))
                .await;
        let reported: Value = serde_json::from_str(answer.text()).unwrap();
        assert_eq!(reported["missing"], json!({ sha256(b"css two"): 0 }));
        prepared(&origin, &SECOND).await;
        let answer = origin.get("/app.2.css").await;
        assert_eq!((answer.status, answer.text()), (200, "css two"));
        assert!(answer.field("cache-control").unwrap().contains("immutable"));
        origin.stopped().await;
    }
}

#[tokio::test]
async fn large_files_wait_for_their_hash_only_after_a_write() {
    let folder = TempDir::new().unwrap();
    let film = "a".repeat((4 << 20) + 1);
    let origin = started(folder.path()).await;
    switch(&origin, "s1", &prepared(&origin, &[("/film", &film)]).await).await;
    origin.stopped().await;
    let blob = folder.path().join("blobs").join(sha256(film.as_bytes()));
    fs::write(blob, vec![0; film.len()]).unwrap();
    let file = folder.path().join("history.json");
    let mut history: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    // With a switch after the write, the damage looks like a disk fault, which only a hash finds.
    for (switched_at, want) in [(1, 500), (4_000_000_000_000_u64, 200)] {
        history["orders"][1]["at_ms"] = json!(switched_at);
        fs::write(&file, history.to_string()).unwrap();
        let origin = started(folder.path()).await;
        let mut client = origin.client().await;
        assert_eq!(client.exchange("HEAD", "/film", &[]).await.status, want);
        let verified = async { while !is_refused(&client.exchange("HEAD", "/film", &[]).await) {} };
        timeout(Duration::from_secs(120), verified).await.unwrap();
        drop(client);
        origin.stopped().await;
    }
}

#[tokio::test]
async fn a_damaged_earlier_release_does_not_stop_the_origin() {
    let (folder, first, second) = published().await;
    let file = folder.path().join(format!("manifests/{first}.json"));
    let text = fs::read_to_string(&file).unwrap();
    let rows = [
        ("{\"fi".to_owned(), "is damaged"),
        (text.replace("app.1.css", "app.7.css"), "is damaged"),
        (text.replacen('{', "{\"version\":2,", 1), "newer Meridian: it has version 2"),
    ];
    for (damaged, why) in rows {
        fs::write(&file, &damaged).unwrap();
        let origin = started(folder.path()).await;
        assert_eq!(origin.get("/").await.text(), "two app.2.css");
        let one = about(&origin, &first).await;
        assert!(one["unreadable"].as_str().unwrap().contains(why), "{one}");
        assert!(about(&origin, &second).await.get("unreadable").is_none());
        let wish = json!({ "release": first });
        let answer = order(&origin, "PUT /v1/releases/current", "s3", &wish).await;
        assert!(answer.code() == "conflict" && answer.text().contains(why), "{}", answer.text());

        // Another release does not remove what the damaged one needs.
        prepared(&origin, &[("/index.html", damaged.as_str())]).await;
        assert_eq!(fs::read_to_string(&file).unwrap(), damaged, "it stays as it is");
        let answer =
            order(&origin, "POST /v1/releases", &sha256(damaged.as_bytes()), &manifest(&FIRST))
                .await;
        let reported: Value = serde_json::from_str(answer.text()).unwrap();
        assert_eq!(reported["missing"], json!({}));
        assert_eq!(origin.get("/app.1.css").await.text(), "css one");
        origin.stopped().await;
    }
}

#[tokio::test]
async fn a_damaged_current_release_can_be_replaced() {
    let (folder, first, second) = published().await;
    let file = folder.path().join(format!("manifests/{second}.json"));
    fs::write(&file, "").unwrap();
    let origin = started(folder.path()).await;
    assert_eq!(listed(&origin).await["current"], json!(second));
    for path in ["/", "/docs/", "/app.2.css"] {
        assert!(is_refused(&origin.get(path).await), "{path} is not that of the content");
    }
    let paths: Value =
        serde_json::from_str(origin.admin("GET", "/v1/paths", "").await.text()).unwrap();
    assert_eq!(paths["paths"], json!([]));
    assert_eq!(origin.get("/app.1.css").await.text(), "css one", "for pages that are still open");

    // Its paths are not known, so that all are purged, as if there had been no release.
    assert_eq!(switch(&origin, "s3", &first).await["before"], Value::Null);
    assert_eq!(origin.get("/").await.text(), "one app.1.css");
    assert_eq!(prepared(&origin, &SECOND).await, second);
    assert_eq!(switch(&origin, "s4", &second).await["before"], json!(first));
    assert_eq!(origin.get("/").await.text(), "two app.2.css");
}

#[tokio::test]
async fn an_unreadable_history_is_refused_with_the_remedy() {
    let (folder, _, _) = published().await;
    let file = folder.path().join("history.json");
    let text = fs::read_to_string(&file).unwrap();
    let rows = [
        (text.replace("\"version\":1", "\"version\":2"), "start the newer one"),
        ("{\"orders\":[".to_owned(), "restore it from a copy, or remove it"),
    ];
    for (damaged, want) in rows {
        fs::write(&file, &damaged).unwrap();
        let dir = TempDir::new().unwrap();
        let error = bind(config(folder.path(), dir.path())).await.unwrap_err().to_string();
        assert!(error.contains("history.json") && error.contains(want), "{error}");
        assert_eq!(fs::read_to_string(&file).unwrap(), damaged, "it stays as it is");
    }
    fs::write(&file, text.replace("\"version\":1,", "")).unwrap(); // as the first origins wrote it
    assert_eq!(started(folder.path()).await.get("/").await.text(), "two app.2.css");
}
