//! What a response takes along to its new owner, and what must not arrive there.

use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::Node;
use meridian_tests::control::Control;
use meridian_tests::origin::{Script, ScriptedOrigin, ok, status};
use meridian_tests::process::freeze;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

use super::{
    Region, check_copy_of_popular_url, check_frozen_and_killed_owner, is_local_hit, make_hot_copy,
    post, public,
};

impl Region {
    /// Sets the intent of `edge`, and waits until all responses have moved.
    async fn set_intent(&self, edge: &Node, state: &str) {
        let target = format!("/v1/edges/{}/intent", edge.name);
        let headers = [("content-type", "application/json")];
        let body = json!({ "state": state }).to_string();
        let reply =
            Control::for_cluster(&self.cluster).call(Method::PUT, &target, &headers, body).await;
        assert_eq!(reply.status, 204, "{reply:?}");
        let members = if state == "drained" { 2.0 } else { 3.0 };
        for edge in &self.edges {
            eventually("the handovers have ended", WAIT_TIMEOUT, async || {
                let has_list = metric(edge.admin(), "edge_peers").await == members;
                (has_list && metric(edge.admin(), "edge_handovers_running").await == 0.0)
                    .then_some(())
            })
            .await;
        }
    }
}

/// A moved response answers like the original.
async fn check_moved_responses(region: &Region) {
    let [former, other] = [0, 1].map(|index| &region.edges[index]);
    let text = public(&"text ".repeat(1_000)).header("content-type", "text/html");
    let rows: [(Script, &[(&str, &str)]); 6] = [
        (public("old").header("age", "500").header_bytes("x-name", b"caf\xe9"), &[]),
        (text, &[("accept-encoding", "gzip")]),
        (public("de").header("vary", "accept-language"), &[("accept-language", "de")]),
        (status(301).header("location", "/new").header("cache-control", "max-age=600"), &[]),
        (status(204).header("cache-control", "max-age=600"), &[]),
        (public(&"large".repeat(300_000)).header("surrogate-key", "tagged"), &[]),
    ];
    let paths: Vec<_> = region.list_paths("moved", former).take(rows.len()).collect();
    let mut originals = Vec::new();
    for (path, (script, headers)) in paths.iter().zip(&rows) {
        region.origin.script(path, script.clone());
        originals.push(Client::get_with(&format!("{}{path}", former.url), headers).await);
    }
    for (state, rank) in [("drained", 1), ("active", 0)] {
        region.set_intent(former, state).await;
        for ((path, (_, headers)), original) in paths.iter().zip(&rows).zip(&originals) {
            let owner = region.rank(path)[rank];
            let moved = Client::get_with(&format!("{}{path}", owner.url), headers).await;
            assert!(is_local_hit(owner, &moved), "{path} when {state}: {:?}", moved.headers);
            assert_eq!((moved.status, region.origin.count(path)), (original.status, 1));
            if moved.header("content-encoding").is_none() {
                assert!(moved.body == original.body, "{path}");
            }
            for name in ["date", "vary", "x-name", "location", "cache-control", "surrogate-key"] {
                assert_eq!(moved.headers.get(name), original.headers.get(name), "{name} of {path}");
            }
            let [age, before] =
                [&moved, original].map(|it| it.header("age").unwrap().parse::<u64>().unwrap());
            assert!(age >= before, "{path} became younger");
        }
    }
    region.set_intent(former, "drained").await;
    Control::for_cluster(&region.cluster).purge_everywhere(&json!({"tag": "tagged"})).await;
    for path in [&paths[2], &paths[5]] {
        other.get(path).await;
        assert_eq!(region.origin.count(path), 2, "another language, or a purged tag");
    }
    region.set_intent(former, "active").await;
}

/// Only anonymous variants move.
async fn check_anonymous_variants(region: &Region) {
    let [former, next, _] = region.rank("/page");
    region.origin.script("/page", public("page").header("vary", "cookie"));
    let log_in = async |edge: &Node| {
        Client::get_with(&format!("{}/page", edge.url), &[("cookie", "user=anna")]).await
    };
    former.get("/page").await;
    log_in(former).await;
    assert!(log_in(former).await.is_hit());
    region.set_intent(former, "drained").await;
    assert!(next.get("/page").await.is_hit());
    assert!(!log_in(next).await.is_hit());
    region.set_intent(former, "active").await;
}

/// The new owner of a page gets its outage copy.
async fn check_outage_copy(region: &Region) {
    let former = region.rank("/seeded")[0];
    let page = ok("seeded").header("content-type", "text/html").header("cache-control", "private");
    region.origin.script("/seeded", page);
    region.cluster.run_ok(&["seed", "/seeded", "--for-outage", "1d"]).await;
    region.set_intent(former, "drained").await;
    region.origin.script("/seeded", status(503));
    let frozen = freeze(former.pid.unwrap());
    for edge in &region.rank("/seeded")[1..] {
        assert_eq!(edge.get("/seeded").await.text(), "seeded", "{}", edge.name);
    }
    drop(frozen);
    region.set_intent(former, "active").await;
}

/// A returning owner learns what has happened to its pages.
async fn check_returning_owner(region: &Region) {
    let former = &region.edges[0];
    let paths: Vec<_> = region.list_paths("returning", former).take(3).collect();
    let [posted, edited, kept] = &paths[..] else { unreachable!() };
    for path in &paths {
        former.get(path).await;
    }
    // The response that follows an invalidation must not be taken for an older one.
    post(former, edited).await;
    region.origin.script(edited, public("edited"));
    former.get(edited).await;
    region.set_intent(former, "drained").await;
    let successor = region.rank(posted)[1];
    post(successor, posted).await;

    for path in &paths {
        region.origin.script(path, status(503));
    }
    assert_eq!(successor.get(posted).await.status, 503, "the drained edge still has it");
    assert_eq!(successor.get(edited).await.text(), "edited");
    region.set_intent(former, "active").await;
    for edge in &region.edges {
        assert_eq!(edge.get(posted).await.status, 503);
        assert_eq!(edge.get(edited).await.text(), "edited");
        assert_eq!(edge.get(kept).await.text(), "page");
    }
}

#[tokio::test]
async fn a_hot_copy_outlives_its_owner_unless_it_was_withdrawn_or_deleted() {
    let region = Region::start().await;
    let [owner, holder, third] = [0, 1, 2].map(|index| &region.edges[index]);
    let pairs = [delete_hot_page(&region).await, withdraw_hot_page(&region).await];
    let encoded = copy_page_with_encodings(&region).await;
    for path in pairs.as_flattened() {
        region.origin.script(path, status(503));
    }

    let _control = freeze(region.cluster.file().controls[0].pid.unwrap());
    region.cluster.kill(&owner.name);
    assert_eq!(Client::get_with(&encoded, &[("accept-encoding", "gzip")]).await.text(), "page");
    for edge in [third, holder] {
        for [kept, removed] in &pairs {
            assert_eq!(edge.get(kept).await.text(), "page", "{kept}");
            let reply = edge.get(removed).await;
            assert_eq!(reply.status, 503, "{removed}: {reply:?}");
        }
    }
}

/// Returns two paths of the first edge that the second has copied. The latter is withdrawn.
async fn withdraw_hot_page(region: &Region) -> [String; 2] {
    let [owner, holder] = [0, 1].map(|index| &region.edges[index]);
    let paths: Vec<_> = region.list_paths("withdrawn", owner).take(2).collect();
    let withdrawn = &paths[1];
    for path in &paths {
        region.origin.script(path, public("page").header("vary", "x-device"));
        make_hot_copy(holder, path).await;
    }
    // Another variant misses, so that the owner sees the refusal.
    region.origin.script(withdrawn, status(403));
    let refused =
        Client::get_with(&format!("{}{withdrawn}", owner.url), &[("x-device", "phone")]).await;
    assert_eq!(refused.status, 403);
    eventually("the copy is gone", WAIT_TIMEOUT, async || {
        let url = format!("{}{withdrawn}", holder.url);
        let reply = Client::get_with(&url, &[("cache-control", "only-if-cached")]).await;
        (reply.status != 200).then_some(())
    })
    .await;
    paths.try_into().unwrap()
}

/// Returns two paths of the first edge of which the second has stale copies. The latter is deleted.
async fn delete_hot_page(region: &Region) -> [String; 2] {
    let [owner, holder, third] = [0, 1, 2].map(|index| &region.edges[index]);
    let paths: Vec<_> = region.list_paths("deleted", owner).take(2).collect();
    let deleted = &paths[1];
    for path in &paths {
        make_hot_copy(holder, path).await;
    }
    Control::for_cluster(&region.cluster)
        .purge_everywhere(&json!({"prefix": "/", "soft": true}))
        .await;
    let url = format!("{}/v1/explain?url={}{deleted}", holder.admin(), holder.url);
    assert_eq!(Client::get(&url).await.json()["outage"]["survives"], true);
    post(third, deleted).await;
    eventually("the notice has arrived", WAIT_TIMEOUT, async || {
        (Client::get(&url).await.json()["outage"]["survives"] == false).then_some(())
    })
    .await;
    paths.try_into().unwrap()
}

/// Returns a URL at the second edge, the next owner. The third has a copy for any encoding.
async fn copy_page_with_encodings(region: &Region) -> String {
    let [owner, next, holder] = [0, 1, 2].map(|index| &region.edges[index]);
    let mut paths = region.list_paths("encoded", owner);
    let path = paths.find(|path| region.rank(path)[1].name == next.name).unwrap();
    region.origin.script(&path, public("page").header("vary", "accept-encoding"));
    make_hot_copy(holder, &path).await;
    region.origin.script(&path, status(503));
    let url = format!("{}{path}", next.url);
    assert_eq!(Client::get_with(&url, &[("accept-encoding", "br")]).await.text(), "page");
    url
}

#[tokio::test]
async fn siblings_drop_a_page_that_was_deleted_before_a_fallback_origin() {
    let origin = ScriptedOrigin::start().await;
    let app = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    let text = format!("origin = '{}'\nfallback_origin = '{}'", origin.url(), app.url());
    std::fs::write(&file, text).unwrap();
    let region = Region::start_site(origin, file.to_str().unwrap()).await;
    for (path, of_app) in
        [("/replaced", public("app").header("vary", "x-device")), ("/failing", status(500))]
    {
        let [owner, holder, _] = region.rank(path);
        region.origin.script(path, public("page").header("vary", "x-device"));
        make_hot_copy(holder, path).await;
        region.origin.script(path, status(404));
        app.script(path, of_app);
        // Another variant misses, so that the owner sees the 404.
        Client::get_with(&format!("{}{path}", owner.url), &[("x-device", "phone")]).await;
        let is_gone = async || (holder.get(path).await.text() != "page").then_some(());
        eventually(format!("the copy of {path} is gone"), WAIT_TIMEOUT, is_gone).await;
    }
}

#[tokio::test]
async fn responses_follow_their_owner_and_a_failed_owner_costs_no_request() {
    let region = Region::start().await;
    check_copy_of_popular_url(&region).await;
    check_anonymous_variants(&region).await;
    check_returning_owner(&region).await;
    check_outage_copy(&region).await;
    check_moved_responses(&region).await;
    check_frozen_and_killed_owner(&region).await;
}
