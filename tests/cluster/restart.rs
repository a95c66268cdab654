//! An edge that is killed has its stored responses again after its start, but none that was purged.
//!
//! - [`disk_cache`] what answers again, with the control plane and without
//! - [`purges`] each selector, while the edge runs, is away, and is back
//! - [`rollback`] what a bad revision of a site has cached · [`rollouts`] the same in stages
//! - [`missed_purges`] edges that do not know of all purges, behind a shield, and with a folder from a copy
//! - [`isolated_replica`] an edge whose only replica lacks a purge
//!
//! While an edge is away, `up` is stopped: it would start the edge again within a second.

mod disk_cache;
mod isolated_replica;
mod missed_purges;
mod purges;
mod rollback;
mod rollouts;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_tests::client::{Client, Reply, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::{FrozenProcess, freeze, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// An edge writes to its disk what is requested twice. The third request finds it stored.
const REQUESTS: usize = 3;

/// Counts changes of sites at an edge.
const CHANGES: &str = "edge_site_changes_total";

/// An origin whose pages change all at once, and a cluster in front of it.
struct World {
    origin: ScriptedOrigin,
    version: Arc<AtomicUsize>,
    cluster: Cluster,
    control: Control,
}

/// How the origin answers a condition (`If-None-Match`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Conditions {
    /// 304 if nothing has changed.
    Decide,
    /// Always 304: so old content shows up wherever a purge lets a condition pass.
    Hold,
}

/// A killed edge that is not started again before this is dropped.
struct Away {
    killed: Node,
    _up: FrozenProcess,
}

impl World {
    async fn start(arguments: &[&str]) -> Self {
        let origin = ScriptedOrigin::start().await;
        let cluster = Cluster::start(&[&[origin.url().as_str()], arguments].concat()).await;
        let control = Control::for_cluster(&cluster);
        Self { origin, version: Arc::default(), cluster, control }
    }

    /// One region and no links, which would end while `up` is stopped.
    async fn direct() -> Self {
        Self::start(&["--regions", "fra", "--replicas", "1", "--direct"]).await
    }

    /// Publishes a page that says its version, with these header fields.
    fn offer(&self, path: &str, conditions: Conditions, fields: &[(&str, &str)]) {
        let version = Arc::clone(&self.version);
        let fields: Vec<(String, String)> =
            fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        self.origin.script_fn(path, move |asked: &ReceivedRequest| {
            let version = version.load(Ordering::Relaxed);
            let tag = match conditions {
                Conditions::Decide => format!("\"{version}\""),
                Conditions::Hold => "\"same\"".to_owned(),
            };
            let script = match asked.header("if-none-match") {
                Some(known) if known == tag => status(304),
                _ => ok(format!("version {version}")),
            };
            let script = script.header("cache-control", "max-age=600").header("etag", &tag);
            fields.iter().fold(script, |script: Script, (name, value)| script.header(name, value))
        });
    }

    /// What all pages say now.
    fn current(&self) -> String {
        format!("version {}", self.version.load(Ordering::Relaxed))
    }

    /// Changes all pages, and returns what they say from now on.
    fn change(&self) -> String {
        format!("version {}", self.version.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Requests pages until an edge has them in memory and on its disk.
    async fn keep(&self, edge: &Node, paths: &[&str]) {
        for path in paths {
            for _ in 1..REQUESTS {
                edge.get(path).await;
            }
            let reply = edge.get(path).await;
            assert!(reply.is_hit(), "{path}: {reply:?}");
        }
        written(edge, paths.len()).await;
    }

    /// Lets a restarted edge wait for the purges that it has missed as long as a busy machine needs.
    fn be_patient(&self, edge: &str) {
        let file = self.cluster.dir().join(format!("nodes/{edge}.toml"));
        let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
        let disk = config.get_mut("disk").and_then(toml::Value::as_table_mut).unwrap();
        disk.insert("purge_sync_timeout".to_owned(), "30s".into());
        std::fs::write(&file, config.to_string()).unwrap();
    }

    /// Kills an edge, which then stays away.
    async fn kill(&self, name: &str) -> Away {
        let up = freeze(self.cluster.up().pid());
        let killed = self.cluster.kill(name);
        wait_for_exits(&[killed.pid.unwrap()]).await;
        Away { killed, _up: up }
    }

    /// Changes the default site, and waits until an edge does as these keys say.
    async fn configure(&self, edge: &Node, keys: Value) {
        let mut site = json!({"name": "default", "default": true, "origins": ["origin-1"]});
        let keys = keys.as_object().unwrap().clone();
        site.as_object_mut().unwrap().extend(keys.clone());
        let changes = metric(edge.admin(), CHANGES).await;
        let url = format!("{}/v1/config/site/default", self.control.url());
        let order = json!({ "value": site }).to_string();
        let put = Client::put_json(&url, &order, Some(&self.cluster.token())).await;
        assert_eq!(put.status, 200, "{put:?}");
        let shown = format!("{}/v1/sites/default", edge.admin());
        eventually(format!("the site has {keys:?}"), WAIT_TIMEOUT, async || {
            // What is as by default is not shown.
            let shown = Client::get(&shown).await.json();
            let is_default = |value: &Value| *value == false || value == "serve_stale";
            let mut all = keys.iter();
            let is_set = all.all(|(key, value)| {
                shown.get(key).map_or(is_default(value), |shown| shown == value)
            });
            (is_set && metric(edge.admin(), CHANGES).await > changes).then_some(())
        })
        .await;
    }
}

/// The answer to the first request that a starting edge takes.
async fn first(edge: &Node, path: &str) -> Reply {
    let url = format!("{}{path}", edge.url);
    let what = format!("{} answers", edge.name);
    eventually(what, WAIT_TIMEOUT, async || Client::try_get(&url).await.ok()).await
}

/// Waits until a starting edge has read what is on its disk. It may not know the purges yet.
async fn loaded(edge: &Node) {
    let status = format!("{}/v1/status", edge.admin());
    eventually(format!("{} has read its disk", edge.name), WAIT_TIMEOUT, async || {
        let status = Client::try_get(&status).await.ok()?.json();
        (status.pointer("/disk/state")? == "on").then_some(())
    })
    .await;
}

/// Waits until an edge has so many URLs on its disk, and nothing left to write.
async fn written(edge: &Node, urls: usize) {
    let status = format!("{}/v1/status", edge.admin());
    eventually(format!("{urls} URLs are on disk"), WAIT_TIMEOUT, async || {
        let status = Client::get(&status).await.json();
        let count = |name: &str| status.pointer(&format!("/disk/{name}"))?.as_u64();
        (count("urls")? >= urls as u64 && count("waiting_bytes")? == 0).then_some(())
    })
    .await;
}
