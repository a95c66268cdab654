//! `meridian status`: nodes, regions, health, requests, hit ratios, stores.
//!
//! Asks every node directly, in addition to the control plane: so most of the status is available
//! without the control plane.

mod watch;

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::units::ByteSize;
use meridian_control_node::sys;
use meridian_control_wire::edge_status::{DiskStatus, EdgeStatus};
use meridian_control_wire::replica_status::{CertificateStatus, ReplicaStatus};
use meridian_control_wire::seed::Moment;
use meridian_control_wire::{EdgeView, Edges, RegionView, Regions};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::certificates;
use crate::cli::StatusArgs;
use crate::client::Client;
use crate::client::error::ClientError;
use crate::cluster::Cluster;
use crate::error::{CommandError, chain};
use crate::origins::{OriginView, origins};
use crate::output::{Format, write_result};
use crate::pacelc;
use crate::replicas::{self, Replica};
use crate::run::runtime;
use crate::serves::serves;
use crate::status::watch::watch;
use crate::table::Table;
use crate::target::Target;

/// Time limit for a node. One that does not answer by then counts as unhealthy.
const PATIENCE: Duration = Duration::from_secs(2);

/// The status of a cluster.
#[derive(Debug, Serialize)]
struct Status {
    /// The front door, if the cluster runs in a local folder.
    front: Option<String>,
    /// The address of the site over HTTPS.
    #[serde(skip_serializing_if = "Option::is_none")]
    https: Option<String>,
    /// What the site shows: a folder, the sample, a web server or a release.
    #[serde(skip_serializing_if = "Option::is_none")]
    serves: Option<String>,
    control: String,
    nodes: Vec<NodeStatus>,
    /// Empty if the control plane did not answer.
    regions: Vec<RegionView>,
    /// Missing information and disks that take nothing, with the reasons.
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct NodeStatus {
    name: String,
    role: &'static str,
    region: Option<String>,
    url: String,
    /// The same over HTTPS.
    #[serde(skip_serializing_if = "Option::is_none")]
    https: Option<String>,
    admin: Option<String>,
    pid: Option<u32>,
    /// `ready`, or the reason why not.
    health: String,
    /// The edge's state in the control plane.
    state: Option<&'static str>,
    traffic: Option<Traffic>,
    /// The origins from the view of an edge.
    origins: Vec<OriginView>,
    /// The progress of a control replica.
    replica: Option<ReplicaStatus>,
    /// When the certificate expires by which other nodes know it.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate_expires: Option<Moment>,
    /// Missing information, or that its disk takes nothing, with the reason.
    #[serde(skip)]
    note: Option<String>,
}

/// The counters of an edge.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Traffic {
    requests: u64,
    /// Requests without a fetch of their own: from the store, or collapsed.
    hits: u64,
    hit_ratio: Option<f64>,
    store_bytes: u64,
    store_capacity_bytes: u64,
    store_urls: u64,
    /// The edge's estimates of the hit ratio with half, once, twice and four times the memory;
    /// empty while it has too little data.
    estimated_hit_ratio: BTreeMap<String, f64>,
    /// The disk behind the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    disk: Option<DiskStatus>,
    /// The same estimates with other sizes of the disk.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    estimated_hit_ratio_by_disk: BTreeMap<String, f64>,
}

/// Collects and prints the status.
pub(crate) fn status(args: &StatusArgs) -> Result<(), CommandError> {
    if args.watch {
        return watch(&args.target);
    }
    let target = Target::find(&args.target)?;
    if args.pacelc {
        let prices = runtime(1)?.block_on(pacelc::prices(&target, PATIENCE))?;
        return write_result(&prices, Format::of(args.target.json), pacelc::text);
    }
    let status = runtime(1)?.block_on(gather(&target))?;
    write_result(&status, Format::of(args.target.json), |status| text(status, args.all))
}

async fn gather(target: &Target) -> Result<Status, CommandError> {
    let control = target.control.clone().within(PATIENCE);
    let mut notes = Vec::new();
    let mut serving = None;
    let (nodes, edges, regions) = if let Some(cluster) = &target.cluster {
        serving = serves(cluster).await;
        let (nodes, edges, regions) = tokio::join!(
            ask_all(target, described(cluster)),
            control.get_edge_state::<Edges>("/v1/edges"),
            control.get_edge_state::<Regions>("/v1/regions"),
        );
        let regions = regions.map(|regions| regions.regions).unwrap_or_else(|error| {
            notes.push(format!("no information from the control plane: {}", chain(&error)));
            Vec::new()
        });
        (nodes?, edges.unwrap_or_default(), regions)
    } else {
        let edges: Edges = control.get_edge_state("/v1/edges").await?;
        let regions: Regions = control.get_edge_state("/v1/regions").await?;
        let nodes = ask_all(target, registered(&target.control_url, &edges.edges)).await?;
        (nodes, edges, regions.regions)
    };
    notes.extend(edges.refused.iter().map(|edge| {
        format!(
            "the control plane refuses {edge}, which gets no purges: check its control.token_file"
        )
    }));
    notes.extend(nodes.iter().filter_map(|node| node.note.clone()));
    let front = target.cluster.as_ref().map(|cluster| cluster.front.clone());
    let nodes = nodes.into_iter().map(|node| judged(node, &edges.edges)).collect();
    Ok(Status {
        front,
        https: target.cluster.as_ref().and_then(|cluster| cluster.https.clone()),
        serves: serving,
        control: target.control_url.clone(),
        nodes,
        regions,
        notes,
    })
}

/// A node before its status is known.
fn node(name: &str, role: &'static str, region: Option<&str>, url: &str) -> NodeStatus {
    NodeStatus {
        name: name.to_owned(),
        role,
        region: region.map(str::to_owned),
        url: url.to_owned(),
        https: None,
        admin: None,
        pid: None,
        health: String::new(),
        state: None,
        traffic: None,
        origins: Vec::new(),
        replica: None,
        certificate_expires: None,
        note: None,
    }
}

/// All nodes of a local cluster.
fn described(cluster: &Cluster) -> Vec<NodeStatus> {
    let front =
        NodeStatus { https: cluster.https.clone(), ..node("front", "front", None, &cluster.front) };
    let controls = cluster.controls.iter().map(|control| NodeStatus {
        pid: control.pid,
        ..node(control.name.as_str(), "control", Some(control.region.as_str()), &control.url)
    });
    let origins = cluster.origins.iter().map(|origin| NodeStatus {
        admin: origin.admin.clone(),
        pid: origin.pid,
        ..node(origin.name.as_str(), "origin", Some(origin.region.as_str()), &origin.url)
    });
    let edges = cluster.edges.iter().map(|edge| NodeStatus {
        https: edge.https.clone(),
        admin: Some(edge.admin.clone()),
        pid: edge.pid,
        ..node(edge.name.as_str(), "edge", Some(edge.region.as_str()), &edge.url)
    });
    std::iter::once(front).chain(controls).chain(origins).chain(edges).collect()
}

/// All nodes that a control replica knows, starting with itself.
fn registered(control: &str, edges: &[EdgeView]) -> Vec<NodeStatus> {
    let edges = edges.iter().map(|edge| NodeStatus {
        admin: Some(edge.admin.to_string()),
        ..node(edge.name.as_str(), "edge", Some(edge.region.as_str()), edge.url.as_str())
    });
    std::iter::once(node("control", "control", None, control)).chain(edges).collect()
}

/// Adds the control plane's state of the node.
fn judged(node: NodeStatus, edges: &[EdgeView]) -> NodeStatus {
    let view = edges.iter().find(|edge| edge.name.as_str() == node.name);
    NodeStatus { state: view.map(|view| view.state.token()), ..node }
}

/// Asks all nodes concurrently. Keeps their order.
async fn ask_all(target: &Target, nodes: Vec<NodeStatus>) -> Result<Vec<NodeStatus>, CommandError> {
    let mut asking = JoinSet::new();
    for (at, node) in nodes.into_iter().enumerate() {
        let token = if node.role == "edge" { target.read_token() } else { target.token.clone() };
        asking.spawn(async move { (at, ask(node, token).await) });
    }
    let mut answered = BTreeMap::new();
    while let Some(joined) = asking.join_next().await {
        let (at, node) = joined.map_err(|error| CommandError::Failed(error.to_string()))?;
        answered.insert(at, node);
    }
    Ok(answered.into_values().collect())
}

async fn ask(mut node: NodeStatus, token: Option<String>) -> NodeStatus {
    let (listener, target) = match (&node.admin, node.role) {
        (Some(admin), _) => (admin, "/readyz"),
        (None, "control") => (&node.url, "/readyz"),
        (None, "front") => (&node.url, "/"), // its admin listener is not in cluster.json: request a page
        (None, _) => {
            node.health = "not monitored".to_owned(); // a foreign web server has no health endpoint
            return node;
        }
    };
    let client = match node.role {
        "edge" => Client::of_edge(listener, None), // over https, the certificate has to say so
        _ => Client::new(listener, None),
    };
    let client = match client {
        Ok(client) => client.within(PATIENCE),
        Err(error) => {
            node.health = chain(&error);
            return node;
        }
    };
    node.health = match client.probe(target).await {
        Ok((status, _)) if status.is_success() || status.is_redirection() => "ready".to_owned(),
        Ok((status, why)) if why.is_empty() => format!("not ready ({status})"),
        Ok((_, why)) => format!("not ready: {why}"),
        Err(error) => chain(&error),
    };
    let client = client.when_challenged(token);
    if node.role == "edge" {
        match client.get::<EdgeStatus>("/v1/status").await {
            Ok(status) => {
                node.traffic = Some(Traffic::of(&status));
                node.origins = origins(&status);
                node.certificate_expires = status.certificate_expires;
                node.note = status.disk.and_then(|disk| disk_off(&node.name, disk));
            }
            // A node that does not answer has no further status.
            Err(error) if node.health == "ready" => node.note = Some(silent(&node.name, &error)),
            Err(_) => {}
        }
    }
    if node.role == "control" {
        node.replica = client.get("/v1/status").await.ok();
        node.certificate_expires =
            node.replica.as_ref().and_then(|replica| replica.certificate_expires);
    }
    node
}

/// Why an edge has no counters: earlier versions do not have this endpoint.
fn silent(edge: &str, error: &ClientError) -> String {
    format!("no counters of {edge}: {}", chain(error))
}

/// That an edge writes nothing to its disk, and why.
fn disk_off(edge: &str, disk: DiskStatus) -> Option<String> {
    disk.reason.map(|reason| format!("the disk of {edge} is {}: {reason}", disk.state))
}

impl Traffic {
    fn of(edge: &EdgeStatus) -> Self {
        let estimates = edge.hit_ratio_estimates.iter();
        let by_disk = edge.disk_hit_ratio_estimates.iter();
        Self {
            requests: edge.requests.total,
            hits: edge.requests.hits,
            hit_ratio: edge.requests.hit_ratio,
            store_bytes: edge.store.bytes,
            store_capacity_bytes: edge.store.capacity_bytes,
            store_urls: edge.store.urls,
            estimated_hit_ratio: estimates
                .map(|one| (one.memory.to_string(), one.hit_ratio))
                .collect(),
            disk: edge.disk.clone(),
            estimated_hit_ratio_by_disk: by_disk
                .map(|one| (one.disk.to_string(), one.hit_ratio))
                .collect(),
        }
    }
}

/// The nodes, and what is unusual; or everything.
fn text(status: &Status, all: bool) -> String {
    let replicas: Vec<_> = status
        .nodes
        .iter()
        .filter(|node| all && node.role == "control")
        .map(|node| Replica { name: &node.name, status: node.replica.as_ref() })
        .collect();
    let replicas = replicas::table(&replicas);
    let serves = status.serves.as_ref().map(|serves| format!("serves {serves}\n\n"));
    let notes: String = status.notes.iter().map(|note| format!("\nnote: {note}")).collect();
    let expiries = status.nodes.iter();
    let expiries =
        expiries.filter_map(|node| Some((node.name.as_str(), node.certificate_expires?)));
    format!(
        "{}{}{}{replicas}{}{}{}{}{notes}",
        serves.unwrap_or_default(),
        nodes(&status.nodes, all),
        https(&status.nodes),
        breakers(&status.nodes, all),
        certificates::table(ordered(&status.nodes), all),
        certificates::of_nodes(expiries, sys::wall(), all),
        regions(&status.regions, all)
    )
}

/// The certificates, as the first replica that has the seal tells them.
fn ordered(nodes: &[NodeStatus]) -> &[CertificateStatus] {
    let replicas = nodes.iter().filter_map(|node| node.replica.as_ref());
    let mut known = replicas.map(|replica| replica.certificates.as_slice());
    known.find(|certificates| !certificates.is_empty()).unwrap_or_default()
}

fn nodes(nodes: &[NodeStatus], all: bool) -> Table {
    let mut table = Table::default()
        .words("node")
        .words("role")
        .words("region")
        .words("url")
        .words("health")
        .numbers("requests")
        .numbers("hit ratio")
        .numbers("cached");
    if all {
        table = table.numbers("of").numbers("with 1/2, 2, 4 times the memory");
    }
    let has_disk = all && nodes.iter().any(|node| disk(node).is_some());
    if has_disk {
        table = table.numbers("on disk").numbers("of").numbers("with 1/2, 2, 4 times the disk");
    }
    for node in nodes {
        let traffic = node.traffic.as_ref();
        let of = |write: fn(&Traffic) -> String| traffic.map(write).unwrap_or_default();
        let ratio = |traffic: &Traffic| {
            traffic.hit_ratio.map_or(String::new(), |ratio| format!("{:.1} %", ratio * 100.0))
        };
        let cells = [
            node.name.clone(),
            node.role.to_owned(),
            node.region.clone().unwrap_or_else(|| "-".to_owned()),
            node.url.clone(),
            health(node),
            of(|traffic| traffic.requests.to_string()),
            of(ratio),
            of(|traffic| size(traffic.store_bytes)),
        ];
        let more = [
            of(|t| ByteSize::bytes(t.store_capacity_bytes).to_string()),
            of(|t| estimate(&t.estimated_hit_ratio)),
        ];
        let disk = disk(node);
        let disk = [
            disk.map(on_disk).unwrap_or_default(),
            disk.map(|disk| ByteSize::bytes(disk.capacity_bytes).to_string()).unwrap_or_default(),
            of(|t| estimate(&t.estimated_hit_ratio_by_disk)),
        ];
        let more = more.into_iter().filter(|_| all).chain(disk.into_iter().filter(|_| has_disk));
        table.row(cells.into_iter().chain(more));
    }
    table
}

/// The addresses for HTTPS on one line, if there are any.
fn https(nodes: &[NodeStatus]) -> String {
    let at = |node: &NodeStatus| Some(format!("{} {}", node.name, node.https.as_ref()?));
    let all = nodes.iter().filter_map(at).collect::<Vec<_>>().join(", ");
    if all.is_empty() { all } else { format!("\nhttps: {all}\n") }
}

/// The regions that do not get clients as usual, or all.
fn regions(regions: &[RegionView], all: bool) -> String {
    let mut table = Table::default()
        .words("region")
        .words("city")
        .words("state")
        .words("intent")
        .words("healthy edges");
    let is_usual = |region: &RegionView| {
        region.state.token() == "active" && region.edges.healthy == region.edges.total
    };
    let mut rows = 0;
    for region in regions.iter().filter(|region| all || !is_usual(region)) {
        rows += 1;
        table.row([
            region.region.to_string(),
            region.city.clone(),
            region.state.token().to_owned(),
            region.intent.token().to_owned(),
            format!("{} of {}", region.edges.healthy, region.edges.total),
        ]);
    }
    if rows == 0 { String::new() } else { format!("\n{table}") }
}

/// The state of each edge's origins and the requests to them, where a breaker is not closed, or all.
fn breakers(nodes: &[NodeStatus], all: bool) -> String {
    let mut table = Table::default()
        .words("edge")
        .words("origin")
        .words("breaker")
        .words("alive")
        .numbers("in flight")
        .numbers("asked")
        .numbers("attempts per request")
        .numbers("refused");
    let views = nodes.iter().flat_map(|node| node.origins.iter().map(move |view| (node, view)));
    let mut rows = 0;
    for (node, view) in views.filter(|(_, view)| all || !is_usual(view)) {
        rows += 1;
        table.row([
            node.name.clone(),
            view.origin.clone(),
            breaker(view),
            if view.up { "yes" } else { "no" }.to_owned(),
            view.in_flight.to_string(),
            view.asked.to_string(),
            view.amplification.map_or(String::new(), |ratio| format!("{ratio:.2}")),
            view.refused.to_string(),
        ]);
    }
    if rows == 0 { String::new() } else { format!("\n{table}") }
}

/// Whether the origin gets requests without restrictions.
fn is_usual(view: &OriginView) -> bool {
    view.up && breaker(view) == "closed"
}

/// The state of the breaker, with the reason unless it is closed automatically.
fn breaker(view: &OriginView) -> String {
    match (view.breaker.as_str(), view.reason.as_deref()) {
        (state, Some("operator")) => format!("{state} (operator)"),
        (state @ ("open" | "half-open"), Some(reason)) => format!("{state} ({reason})"),
        (state, _) => state.to_owned(),
    }
}

/// The health from the node, and from the control plane if it differs.
fn health(node: &NodeStatus) -> String {
    match (node.health.as_str(), node.state) {
        ("ready", Some("unhealthy")) => "ready (control: unhealthy)".to_owned(),
        (health, _) => health.to_owned(),
    }
}

fn disk(node: &NodeStatus) -> Option<&DiskStatus> {
    node.traffic.as_ref()?.disk.as_ref()
}

/// How much it holds, or why that is not known yet or any more.
fn on_disk(disk: &DiskStatus) -> String {
    match (disk.state.as_str(), &disk.reason) {
        ("on", _) => size(disk.bytes),
        (state, None) => state.to_owned(),
        (state, Some(reason)) => format!("{state}: {reason}"),
    }
}

/// The hit ratios for other sizes, which are the keys.
fn estimate(ratios: &BTreeMap<String, f64>) -> String {
    let of = |times: &str| ratios.get(times).map(|ratio| ratio * 100.0);
    let known = of("0.5").zip(of("2")).zip(of("4"));
    known.map_or_else(String::new, |((half, twice), four_times)| {
        format!("{half:.1}, {twice:.1}, {four_times:.1} %")
    })
}

/// A rounded number of bytes.
fn size(bytes: u64) -> String {
    let bytes = bytes as f64;
    let units = [("GiB", 1_073_741_824.0), ("MiB", 1_048_576.0), ("KiB", 1_024.0)];
    let unit = units.iter().find(|(_, unit)| bytes >= *unit);
    unit.map_or(format!("{bytes} B"), |(name, unit)| format!("{:.1} {name}", bytes / unit))
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::edge_status::{DiskStatus, EdgeStatus};
    use serde_json::json;

    use super::{NodeStatus, ask, node, size};
    use crate::scripted::{Reaction, Scripted, ok};

    #[tokio::test]
    async fn explains_missing_status() {
        let missing = Reaction::Answer(404, "", json!({"detail": "no endpoint at /v1/status"}));
        let admin = Scripted::start([ok(json!("ready")), missing]).await;
        let edge = node("fra-1", "edge", Some("fra"), "http://127.0.0.1:1");
        let edge = ask(NodeStatus { admin: Some(admin.url().to_owned()), ..edge }, None).await;
        assert_eq!((edge.health.as_str(), &edge.traffic), ("ready", &None));
        let note = edge.note.unwrap();
        assert!(note.starts_with("no counters of fra-1: "), "{note}");
        assert!(note.contains("no endpoint at /v1/status"), "{note}");
    }

    #[tokio::test]
    async fn says_why_a_disk_takes_nothing() {
        for reason in [None, Some("it is full".to_owned())] {
            let want = reason.is_some().then(|| "the disk of fra-1 is off: it is full".to_owned());
            let disk = DiskStatus { state: "off".to_owned(), reason, ..DiskStatus::default() };
            let status = EdgeStatus { disk: Some(disk), ..EdgeStatus::default() };
            let admin = Scripted::start([ok(json!("ready")), ok(json!(status))]).await;
            let edge = node("fra-1", "edge", Some("fra"), "http://127.0.0.1:1");
            let edge = ask(NodeStatus { admin: Some(admin.url().to_owned()), ..edge }, None).await;
            assert_eq!(edge.note, want);
        }
    }

    #[test]
    fn rounds_sizes() {
        let rows = [(0, "0 B"), (1_023, "1023 B"), (1_536, "1.5 KiB"), (3 << 30, "3.0 GiB")];
        for (bytes, want) in rows {
            assert_eq!(size(bytes), want);
        }
    }
}
