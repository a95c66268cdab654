//! A parent's cache is used exactly if the parent has dropped all that its child has dropped, also
//! while no purge gives them a common cursor.

use http::Method;
use http::header::ETAG;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

const SHIELD: [&str; 4] = ["--regions", "iad,fra", "--shield", "iad"];
const SITE: &str = "/v1/config/site/default";

struct Tiers {
    origin: ScriptedOrigin,
    cluster: Cluster,
    parent: Node,
    child: Node,
    /// Makes paths and site versions unique.
    serial: u32,
}

fn publish(origin: &ScriptedOrigin, body: &str) {
    origin.script_default(ok(body.to_owned()).header("cache-control", "max-age=600"));
}

async fn start_origin(body: &str) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    publish(&origin, body);
    origin
}

impl Tiers {
    async fn start(parent: &str, layout: &[&str], options: &[&str]) -> Self {
        let origin = start_origin("old").await;
        let cluster = Cluster::start(&[&[origin.url().as_str()], layout, options].concat()).await;
        let parent = cluster.file().node(parent);
        let child = cluster.file().node("fra-1");
        Self { origin, cluster, parent, child, serial: 0 }
    }

    /// A shield and its child, whose site has the URL of the origin.
    async fn start_with_site(consistency: &str) -> Self {
        let mut tiers = Self::start("iad-1", &SHIELD, &["--consistency", consistency]).await;
        tiers.put_site(&tiers.origin.url()).await;
        tiers.purge_everywhere().await;
        tiers.wait_for_site(&tiers.parent).await;
        tiers
    }

    async fn purge_everywhere(&self) {
        Control::for_cluster(&self.cluster).purge_everywhere(&json!({"tag": "none"})).await;
    }

    async fn change_links(&self, words: &[&str]) {
        let dir = self.cluster.dir().to_str().unwrap();
        let ended = Process::run(&[&["net"], words, &["--dir", dir]].concat()).await;
        assert!(ended.status.success(), "{ended:?}");
    }

    async fn restart(&mut self, name: &str) {
        let killed = self.cluster.kill(name);
        self.cluster.wait_for_restart(&killed).await;
    }

    /// Sets the origin and a new header for clients, and waits until the child has them.
    async fn put_site(&mut self, origin: &str) {
        self.serial += 1;
        let rule = json!({"name": "all", "response_set": [format!("x-site: {}", self.serial)]});
        let site = json!({"value": {"default": true, "origins": [origin], "rule": [rule]}});
        let control = Control::for_cluster(&self.cluster);
        let old = control.send(Method::GET, SITE, &[], "").await.unwrap();
        let tag = old.header(ETAG.as_str()).map(|tag| ("if-match", tag));
        let changes = metric(self.child.admin(), "edge_site_changes_total").await;
        let reply = control.call(Method::PUT, SITE, tag.as_slice(), site.to_string()).await;
        assert!(reply.status.is_success(), "{reply:?}");
        eventually("the child has applied the site", WAIT_TIMEOUT, async || {
            (metric(self.child.admin(), "edge_site_changes_total").await > changes).then_some(())
        })
        .await;
    }

    async fn wait_for_site(&self, edge: &Node) {
        let url = format!("{}/v1/sites/default", edge.admin());
        let header = format!("x-site: {}", self.serial);
        eventually(format!("{} has the site", edge.name), WAIT_TIMEOUT, async || {
            Client::get(&url).await.text().contains(&header).then_some(())
        })
        .await;
    }

    /// Asserts that a page which the parent holds costs the child no origin request.
    async fn assert_parent_is_used(&mut self) {
        let (path, statuses) = self.request_held_page().await;
        assert_eq!(self.origin.count(&path), 1, "{statuses}");
    }

    /// Requests a page that the parent holds from the child. Returns its path and `Cache-Status`.
    async fn request_held_page(&mut self) -> (String, String) {
        // The child skips a parent that does not own the URL, or that it still considers down.
        eventually("the child reaches its parent", WAIT_TIMEOUT, async || {
            self.serial += 1;
            let path = format!("/held/{}", self.serial);
            self.parent.get(&path).await;
            let statuses = self.child.get(&path).await.cache_statuses();
            statuses.starts_with(&self.parent.name).then_some((path, statuses))
        })
        .await
    }

    /// Begins an incarnation after the last purge, and restarts the parent once it follows that one.
    async fn restart_leader_and_parent(&mut self) {
        self.purge_everywhere().await;
        let control = Control::for_cluster(&self.cluster);
        let status = control.call(Method::GET, "/v1/status", &[], "").await.json();
        self.restart(status["leader"].as_str().unwrap_or("control-1")).await;
        // Another site drops nothing.
        let site = json!({"value": {"hosts": ["other.test"], "origins": ["origin-1"]}});
        let reply = control.call(Method::PUT, "/v1/config/site/other", &[], site.to_string()).await;
        assert!(reply.status.is_success(), "{reply:?}");
        let url = format!("{}/v1/sites/other", self.parent.admin());
        let has_site = async || (Client::get(&url).await.status == 200).then_some(());
        eventually("the parent follows the new leader", WAIT_TIMEOUT, has_site).await;
        self.sync_journal().await;
        self.restart(&self.parent.name.clone()).await;
    }

    /// The response to a POST waits until the parent's journal is on disk.
    async fn sync_journal(&self) {
        let url = format!("{}/posted", self.parent.url);
        assert_eq!(Client::request(Method::POST, &url, &[], bytes::Bytes::new()).await.status, 200);
    }
}

#[tokio::test]
async fn a_shield_that_restarts_after_an_election_is_used() {
    let mut tiers = Tiers::start("iad-1", &SHIELD, &["--replicas", "3"]).await;
    tiers.restart_leader_and_parent().await;
    tiers.assert_parent_is_used().await;

    // Now only its disk can tell it how the cursors compare.
    tiers.change_links(&["cut", "iad-1", "control"]).await;
    tiers.restart("iad-1").await;
    // It revalidates because it is not registered. For an unknown cursor it would bypass its cache.
    let (_, statuses) = tiers.request_held_page().await;
    assert!(statuses.starts_with("iad-1; fwd=stale; fwd-status=200; stored"), "{statuses}");
}

#[tokio::test]
async fn an_owner_that_restarts_after_its_only_replica_is_used() {
    for consistency in ["cp", "ap"] {
        let layout = ["--regions", "fra", "--edges", "2", "--replicas", "1"];
        let mut tiers =
            Tiers::start("fra-2", &layout, &["--consistency", consistency, "--direct"]).await;
        tiers.restart_leader_and_parent().await;
        tiers.assert_parent_is_used().await;
    }
}

#[tokio::test]
async fn a_lagging_shield_gives_no_page_of_a_changed_site() {
    let mut tiers = Tiers::start_with_site("cp").await;
    check_bypass_after_purging_change(&mut tiers, "cp").await;
    tiers.change_links(&["heal"]).await;
    tiers.purge_everywhere().await;
    tiers.wait_for_site(&tiers.parent).await;
    publish(&tiers.origin, "old");
    tiers.assert_parent_is_used().await;
    check_replaced_origin(&mut tiers, "cp").await;
}

#[tokio::test]
async fn a_lagging_shield_gives_no_page_of_a_site_outside_the_log() {
    check_bypass_after_purging_change(&mut Tiers::start_with_site("ap").await, "ap").await;
    let mixed = "purges=cp,config=ap";
    check_replaced_origin(&mut Tiers::start_with_site(mixed).await, mixed).await;
}

/// In the end both edges have the same origin, so only the cursor shows what the shield has missed.
async fn check_bypass_after_purging_change(tiers: &mut Tiers, consistency: &str) {
    assert_eq!(tiers.child.get("/page").await.text(), "old");
    tiers.change_links(&["cut", "iad-1", "control"]).await;
    tiers.put_site(&tiers.origin.url()).await;
    tiers.assert_parent_is_used().await;

    let standby = start_origin("standby").await;
    tiers.put_site(&standby.url()).await;
    publish(&tiers.origin, "new");
    tiers.put_site(&tiers.origin.url()).await;
    let reply = tiers.child.get("/page").await;
    assert_eq!(reply.text(), "new", "{consistency}: {}", reply.cache_statuses());
}

async fn check_replaced_origin(tiers: &mut Tiers, consistency: &str) {
    assert_eq!(tiers.child.get("/cached").await.text(), "old");
    tiers.change_links(&["cut", "iad-1", "control"]).await;
    let replacement = start_origin("new").await;
    tiers.put_site(&replacement.url()).await;
    for path in ["/cached", "/uncached", "/cached", "/uncached"] {
        let reply = tiers.child.get(path).await;
        assert_eq!(reply.text(), "new", "{consistency} {path}: {}", reply.cache_statuses());
    }
}
