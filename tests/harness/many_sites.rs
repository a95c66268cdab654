//! Many run-time sites, and a new edge that has to receive them.

use std::ops::Range;

use http::{Method, Request};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::cluster::{Cluster, address};
use crate::control::Control;
use crate::edge::EdgeProcess;

/// Concurrent writers, which share the syncs of the replicas.
const WRITERS: usize = 32;

/// The host of site `number`.
pub fn format_host(number: usize) -> String {
    format!("s{number}.example")
}

/// Stores the sites `s<number>` with this `default_ttl`.
pub async fn put_sites(control: &Control, numbers: Range<usize>, ttl: &'static str) {
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (control, numbers) = (control.clone(), numbers.clone());
        writers.spawn(async move {
            let mut client = Client::http1(control.url()).await.unwrap();
            for number in numbers.skip(writer).step_by(WRITERS) {
                let target = format!("/v1/config/site/s{number}");
                let body = json!({"value": build_site(number, ttl)}).to_string();
                let json = ("content-type", "application/json");
                let request = Request::put(&target).header("authorization", control.bearer());
                let request = request.header(json.0, json.1).body(body.clone().into()).unwrap();
                let mut reply = client.send(request).await.unwrap();
                if reply.is_undecided() {
                    reply = control.call(Method::PUT, &target, &[json], body).await;
                }
                assert!(reply.status.is_success(), "{target}: {}", reply.text());
            }
        });
    }
    writers.join_all().await;
}

fn build_site(number: usize, ttl: &str) -> Value {
    json!({
        "hosts": [format_host(number)],
        "origins": ["origin-1"],
        "default_ttl": ttl,
        "rule": [{"name": "api", "when": {"path": ["/api/*"]}, "bypass": true}],
    })
}

/// Starts an edge without sites that follows the first replica of `cluster`, and waits until it is ready.
pub async fn start_new_edge(cluster: &Cluster, name: &str) -> EdgeProcess {
    let file = cluster.file();
    let (origin, replica) = (file.origins.first().unwrap(), file.controls.first().unwrap());
    let (token, state) = (&file.token_file, cluster.home().join(name));
    let control =
        format!("replicas = ['c']\ntoken_file = {token:?}\nstate = {state:?}\nready_after = '1h'");
    EdgeProcess::in_front_of(address(&origin.url), |edge| {
        edge.name = name.parse().unwrap();
        edge.site.clear();
        edge.peers.insert("c".parse().unwrap(), address(&replica.url).parse().unwrap());
        edge.control = Some(toml::from_str(&control).unwrap());
    })
    .await
}
