//! Computes the `change` events from two snapshots of the cluster. No I/O.

use std::collections::BTreeMap;

use meridian_control_wire::EdgeView;
use serde::Serialize;

use crate::view::ClusterView;

/// A state change in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    /// `breaker_state`, `node`, `region`, `purge` or `config`.
    pub what: &'static str,
    /// The edge, node, region, purge or register.
    pub of: String,
    /// Its new state.
    pub to: String,
}

impl Change {
    pub(crate) fn new(what: &'static str, of: &str, to: &str) -> Self {
        Self { what, of: of.to_owned(), to: to.to_owned() }
    }
}

/// The changes of nodes and regions. A new node or region is not reported.
pub(crate) fn diff_views(before: &ClusterView, now: &ClusterView) -> Vec<Change> {
    let mut changes = Vec::new();
    for node in &now.nodes {
        let previous = before.nodes.iter().find(|previous| previous.name == node.name);
        if previous.is_some_and(|previous| previous.state != node.state) {
            changes.push(Change::new("node", &node.name, node.state.as_str()));
        }
    }
    for region in &now.regions {
        let previous = before.regions.iter().find(|previous| previous.region == region.region);
        let Some(previous) = previous else { continue };
        if previous.intent != region.intent {
            changes.push(Change::new("region", &region.region, region.intent));
        }
        if previous.cut != region.cut {
            let to = if region.cut { "cut" } else { "healed" };
            changes.push(Change::new("region", &region.region, to));
        }
    }
    changes
}

/// The combined state of an edge's breakers; `None` if the edge does not report it.
fn breaker_state(edge: &EdgeView) -> Option<&'static str> {
    Some(match (edge.breakers_open?, edge.breakers_half_open?) {
        (1.., _) => "open",
        (0, 1..) => "half_open",
        (0, 0) => "closed",
    })
}

/// The changes of breakers.
pub(crate) fn diff_breakers(
    before: &BTreeMap<String, EdgeView>,
    now: &BTreeMap<String, EdgeView>,
) -> Vec<Change> {
    let changed = now.iter().filter_map(|(name, edge)| {
        let before = breaker_state(before.get(name)?)?;
        let now = breaker_state(edge)?;
        (before != now).then(|| Change::new("breaker", name, now))
    });
    changed.collect()
}

#[cfg(test)]
mod tests {
    use super::{Change, diff_views};
    use crate::view::{ClusterView, GeoLocation, NodeState, NodeView, RegionView};

    fn cluster(state: NodeState, intent: &'static str, cut: bool) -> ClusterView {
        let node = NodeView {
            name: "fra-1".to_owned(),
            role: "edge",
            region: Some("fra".to_owned()),
            state,
            drained: false,
            url: String::new(),
            admin: None,
        };
        let region = "fra".to_owned();
        let region =
            RegionView { region, spot: GeoLocation::default(), state: "healthy", intent, cut };
        ClusterView { nodes: vec![node], regions: vec![region], ..ClusterView::default() }
    }

    #[test]
    fn tells_what_has_changed() {
        let usual = || cluster(NodeState::Healthy, "active", false);
        assert_eq!(diff_views(&ClusterView::default(), &usual()), [], "it was only not known");
        assert_eq!(diff_views(&usual(), &usual()), []);
        let now = cluster(NodeState::Unreachable, "drained", true);
        let want = [
            ("node", "fra-1", "unreachable"),
            ("region", "fra", "drained"),
            ("region", "fra", "cut"),
        ];
        assert_eq!(
            diff_views(&usual(), &now),
            want.map(|(what, of, to)| Change::new(what, of, to))
        );
        let healed = diff_views(&now, &usual());
        assert_eq!(healed.last(), Some(&Change::new("region", "fra", "healed")));
    }
}
