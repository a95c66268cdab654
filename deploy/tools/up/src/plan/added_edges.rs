//! Plans edges that are added to a running cluster, or removed.

use std::collections::BTreeSet;

use meridian_config::places::Place;
use meridian_config::units::NodeName;
use meridian_links::net::LinkSpec;
use meridian_links::selector::Node as LinkNode;
use meridian_support::cluster::{EdgeEntry, node_name};

use super::{Layout, Node, Planner};
use crate::addresses::{EdgeAddresses, Listeners};
use crate::dir::ClusterDir;
use crate::error::UpError;
use crate::options::Options;
use crate::ports::Ports;

/// Additions to a running cluster.
#[derive(Debug)]
pub(crate) struct AddedEdges {
    pub(crate) nodes: Vec<Node>,
    /// Their entries in `cluster.json`.
    pub(crate) entries: Vec<EdgeEntry>,
    /// The nodes as ends of links.
    pub(crate) ends: Vec<LinkNode>,
    /// The links from these nodes.
    pub(crate) links: Vec<LinkSpec>,
}

impl Layout {
    /// Plans `count` edges at `place`, which has none yet.
    pub(crate) fn add_edges(
        &mut self,
        options: &Options,
        dir: &ClusterDir,
        ports: &mut Ports,
        place: &'static Place,
        count: u16,
    ) -> Result<AddedEdges, UpError> {
        let existing = &self.addresses.edges;
        if existing.iter().any(|edge| edge.place == place) {
            return Err(UpError::Option(format!("region {} already has edges", place.code)));
        }
        if existing.len() + usize::from(count) > usize::from(options.max_edges) {
            let total = existing.len();
            let max = options.max_edges;
            let text = format!("there are {total} edges, and the cluster has --max-edges {max}");
            return Err(UpError::Option(text));
        }
        let mut new = Vec::new();
        for number in 1..=count {
            let name = node_name(&format!("{}-{number}", place.code));
            let listeners =
                Listeners { listen: ports.reserve_next()?, admin: ports.reserve_next()? };
            let https = self.https.as_ref().map(|_| ports.reserve_https()).transpose()?;
            new.push(EdgeAddresses { name, place, listeners, https });
        }
        for edge in &new {
            self.link_plan.add_node(edge.endpoint());
            self.addresses.link_edge(&mut self.link_plan, options, edge)?;
        }
        let links = self.link_plan.take_new_links();
        let planner = Planner { options, dir, layout: self };
        let nodes = new.iter().map(|edge| planner.plan_edge(edge)).collect::<Result<_, _>>()?;
        let added = AddedEdges {
            nodes,
            entries: new.iter().map(EdgeAddresses::entry).collect(),
            ends: new.iter().map(|edge| edge.endpoint().to_node()).collect(),
            links,
        };
        self.addresses.edges.extend(new);
        Ok(added)
    }

    /// Removes the edges `names` from the plan.
    pub(crate) fn remove_edges(&mut self, names: &BTreeSet<NodeName>) {
        self.addresses.edges.retain(|edge| !names.contains(&edge.name));
        names.iter().for_each(|name| self.link_plan.remove_node(name));
    }
}
