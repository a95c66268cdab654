//! Adds regions to a running cluster, and removes them.
//!
//! Absent on purpose: drains. `meridian region` drains a region while its edges start or stop.

use std::collections::BTreeSet;

use meridian_config::places::find_place;
use meridian_config::units::{NodeName, Region};
use meridian_links::net::Net;

use super::{Running, Watched};
use crate::error::chain;
use crate::up::error::UpError;
use crate::up::orders::{RegionChange, Waiting};
use crate::up::plan::growth::Growth;
use crate::up::plan::{Kind, Node};
use crate::up::report;
use crate::up::yard::{Pending, Yard};

impl Running {
    /// Starts to execute an order.
    pub(super) fn execute(&mut self, yard: &mut Yard<'_>, waiting: Waiting) {
        let (order, to) = waiting;
        let begun = match order {
            RegionChange::Add { region, edges } => self.add(yard, &region, edges),
            RegionChange::Remove { region } => self.remove(yard, &region),
        };
        match begun {
            Ok(left) => {
                let name = |index: &usize| Some(self.nodes.get(*index)?.node.name.to_string());
                let names = left.iter().filter_map(name).collect();
                self.pending.push(Pending { left, names, to });
            }
            Err(why) => drop(to.send(Err(why))),
        }
    }

    fn add(
        &mut self,
        yard: &mut Yard<'_>,
        region: &Region,
        edges: u16,
    ) -> Result<BTreeSet<usize>, String> {
        let place =
            find_place(region.as_str()).ok_or_else(|| format!("{region} is not a known region"))?;
        let described = |error: UpError| chain(&error);
        let growth = yard.ground.grow(yard.options, yard.dir, yard.ports, place, edges.max(1));
        let growth = growth.map_err(described)?;
        let Growth { nodes, entries, ends, links } = growth;
        if let Some(net) = yard.net {
            net.lay(ends, links).map_err(|error| error.to_string())?;
        }
        for node in &nodes {
            let Node { name, kind, config, .. } = node;
            let Some(role) = kind.role() else { continue };
            yard.dir.prepare(name, role, config).map_err(described)?;
        }
        let first = self.nodes.len();
        for (node, entry) in nodes.into_iter().zip(entries) {
            report::event(node.name.as_str(), "is started");
            self.run(node, Some(entry), yard.dir);
        }
        Ok((first..self.nodes.len()).collect())
    }

    fn remove(&mut self, yard: &mut Yard<'_>, region: &Region) -> Result<BTreeSet<usize>, String> {
        let stands =
            |watched: &&Watched| watched.node.kind == Kind::Edge && !watched.stop.is_cancelled();
        let is_there = |watched: &Watched| {
            watched.node.place.is_some_and(|place| place.code == region.as_str())
        };
        let leaving: Vec<&Watched> =
            self.nodes.iter().filter(stands).filter(|watched| is_there(watched)).collect();
        if leaving.is_empty() {
            return Err(format!("no edge in {region}"));
        }
        if leaving.len() == self.nodes.iter().filter(stands).count() {
            return Err(format!("{region} is the last region: stop `up` instead"));
        }
        if yard.options.shield.is_some_and(|shield| shield.code == region.as_str()) {
            return Err(format!("{region} is the shield of the others"));
        }
        let names: BTreeSet<NodeName> =
            leaving.iter().map(|watched| watched.node.name.clone()).collect();
        let left = leaving.iter().map(|watched| watched.spec.index).collect();
        leaving.iter().for_each(|watched| watched.stop.cancel());
        self.cluster.edges.retain(|edge| !names.contains(&edge.name));
        yard.ground.shrink(&names);
        Ok(left)
    }

    /// Completes the orders that wait for this node to be ready or gone.
    pub(super) fn node_changed(&mut self, index: usize, net: Option<&Net>) {
        let gone = self.nodes.get(index).filter(|watched| watched.stop.is_cancelled());
        if let (Some(watched), Some(net)) = (gone, net) {
            net.remove(&BTreeSet::from([watched.node.name.clone()]));
        }
        for pending in &mut self.pending {
            pending.left.remove(&index);
        }
        for done in self.pending.extract_if(.., |pending| pending.left.is_empty()) {
            done.finish();
        }
    }
}
