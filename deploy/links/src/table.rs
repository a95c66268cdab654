//! All links, for reading and changing.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_config::units::NodeName;
use meridian_control_node::problem::{Code, Problem};
use parking_lot::RwLock;
use tokio::task::AbortHandle;

use crate::link::Link;
use crate::names::{NameError, Node, sides};
use crate::order::LinkChange;
use crate::view::Links;

/// All links, for reading and changing.
#[derive(Debug, Default)]
pub(crate) struct Table(RwLock<Laid>);

/// The current nodes and links.
#[derive(Debug, Default, Clone)]
struct Laid {
    nodes: Vec<Node>,
    /// Sorted by connecting node and target; each with its task.
    links: Vec<(Arc<Link>, AbortHandle)>,
}

impl Table {
    fn laid(&self) -> Laid {
        self.0.read().clone()
    }

    /// Adds nodes, and links to and from them.
    pub(crate) fn add(&self, nodes: Vec<Node>, links: Vec<(Arc<Link>, AbortHandle)>) {
        let mut laid = self.0.write();
        laid.nodes.extend(nodes);
        laid.links.extend(links);
        laid.links.sort_by_key(|(link, _)| (link.from.name.clone(), link.to.name.clone()));
    }

    /// Removes nodes and their links.
    pub(crate) fn remove(&self, names: &BTreeSet<NodeName>) {
        let mut laid = self.0.write();
        laid.nodes.retain(|node| !names.contains(&node.name));
        laid.links.retain(|(link, task)| {
            let stays = !names.contains(&link.from.name) && !names.contains(&link.to.name);
            if !stays {
                task.abort();
            }
            stays
        });
    }

    pub(crate) fn node(&self, name: &NodeName) -> Option<Node> {
        self.laid().nodes.into_iter().find(|node| node.name == *name)
    }

    pub(crate) fn view(&self) -> Links {
        Links { links: self.laid().links.iter().map(|(link, _)| link.view()).collect() }
    }

    /// Applies `order`, and returns the new state of the affected links.
    pub(crate) async fn apply(&self, order: &LinkChange) -> Result<Links, Problem> {
        let change = order.check().map_err(|rule| Problem::new(Code::BadRequest, rule))?;
        let Laid { nodes, links } = self.laid();
        let (a, b) = sides(&nodes, change.a, change.b).map_err(|error| {
            let code = match error {
                NameError::Unknown { .. } => Code::UnknownNode,
                NameError::TwiceRest => Code::BadRequest,
            };
            Problem::new(code, error.to_string())
        })?;
        let mut changed = Vec::new();
        for (link, _) in &links {
            let ways = link.ways(|name| a.contains(name), |name| b.contains(name), change.one_way);
            if !ways.is_empty() {
                link.change(&ways, change.effect);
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
