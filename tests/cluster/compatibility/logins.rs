//! The disk cache of 0.5.0, which has responses for a login that nothing marks as such.
//!
//! Those are fresh for a year after the recording, and usable in an outage for another one.

use std::fs;
use std::time::SystemTime;

use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{released, unpack};
use crate::site::changes::{add_disk, wait_for_disk};

/// Cached for Anna: by the heuristic, as `public, max-age=0`, and by the `ttl` of a former rule.
const PRIVATE_PATHS: [&str; 3] = ["/file.pdf", "/download", "/account"];
const ANNA: Option<&str> = Some("session=anna");
const OTHERS: [Option<&str>; 2] = [None, Some("session=bob")];

struct UpgradedEdge {
    origin: ScriptedOrigin,
    edge: EdgeProcess,
    home: TempDir,
}

impl UpgradedEdge {
    async fn start() -> Self {
        let home = unpack(&released("../64bfe810/disk.tar.gz")).await;
        let secret = home.path().join("node-secret");
        fs::write(&secret, "a-secret-for-this-test").unwrap();
        let sites = fs::read_to_string(released("../64bfe810/sites.toml")).unwrap();
        let sites: toml::Table = toml::from_str(&sites).unwrap();
        let origin = ScriptedOrigin::start().await;
        let edge = EdgeProcess::start(&origin, |edge| {
            edge.site = sites["site"].clone().try_into().unwrap();
            edge.site[0].serve_stale_after = Some(HumanDuration::secs(3_600));
            edge.site[1].serve_stale_after = Some(HumanDuration::millis(50));
            edge.shield = Some(toml::from_str(&format!("secret_file = {secret:?}")).unwrap());
            add_disk(edge, &home.path().join("meridian"));
        })
        .await;
        wait_for_disk(&edge).await;
        Self { origin, edge, home }
    }

    fn get(
        &self,
        site: &str,
        path: &str,
        cookie: Option<&'static str>,
    ) -> impl Future<Output = Reply> + use<> {
        let url = format!("{}{path}", self.edge.url());
        let host = format!("{site}.example");
        async move {
            let mut headers = vec![("host", host.as_str())];
            headers.extend(cookie.map(|cookie| ("cookie", cookie)));
            Client::get_with(&url, &headers).await
        }
    }
}

#[tokio::test]
async fn public_responses_outlast_the_upgrade() {
    let upgraded = UpgradedEdge::start().await;
    let UpgradedEdge { origin, edge, home } = &upgraded;
    // A clock that is behind that of the recording makes every response stale.
    let recorded_at = fs::metadata(home.path().join("meridian/disk/cached.tombstones")).unwrap();
    let is_fresh = recorded_at.modified().unwrap() < SystemTime::now();
    // The other two may have been made for a user, so they need a guest's 304.
    let rows = [("/max-age", is_fresh), ("/public-for-user", false), ("/rule-ttl", false)];
    for (path, must_hit) in rows {
        origin.script_fn(path, |seen| match seen.header("if-none-match") {
            Some(etag) => status(304).header("etag", etag),
            None => ok("new"),
        });
        let reply = upgraded.get("public", path, None).await;
        assert_eq!(reply.text(), "recorded", "{path}");
        assert!(reply.is_hit() || !must_hit, "{path}: {reply:?}");
    }
    origin.script("/withdrawn", status(503));
    assert_ne!(upgraded.get("public", "/withdrawn", None).await.text(), "recorded");
    assert_eq!(edge.metric("edge_disk_errors_total").await, 0.0);
    let mut edge = upgraded.edge;
    let log = edge.process().stderr();
    assert!(!log.contains("cannot read"), "{log}");
}

#[tokio::test]
async fn only_the_origin_decides_who_gets_a_response_for_a_login() {
    for cookie in OTHERS {
        let upgraded = UpgradedEdge::start().await;
        for path in PRIVATE_PATHS {
            upgraded.origin.script(path, status(401));
            assert_eq!(upgraded.get("login", path, cookie).await.status, 401, "{path} {cookie:?}");
        }
    }
}

#[tokio::test]
async fn a_confirmation_for_the_user_does_not_share_the_response() {
    let upgraded = UpgradedEdge::start().await;
    for path in PRIVATE_PATHS {
        upgraded.origin.script_fn(path, |seen| {
            let is_conditional =
                seen.header("if-none-match").or(seen.header("if-modified-since")).is_some();
            match seen.header("cookie") {
                ANNA if is_conditional => status(304),
                ANNA => ok("recorded"),
                _ => status(503),
            }
        });
        assert_eq!(upgraded.get("login", path, ANNA).await.text(), "recorded", "{path}");
        assert_eq!(upgraded.origin.count(path), 1, "{path}");
        for cookie in OTHERS {
            let reply = upgraded.get("login", path, cookie).await;
            assert!(reply.status.is_server_error(), "{path} {cookie:?}: {reply:?}");
        }
    }
}

#[tokio::test]
async fn no_response_for_a_login_replaces_a_failure() {
    let upgraded = UpgradedEdge::start().await;
    let mut served = Vec::new();
    for path in PRIVATE_PATHS {
        upgraded.origin.script(path, status(503));
        for cookie in OTHERS.into_iter().chain([ANNA]) {
            if !upgraded.get("login", path, cookie).await.status.is_server_error() {
                served.push((path, cookie));
            }
        }
    }
    assert_eq!(served, []);
}

#[tokio::test]
async fn no_response_for_a_login_replaces_a_slow_one() {
    let upgraded = UpgradedEdge::start().await;
    let origin = &upgraded.origin;
    let stale = ok("stale").header("cache-control", "max-age=60").header("age", "120");
    origin.script("/stale", stale.header("etag", "\"1\""));
    upgraded.get("login", "/stale", None).await;
    let slow = Gate::closed();
    origin.script("/stale", ok("late").wait_for(&slow));
    let mut requests = JoinSet::new();
    for (path, cookie) in PRIVATE_PATHS.into_iter().zip([None, None, OTHERS[1]]) {
        origin.script(path, status(401).wait_for(&slow));
        let request = requests.spawn(upgraded.get("login", path, cookie));
        eventually("the request waits or has ended", WAIT_TIMEOUT, async || {
            (origin.count(path) > 0 || request.is_finished()).then_some(())
        })
        .await;
    }
    // This request is the last one, so the others have waited for `serve_stale_after` too.
    assert_eq!(upgraded.get("login", "/stale", None).await.text(), "stale");
    slow.open();
    let statuses = Vec::from_iter(requests.join_all().await.iter().map(|reply| reply.status));
    assert_eq!(statuses, [401; 3], "{PRIVATE_PATHS:?}");
}
