//! `meridian status`: nodes, regions, health, requests, hit ratios, stores, and problems.

pub(crate) mod certificates;
mod pacelc;
mod replicas;
mod watch;

use std::collections::BTreeMap;

use meridian_config::shared::Scope;
use meridian_config::units::ByteSize;
use meridian_control_node::sys;
use meridian_control_wire::RegionView;
use meridian_control_wire::edge_status::{DiskStatus, MemoryPressure, MemoryStatus};
use meridian_control_wire::node_problem::{NodeProblem, STATUS_UNKNOWN};
use meridian_control_wire::replica_status::CertificateStatus;
use meridian_report::client::Client;
use meridian_report::cluster::{Node, Role};
use meridian_report::edges::Edge;
use meridian_report::problems::summarize_problems;
use meridian_report::status::nodes::{NODE_TIMEOUT, NodeStatus, Probe, Traffic, fetch_edge_status};
use meridian_report::status::origins::OriginView;
use meridian_report::status::problems::Problem;
use meridian_report::status::{Caller, Check, check_cluster, check_edge};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::numbers::{format_count, format_percent, format_size};
use meridian_support::output::{Format, write_result};
use meridian_support::runtime::runtime;
use meridian_support::served::describe_served;
use meridian_support::service_manager::local_url;
use meridian_support::table::Table;
use meridian_support::target::Target;
use meridian_support::target::single_edge::SingleEdge;
use meridian_support::topology::describe_target;
use serde::Serialize;

use crate::cli::StatusArgs;
use crate::commands::status::replicas::Replica;
use crate::commands::status::watch::watch_cluster;

/// Max nodes named in one line.
const MAX_NAMES: usize = 5;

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
    #[serde(flatten)]
    check: Check,
    /// What visitors get, if there are problems.
    #[serde(skip)]
    summary: Option<String>,
    /// Whether `meridian logs` has the logs of the nodes.
    #[serde(skip)]
    has_logs: bool,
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
                let cluster = describe_target(&target, &args.target)?;
                let urls = cluster.list_nodes(Role::Control).map(|node| node.url.clone()).collect();
                let report = runtime.block_on(pacelc::fetch_report(&target, urls, NODE_TIMEOUT))?;
                return write_result(
                    &report,
                    Format::from_flag(args.target.json),
                    pacelc::format_report,
                );
            }
            is_remote = target.cluster.is_none();
            let status = collect_cluster(&target, args);
            (runtime.block_on(status), target.control_url)
        }
    };
    let status = match result {
        // A monitor expects a list of problems, especially when no node responds.
        Err(CommandError::Client(error)) if args.check => {
            let code = if error.status().is_some() { STATUS_UNKNOWN } else { "node_down" };
            let problems = vec![Problem::detected(&address, code, &error_chain(&error))];
            let check = Check { problems, ..Check::default() };
            let summary = Some("No node sends its status.".to_owned());
            Status {
                control: edge.is_none().then_some(address),
                check,
                summary,
                ..Status::default()
            }
        }
        result => result?,
    };
    let written = write_result(&status, Format::from_flag(args.target.json), |all| {
        format_status(all, args.all)
    });
    // Checked before `written`, because a closed pipe is treated as success.
    match status.check.problems.len() {
        1 if args.check => Err(CommandError::Failed("found 1 problem".to_owned())),
        count @ 2.. if args.check => Err(CommandError::Failed(format!("found {count} problems"))),
        _ if is_remote && status.check.nodes.iter().all(|node| node.replica.is_none()) => {
            Err(explain_no_replica(&status.check.nodes))
        }
        _ => written,
    }
}

/// The error of a command that could read no replica, and so does not know the cluster.
fn explain_no_replica(nodes: &[NodeStatus]) -> CommandError {
    let replica = nodes.iter().find(|node| node.role == Role::Control);
    let reason = replica.map_or("", |node| node.status_error.as_ref().unwrap_or(&node.health));
    CommandError::Failed(format!("no control replica sends its status: {reason}"))
}

async fn collect_edge(edge: &SingleEdge) -> Result<Status, CommandError> {
    let client = edge.connect(Scope::Read).await?;
    let status = fetch_edge_status(&client).await?;
    edge.check_name(&status.name)?;
    let config = edge.config.as_deref();
    let url = config.map(|file| file.public_url.clone().unwrap_or_else(|| local_url(file.listen)));
    let region = config.map(|file| file.region.as_str());
    let node = Node::new(&status.name, Role::Edge, region, url.as_deref().unwrap_or(&edge.admin));
    let hint = status.control.is_some().then(|| {
        format!("this is one edge of a cluster; for all nodes, use {}", edge.suggest_control())
    });
    let edges = [Edge { name: status.name.clone(), region: String::new(), api: client.clone() }];
    let mut check = check_edge(node.with_api(&edge.admin), &client, status).await;
    check.notes.splice(..0, hint);
    Ok(Status { summary: summarize_problems(&check, &edges).await, check, ..Status::default() })
}

async fn collect_cluster(target: &Target, args: &StatusArgs) -> Result<Status, CommandError> {
    let mut cluster = describe_target(target, &args.target)?;
    cluster
        .fronts
        .extend(args.front.iter().map(|url| Node::new(url, Role::Front, None, url).with_api(url)));
    let check = check_cluster(&cluster, Caller::Command).await;
    let mut edges = Vec::new();
    for node in check.nodes.iter().filter(|node| node.traffic.is_some()) {
        let client = Client::for_edge(node.admin.as_ref().unwrap_or(&node.url), None)?;
        let api = client.with_timeout(NODE_TIMEOUT).with_challenge_token(target.read_token());
        edges.push(Edge { name: node.name.clone(), region: String::new(), api });
    }
    let serves = match &target.cluster {
        Some(cluster) => describe_served(cluster).await,
        None => None,
    };
    Ok(Status {
        front: target.cluster.as_ref().map(|cluster| cluster.front.clone()),
        site: target.cluster.as_ref().and_then(|cluster| cluster.site.clone()),
        https: target.cluster.as_ref().and_then(|cluster| cluster.https.clone()),
        serves,
        control: Some(target.control_url.clone()),
        summary: summarize_problems(&check, &edges).await,
        check,
        has_logs: target.is_run_by_up(),
    })
}

/// Formats the nodes and anything abnormal; with `all`, everything.
fn format_status(status: &Status, all: bool) -> String {
    let replicas: Vec<_> = status
        .check
        .nodes
        .iter()
        .filter(|node| all && node.role == Role::Control)
        .map(|node| Replica { name: &node.name, status: node.replica.as_ref() })
        .collect();
    let replicas = replicas::format_replicas(&replicas);
    let serves = match (&status.site, &status.serves) {
        (Some(site), Some(serves)) => format!("The site at {site} serves {serves}\n\n"),
        (Some(site), None) => format!("The site is at {site}\n\n"),
        (None, Some(serves)) => format!("The site serves {serves}\n\n"),
        (None, None) => String::new(),
    };
    let notes: String = status.check.notes.iter().map(|note| format!("\nnote: {note}")).collect();
    let expiries = status.check.nodes.iter();
    let expiries =
        expiries.filter_map(|node| Some((node.name.as_str(), node.certificate_expires?)));
    format!(
        "{}{}\n\n{serves}{}{}{replicas}{}{}{}{}{}{notes}",
        format_headline(status),
        format_problems(&status.check.problems),
        node_table(&status.check.nodes, all),
        format_https(&status.check.nodes, all),
        format_memory(&status.check.nodes, all),
        format_breakers(&status.check.nodes, all),
        certificates::format_acme(acme_certificates(&status.check.nodes), all),
        certificates::format_node_expiry(expiries, sys::wall(), all),
        format_regions(&status.check.regions, all),
    )
}

/// What visitors get, and the next step if there are problems.
fn format_headline(status: &Status) -> String {
    let checked = status.check.nodes.iter().filter(|node| node.probe != Probe::None);
    let ready = checked.clone().filter(|node| node.probe == Probe::Ready).count();
    let nodes = format!("{ready} of {} ready", format_count(checked.count() as u64, "node"));
    let Some(summary) = &status.summary else {
        let mut text = format!("No problems, {nodes}.");
        if status.control.is_some() && !status.check.visitors.has_front_doors {
            text += " No front door was found: visitors must go straight to the edges.";
        }
        if status.check.has_unchecked_origin() {
            text += " Not all origins were checked.";
        }
        return text;
    };
    let Some(down) = status.check.problems.iter().find(|it| it.problem.code == "node_down") else {
        return format!("{summary}\nFor what to do: meridian help troubleshooting#problem-codes");
    };
    let name = &down.node;
    let log = if status.has_logs { &format!(": meridian logs {name}") } else { "." };
    format!("{summary}\nTo see why {name} is down, read its log{log}")
}

/// One line per problem. Nodes with the same problem share a line.
fn format_problems(problems: &[Problem]) -> String {
    let mut lines: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for Problem { node, problem: NodeProblem { code, subject, message, more } } in problems {
        lines.entry((code, subject, message, more)).or_default().push(node);
    }
    let mut text = String::new();
    for ((code, subject, message, more), nodes) in lines {
        let mut names = nodes.get(..MAX_NAMES).unwrap_or(&nodes).join(", ");
        if nodes.len() > MAX_NAMES {
            names += &format!(" and {} more", nodes.len() - MAX_NAMES);
        }
        let subject = if subject.is_empty() { String::new() } else { format!(" {subject}") };
        let more = if *more == 0 { String::new() } else { format!(" (and {more} more)") };
        text += &format!("\nproblem: {code}{subject}{more} at {names}: {message}");
    }
    text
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
            node.role.as_str().to_owned(),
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

#[cfg(test)]
mod tests {
    use meridian_control_wire::edge_status::EdgeStatus;
    use meridian_report::status::nodes::{new_status, query_node};
    use serde_json::json;

    use super::*;
    use crate::scripted::{Reaction, Scripted, ok};

    #[test]
    fn nodes_with_the_same_problem_share_a_line() {
        let problem = NodeProblem { more: 2, ..NodeProblem::new("site_rejected", "shop", "why") };
        let all: Vec<_> =
            (1..=7).map(|n| Problem { node: format!("e{n}"), problem: problem.clone() }).collect();
        let want =
            "\nproblem: site_rejected shop (and 2 more) at e1, e2, e3, e4, e5 and 2 more: why";
        assert_eq!(format_problems(&all), want);
    }

    #[tokio::test]
    async fn explains_missing_status() {
        let missing = Reaction::Answer(404, "", json!({"detail": "no endpoint at /v1/status"}));
        let admin = Scripted::start([ok(json!("ready")), missing]).await;
        let edge = new_status(Node::new("fra-1", Role::Edge, None, "http://127.0.0.1:1"));
        let edge =
            query_node(NodeStatus { admin: Some(admin.url().to_owned()), ..edge }, None).await;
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
            let edge = new_status(Node::new("fra-1", Role::Edge, None, "http://127.0.0.1:1"));
            let edge =
                query_node(NodeStatus { admin: Some(admin.url().to_owned()), ..edge }, None).await;
            assert_eq!(edge.note, want);
        }
    }
}
