//! Checks across the files of several nodes.
//!
//! A node sees only its own file, so `meridian check` runs these checks on the files that it is
//! given.

use std::collections::BTreeMap;

use crate::edge::Edge;
use crate::load::AnyRole;
use crate::units::NodeName;
use crate::violation::{KeyPath, Violation, Violations};

/// Checks `files` (file name and content) against each other. References to nodes outside `files`
/// are ignored.
pub fn check_cluster(files: &[(String, AnyRole)]) -> Result<(), Violations> {
    let mut errors = Vec::new();
    let mut first: BTreeMap<&NodeName, &str> = BTreeMap::new();
    let mut peer_urls: BTreeMap<&str, &str> = BTreeMap::new();
    for (file, role) in files {
        let name = node_name(role);
        if let Some(earlier) = first.get(name) {
            let rule = format!("is already the name of the node in {earlier}");
            errors.push(KeyPath::root(file).key("name").invalid(name, rule));
        } else {
            first.insert(name, file);
        }
        if let AnyRole::Edge(edge) = role {
            check_heartbeat(file, edge, files, &mut errors);
            check_tiers(file, edge, files, &mut errors);
            if let Some(url) = edge.shield.as_ref().and_then(|shield| shield.peer_url.as_deref())
                && let Some(earlier) = peer_urls.insert(url.trim_end_matches('/'), file)
            {
                let rule = format!("is also that of the edge in {earlier}: each needs its own");
                errors.push(KeyPath::root(file).key("shield").key("peer_url").invalid(&url, rule));
            }
        }
    }
    Violations::check_empty(errors)
}

/// The interval of heartbeats must be shorter than the replicas' `heartbeat_timeout`.
fn check_heartbeat(
    file: &str,
    edge: &Edge,
    files: &[(String, AnyRole)],
    errors: &mut Vec<Violation>,
) {
    let Some(settings) = &edge.control else { return };
    for (other, role) in files {
        let AnyRole::Control(control) = role else { continue };
        let timeout = control.health.heartbeat_timeout;
        if settings.replicas.contains(&control.name) && settings.heartbeat_interval >= timeout {
            let rule = format!("must be below health.heartbeat_timeout = \"{timeout}\" of {other}");
            let at = KeyPath::root(file).key("control").key("heartbeat_interval");
            errors.push(at.invalid(&settings.heartbeat_interval, rule));
        }
    }
}

/// A shield must not have shields itself: it fetches only from origins.
fn check_tiers(file: &str, edge: &Edge, files: &[(String, AnyRole)], errors: &mut Vec<Violation>) {
    let nodes = edge.shield.iter().flat_map(|shield| shield.nodes.iter().enumerate());
    for (index, name) in nodes {
        for (other, role) in files {
            let AnyRole::Edge(shield) = role else { continue };
            let has_shields = shield.shield.as_ref().is_some_and(|table| !table.nodes.is_empty());
            if shield.name == *name && has_shields {
                let rule = format!("has shields of its own in {other}, so it cannot be a shield");
                let at = KeyPath::root(file).key("shield").key("nodes").index(index);
                errors.push(at.invalid(name, rule));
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
