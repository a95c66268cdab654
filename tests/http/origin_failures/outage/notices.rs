//! A child learns of a deleted page without a request for it, so its shield need not report it later.

use meridian_config::units::HumanDuration;
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::buckets::{send, wait_for_disk};
use crate::origin_failures::outage::withdrawal::{NO_RULES, STALE, wait_for_rechecks};
use crate::origin_failures::outage::{add_disk, page, purge, start_tiers_with};

const DELETED: [&str; 3] = ["/refused", "/deleted", "/grouped"];
const KEPT: [&str; 2] = ["/kept", "/bot"];

async fn fill_caches(origin: &ScriptedOrigin, child: &EdgeProcess) {
    for path in DELETED.into_iter().chain(KEPT) {
        origin.script_default(page("old", STALE).header("cache-groups", &format!("{path:?}")));
        assert_eq!(child.get(path).await.text(), "old");
    }
}

/// Only the shield sees this. The origin fails afterwards.
async fn delete_pages(origin: &ScriptedOrigin, shield: &EdgeProcess) {
    origin.script_fn("", |request| {
        let is_open = request.path == "/bot" && request.header("user-agent") != Some("bot");
        if is_open { page("old", STALE) } else { status(403) }
    });
    for path in ["/bot", "/refused"] {
        assert_eq!(shield.get_with(path, &[("user-agent", "bot")]).await.status, 403);
    }
    wait_for_rechecks(shield).await;
    origin.script_default(status(204).header("cache-group-invalidation", "\"/grouped\""));
    assert_eq!(send(shield, "DELETE /deleted", &[]).await.status, 204);
    origin.script_default(status(500));
}

async fn wait_for_notice(child: &EdgeProcess, path: &str) {
    let url = format!("{}/v1/explain?url={path}", child.admin());
    eventually(format!("the child knows that {path} is gone"), WAIT_TIMEOUT, async || {
        (Client::get(&url).await.json()["outage"]["reason"] == "withdrawn").then_some(())
    })
    .await;
}

/// Returns once the child has polled its shield.
async fn wait_for_poll(origin: &ScriptedOrigin, shield: &EdgeProcess, child: &EdgeProcess) {
    origin.script("/first", page("old", STALE));
    child.get("/first").await;
    send(shield, "DELETE /first", &[]).await;
    wait_for_notice(child, "/first").await;
}

async fn check_pages(child: &EdgeProcess) {
    for path in DELETED.into_iter().chain(KEPT) {
        let reply = child.get(path).await;
        assert_eq!(reply.text() == "old", KEPT.contains(&path), "{path}: {reply:?}");
    }
}

#[tokio::test]
async fn restarts_of_a_shield_without_a_disk_and_its_child_bring_no_page_back() {
    let origin = ScriptedOrigin::start().await;
    let secret = NamedTempFile::new().unwrap();
    let [mut shield, mut child] =
        start_tiers_with(&origin, secret.path(), NO_RULES, add_disk).await;
    wait_for_disk(&child).await;
    wait_for_poll(&origin, &shield, &child).await;
    fill_caches(&origin, &child).await;
    delete_pages(&origin, &shield).await;
    wait_for_notice(&child, "/deleted").await;
    shield.restart(Signal::KILL).await;
    check_pages(&child).await;
    child.restart(Signal::TERM).await;
    wait_for_disk(&child).await;
    check_pages(&child).await;
}

#[tokio::test]
async fn a_remembered_failure_brings_no_page_back() {
    let origin = ScriptedOrigin::start().await;
    let secret = NamedTempFile::new().unwrap();
    let [shield, child] = start_tiers_with(&origin, secret.path(), NO_RULES, |edge| {
        edge.site[0].failure_ttl = Some(HumanDuration::secs(3_600));
    })
    .await;
    origin.script_default(page("old", STALE));
    child.get("/page").await;
    // Without its own copy, the shield passes the error on.
    purge(&shield, json!({"url": "/page"})).await;
    origin.script_default(status(500));
    let reply = child.get("/page").await;
    assert_eq!(reply.text(), "old");
    assert!(reply.cache_statuses().contains("fra-1; fwd=stale; fwd-status=500"), "{reply:?}");
    origin.script_default(status(204));
    send(&shield, "DELETE /page", &[]).await;
    wait_for_notice(&child, "/page").await;
    assert_eq!(child.get("/page").await.status, 204);
}

#[tokio::test]
async fn a_child_that_was_stopped_catches_up_and_keeps_a_republished_page() {
    let origin = ScriptedOrigin::start().await;
    let secret = NamedTempFile::new().unwrap();
    let [mut shield, mut child] =
        start_tiers_with(&origin, secret.path(), NO_RULES, add_disk).await;
    wait_for_disk(&child).await;
    fill_caches(&origin, &child).await;
    child.process().signal(Signal::TERM);
    child.process().wait().await;
    delete_pages(&origin, &shield).await;
    child.start_again().await;
    wait_for_disk(&child).await;
    wait_for_notice(&child, "/deleted").await;
    check_pages(&child).await;

    origin.script_default(page("new", STALE));
    child.get("/deleted").await;
    origin.script_default(status(500));
    shield.restart(Signal::KILL).await;
    assert_eq!(child.get("/deleted").await.text(), "new");
}
