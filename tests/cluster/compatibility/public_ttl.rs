//! The disk cache of 0.7.0, which shared a user's response that had `public`, `s-maxage` or a rule's
//! `ttl`, and guessed TTLs for data and errors.
//!
//! Guessed TTLs and those of the rule end within a year of the recording, and no test depends on that.

use std::fs;
use std::time::SystemTime;

use meridian_tests::client::Reply;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use tempfile::TempDir;

use super::{released, unpack};
use crate::site::changes::{add_disk, wait_for_disk};

const HOSTS: [&str; 2] = ["plain.example", "lasting.example"];

/// Cached for Anna. The origin refuses them to others.
const PRIVATE_PATHS: [&str; 4] =
    ["/private/etag.pdf", "/private/no-etag.pdf", "/private/page", "/private/photo.jpg"];

async fn start_edge() -> (ScriptedOrigin, EdgeProcess, TempDir) {
    let home = unpack(&released("../a0efdb4d/disk.tar.gz")).await;
    let sites = fs::read_to_string(released("../a0efdb4d/sites.toml")).unwrap();
    let sites: toml::Table = toml::from_str(&sites).unwrap();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site = sites["site"].clone().try_into().unwrap();
        add_disk(edge, &home.path().join("meridian"));
    })
    .await;
    wait_for_disk(&edge).await;
    (origin, edge, home)
}

async fn get_as_guest(edge: &EdgeProcess, host: &str, path: &str) -> Reply {
    edge.get_with(path, &[("host", host), ("accept", "text/html, */*")]).await
}

fn confirm_etags(origin: &ScriptedOrigin) {
    origin.script_fn("", |seen| match seen.header("if-none-match") {
        Some(etag) => status(304).header("etag", etag),
        None => ok("new"),
    });
}

#[tokio::test]
async fn public_responses_stay_and_guessed_ttls_end() {
    let (origin, edge, home) = start_edge().await;
    confirm_etags(&origin);
    check_plain_max_age(&edge, &home).await;
    check_public_responses(&origin, &edge).await;
    check_guessed_ttls(&origin, &edge).await;
}

async fn check_plain_max_age(edge: &EdgeProcess, home: &TempDir) {
    // A clock that is behind that of the recording makes every response stale.
    let disk = fs::metadata(home.path().join("meridian/disk")).unwrap();
    let is_fresh = disk.modified().unwrap() < SystemTime::now();
    for host in HOSTS {
        for path in ["/page", "/script.js"] {
            let reply = get_as_guest(edge, host, path).await;
            let is_kept = reply.is_hit() && reply.text() == "recorded";
            assert!(is_kept || !is_fresh, "{host}{path}: {reply:?}");
        }
    }
    assert_eq!(edge.metric("edge_disk_errors_total").await, 0.0);
}

/// Each costs one 304.
async fn check_public_responses(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    for path in ["/public.js", "/public-for-user.js", "/photo.jpg"] {
        for host in HOSTS {
            for is_hit in [false, true] {
                let reply = get_as_guest(edge, host, path).await;
                assert_eq!((reply.text(), reply.is_hit()), ("recorded", is_hit), "{host}{path}");
            }
        }
        assert_eq!(origin.count(path), HOSTS.len(), "{path}");
    }
}

async fn assert_nothing_private_is_served(edge: &EdgeProcess) {
    for host in HOSTS {
        for path in PRIVATE_PATHS {
            for cookie in [&[][..], &[("cookie", "session=bob")]] {
                let headers = [&[("host", host), ("accept", "text/html, */*")], cookie].concat();
                let reply = edge.get_with(path, &headers).await;
                assert!(reply.status.as_u16() >= 400, "{host}{path} {cookie:?}: {reply:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_response_for_a_user_reaches_no_other_client() {
    for code in [403, 503] {
        let (origin, edge, _home) = start_edge().await;
        origin.script_default(status(code));
        assert_nothing_private_is_served(&edge).await;
    }
}

#[tokio::test]
async fn a_response_for_a_user_does_not_replace_a_dead_origin() {
    let (origin, edge, _home) = start_edge().await;
    drop(origin);
    assert_nothing_private_is_served(&edge).await;
}

async fn check_guessed_ttls(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    origin.script_default(ok("new"));
    for host in HOSTS {
        for path in ["/data.json", "/missing"] {
            assert_eq!(get_as_guest(edge, host, path).await.text(), "new", "{host}{path}");
        }
    }
}
