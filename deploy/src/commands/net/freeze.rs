//! `meridian net freeze` and `thaw`: stops processes with SIGSTOP. Their sockets stay open, and
//! accept connections.
//!
//! # Invariants
//! - Only children of the running `up` are signalled: a PID in a stale `cluster.json` may belong to
//!   any process.

use std::path::Path;

use meridian_config::units::NodeName;
use meridian_control_node::sys::platform;
use meridian_links::selector::{Node, select_nodes};
use meridian_support::cluster::Cluster;
use meridian_support::error::CommandError;
use rustix::process::{Pid, Signal, kill_process};

use crate::commands::stop::find_up;

/// The process of a node.
struct Process {
    node: Node,
    pid: Pid,
    is_frozen: bool,
}

/// Sends `signal` to the nodes that `selector` selects, and returns their names.
pub(super) fn signal_nodes(
    dir: &Path,
    cluster: &Cluster,
    selector: &str,
    signal: Signal,
) -> Result<Vec<NodeName>, CommandError> {
    let processes = list_processes(dir, cluster);
    if processes.is_empty() {
        return Err(CommandError::Failed(format!("no `meridian up` runs in {}", dir.display())));
    }
    let nodes: Vec<Node> = processes.iter().map(|process| process.node.clone()).collect();
    let names =
        select_nodes(&nodes, selector).map_err(|error| CommandError::Usage(error.to_string()))?;
    for process in processes.iter().filter(|process| names.contains(&process.node.name)) {
        kill_process(process.pid, signal).map_err(|error| CommandError::System {
            action: "send a signal to a node",
            source: error.into(),
        })?;
    }
    Ok(names.into_iter().collect())
}

/// The nodes that are frozen.
pub(super) fn list_frozen(dir: &Path, cluster: &Cluster) -> Vec<NodeName> {
    let frozen = list_processes(dir, cluster).into_iter().filter(|process| process.is_frozen);
    frozen.map(|process| process.node.name).collect()
}

fn list_processes(dir: &Path, cluster: &Cluster) -> Vec<Process> {
    let Some(up) = find_up(dir) else { return Vec::new() };
    let origins =
        cluster.origins.iter().map(|entry| ("origin", &entry.name, &entry.region, entry.pid));
    let controls =
        cluster.controls.iter().map(|entry| ("control", &entry.name, &entry.region, entry.pid));
    let edges = cluster.edges.iter().map(|entry| ("edge", &entry.name, &entry.region, entry.pid));
    let processes = origins.chain(controls).chain(edges).filter_map(|(role, name, region, pid)| {
        let pid = Pid::from_raw(pid?.try_into().ok()?)?;
        let state = platform::read_process_state(pid)?;
        let node = Node { name: name.clone(), role, region: Some(region.clone()) };
        (state.parent == up).then_some(Process { node, pid, is_frozen: state.is_stopped })
    });
    processes.collect()
}
