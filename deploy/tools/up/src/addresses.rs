//! Chooses the addresses of all nodes, and connects them, before any node is planned.
//!
//! # Invariants
//! - Ports are assigned in the documented order (`meridian up --help`).

use std::net::SocketAddr;

use meridian_config::control::consistency::Engine;
use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::origin::Origin;
use meridian_config::places::Place;
use meridian_config::role::Role;
use meridian_config::units::{Address, NodeName, Region};
use meridian_support::cluster::{EdgeEntry, node_name};
use meridian_support::web_server::WebServer;

use crate::error::UpError;
use crate::links::{LinkEnd, LinkPlan};
use crate::options::{Options, SiteSource};
use crate::ports::Ports;

/// The addresses of the nodes.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) front: Listeners,
    pub(crate) controls: Vec<ControlAddress>,
    pub(crate) origin: OriginAddress,
    pub(crate) edges: Vec<EdgeAddresses>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Listeners {
    pub(crate) listen: SocketAddr,
    pub(crate) admin: SocketAddr,
}

#[derive(Debug)]
pub(crate) enum OriginAddress {
    Managed(Listeners),
    External(WebServer),
}

#[derive(Debug)]
pub(crate) struct ControlAddress {
    pub(crate) name: NodeName,
    pub(crate) place: &'static Place,
    pub(crate) listen: SocketAddr,
    /// The Raft listener; `None` unless several replicas use the `cp` engine.
    pub(crate) raft: Option<SocketAddr>,
}

#[derive(Debug, Clone)]
pub(crate) struct EdgeAddresses {
    pub(crate) name: NodeName,
    pub(crate) place: &'static Place,
    pub(crate) listeners: Listeners,
    /// For HTTPS, if there are certificates.
    pub(crate) https: Option<SocketAddr>,
}

impl Addresses {
    pub(crate) fn allocate(
        options: &Options,
        ports: &mut Ports,
        front: SocketAddr,
    ) -> Result<Self, UpError> {
        let front = Listeners { listen: front, admin: ports.reserve_next()? };
        let mut controls = Vec::new();
        // One replica per region, if there are enough regions, so that a partition between regions
        // also separates the replicas.
        let places = options.regions.iter().copied().cycle();
        for (number, place) in (1..=options.replicas).zip(places) {
            let name = node_name(&format!("control-{number}"));
            controls.push(ControlAddress {
                name,
                place,
                listen: ports.reserve_next()?,
                raft: None,
            });
        }
        let mut listeners = || {
            Ok::<_, UpError>(Listeners {
                listen: ports.reserve_next()?,
                admin: ports.reserve_next()?,
            })
        };
        let origin = match &options.site {
            SiteSource::Server(server) => OriginAddress::External(server.clone()),
            SiteSource::Sample | SiteSource::Dir(_) | SiteSource::Trace(_) => {
                OriginAddress::Managed(listeners()?)
            }
        };
        let mut edges = Vec::new();
        for place in &options.regions {
            for number in 1..=options.edges_per_region {
                let name = node_name(&format!("{}-{number}", place.code));
                edges.push(EdgeAddresses { name, place, listeners: listeners()?, https: None });
            }
        }
        let uses_raft = options.replicas > 1 && options.consistency.uses(Engine::Cp);
        for control in controls.iter_mut().filter(|_| uses_raft) {
            control.raft = Some(ports.reserve_next()?); // allocated last, as users never type this port
        }
        Ok(Self { front, controls, origin, edges })
    }

    /// The address at which edges reach the origin: the one that `up` runs, or an external web
    /// server.
    pub(crate) fn origin(&self) -> Address {
        match &self.origin {
            OriginAddress::Managed(listeners) => to_address(listeners.listen),
            OriginAddress::External(server) => server.address.clone(),
        }
    }

    /// The URL of the origin.
    pub(crate) fn origin_url(&self) -> String {
        match &self.origin {
            OriginAddress::Managed(listeners) => http_url(listeners.listen),
            OriginAddress::External(server) => server.to_string(),
        }
    }

    /// The shields of `edge`.
    pub(crate) fn shields_of<'s>(
        &'s self,
        options: &Options,
        edge: &EdgeAddresses,
    ) -> impl Iterator<Item = &'s EdgeAddresses> {
        let region = options.shield.filter(|place| *place != edge.place);
        self.edges.iter().filter(move |other| Some(other.place) == region)
    }

    /// Creates the links between nodes.
    pub(crate) fn build_links(&self, options: &Options) -> Result<LinkPlan, UpError> {
        let home = options.regions.first().copied();
        let endpoint = |name: &str, role, place, address| LinkEnd {
            name: node_name(name),
            role,
            place,
            address,
        };
        let mut endpoints = vec![
            endpoint("front", Front::NAME, None, None),
            endpoint("origin-1", Origin::NAME, home, Some(self.origin())),
        ];
        endpoints.extend(self.controls.iter().map(|control| {
            let listen = Some(to_address(control.listen));
            endpoint(control.name.as_str(), Control::NAME, Some(control.place), listen)
        }));
        endpoints.extend(self.edges.iter().map(EdgeAddresses::endpoint));
        let mut links = LinkPlan::new(options.links, endpoints);
        let front = node_name("front");
        for edge in &self.edges {
            self.link_edge(&mut links, options, edge)?;
        }
        for ControlAddress { name: control, .. } in &self.controls {
            links.add_link(&front, control)?;
            for edge in &self.edges {
                links.add_link(control, &edge.name)?; // to the edge's admin listener
            }
            for other in self.controls.iter().filter(|other| other.name != *control) {
                links.add_link(control, &other.name)?;
                if let Some(raft) = other.raft {
                    links.add_raft_link(control, &other.name, &to_address(raft))?;
                }
            }
        }
        Ok(links)
    }

    /// Creates the links from `edge`.
    pub(crate) fn link_edge(
        &self,
        links: &mut LinkPlan,
        options: &Options,
        edge: &EdgeAddresses,
    ) -> Result<(), UpError> {
        links.add_link(&edge.name, &node_name("origin-1"))?;
        for shield in self.shields_of(options, edge) {
            links.add_link_to(&edge.name, &shield.name, &to_address(shield.listeners.listen))?;
        }
        self.controls.iter().try_for_each(|control| links.add_link(&edge.name, &control.name))
    }
}

impl EdgeAddresses {
    pub(crate) fn endpoint(&self) -> LinkEnd {
        LinkEnd {
            name: self.name.clone(),
            role: Edge::NAME,
            place: Some(self.place),
            address: Some(to_address(self.listeners.admin)),
        }
    }

    pub(crate) fn entry(&self) -> EdgeEntry {
        EdgeEntry {
            name: self.name.clone(),
            region: region_label(self.place),
            city: self.place.city.to_owned(),
            location: self.place.location,
            url: http_url(self.listeners.listen),
            https: self.https.map(|https| format!("https://{https}")),
            admin: http_url(self.listeners.admin),
            pid: None,
        }
    }
}

/// The region label of a place.
pub(crate) fn region_label(place: &Place) -> Region {
    place.code.parse().expect("codes of places are valid labels")
}

/// Converts a socket address to the configuration's `Address` type.
pub(crate) fn to_address(socket: SocketAddr) -> Address {
    socket.to_string().parse().expect("an address with a port is a valid host:port")
}

/// The `http://` URL of a socket.
pub(crate) fn http_url(socket: SocketAddr) -> String {
    format!("http://{socket}")
}
