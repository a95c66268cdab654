//! Selects nodes by word: a node's name, a region, or a role.
//!
//! # Invariants
//! - The error for an unknown word lists the known ones.

use std::collections::BTreeSet;

use meridian_config::units::{NodeName, Region};

/// Selects every node.
pub const ALL: &str = "all";

/// Selects every node that the other word does not select.
pub const REST: &str = "rest";

/// Limit of names in an error.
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

/// A word that selects no node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// Not a node, region or role.
    #[error("unknown node, region or role {word:?}; {known}")]
    Unknown {
        /// The word.
        word: String,
        /// The known words.
        known: String,
    },
    /// `rest` was used for both sides.
    #[error("{REST} means all nodes except those of the other name: it cannot be used twice")]
    TwiceRest,
}

/// The nodes selected by two words.
pub(crate) type Sides = (BTreeSet<NodeName>, BTreeSet<NodeName>);

/// The nodes selected by `a` and `b`.
pub(crate) fn sides(nodes: &[Node], a: &str, b: &str) -> Result<Sides, NameError> {
    match (a == REST, b == REST) {
        (true, true) => Err(NameError::TwiceRest),
        (true, false) => {
            let b = select_nodes(nodes, b)?;
            Ok((rest(nodes, &b), b))
        }
        (false, true) => {
            let a = select_nodes(nodes, a)?;
            let rest = rest(nodes, &a);
            Ok((a, rest))
        }
        (false, false) => Ok((select_nodes(nodes, a)?, select_nodes(nodes, b)?)),
    }
}

fn rest(nodes: &[Node], other: &BTreeSet<NodeName>) -> BTreeSet<NodeName> {
    nodes.iter().map(|node| node.name.clone()).filter(|name| !other.contains(name)).collect()
}

/// The nodes that `word` selects.
///
/// # Errors
/// If there are none.
pub fn select_nodes(nodes: &[Node], word: &str) -> Result<BTreeSet<NodeName>, NameError> {
    let is_meant = |node: &&Node| {
        word == ALL
            || node.name.as_str() == word
            || node.role == word
            || node.region.as_ref().is_some_and(|region| region.as_str() == word)
    };
    let found: BTreeSet<NodeName> =
        nodes.iter().filter(is_meant).map(|node| node.name.clone()).collect();
    if found.is_empty() {
        return Err(NameError::Unknown { word: word.to_owned(), known: known(nodes) });
    }
    Ok(found)
}

fn known(nodes: &[Node]) -> String {
    let list = |what: &str, words: BTreeSet<&str>| {
        let mut reported = words.iter().take(MAX_LISTED).copied().collect::<Vec<_>>().join(", ");
        if let Some(more @ 1..) = words.len().checked_sub(MAX_LISTED) {
            reported.push_str(&format!(" and {more} more"));
        }
        format!("{what}: {reported}")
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
    use super::{NameError, Node, sides};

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
            let (got_a, got_b) = sides(&nodes(), a, b).unwrap();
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
        let reported = sides(&nodes(), "fre", "iad").unwrap_err().to_string();
        assert_eq!(
            reported,
            "unknown node, region or role \"fre\"; nodes: control-1, fra-1, front, iad-1; \
             regions: fra, iad; roles: control, edge, front; or all, rest"
        );
        assert_eq!(sides(&nodes(), "rest", "rest"), Err(NameError::TwiceRest));
        assert!(sides(&nodes(), "", "iad").is_err());
    }
}
