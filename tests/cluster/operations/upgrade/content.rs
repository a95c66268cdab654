//! The new process goes on where the old one was.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::Method;
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::control::Control;
use meridian_tests::edge::{EdgeProcess, bound_address, reserve_port};
use meridian_tests::http3::Http3;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Service;

/// Requests after which a response goes to the disk.
const REQUESTS: usize = 3;

pub(super) fn with_disk(edge: &mut Edge) {
    edge.accept.drain_timeout = timer(5_000); // a slow disk has this time, too
    edge.disk = Some(toml::from_str("folder = \"disk\"\nkeep_free = \"0B\"").unwrap());
}

/// Waits until the running process has the disk.
async fn has_disk(edge: &EdgeProcess) {
    let status = format!("{}/v1/status", edge.admin());
    eventually("the edge has its disk", WAIT_TIMEOUT, async || {
        let status = Client::try_get(&status).await.ok()?.json();
        (status.pointer("/disk/state")? == "on").then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_upgrade_keeps_the_disk_cache_and_http3() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/kept", ok("kept").header("cache-control", "max-age=600"));
    origin.script("/http3", ok("over HTTP/3"));
    let edge = EdgeProcess::with_http3(&origin.address(), &[&["127.0.0.1"]], with_disk).await;
    let mut service = Service::of(edge);
    for _ in 0..REQUESTS {
        assert_eq!(service.edge.get("/kept").await.text(), "kept");
    }
    for _ in 0..2 {
        service.upgrade().await;
        has_disk(&service.edge).await;
        let reply = service.edge.get("/kept").await;
        assert!(reply.cache_status().contains("; hit"), "{reply:?}");
        let reply = eventually("HTTP/3 is served", WAIT_TIMEOUT, async || {
            let mut client = Http3::connect(service.edge.https(), "127.0.0.1").await.ok()?;
            client.send(get("/http3")).await.ok()
        })
        .await;
        assert_eq!(reply.text(), "over HTTP/3");
    }
    assert_eq!(origin.count("/kept"), 1);
}

/// A control replica, and an edge that follows it.
pub(super) async fn cluster(
    origin: &ScriptedOrigin,
    change: fn(&mut Edge),
) -> (Process, Control, EdgeProcess, tempfile::TempDir) {
    let (home, own, token) =
        (tempfile::tempdir().unwrap(), reserve_port(), "a-token-for-everything");
    let (address, secret) = (bound_address(&own), home.path().join("token"));
    std::fs::write(&secret, token).unwrap();
    let config = home.path().join("control.toml");
    let text = format!(
        "name = \"control-1\"\nregion = \"fra\"\nlisten = \"{address}\"\ndata = \"data\"\n\
         [health]\nheartbeat_timeout = \"{}\"\n\
         [[token]]\nname = \"t\"\nscopes = [\"purge\", \"config\", \"operate\", \"edge\"]\n\
         file = \"token\"\n",
        timer(5_000)
    );
    std::fs::write(&config, text).unwrap();
    let replica = Process::start(home.path(), &["control", "--config", config.to_str().unwrap()]);
    let control = Control::for_url(&format!("http://{address}"), token);
    eventually("the replica is ready", WAIT_TIMEOUT, async || {
        let reply = Client::try_get(&format!("{}/readyz", control.url())).await.ok()?;
        (reply.status == 200).then_some(())
    })
    .await;
    let follow = format!("replicas = [\"control-1\"]\ntoken_file = {secret:?}");
    let edge = EdgeProcess::start(origin, |edge| {
        edge.peers.insert("control-1".parse().unwrap(), address.to_string().parse().unwrap());
        edge.control = Some(toml::from_str(&follow).unwrap());
        change(edge);
    })
    .await;
    (replica, control, edge, home)
}

/// Changes the page, purges the old one, and looks whether any client still gets that.
struct Publisher {
    control: Control,
    url: String,
    version: Arc<AtomicUsize>,
    rounds: AtomicUsize,
}

impl Publisher {
    /// Asks over the connection that was `kept`, or over a new one: an old process closes those that are idle for a
    /// second, and a purge may take longer.
    async fn ask(&self, kept: Option<Client>) -> (Client, Reply) {
        if let Some(mut client) = kept
            && let Ok(reply) = client.send(get("/page")).await
        {
            return (client, reply);
        }
        let mut client = Client::http1(&self.url).await.unwrap();
        let reply = client.get_path("/page").await;
        (client, reply)
    }

    async fn publish(self: Arc<Self>, stop: CancellationToken) {
        let mut kept = None;
        while !stop.is_cancelled() {
            let version = self.version.fetch_add(1, Ordering::Relaxed) + 1;
            self.control.purge_everywhere(&json!({"url": "/page"})).await;
            let (client, reply) = self.ask(kept.take()).await;
            assert_eq!(reply.text(), format!("version {version}"), "over a kept connection");
            if reply.header("connection") != Some("close") {
                kept = Some(client);
            }
            let reply = Client::get(&format!("{}/page", self.url)).await;
            assert_eq!(reply.text(), format!("version {version}"), "over a new connection");

            let edges = self.control.send(Method::GET, "/v1/edges", &[], "").await.unwrap().json();
            assert_eq!(edges.pointer("/edges/0/state"), Some(&Value::from("healthy")), "{edges}");
            self.rounds.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[tokio::test]
async fn an_upgrade_keeps_purges_and_the_registration() {
    let origin = ScriptedOrigin::start().await;
    let version = Arc::new(AtomicUsize::new(0));
    let shown = Arc::clone(&version);
    origin.script_fn("/page", move |_| {
        let page = ok(format!("version {}", shown.load(Ordering::Relaxed)));
        page.header("cache-control", "max-age=600")
    });
    let (_replica, control, edge, _home) = cluster(&origin, with_disk).await;
    let (url, mut service) = (edge.url().to_owned(), Service::of(edge));
    let publisher = Arc::new(Publisher { control, url, version, rounds: AtomicUsize::new(0) });
    let (mut publishing, stop) = (JoinSet::new(), CancellationToken::new());
    publishing.spawn(Arc::clone(&publisher).publish(stop.clone()));
    let goes_on = async || {
        let before = publisher.rounds.load(Ordering::Relaxed);
        eventually("more is published", WAIT_TIMEOUT, async || {
            (publisher.rounds.load(Ordering::Relaxed) > before + 3).then_some(())
        })
        .await;
    };
    for _ in 0..2 {
        goes_on().await;
        service.upgrade().await;
    }
    goes_on().await;
    has_disk(&service.edge).await;
    stop.cancel();
    publishing.join_next().await.unwrap().unwrap();
}
