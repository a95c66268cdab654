//! The table of all links, for reading and changing them.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_config::units::NodeName;
use meridian_control_node::problem::{Code, Problem};
use parking_lot::RwLock;
use tokio::task::AbortHandle;

use crate::change::LinkChange;
use crate::link::Link;
use crate::selector::{Node, SelectorError, select_sides};
use crate::view::Links;

#[derive(Debug, Default)]
pub(crate) struct LinkTable(RwLock<Topology>);

/// The current nodes and links.
#[derive(Debug, Default, Clone)]
struct Topology {
    nodes: Vec<Node>,
    /// Sorted by connecting node and target; each with its task.
    links: Vec<(Arc<Link>, AbortHandle)>,
}

impl LinkTable {
    fn snapshot(&self) -> Topology {
        self.0.read().clone()
    }

    /// Adds nodes, and links to and from them.
    pub(crate) fn add(&self, nodes: Vec<Node>, links: Vec<(Arc<Link>, AbortHandle)>) {
        let mut topology = self.0.write();
        topology.nodes.extend(nodes);
        topology.links.extend(links);
        topology.links.sort_by_key(|(link, _)| (link.from.name.clone(), link.to.name.clone()));
    }

    /// Removes nodes and their links.
    pub(crate) fn remove(&self, names: &BTreeSet<NodeName>) {
        let mut topology = self.0.write();
        topology.nodes.retain(|node| !names.contains(&node.name));
        topology.links.retain(|(link, task)| {
            let keep = !names.contains(&link.from.name) && !names.contains(&link.to.name);
            if !keep {
                task.abort();
            }
            keep
        });
    }

    pub(crate) fn node(&self, name: &NodeName) -> Option<Node> {
        self.snapshot().nodes.into_iter().find(|node| node.name == *name)
    }

    pub(crate) fn view(&self) -> Links {
        Links { links: self.snapshot().links.iter().map(|(link, _)| link.view()).collect() }
    }

    /// Applies `request`, and returns the new state of the affected links.
    pub(crate) async fn apply(&self, request: &LinkChange) -> Result<Links, Problem> {
        let change = request.check().map_err(|rule| Problem::new(Code::BadRequest, rule))?;
        let Topology { nodes, links } = self.snapshot();
        let (a, b) = select_sides(&nodes, change.a, change.b).map_err(|error| {
            let code = match error {
                SelectorError::Unknown { .. } => Code::UnknownNode,
                SelectorError::RestTwice => Code::BadRequest,
            };
            Problem::new(code, error.to_string())
        })?;
        let mut changed = Vec::new();
        for (link, _) in &links {
            let directions = link.select_directions(
                |name| a.contains(name),
                |name| b.contains(name),
                change.one_way,
            );
            if !directions.is_empty() {
                link.apply(&directions, change.effect);
                changed.push(link);
            }
        }
        if changed.is_empty() {
            let detail = format!(
                "there is no link between {} and {}: neither connects to the other",
                change.a, change.b
            );
            return Err(Problem::new(Code::NoLink, detail));
        }
        for link in &changed {
            link.wait_until_applied().await;
        }
        Ok(Links { links: changed.into_iter().map(|link| link.view()).collect() })
    }
}
