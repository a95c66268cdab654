//! `meridian status --watch`: a live view of the cluster in a terminal, with the same figures as
//! the console.

use std::collections::VecDeque;

use meridian_config::timestamp;
use meridian_control_node::sys;
use meridian_report::request_rates::RequestCounts;
use meridian_report::status::visitors::count_failures;
use meridian_report::view::{ClusterView, NodeState};
use meridian_report::watch::{ClusterTick, ClusterWatcher};
use meridian_support::args::TargetArgs;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{write_screen, write_text};
use meridian_support::runtime::runtime;
use meridian_support::table::Table;
use meridian_support::topology::follow_cluster;
use serde::Serialize;

/// Max edges in the table. If there are more, unhealthy ones come first, then the busiest.
const MAX_EDGES: usize = 30;

/// Max state changes on the screen.
const MAX_CHANGES: usize = 8;

/// A line of `--json`.
#[derive(Serialize)]
struct JsonLine<'m> {
    time: String,
    #[serde(flatten)]
    moment: &'m ClusterTick,
}

/// Prints the state of the cluster every second, until a signal ends the program.
pub(crate) fn watch_cluster(args: &TargetArgs) -> Result<(), CommandError> {
    let describe = follow_cluster(args.dir.as_deref(), args.control.as_slice(), Search::Machine)?;
    runtime(1)?.block_on(async {
        let mut watch = ClusterWatcher::new(describe);
        let mut changes = VecDeque::new();
        loop {
            let snapshot = watch.next_tick().await;
            let time = timestamp::format_seconds(sys::wall());
            if args.json {
                let line = serde_json::to_string(&JsonLine { time, moment: &snapshot });
                write_text(&line.map_err(|error| CommandError::Output(error.into()))?)?;
                continue;
            }
            for change in &snapshot.changes {
                changes.push_front(format!("{time}  {} {} {}", change.what, change.of, change.to));
            }
            changes.truncate(MAX_CHANGES);
            write_screen(&format_screen(&time, &snapshot, &changes))?;
        }
    })
}

/// Formats one second's snapshot as text.
fn format_screen(time: &str, snapshot: &ClusterTick, changes: &VecDeque<String>) -> String {
    let total = snapshot.edges.values().copied();
    let total =
        total.reduce(|total, edge| total.zip_with(edge, u64::saturating_add)).unwrap_or_default();
    let requests = total.requests;
    let hits = format_hit_ratio(&total);
    let mut text = format!("{time}  {requests} requests/s  hit ratio {hits}\n\n");
    let (edges, hidden) = edge_table(snapshot);
    let view = &snapshot.view;
    text += &edges.to_string();
    if hidden > 0 {
        text += &format!("and {hidden} more healthy edges\n");
    }
    text += &format!("\n{}", replica_table(view));
    let others = view.nodes.iter().filter(|node| !matches!(node.role, "edge" | "control"));
    for node in others.filter(|node| !matches!(node.state, NodeState::Healthy | NodeState::Unknown))
    {
        text += &format!("\n{} is {}\n", node.name, node.state.as_str());
    }
    if let count @ 1.. = count_failures(&snapshot.front_failures) {
        text += &format!("\nfailed at front doors in the last 30 s: {count}\n");
    }
    for fault in &view.broken {
        text += &format!("\ninjected faults: {}\n", fault.text);
    }
    for (index, change) in changes.iter().enumerate() {
        text += &format!("{}{change}\n", if index == 0 { "\n" } else { "" });
    }
    text
}

/// The table of edges, and the number of edges omitted.
fn edge_table(snapshot: &ClusterTick) -> (Table, usize) {
    let counts = |name: &str| snapshot.edges.get(name).copied().unwrap_or_default();
    let edges = snapshot.view.nodes.iter().filter(|node| node.role == "edge");
    let mut edges: Vec<_> = edges.map(|node| (node, counts(&node.name))).collect();
    let hidden = edges.len().saturating_sub(MAX_EDGES);
    if hidden > 0 {
        edges.sort_by_key(|(node, counts)| {
            (node.state == NodeState::Healthy, u64::MAX - counts.requests)
        });
        edges.truncate(MAX_EDGES);
    }
    let table = Table::default().text_col("EDGE").text_col("REGION").text_col("STATE");
    let table = table.num_col("REQUESTS/S").num_col("HITS").num_col("STALE").num_col("ERRORS");
    let mut table = table.num_col("TO ORIGIN");
    for (node, counts) in edges {
        let number = |count: Option<u64>| count.unwrap_or(0).to_string();
        table.add_row([
            node.name.clone(),
            node.region.clone().unwrap_or_default(),
            node.state.as_str().to_owned(),
            counts.requests.to_string(),
            format_hit_ratio(&counts),
            number(counts.stale),
            number(counts.errors),
            number(counts.attempts),
        ]);
    }
    (table, hidden)
}

fn replica_table(view: &ClusterView) -> Table {
    let table = Table::default().text_col("REPLICA").text_col("REGION").text_col("ROLE");
    let mut table = table.num_col("TERM").num_col("APPLIED").num_col("LAG");
    for replica in &view.replicas {
        let role = if replica.reachable { replica.role.as_str() } else { "unreachable" };
        table.add_row([
            replica.name.clone(),
            replica.region.clone().unwrap_or_default(),
            role.to_owned(),
            replica.term.to_string(),
            replica.applied.to_string(),
            replica.lag.map_or_else(|| "–".to_owned(), |lag| lag.to_string()),
        ]);
    }
    table
}

/// The hit ratio; a dash without requests, or for edges that do not report hits.
fn format_hit_ratio(counts: &RequestCounts) -> String {
    match counts.hits {
        Some(hits) if counts.requests > 0 => format!("{} %", hits * 100 / counts.requests),
        _ => "–".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use meridian_report::request_rates::RequestCounts;
    use meridian_report::view::{ActiveFault, ClusterView, NodeState, NodeView, ReplicaView};
    use meridian_report::watch::ClusterTick;

    use super::{MAX_EDGES, format_screen};

    fn edge(name: &str, state: NodeState) -> NodeView {
        let (name, region) = (name.to_owned(), Some("fra".to_owned()));
        NodeView {
            name,
            role: "edge",
            region,
            state,
            drained: false,
            url: String::new(),
            admin: None,
        }
    }

    #[test]
    fn shows_a_second() {
        let replica = ReplicaView {
            name: "control-1".to_owned(),
            region: Some("iad".to_owned()),
            role: "leader".to_owned(),
            term: 3,
            applied: 120,
            lag: None,
            reachable: true,
        };
        let cut = ActiveFault { what: "cut", text: "nrt is cut off from the others".to_owned() };
        let nodes = vec![edge("fra-1", NodeState::Healthy), edge("fra-2", NodeState::Unreachable)];
        let view = ClusterView {
            nodes,
            replicas: vec![replica],
            broken: vec![cut],
            ..ClusterView::default()
        };
        let counts = RequestCounts {
            requests: 80,
            hits: Some(76),
            attempts: Some(4),
            ..RequestCounts::default()
        };
        let edges = BTreeMap::from([("fra-1".to_owned(), counts)]);
        let moment = ClusterTick {
            view,
            edges,
            changes: Vec::new(),
            front_failures: [(1, 2), (2, 3)].into(),
        };
        let changes = VecDeque::from(["12:00:00Z  node fra-2 unreachable".to_owned()]);
        let want = "\
12:00:00Z  80 requests/s  hit ratio 95 %

EDGE   REGION  STATE        REQUESTS/S  HITS  STALE  ERRORS  TO ORIGIN
fra-1  fra     healthy              80  95 %      0       0          4
fra-2  fra     unreachable           0     –      0       0          0

REPLICA    REGION  ROLE    TERM  APPLIED  LAG
control-1  iad     leader     3      120    –

failed at front doors in the last 30 s: 5

injected faults: nrt is cut off from the others

12:00:00Z  node fra-2 unreachable
";
        assert_eq!(format_screen("12:00:00Z", &moment, &changes), want);
    }

    #[test]
    fn long_tables_begin_with_what_is_broken() {
        let mut nodes: Vec<_> =
            (0..50).map(|n| edge(&format!("fra-{n}"), NodeState::Healthy)).collect();
        nodes.push(edge("last", NodeState::Unreachable));
        let view = ClusterView { nodes, ..ClusterView::default() };
        let moment = ClusterTick {
            view,
            edges: BTreeMap::new(),
            changes: Vec::new(),
            front_failures: BTreeMap::new(),
        };
        let text = format_screen("", &moment, &VecDeque::new());
        assert!(text.lines().nth(3).is_some_and(|line| line.starts_with("last")), "{text}");
        assert!(text.contains(&format!("and {} more healthy edges", 51 - MAX_EDGES)), "{text}");
    }
}
