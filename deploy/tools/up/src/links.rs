//! The links between the nodes, and the addresses that the nodes use for each other.
//!
//! # Invariants
//! - Unless links are direct, a node only gets the address of the link to another node, never that
//!   of the node itself.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_config::places::{Place, round_trip};
use meridian_config::shared::{Peers, Token};
use meridian_config::units::{Address, NodeName};
use meridian_links::net::{LinkSpec, NetSpec};
use meridian_links::selector::Node;
use meridian_links::shape::{PerDirection, Shape};

use crate::error::UpError;
use crate::options::LinkMode;
use crate::ports::{Ports, listen_anywhere};

/// The random seed of the links. Fixed, so that every run has the same jitter.
const SEED: u64 = 1;

/// A node at either end of links.
#[derive(Debug, Clone)]
pub(crate) struct LinkEnd {
    pub(crate) name: NodeName,
    pub(crate) role: &'static str,
    /// Its region; a front door has none.
    pub(crate) place: Option<&'static Place>,
    /// Its address for other nodes; a front door has none.
    pub(crate) address: Option<Address>,
}

/// The addresses through which nodes reach each other, by source and destination.
#[derive(Debug)]
pub(crate) struct LinkPlan {
    ends: BTreeMap<NodeName, LinkEnd>,
    routes: BTreeMap<(NodeName, NodeName), Address>,
    /// Like `routes`, for Raft connections between control replicas.
    raft_routes: BTreeMap<(NodeName, NodeName), Address>,
    new_links: Vec<LinkSpec>,
    mode: LinkMode,
}

impl LinkPlan {
    /// Creates a plan for `ends` that has no links yet.
    pub(crate) fn new(mode: LinkMode, ends: impl IntoIterator<Item = LinkEnd>) -> Self {
        let ends = ends.into_iter().map(|end| (end.name.clone(), end)).collect();
        Self {
            ends,
            routes: BTreeMap::new(),
            raft_routes: BTreeMap::new(),
            new_links: Vec::new(),
            mode,
        }
    }

    /// Adds a link from `from` to `to`, unless links are direct.
    pub(crate) fn add_link(&mut self, from: &NodeName, to: &NodeName) -> Result<(), UpError> {
        if self.mode == LinkMode::Direct {
            return Ok(());
        }
        let Some(LinkEnd { address: Some(dial), .. }) = self.ends.get(to) else {
            return Ok(()); // no node connects to it
        };
        self.add_link_to(from, to, &dial.clone())
    }

    /// Like `add_link`, for another address of `to`.
    pub(crate) fn add_link_to(
        &mut self,
        from: &NodeName,
        to: &NodeName,
        dial: &Address,
    ) -> Result<(), UpError> {
        if let Some(address) = self.create_link(from, to, dial)? {
            self.routes.insert((from.clone(), to.clone()), address);
        }
        Ok(())
    }

    /// Like `add_link_to`, for Raft connections between control replicas.
    pub(crate) fn add_raft_link(
        &mut self,
        from: &NodeName,
        to: &NodeName,
        dial: &Address,
    ) -> Result<(), UpError> {
        if let Some(address) = self.create_link(from, to, dial)? {
            self.raft_routes.insert((from.clone(), to.clone()), address);
        }
        Ok(())
    }

    /// The addresses at which `from` reaches the other control replicas for Raft.
    pub(crate) fn raft_peers(&self, from: &NodeName) -> Peers {
        let routes = self.raft_routes.iter().filter(|((client, _), _)| client == from);
        routes.map(|((_, to), address)| (to.clone(), address.clone())).collect()
    }

    /// Creates a link to the address `dial` of `to`. Returns the address that `from` has to connect
    /// to.
    fn create_link(
        &mut self,
        from: &NodeName,
        to: &NodeName,
        dial: &Address,
    ) -> Result<Option<Address>, UpError> {
        if self.mode == LinkMode::Direct {
            return Ok(Some(dial.clone()));
        }
        let pair = (self.ends.get(from), self.ends.get(to));
        let (Some(client), Some(LinkEnd { place, .. })) = pair else { return Ok(None) };
        let listener = listen_anywhere()?;
        let listen: Address = listener
            .local_addr()
            .map_err(|source| UpError::Port { port: 0, source })?
            .to_string()
            .parse()
            .map_err(UpError::Option)?;
        let half = match self.mode {
            LinkMode::RealRtt => half_round_trip(client.place, *place),
            LinkMode::Direct | LinkMode::NoDelay => Shape::default(),
        };
        self.new_links.push(LinkSpec {
            from: from.clone(),
            to: to.clone(),
            listener,
            dial: dial.clone(),
            base: PerDirection { forward: half, reverse: half },
        });
        Ok(Some(listen))
    }

    /// The address at which `from` reaches `to`: that of the link, or of the node itself if there
    /// is none.
    pub(crate) fn address(&self, from: &NodeName, to: &NodeName) -> Option<Address> {
        let link = self.routes.get(&(from.clone(), to.clone()));
        link.or_else(|| self.ends.get(to)?.address.as_ref()).cloned()
    }

    /// The longest round trip between any two of these nodes.
    pub(crate) fn max_rtt(&self, names: &[NodeName]) -> Duration {
        let between = |from: &NodeName, to: &NodeName| {
            let from = self.ends.get(from)?.place;
            let to = self.ends.get(to)?.place;
            Some(half_round_trip(from, to).delay * 2)
        };
        let real = names.iter().filter(|_| self.mode == LinkMode::RealRtt);
        let all = real.flat_map(|from| names.iter().filter_map(move |to| between(from, to)));
        all.max().unwrap_or_default()
    }

    /// Adds a node.
    pub(crate) fn add_node(&mut self, end: LinkEnd) {
        self.ends.insert(end.name.clone(), end);
    }

    /// Removes a node and its links.
    pub(crate) fn remove_node(&mut self, name: &NodeName) {
        self.ends.remove(name);
        self.routes.retain(|(from, to), _| from != name && to != name);
    }

    /// The links that were added since the last call.
    pub(crate) fn take_new_links(&mut self) -> Vec<LinkSpec> {
        std::mem::take(&mut self.new_links)
    }

    /// All links and their API; `None` if links are direct. Reserves the next port for the API.
    pub(crate) fn build_spec(
        &mut self,
        ports: &mut Ports,
        tokens: Vec<Token>,
    ) -> Result<Option<NetSpec>, UpError> {
        if self.mode == LinkMode::Direct {
            return Ok(None);
        }
        let nodes = self.ends.values().map(LinkEnd::to_node).collect();
        Ok(Some(NetSpec {
            nodes,
            links: self.take_new_links(),
            api: ports.listen_next()?,
            tokens,
            seed: SEED,
        }))
    }
}

impl LinkEnd {
    /// Converts to the node type of the links crate.
    pub(crate) fn to_node(&self) -> Node {
        Node {
            name: self.name.clone(),
            role: self.role,
            region: self.place.and_then(|place| place.code.parse().ok()),
        }
    }
}

/// The `Shape` of one direction of a link: a delay of half the round trip between two regions, and
/// none within a region.
fn half_round_trip(from: Option<&Place>, to: Option<&Place>) -> Shape {
    let (Some(from), Some(to)) = (from, to) else { return Shape::default() };
    if from.code == to.code {
        return Shape::default();
    }
    round_trip(from.code, to.code).map(|time| Shape::with_delay(time / 2)).unwrap_or_default()
}
