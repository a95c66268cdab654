//! `meridian status`: nodes, regions, health, requests, hit ratios, stores, and problems.
//!
//! Queries every node directly, in addition to the control plane: so most of the status is available
//! without the control plane.

pub(crate) mod certificates;
pub(crate) mod console_check;
mod control_plane;
mod nodes;
pub(crate) mod origins;
mod pacelc;
mod problems;
mod replicas;
mod summary;
mod watch;

use std::collections::BTreeMap;

use meridian_config::shared::Scope;
use meridian_config::units::ByteSize;
use meridian_control_node::sys;
use meridian_control_wire::edge_status::{DiskStatus, EdgeStatus, MemoryPressure, MemoryStatus};
use meridian_control_wire::node_problem::STATUS_UNKNOWN;
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_control_wire::{EdgeView, Intent, RegionView};
use meridian_report::client::error::ClientError;
use serde::Serialize;
use tokio::task::JoinSet;

use crate::cli::StatusArgs;
use crate::cli::target::TargetArgs;
use crate::cluster::Cluster;
use crate::commands::publish::current::describe_served;
use crate::commands::run::runtime;
use crate::commands::status::control_plane::{
    ControlView, list_replicas, read_view, select_replica,
};
use crate::commands::status::nodes::{
    NODE_TIMEOUT, NodeStatus, Probe, Traffic, add_series, new_status, query_node,
};
use crate::commands::status::origins::OriginView;
use crate::commands::status::problems::{Problem, collect_problems, format_problems};
use crate::commands::status::replicas::Replica;
use crate::commands::status::summary::summarize_status;
use crate::commands::status::watch::watch_cluster;
use crate::error::{CommandError, error_chain};
use crate::numbers::{format_count, format_percent, format_size};
use crate::output::{Format, write_result};
use crate::service_manager::local_url;
use crate::table::Table;
use crate::target::Target;
use crate::target::single_edge::SingleEdge;

/// The status of a cluster.
#[derive(Debug, Default, Serialize)]
struct Status {
    /// The front door, if the cluster runs in a local directory.
    front: Option<String>,
    /// The address of the site for browsers.
    #[serde(skip_serializing_if = "Option::is_none")]
    site: Option<String>,
    /// The address of the site over HTTPS.
    #[serde(skip_serializing_if = "Option::is_none")]
    https: Option<String>,
    /// What the site serves: a directory, the sample, a web server or a release.
    #[serde(skip_serializing_if = "Option::is_none")]
    serves: Option<String>,
    /// The URL of the first control replica; `None` for a single edge.
    control: Option<String>,
    nodes: Vec<NodeStatus>,
    /// Empty if the control plane did not respond.
    regions: Vec<RegionView>,
    /// Missing information and disk caches that accept no writes, with the reasons.
    notes: Vec<String>,
    /// Everything that is wrong. `--check` fails unless it is empty.
    problems: Vec<Problem>,
    /// Whether `meridian logs` has the logs of the nodes.
    #[serde(skip)]
    has_logs: bool,
}

/// Who wants the status.
#[derive(Clone, Copy)]
enum Caller<'c> {
    /// The command, with the admin URLs of further front doors.
    Command(&'c [String]),
    /// The console, whose frequent checks must not appear in the statistics that it shows.
    Console,
}

/// Collects and prints the status.
pub(crate) fn run_status(args: &StatusArgs) -> Result<(), CommandError> {
    let runtime = runtime(1)?;
    let edge = args.node.as_deref().or(args.single.edge.as_deref());
    let edge = runtime.block_on(SingleEdge::find(edge, &args.target))?;
    let mut is_remote = false;
    let (result, address) = match &edge {
        Some(edge) if args.watch => return Err(edge.refuse("--watch")),
        Some(edge) if args.pacelc => return Err(edge.refuse("--pacelc")),
        Some(edge) if !args.front.is_empty() => return Err(edge.refuse("--front")),
        Some(edge) => (runtime.block_on(collect_edge(edge)), edge.admin.clone()),
        None if args.watch => return watch_cluster(&args.target),
        None => {
            let target = Target::discover(&args.target)?;
            if args.pacelc {
                let replicas = list_replicas(&target, &args.target)?;
                let urls = replicas.into_iter().map(|replica| replica.url).collect();
                let report = runtime.block_on(pacelc::fetch_report(&target, urls, NODE_TIMEOUT))?;
                return write_result(
                    &report,
                    Format::from_flag(args.target.json),
                    pacelc::format_report,
                );
            }
            is_remote = target.cluster.is_none();
            let status = collect_cluster(&target, &args.target, Caller::Command(&args.front));
            (runtime.block_on(status), target.control_url)
        }
    };
    let status = match result {
        // A monitor expects a list of problems, especially when no node responds.
        Err(CommandError::Client(error)) if args.check => {
            let has_responded = matches!(error, ClientError::Rejected { .. });
            let code = if has_responded { STATUS_UNKNOWN } else { "node_down" };
            let problems = vec![Problem::detected(&address, code, &error_chain(&error))];
            Status { control: edge.is_none().then_some(address), problems, ..Status::default() }
        }
        result => result?,
    };
    let written = write_result(&status, Format::from_flag(args.target.json), |all| {
        format_status(all, args.all)
    });
    // Checked before `written`, because a closed pipe is treated as success.
    match status.problems.len() {
        1 if args.check => Err(CommandError::Failed("found 1 problem".to_owned())),
        count @ 2.. if args.check => Err(CommandError::Failed(format!("found {count} problems"))),
        _ if is_remote && select_replica(&status.nodes).is_none() => {
            Err(explain_no_replica(&status.nodes))
        }
        _ => written,
    }
}

/// The error of a command that could read no replica, and so does not know the cluster.
fn explain_no_replica(nodes: &[NodeStatus]) -> CommandError {
    let replica = nodes.iter().find(|node| node.role == "control");
    let reason = replica.map_or("", |node| node.status_error.as_ref().unwrap_or(&node.health));
    CommandError::Failed(format!("no control replica sends its status: {reason}"))
}

async fn collect_edge(edge: &SingleEdge) -> Result<Status, CommandError> {
    let client = edge.connect(Scope::Read).await?;
    let status: EdgeStatus = client.get("/v1/status").await?;
    edge.check_name(&status.name)?;
    let config = edge.config.as_deref();
    let url = config.map(|file| file.public_url.clone().unwrap_or_else(|| local_url(file.listen)));
    let region = config.map(|file| file.region.as_str());
    let mut entry = new_status(&status.name, "edge", region, url.as_deref().unwrap_or(&edge.admin));
    entry.admin = Some(edge.admin.clone());
    entry.check_health(&client, "/readyz").await;
    let hint = status.control.is_some().then(|| {
        format!("this is one edge of a cluster; for all nodes, use {}", edge.suggest_control())
    });
    entry.record_edge(status);
    if entry.problems.as_ref().is_some_and(|problems| !problems.is_empty()) {
        entry.series = client.get("/v1/series").await.ok();
    }
    let notes = hint.into_iter().chain(entry.note.clone()).collect();
    let nodes = vec![entry];
    Ok(Status { problems: collect_problems(&nodes, None), nodes, notes, ..Status::default() })
}

async fn collect_cluster(
    target: &Target,
    args: &TargetArgs,
    caller: Caller<'_>,
) -> Result<Status, CommandError> {
    let is_console = matches!(caller, Caller::Console);
    let replicas = list_replicas(target, args)?;
    let mut known = match &target.cluster {
        Some(cluster) => local_nodes(cluster, replicas),
        None => replicas,
    };
    match caller {
        Caller::Command(fronts) => known.extend(fronts.iter().map(|url| NodeStatus {
            admin: Some(url.clone()),
            ..new_status(url, "front", None, url)
        })),
        // Checks the admin listener, and requests no page.
        Caller::Console => known.iter_mut().filter(|node| node.role == "front").for_each(|front| {
            front.url = front.admin.as_ref().unwrap_or(&front.url).clone();
        }),
    }
    let mut nodes = query_nodes(target, known).await?;
    let mut view = match select_replica(&nodes) {
        Some(replica) => read_view(target, replica, is_console).await?,
        None => describe_outage(&nodes, args),
    };
    if !target.is_run_by_up() {
        nodes = add_discovered(target, nodes, &mut view).await?;
    }
    let registry = view.edges.as_ref().map(|edges| edges.edges.as_slice());
    let mut problems = collect_problems(&nodes, registry);
    problems.append(&mut view.problems);
    if !problems.is_empty() && !is_console {
        add_series(&mut nodes, target.read_token().as_ref()).await;
    }
    let notes = list_notes(&nodes, &view);
    let edges = registry.unwrap_or_default();
    let nodes = nodes.into_iter().map(|node| with_control_state(node, edges)).collect();
    let serves = match &target.cluster {
        Some(cluster) if !is_console => describe_served(cluster).await,
        _ => None,
    };
    Ok(Status {
        front: target.cluster.as_ref().map(|cluster| cluster.front.clone()),
        site: target.cluster.as_ref().and_then(|cluster| cluster.site.clone()),
        https: target.cluster.as_ref().and_then(|cluster| cluster.https.clone()),
        serves,
        control: Some(target.control_url.clone()),
        nodes,
        regions: view.regions,
        notes,
        problems,
        has_logs: target.is_run_by_up(),
    })
}

/// What can be said if no replica has sent its status. With `--control`, the others may be running.
fn describe_outage(nodes: &[NodeStatus], args: &TargetArgs) -> ControlView {
    let mut replicas = nodes.iter().filter(|node| node.role == "control");
    let is_down = args.control.is_none() && replicas.all(|node| node.probe == Probe::Failed);
    let message = "no replica answers: running edges keep serving, but get no purges or changes";
    let problem = is_down.then(|| Problem::detected("control", "control_plane_down", message));
    let note = "no information from the control plane; for one edge, use --edge ADDRESS";
    ControlView {
        notes: vec![note.to_owned()],
        problems: problem.into_iter().collect(),
        ..ControlView::default()
    }
}

/// Queries the nodes that only the control plane knows, and sorts all by role and name.
async fn add_discovered(
    target: &Target,
    mut nodes: Vec<NodeStatus>,
    view: &mut ControlView,
) -> Result<Vec<NodeStatus>, CommandError> {
    let edges = view.edges.iter().flat_map(|edges| &edges.edges).map(|edge| NodeStatus {
        admin: Some(edge.admin.to_string()),
        is_discovered: true,
        ..new_status(edge.name.as_str(), "edge", Some(edge.region.as_str()), edge.url.as_str())
    });
    let mut added = Vec::new();
    // Registered edges come first: only their registration has the URL for clients.
    for new in edges.chain(view.discovered.drain(..)) {
        let is_same = |node: &&mut NodeStatus| {
            node.role == new.role
                && (node.name == new.name || (node.url == new.url && node.role != "edge"))
        };
        match nodes.iter_mut().chain(&mut added).find(is_same) {
            Some(node) => node.region = node.region.take().or(new.region),
            None => added.push(new),
        }
    }
    nodes.extend(query_nodes(target, added).await?);
    let rank = |node: &NodeStatus| {
        ["front", "control", "origin"].iter().take_while(|role| **role != node.role).count()
    };
    nodes.sort_by(|one, other| (rank(one), &one.name).cmp(&(rank(other), &other.name)));
    Ok(nodes)
}

fn list_notes(nodes: &[NodeStatus], view: &ControlView) -> Vec<String> {
    let mut notes = view.notes.clone();
    notes.extend(view.edges.iter().flat_map(|edges| &edges.refused).map(|edge| {
        format!(
            "the control plane refuses {edge}, which gets no purges: check its control.token_file"
        )
    }));
    let edges = view.edges.iter().flat_map(|edges| &edges.edges);
    for edge in edges.filter(|edge| edge.intent == Intent::Drained) {
        if view
            .regions
            .iter()
            .any(|view| view.region == edge.region && view.intent == Intent::Active)
        {
            notes.push(format!("{0} is drained: meridian node undrain {0}", edge.name));
        }
    }
    notes.extend(nodes.iter().filter_map(|node| node.note.clone()));
    notes.dedup();
    // These nodes have no problem that would show the error.
    let hidden = nodes.iter().filter(|node| node.is_discovered && node.probe == Probe::Failed);
    let hidden = hidden.filter(|node| node.role != "front");
    notes.extend(
        hidden.map(|node| format!("only replicas report on {}: {}", node.name, node.health)),
    );
    notes
}

/// All nodes of a local cluster.
fn local_nodes(cluster: &Cluster, replicas: Vec<NodeStatus>) -> Vec<NodeStatus> {
    let front = NodeStatus {
        https: cluster.https.clone(),
        admin: cluster.front_admin.clone(),
        ..new_status("front", "front", None, &cluster.front)
    };
    let fronts = cluster.fronts.iter().map(|front| NodeStatus {
        admin: Some(front.admin.clone()),
        ..new_status(front.name.as_str(), "front", None, &front.admin)
    });
    let origins = cluster.origins.iter().map(|origin| NodeStatus {
        admin: origin.admin.clone(),
        pid: origin.pid,
        ..new_status(origin.name.as_str(), "origin", Some(origin.region.as_str()), &origin.url)
    });
    let edges = cluster.edges.iter().map(|edge| NodeStatus {
        https: edge.https.clone(),
        admin: Some(edge.admin.clone()),
        pid: edge.pid,
        ..new_status(edge.name.as_str(), "edge", Some(edge.region.as_str()), &edge.url)
    });
    std::iter::once(front).chain(fronts).chain(replicas).chain(origins).chain(edges).collect()
}

/// Adds the control plane's state of the node.
fn with_control_state(node: NodeStatus, edges: &[EdgeView]) -> NodeStatus {
    let view = edges.iter().find(|edge| edge.name.as_str() == node.name);
    NodeStatus { state: view.map(|view| view.state.as_str()), ..node }
}

/// Queries all nodes concurrently. Keeps their order.
async fn query_nodes(
    target: &Target,
    nodes: Vec<NodeStatus>,
) -> Result<Vec<NodeStatus>, CommandError> {
    let mut queries = JoinSet::new();
    for (index, node) in nodes.into_iter().enumerate() {
        let token = match node.role {
            // The operator's token goes to a discovered address only if TLS proves it a replica.
            "control" if node.url.starts_with("https:") => target.token.clone(),
            role if role == "edge" || node.is_discovered => target.read_token(),
            "front" => target.read_token().or_else(|| target.token.clone()),
            _ => target.token.clone(),
        };
        queries.spawn(async move { (index, query_node(node, token).await) });
    }
    let mut results = BTreeMap::new();
    while let Some(joined) = queries.join_next().await {
        let (index, node) = joined.map_err(|error| CommandError::Failed(error.to_string()))?;
        results.insert(index, node);
    }
    Ok(results.into_values().collect())
}

/// Formats the nodes and anything abnormal; with `all`, everything.
fn format_status(status: &Status, all: bool) -> String {
    let replicas: Vec<_> = status
        .nodes
        .iter()
        .filter(|node| all && node.role == "control")
        .map(|node| Replica { name: &node.name, status: node.replica.as_ref() })
        .collect();
    let replicas = replicas::format_replicas(&replicas);
    let serves = match (&status.site, &status.serves) {
        (Some(site), Some(serves)) => format!("The site at {site} serves {serves}\n\n"),
        (Some(site), None) => format!("The site is at {site}\n\n"),
        (None, Some(serves)) => format!("The site serves {serves}\n\n"),
        (None, None) => String::new(),
    };
    let notes: String = status.notes.iter().map(|note| format!("\nnote: {note}")).collect();
    let expiries = status.nodes.iter();
    let expiries =
        expiries.filter_map(|node| Some((node.name.as_str(), node.certificate_expires?)));
    format!(
        "{}{}\n\n{serves}{}{}{replicas}{}{}{}{}{}{notes}",
        format_headline(status),
        format_problems(&status.problems),
        node_table(&status.nodes, all),
        format_https(&status.nodes, all),
        format_memory(&status.nodes, all),
        format_breakers(&status.nodes, all),
        certificates::format_acme(acme_certificates(&status.nodes), all),
        certificates::format_node_expiry(expiries, sys::wall(), all),
        format_regions(&status.regions, all),
    )
}

/// What visitors get, and the next step if there are problems.
fn format_headline(status: &Status) -> String {
    let checked = status.nodes.iter().filter(|node| node.probe != Probe::None);
    let ready = checked.clone().filter(|node| node.probe == Probe::Ready).count();
    let nodes = format!("{ready} of {} ready", format_count(checked.count() as u64, "node"));
    let summary = match summarize_status(&status.nodes, &status.problems) {
        None => return format!("No problems, {nodes}."),
        Some(_) if status.nodes.is_empty() => "No node sends its status.".to_owned(),
        Some(summary) => summary,
    };
    let Some(down) = status.problems.iter().find(|it| it.problem.code == "node_down") else {
        return format!("{summary}\nFor what to do: meridian help problems");
    };
    let name = &down.node;
    let log = if status.has_logs { &format!(": meridian logs {name}") } else { "." };
    format!("{summary}\nTo see why {name} is down, read its log{log}")
}

/// The certificates, as reported by the first replica that has the encryption key.
fn acme_certificates(nodes: &[NodeStatus]) -> &[CertificateStatus] {
    let replicas = nodes.iter().filter_map(|node| node.replica.as_ref());
    let mut lists = replicas.map(|replica| replica.certificates.as_slice());
    lists.find(|certificates| !certificates.is_empty()).unwrap_or_default()
}

fn node_table(nodes: &[NodeStatus], all: bool) -> Table {
    let mut table = Table::default()
        .text_col("node")
        .text_col("role")
        .text_col("region")
        .text_col("url")
        .text_col("health")
        .num_col("requests")
        .num_col("hit ratio")
        .num_col("cached");
    if all {
        table = table.num_col("capacity").num_col("hit ratio at 0.5x, 2x, 4x memory");
    }
    let has_disk = all && nodes.iter().any(|node| disk_status(node).is_some());
    if has_disk {
        table =
            table.num_col("on disk").num_col("capacity").num_col("hit ratio at 0.5x, 2x, 4x disk");
    }
    for node in nodes {
        let traffic = node.traffic.as_ref();
        let cell = |write: fn(&Traffic) -> String| traffic.map(write).unwrap_or_default();
        let ratio = |traffic: &Traffic| traffic.hit_ratio.map_or(String::new(), format_percent);
        let cells = [
            node.name.clone(),
            node.role.to_owned(),
            node.region.clone().unwrap_or_else(|| "-".to_owned()),
            node.url.clone(),
            format_health(node),
            cell(|traffic| traffic.requests.to_string()),
            cell(ratio),
            cell(|traffic| format_size(traffic.store_bytes)),
        ];
        let more = [
            cell(|t| ByteSize::bytes(t.store_capacity_bytes).to_string()),
            cell(|t| format_estimates(&t.estimated_hit_ratio)),
        ];
        let disk = disk_status(node);
        let disk = [
            disk.map(format_disk).unwrap_or_default(),
            disk.map(|disk| ByteSize::bytes(disk.capacity_bytes).to_string()).unwrap_or_default(),
            cell(|t| format_estimates(&t.estimated_hit_ratio_by_disk)),
        ];
        let more = more.into_iter().filter(|_| all).chain(disk.into_iter().filter(|_| has_disk));
        table.add_row(cells.into_iter().chain(more));
    }
    table
}

/// The first address for HTTPS, which is that of the front door; with `all`, every one.
fn format_https(nodes: &[NodeStatus], all: bool) -> String {
    let entry = |node: &NodeStatus| Some(format!("{} {}", node.name, node.https.as_ref()?));
    let entries = nodes.iter().filter_map(entry).take(if all { usize::MAX } else { 1 });
    let line = Vec::from_iter(entries).join(", ");
    if line.is_empty() { line } else { format!("\nhttps: {line}\n") }
}

/// Formats the regions that are not active and fully healthy; with `all`, every region.
fn format_regions(regions: &[RegionView], all: bool) -> String {
    let mut table = Table::default()
        .text_col("region")
        .text_col("city")
        .text_col("state")
        .text_col("set to")
        .text_col("healthy edges");
    let is_healthy = |region: &RegionView| {
        region.state.as_str() == "active" && region.edges.healthy == region.edges.total
    };
    for region in regions.iter().filter(|region| all || !is_healthy(region)) {
        table.add_row([
            region.region.to_string(),
            region.city.clone(),
            region.state.as_str().to_owned(),
            region.intent.as_str().to_owned(),
            format!("{} of {}", region.edges.healthy, region.edges.total),
        ]);
    }
    table.format_section()
}

/// Formats the origins of each edge that are down or whose breaker is not closed; with `all`, every
/// origin.
fn format_breakers(nodes: &[NodeStatus], all: bool) -> String {
    let mut table = Table::default()
        .text_col("edge")
        .text_col("origin")
        .text_col("breaker")
        .text_col("up")
        .num_col("in flight")
        .num_col("requests")
        .num_col("attempts per request")
        .num_col("rejected");
    let views = nodes.iter().flat_map(|node| node.origins.iter().map(move |view| (node, view)));
    for (node, view) in views.filter(|(_, view)| all || !is_unrestricted(view)) {
        table.add_row([
            node.name.clone(),
            view.origin.clone(),
            format_breaker(view),
            if view.up { "yes" } else { "no" }.to_owned(),
            view.in_flight.to_string(),
            view.asked.to_string(),
            view.amplification.map_or(String::new(), |ratio| format!("{ratio:.2}")),
            view.refused.to_string(),
        ]);
    }
    table.format_section()
}

/// Whether the origin gets requests without restrictions.
fn is_unrestricted(view: &OriginView) -> bool {
    view.up && format_breaker(view) == "closed"
}

/// The state of the breaker, with the reason unless it is closed automatically.
fn format_breaker(view: &OriginView) -> String {
    match (view.breaker.as_str(), view.reason.as_deref()) {
        (state, Some("operator")) => format!("{state} (operator)"),
        (state @ ("open" | "half-open"), Some(reason)) => format!("{state} ({reason})"),
        (state, _) => state.to_owned(),
    }
}

/// The health from the node, and from the control plane if it differs. Reasons are in the
/// problems and notes.
fn format_health(node: &NodeStatus) -> String {
    match (node.health.as_str(), node.state) {
        _ if node.probe == Probe::Failed => "unreachable".to_owned(),
        _ if node.probe == Probe::NotReady => "not ready".to_owned(),
        ("ready", Some("unhealthy")) => "ready (control: unhealthy)".to_owned(),
        ("unknown", Some(state)) => format!("unknown (control: {state})"),
        (health, _) => health.to_owned(),
    }
}

fn disk_status(node: &NodeStatus) -> Option<&DiskStatus> {
    node.traffic.as_ref()?.disk.as_ref()
}

/// The used size of the disk cache, or its state and the reason if it is not on.
fn format_disk(disk: &DiskStatus) -> String {
    match (disk.state.as_str(), &disk.reason) {
        ("on", _) => format_size(disk.bytes),
        (state, None) => state.to_owned(),
        (state, Some(reason)) => format!("{state}: {reason}"),
    }
}

/// Formats the estimated hit ratios; the keys are multiples of the current size.
fn format_estimates(ratios: &BTreeMap<String, f64>) -> String {
    let percent = |times: &str| ratios.get(times).map(|ratio| ratio * 100.0);
    let values = percent("0.5").zip(percent("2")).zip(percent("4"));
    values.map_or_else(String::new, |((half, twice), four_times)| {
        format!("{half:.1}, {twice:.1}, {four_times:.1} %")
    })
}

/// A table of the edges under memory pressure, or of all edges.
fn format_memory(nodes: &[NodeStatus], all: bool) -> String {
    let mut table = Table::default()
        .text_col("edge")
        .num_col("memory")
        .num_col("limit")
        .text_col("limit source");
    for (part, _) in MemoryStatus::default().parts() {
        table = table.num_col(part);
    }
    let budgets = nodes.iter().filter_map(|node| Some((&node.name, node.memory.as_ref()?)));
    for (name, memory) in
        budgets.filter(|(_, budget)| all || budget.pressure != MemoryPressure::Normal)
    {
        let used = format_size(memory.used_bytes);
        let limit = format_size(memory.limit_bytes);
        let parts = memory.parts().map(|(_, bytes)| format_size(bytes));
        table.add_row(
            [name.clone(), used, limit, memory.limit_source.clone()].into_iter().chain(parts),
        );
    }
    table.format_section()
}
