//! Files that change: a tag always matches the sent bytes.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use meridian_config::origin::Content;
use tokio::task::JoinSet;

use crate::server::{Running, config};

#[tokio::test]
async fn tags_change_with_the_content() {
    let origin = Running::folder(&[("a", b"version 0")]).await;
    let mut client = origin.client().await;
    let mut tags = Vec::new();
    for n in 0..10 {
        fs::write(origin.path("a"), format!("version {n}")).unwrap();
        let answer = client.get("/a").await;
        assert_eq!(answer.text(), format!("version {n}"));
        let tag = answer.field("etag").unwrap().to_owned();
        assert!(!tags.contains(&tag), "{tag} named another version before");
        tags.push(tag);
    }
    fs::write(origin.path("a"), "version 3").unwrap();
    assert_eq!(client.get("/a").await.field("etag"), Some(&*tags[3]));
}

#[tokio::test]
async fn concurrent_requests_hash_a_new_file_once() {
    let origin = Running::folder(&[("a", &vec![7; 3 << 20])]).await;
    let mut clients = JoinSet::new();
    for _ in 0..50 {
        let mut client = origin.client().await;
        clients.spawn(async move { client.exchange("HEAD", "/a", &[]).await.status });
    }
    assert!(clients.join_all().await.iter().all(|status| *status == 200));
    assert_eq!(origin.metric("origin_hashes_total").await, 1.0);
}

/// More than the buffers of both sockets, so that the file changes during the response.
const LARGE: usize = 64 << 20;

#[tokio::test]
async fn truncating_a_file_cuts_its_response() {
    let truncate = |path: &Path| File::options().write(true).open(path).unwrap().set_len(9);
    breaks_off(|path| truncate(path).unwrap()).await;
}

#[tokio::test]
async fn rewriting_a_file_cuts_its_response() {
    breaks_off(|path| fs::write(path, vec![8; LARGE]).unwrap()).await;
}

#[tokio::test]
async fn a_longer_version_is_no_append() {
    breaks_off(|path| {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&[8, 8], LARGE as u64 - 1).unwrap();
    })
    .await;
}

#[tokio::test]
async fn appending_to_a_file_leaves_its_response_whole() {
    let origin = Running::folder(&[("a", &vec![7; LARGE])]).await;
    let mut client = origin.client().await;
    client.ask("GET", "/a", &["Connection: close"]).await;
    client.head().await;
    let file = File::options().write(true).open(origin.path("a")).unwrap();
    file.write_all_at(b"more", LARGE as u64).unwrap();
    assert!(client.rest().await.0 == vec![7; LARGE]);
}

/// Changes the last byte, but not the size or the modification time.
fn rewrite_with_old_date(path: &Path) {
    let file = File::options().write(true).open(path).unwrap();
    let before = file.metadata().unwrap();
    file.write_all_at(&[8], before.len() - 1).unwrap();
    file.set_modified(before.modified().unwrap()).unwrap();
}

#[tokio::test]
async fn restoring_the_date_does_not_hide_a_rewrite() {
    breaks_off(rewrite_with_old_date).await;
}

#[tokio::test]
async fn large_files_get_a_tag_per_version_without_being_hashed() {
    let origin = Running::folder(&[]).await;
    File::create(origin.path("a")).unwrap().set_len(4 << 30).unwrap();
    let first = origin.exchange("HEAD", "/a", &[]).await;
    let condition = format!("If-Match: {}", first.field("etag").unwrap());
    let fields = ["Range: bytes=-1", condition.as_str()];
    assert_eq!(origin.exchange("GET", "/a", &fields).await.status, 206);
    rewrite_with_old_date(&origin.path("a"));
    assert_eq!(origin.exchange("GET", "/a", &fields).await.status, 412);
    assert_eq!(origin.metric("origin_hashed_bytes_total").await, 0.0);
}

#[tokio::test]
async fn placeholder_dates_validate_nothing() {
    let origin = Running::folder(&[]).await;
    for (seconds, want) in [(0, 200), (1, 200), (315_532_801, 200), (1_000_000_000, 304)] {
        let date = UNIX_EPOCH + Duration::from_secs(seconds);
        File::create(origin.path("a")).unwrap().set_modified(date).unwrap();
        let condition = format!("If-Modified-Since: {}", httpdate::fmt_http_date(date));
        assert_eq!(origin.exchange("GET", "/a", &[&condition]).await.status, want, "{seconds}");
    }
}

#[tokio::test]
async fn follows_a_switched_link_to_the_folder() {
    let home = tempfile::tempdir().unwrap();
    let at = |name: &str| home.path().join(name);
    let deploy = |release: &str| {
        fs::create_dir(at(release)).unwrap();
        fs::write(at(release).join("a"), release).unwrap();
        symlink(release, at("next")).unwrap();
        fs::rename(at("next"), at("current")).unwrap();
    };
    deploy("one");
    let content = Content { folder: Some(at("current")), ..Content::default() };
    let origin = Running::start(|_| config(content)).await;
    assert_eq!(origin.get("/a").await.text(), "one");
    deploy("two");
    assert_eq!(origin.get("/a").await.text(), "two");
    fs::remove_dir_all(at("one")).unwrap();
    assert!(origin.admin("GET", "/v1/paths", "").await.text().contains("\"/a\""));
}

#[tokio::test]
async fn only_live_playlists_and_missing_segments_expire_in_a_second() {
    let origin = Running::folder(&[]).await;
    let live = "public, max-age=1, must-revalidate";
    let rows = [
        ("a.m3u8", "", live),
        ("a.m3u8", "#EXTM3U\n#EXTINF:1,\n0.ts\n", live),
        ("a.m3u8", "#EXTM3U\n#EXTINF:1,\n0.ts\n#EXT-X-ENDLIST\n", "max-age=60"),
        ("a.m3u8", "#EXTM3U\n#EXT-X-STREAM-INF:BANDWIDTH=1\nb.m3u8\n", "max-age=60"),
        ("a.mpd", "<MPD type='dynamic'></MPD>", live),
        ("a.mpd", "<MPD type='static'></MPD>", "max-age=60"),
        ("0.ts", "", "max-age=60"),
    ];
    for (name, text, want) in rows {
        fs::write(origin.path(name), text).unwrap();
        let answer = origin.get(&format!("/{name}")).await;
        assert_eq!(answer.field("cache-control"), Some(want), "{name}: {text}");
    }
    assert_eq!(origin.get("/1.ts").await.field("cache-control"), Some(live));
}

async fn breaks_off(change: impl FnOnce(&Path)) {
    let origin = Running::folder(&[("a", &vec![7; LARGE])]).await;
    let mut client = origin.client().await;
    client.ask("GET", "/a", &[]).await;
    let head = client.head().await;
    assert_eq!(head.field("content-length"), Some(&*LARGE.to_string()));
    change(&origin.path("a"));
    let (body, _) = client.rest().await;
    assert!(body.len() < LARGE, "the whole came");
    assert!(body.iter().all(|byte| *byte == 7), "bytes of another version came");
}

#[tokio::test]
async fn replaced_files_are_sent_completely() {
    let origin = Running::folder(&[("a", &vec![7; LARGE])]).await;
    let mut client = origin.client().await;
    client.ask("GET", "/a", &[]).await;
    client.head().await;
    fs::write(origin.path("b"), "new").unwrap();
    fs::rename(origin.path("b"), origin.path("a")).unwrap();
    client.send("GET /a HTTP/1.1\r\nHost: t\r\nConnection: close\r\n\r\n").await;
    let (body, ended) = client.rest().await;
    ended.unwrap();
    assert!(body[..LARGE].iter().all(|byte| *byte == 7));
    assert!(body.ends_with(b"\r\n\r\nnew"), "the next request gets the new one");
}
