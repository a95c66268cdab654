//! Rules for the files of several nodes.
//!
//! A node sees only its own file, so `meridian check` checks these rules, for the files that it
//! gets.

use std::collections::BTreeMap;

use crate::edge::Edge;
use crate::load::AnyRole;
use crate::units::NodeName;
use crate::violation::{KeyPath, Violation, Violations};

/// Checks `files`, each with its name, against each other. References to other nodes are ignored.
pub fn check_together(files: &[(String, AnyRole)]) -> Result<(), Violations> {
    let mut found = Vec::new();
    let mut first: BTreeMap<&NodeName, &str> = BTreeMap::new();
    for (file, role) in files {
        let name = node_name(role);
        if let Some(earlier) = first.get(name) {
            let rule = format!("is already the name of the node in {earlier}");
            found.push(KeyPath::root(file).key("name").breaks(name, rule));
        } else {
            first.insert(name, file);
        }
        if let AnyRole::Edge(edge) = role {
            check_heartbeat(file, edge, files, &mut found);
            check_tiers(file, edge, files, &mut found);
        }
    }
    Violations::none_of(found)
}

/// The interval of heartbeats must be shorter than the replicas' `heartbeat_timeout`.
fn check_heartbeat(
    file: &str,
    edge: &Edge,
    files: &[(String, AnyRole)],
    found: &mut Vec<Violation>,
) {
    let Some(follow) = &edge.control else { return };
    for (other, role) in files {
        let AnyRole::Control(control) = role else { continue };
        let timeout = control.health.heartbeat_timeout;
        if follow.replicas.contains(&control.name) && follow.heartbeat_interval >= timeout {
            let rule = format!("must be below health.heartbeat_timeout = \"{timeout}\" of {other}");
            let place = KeyPath::root(file).key("control").key("heartbeat_interval");
            found.push(place.breaks(&follow.heartbeat_interval, rule));
        }
    }
}

/// A shield must not have shields itself: there are two tiers.
fn check_tiers(file: &str, edge: &Edge, files: &[(String, AnyRole)], found: &mut Vec<Violation>) {
    let nodes = edge.shield.iter().flat_map(|shield| shield.nodes.iter().enumerate());
    for (index, name) in nodes {
        for (other, role) in files {
            let AnyRole::Edge(shield) = role else { continue };
            let has_some = shield.shield.as_ref().is_some_and(|table| !table.nodes.is_empty());
            if shield.name == *name && has_some {
                let rule = format!("has shields of its own in {other}, so it cannot be a shield");
                let place = KeyPath::root(file).key("shield").key("nodes").index(index);
                found.push(place.breaks(name, rule));
            }
        }
    }
}

fn node_name(role: &AnyRole) -> &NodeName {
    match role {
        AnyRole::Edge(edge) => &edge.name,
        AnyRole::Origin(origin) => &origin.name,
        AnyRole::Control(control) => &control.name,
        AnyRole::Front(front) => &front.name,
    }
}
