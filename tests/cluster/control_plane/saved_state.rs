//! Nodes that serve visitors start from their saved state while no replica answers.

use std::fs;
use std::path::Path;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::init_cluster::{InitCluster, InitNode};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal, freeze, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

async fn wait_for_text(file: &Path, text: &str) {
    eventually(format!("{} has {text}", file.display()), WAIT_TIMEOUT, async || {
        fs::read_to_string(file).ok().filter(|saved| saved.contains(text))
    })
    .await;
}

async fn wait_for_page(url: &str) {
    eventually("the front door passes on the page", WAIT_TIMEOUT, async || {
        let reply = Client::try_get(url).await.ok()?;
        (reply.status == 200 && reply.text() == "page").then_some(())
    })
    .await;
}

#[tokio::test]
async fn under_up() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra", "--replicas", "1"]).await;
    wait_for_text(&cluster.dir().join("data/front/edges.json"), "fra-1").await;
    let _frozen = freeze(cluster.file().node("control-1").pid.unwrap());
    wait_for_exits(&[cluster.kill_front(), cluster.kill("fra-1").pid.unwrap()]).await;
    wait_for_page(&cluster.file().site).await;
}

/// Starts a node as its systemd unit does.
fn start_service(node: &InitNode) -> Process {
    let dir = node.dir.join("service");
    let config = node.config();
    let arguments = [node.role.as_str(), "--config", config.to_str().unwrap()];
    Process::start_with(&[("STATE_DIRECTORY", dir.to_str().unwrap())], &node.dir, &arguments)
}

#[tokio::test]
async fn as_services_whose_files_name_no_directory() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let mut cluster = InitCluster::start().await;
    cluster.add("front", "fra").await;
    let mut services = Vec::new();
    for name in ["front-1", "fra-1"] {
        let node = cluster.node_mut(name);
        node.stop(Signal::KILL).await;
        let config = fs::read_to_string(node.config()).unwrap();
        fs::write(node.config(), config.replace("state = \"state\"\n", "")).unwrap();
        services.push(start_service(node));
    }
    let site = cluster.home().join("site.toml");
    fs::write(&site, format!("origin = '{}'", origin.url())).unwrap();
    wait_for_text(&cluster.node("front-1").dir.join("service/state/edges.json"), "fra-1").await;
    cluster.run_json(&["site", "put", "default", site.to_str().unwrap()]).await;
    wait_for_text(&cluster.node("fra-1").dir.join("service/state/sites.json"), "default").await;

    cluster.node_mut("control-1").stop(Signal::KILL).await;
    for service in &mut services {
        service.signal(Signal::KILL);
        service.wait().await;
    }
    let _services = ["front-1", "fra-1"].map(|name| start_service(cluster.node(name)));
    wait_for_page(&cluster.node("front-1").url).await;
}
