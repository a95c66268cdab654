//! Selects nodes by a selector: a node's name, a region, or a role.
//!
//! # Invariants
//! - The error for an unknown selector lists the valid ones.

use std::collections::BTreeSet;

use meridian_config::units::{NodeName, Region};

/// Selects every node.
pub const ALL: &str = "all";

/// Selects every node that the other selector does not select.
pub const REST: &str = "rest";

/// Max number of names in an error.
const MAX_LISTED: usize = 24;

/// A node with links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Its name.
    pub name: NodeName,
    /// Its role, as on the command line.
    pub role: &'static str,
    /// Its region; front doors have none.
    pub region: Option<Region>,
}

/// A selector that matches no node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    /// Not a node, region or role.
    #[error("unknown node, region or role {selector:?}; {known}")]
    Unknown {
        /// The selector.
        selector: String,
        /// The valid selectors.
        known: String,
    },
    /// `rest` was used for both sides.
    #[error("{REST} means all nodes except those of the other name: it cannot be used twice")]
    RestTwice,
}

/// The nodes that two selectors match.
pub(crate) type Sides = (BTreeSet<NodeName>, BTreeSet<NodeName>);

/// The nodes selected by `a` and `b`.
pub(crate) fn select_sides(nodes: &[Node], a: &str, b: &str) -> Result<Sides, SelectorError> {
    match (a == REST, b == REST) {
        (true, true) => Err(SelectorError::RestTwice),
        (true, false) => {
            let b = select_nodes(nodes, b)?;
            Ok((complement(nodes, &b), b))
        }
        (false, true) => {
            let a = select_nodes(nodes, a)?;
            let rest = complement(nodes, &a);
            Ok((a, rest))
        }
        (false, false) => Ok((select_nodes(nodes, a)?, select_nodes(nodes, b)?)),
    }
}

fn complement(nodes: &[Node], other: &BTreeSet<NodeName>) -> BTreeSet<NodeName> {
    nodes.iter().map(|node| node.name.clone()).filter(|name| !other.contains(name)).collect()
}

/// The nodes that `selector` selects.
///
/// # Errors
/// If there are none.
pub fn select_nodes(nodes: &[Node], selector: &str) -> Result<BTreeSet<NodeName>, SelectorError> {
    let is_match = |node: &&Node| {
        selector == ALL
            || node.name.as_str() == selector
            || node.role == selector
            || node.region.as_ref().is_some_and(|region| region.as_str() == selector)
    };
    let selected: BTreeSet<NodeName> =
        nodes.iter().filter(is_match).map(|node| node.name.clone()).collect();
    if selected.is_empty() {
        return Err(SelectorError::Unknown {
            selector: selector.to_owned(),
            known: describe_selectors(nodes),
        });
    }
    Ok(selected)
}

fn describe_selectors(nodes: &[Node]) -> String {
    let list = |label: &str, names: BTreeSet<&str>| {
        let mut text = names.iter().take(MAX_LISTED).copied().collect::<Vec<_>>().join(", ");
        if let Some(more @ 1..) = names.len().checked_sub(MAX_LISTED) {
            text.push_str(&format!(" and {more} more"));
        }
        format!("{label}: {text}")
    };
    let regions = nodes.iter().filter_map(|node| node.region.as_ref()).map(Region::as_str);
    [
        list("nodes", nodes.iter().map(|node| node.name.as_str()).collect()),
        list("regions", regions.collect()),
        list("roles", nodes.iter().map(|node| node.role).collect()),
        format!("or {ALL}, {REST}"),
    ]
    .join("; ")
}

#[cfg(test)]
mod tests {
    use super::{Node, SelectorError, select_sides};

    fn nodes() -> Vec<Node> {
        let rows = [
            ("front", "front", None),
            ("control-1", "control", Some("iad")),
            ("fra-1", "edge", Some("fra")),
            ("iad-1", "edge", Some("iad")),
        ];
        let node = |(name, role, region): (&str, _, Option<&str>)| Node {
            name: name.parse().unwrap(),
            role,
            region: region.map(|region| region.parse().unwrap()),
        };
        rows.into_iter().map(node).collect()
    }

    #[test]
    fn words_select_nodes_regions_or_roles() {
        let rows: [(&str, &str, &[&str], &[&str]); 5] = [
            ("fra-1", "control-1", &["fra-1"], &["control-1"]),
            ("edge", "iad", &["fra-1", "iad-1"], &["control-1", "iad-1"]),
            ("iad", "rest", &["control-1", "iad-1"], &["fra-1", "front"]),
            ("rest", "edge", &["control-1", "front"], &["fra-1", "iad-1"]),
            ("all", "front", &["control-1", "fra-1", "front", "iad-1"], &["front"]),
        ];
        for (a, b, want_a, want_b) in rows {
            let (got_a, got_b) = select_sides(&nodes(), a, b).unwrap();
            let names = |set: &std::collections::BTreeSet<meridian_config::units::NodeName>| {
                set.iter().map(ToString::to_string).collect::<Vec<_>>()
            };
            assert_eq!(
                (names(&got_a), names(&got_b)),
                (
                    want_a.iter().map(ToString::to_string).collect(),
                    want_b.iter().map(ToString::to_string).collect(),
                ),
                "{a} {b}"
            );
        }
    }

    #[test]
    fn errors_list_the_known_words() {
        let reported = select_sides(&nodes(), "fre", "iad").unwrap_err().to_string();
        assert_eq!(
            reported,
            "unknown node, region or role \"fre\"; nodes: control-1, fra-1, front, iad-1; \
             regions: fra, iad; roles: control, edge, front; or all, rest"
        );
        assert_eq!(select_sides(&nodes(), "rest", "rest"), Err(SelectorError::RestTwice));
        assert!(select_sides(&nodes(), "", "iad").is_err());
    }
}
