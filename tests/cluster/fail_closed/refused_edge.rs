//! An edge whose token changes, an edge that the control plane refuses, and a purge that reaches no edge.

use std::fs;

use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::fail_closed::{edit_node, reconfigure};

const OLD: &str = "old-0123456789abcdef";
const NEW: &str = "new-0123456789abcdef";
const NEWEST: &str = "newest-0123456789abcdef";

/// A cluster in which the replica checks the token in the file `accepted`, and the edge sends that in `sent`. Only a
/// refusal can make the edge revalidate.
async fn start() -> Cluster {
    let mut cluster = Cluster::start(&["--regions", "fra", "--replicas", "1"]).await;
    let [accepted, sent] = ["accepted", "sent"].map(|name| {
        fs::write(cluster.home().join(name), OLD).unwrap();
        cluster.home().join(name).to_str().unwrap().to_owned()
    });
    reconfigure(&mut cluster, |node| match node.get_mut("control") {
        Some(control) => {
            control["token_file"] = sent.clone().into();
            let site = node["site"][0].as_table_mut().unwrap();
            site.extend(toml::toml! { max_control_lag = "1h" });
        }
        None => {
            let mut token = toml::toml! { name = "edges" scopes = ["edge"] };
            token.insert("file".to_owned(), accepted.clone().into());
            node["token"].as_array_mut().unwrap().push(token.into());
        }
    })
    .await;
    wait_for_hit(&cluster).await;
    cluster
}

async fn wait_for_hit(cluster: &Cluster) {
    eventually("the edge serves from its cache", WAIT_TIMEOUT, async || {
        let reply = Client::get(&format!("{}/styles.css", cluster.edge("fra").url)).await;
        let status = reply.cache_status();
        (status.contains("; hit") && !status.contains("control-lag")).then_some(())
    })
    .await;
}

async fn reload(cluster: &Cluster, node: &str) -> ProcessOutput {
    let file = cluster.dir().join(format!("nodes/{node}.toml"));
    Process::run_with(&[("MERIDIAN_TOKEN", &cluster.token())], &["reload", file.to_str().unwrap()])
        .await
}

/// Makes the replica accept only `token`, and forget the edge, which then has to register again.
async fn rotate_at_replica(cluster: &Cluster, token: &str) {
    fs::write(cluster.home().join("accepted"), token).unwrap();
    let reloaded = reload(cluster, "control-1").await;
    assert!(reloaded.status.success(), "{reloaded:?}");
    let removed =
        Control::for_cluster(cluster).send(Method::DELETE, "/v1/edges/fra-1", &[], "").await;
    assert_eq!(removed.unwrap().status, 204);
}

#[tokio::test]
async fn a_refused_edge_is_reported_and_a_reload_takes_a_new_token() {
    let cluster = start().await;
    check_refusal(&cluster).await;
    check_reload_of_the_token(&cluster).await;
}

async fn check_reload_of_the_token(cluster: &Cluster) {
    let admin = cluster.edge("fra").admin().to_owned();
    let before = metric(&admin, "edge_registrations_total").await;
    fs::write(cluster.home().join("sent"), "two\nlines").unwrap();
    let broken = reload(cluster, "fra-1").await;
    assert!(!broken.status.success() && broken.stderr.contains("sent"), "{broken:?}");

    let file = cluster.home().join("renamed");
    fs::write(&file, NEWEST).unwrap();
    edit_node(cluster, "fra-1", |edge| {
        edge["control"]["token_file"] = file.to_str().unwrap().into()
    });
    let reloaded = reload(cluster, "fra-1").await;
    assert!(reloaded.status.success() && !reloaded.stdout.contains("restart"), "{reloaded:?}");
    rotate_at_replica(cluster, NEWEST).await;
    eventually("the edge registers again", WAIT_TIMEOUT, async || {
        (metric(&admin, "edge_registrations_total").await > before).then_some(())
    })
    .await;
}

/// A refused edge acts as without a control plane, and is reported until it has a valid token.
async fn check_refusal(cluster: &Cluster) {
    let edge = cluster.edge("fra");
    rotate_at_replica(cluster, NEW).await;
    let unready = eventually("the edge is not ready", WAIT_TIMEOUT, async || {
        Some(Client::get(&format!("{}/readyz", edge.admin())).await).filter(|it| it.status == 503)
    })
    .await;
    assert_eq!(unready.problem_code(), "refused");
    assert!(metric(edge.admin(), "edge_control_refused").await > 0.0);
    let page = Client::get(&format!("{}/styles.css", edge.url)).await;
    assert!(!page.cache_status().contains("; hit"), "{page:?}");

    let control = Control::for_cluster(cluster);
    let status = cluster.run_ok(&["status", "--control", control.url()]).await;
    assert!(status.contains("the control plane refuses fra-1"), "{status}");
    let said = cluster.run_ok(&["purge", "--all", "--timeout", "30s"]).await;
    assert!(said.contains("reached no edge"), "{said}");
    let dir = cluster.dir().to_str().unwrap();
    let waited =
        Process::run(&["purge", "--all", "--wait", "effective", "--timeout", "30s", "--dir", dir])
            .await;
    assert!(!waited.status.success() && waited.stderr.contains("reached no edge"), "{waited:?}");

    fs::write(cluster.home().join("sent"), NEW).unwrap();
    wait_for_hit(cluster).await;
    assert!(edge.is_healthy().await);
    assert!(!cluster.run_ok(&["status"]).await.contains("refuses"));
}
