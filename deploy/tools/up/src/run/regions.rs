//! Adds regions to a running cluster, and removes them.
//!
//! Draining is not done here: `meridian region` drains a region while its edges start or stop.

use std::collections::BTreeSet;

use meridian_config::places::find_place;
use meridian_config::units::{NodeName, Region};
use meridian_links::net::Net;
use meridian_support::error::error_chain;

use super::{NodeState, Supervisor};
use crate::admin_socket::{ChangeRequest, RegionChange};
use crate::error::UpError;
use crate::plan::added_edges::AddedEdges;
use crate::plan::{Node, NodeKind};
use crate::report;
use crate::topology::{PendingChange, Topology};

impl Supervisor {
    /// Starts applying a region change.
    pub(super) fn apply_change(&mut self, topology: &mut Topology<'_>, request: ChangeRequest) {
        let (change, reply) = request;
        let started = match change {
            RegionChange::Add { region, edges } => self.add_region(topology, &region, edges),
            RegionChange::Remove { region } => self.remove_region(topology, &region),
        };
        match started {
            Ok(remaining) => {
                let name = |index: &usize| Some(self.nodes.get(*index)?.node.name.to_string());
                let names = remaining.iter().filter_map(name).collect();
                self.pending.push(PendingChange { remaining, names, reply });
            }
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn add_region(
        &mut self,
        topology: &mut Topology<'_>,
        region: &Region,
        edges: u16,
    ) -> Result<BTreeSet<usize>, String> {
        let place =
            find_place(region.as_str()).ok_or_else(|| format!("{region} is not a known region"))?;
        let to_message = |error: UpError| error_chain(&error);
        let added = topology.layout.add_edges(
            topology.options,
            topology.dir,
            topology.ports,
            place,
            edges.max(1),
        );
        let added = added.map_err(to_message)?;
        let AddedEdges { nodes, entries, ends, links } = added;
        if let Some(net) = topology.net {
            net.add_links(ends, links).map_err(|error| error.to_string())?;
        }
        for node in &nodes {
            let Node { name, kind, config, .. } = node;
            let Some(role) = kind.role() else { continue };
            topology.dir.prepare_node(name, role, config).map_err(to_message)?;
        }
        let first = self.nodes.len();
        for (node, entry) in nodes.into_iter().zip(entries) {
            report::print_event(node.name.as_str(), "starting");
            self.spawn_node(node, Some(entry), topology.dir);
        }
        Ok((first..self.nodes.len()).collect())
    }

    fn remove_region(
        &mut self,
        topology: &mut Topology<'_>,
        region: &Region,
    ) -> Result<BTreeSet<usize>, String> {
        let is_active =
            |state: &&NodeState| state.node.kind == NodeKind::Edge && !state.stop.is_cancelled();
        let is_in_region =
            |state: &NodeState| state.node.place.is_some_and(|place| place.code == region.as_str());
        let leaving: Vec<&NodeState> =
            self.nodes.iter().filter(is_active).filter(|state| is_in_region(state)).collect();
        if leaving.is_empty() {
            return Err(format!("no edge in {region}"));
        }
        if leaving.len() == self.nodes.iter().filter(is_active).count() {
            return Err(format!("{region} is the last region: stop `up` instead"));
        }
        if topology.options.shield.is_some_and(|shield| shield.code == region.as_str()) {
            return Err(format!("{region} is the shield of the others"));
        }
        let names: BTreeSet<NodeName> =
            leaving.iter().map(|state| state.node.name.clone()).collect();
        let remaining = leaving.iter().map(|state| state.spec.index).collect();
        leaving.iter().for_each(|state| state.stop.cancel());
        self.cluster.edges.retain(|edge| !names.contains(&edge.name));
        topology.layout.remove_edges(&names);
        Ok(remaining)
    }

    /// Completes the requests that were waiting for this node to be ready or stopped.
    pub(super) fn on_node_change(&mut self, index: usize, net: Option<&Net>) {
        let stopped = self.nodes.get(index).filter(|state| state.stop.is_cancelled());
        if let (Some(state), Some(net)) = (stopped, net) {
            net.remove(&BTreeSet::from([state.node.name.clone()]));
        }
        for pending in &mut self.pending {
            pending.remaining.remove(&index);
        }
        for done in self.pending.extract_if(.., |pending| pending.remaining.is_empty()) {
            done.finish();
        }
    }
}
