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

use crate::cluster::EdgeEntry;
use crate::up::error::UpError;
use crate::up::links::{Party, Wiring};
use crate::up::options::{Options, Site};
use crate::up::ports::Ports;
use crate::up::web_server::WebServer;

/// The addresses of the nodes.
#[derive(Debug)]
pub(crate) struct Addresses {
    pub(crate) front: Pair,
    pub(crate) controls: Vec<ControlAddress>,
    pub(crate) origin: Origins,
    pub(crate) edges: Vec<EdgeAddresses>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pair {
    pub(crate) listen: SocketAddr,
    pub(crate) admin: SocketAddr,
}

#[derive(Debug)]
pub(crate) enum Origins {
    Ours(Pair),
    Server(WebServer),
}

#[derive(Debug)]
pub(crate) struct ControlAddress {
    pub(crate) name: NodeName,
    pub(crate) place: &'static Place,
    pub(crate) listen: SocketAddr,
    /// The address for other replicas; `None` for a single replica.
    pub(crate) among: Option<SocketAddr>,
}

#[derive(Debug, Clone)]
pub(crate) struct EdgeAddresses {
    pub(crate) name: NodeName,
    pub(crate) place: &'static Place,
    pub(crate) pair: Pair,
    /// For HTTPS, if there are certificates.
    pub(crate) https: Option<SocketAddr>,
}

impl Addresses {
    pub(crate) fn take(
        options: &Options,
        ports: &mut Ports,
        front: SocketAddr,
    ) -> Result<Self, UpError> {
        let front = Pair { listen: front, admin: ports.next()? };
        let mut controls = Vec::new();
        // One replica per region, if there are enough regions: a partition of regions separates
        // them, too.
        let places = options.regions.iter().copied().cycle();
        for (number, place) in (1..=options.replicas).zip(places) {
            let name = node_name(&format!("control-{number}"));
            controls.push(ControlAddress { name, place, listen: ports.next()?, among: None });
        }
        let mut pair = || Ok::<_, UpError>(Pair { listen: ports.next()?, admin: ports.next()? });
        let origin = match &options.site {
            Site::Server(server) => Origins::Server(server.clone()),
            Site::Sample | Site::Folder(_) | Site::Trace(_) => Origins::Ours(pair()?),
        };
        let mut edges = Vec::new();
        for place in &options.regions {
            for number in 1..=options.edges_per_region {
                let name = node_name(&format!("{}-{number}", place.code));
                edges.push(EdgeAddresses { name, place, pair: pair()?, https: None });
            }
        }
        let agree = options.replicas > 1 && options.consistency.uses(Engine::Cp);
        for control in controls.iter_mut().filter(|_| agree) {
            control.among = Some(ports.next()?); // users do not type this port, so it comes after those that they do
        }
        Ok(Self { front, controls, origin, edges })
    }

    /// The address of the origin for edges: our own, or a foreign web server.
    pub(crate) fn origin(&self) -> Address {
        match &self.origin {
            Origins::Ours(pair) => address(pair.listen),
            Origins::Server(server) => server.address.clone(),
        }
    }

    /// The URL of the origin.
    pub(crate) fn origin_url(&self) -> String {
        match &self.origin {
            Origins::Ours(pair) => url(pair.listen),
            Origins::Server(server) => server.to_string(),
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
    pub(crate) fn wire(&self, options: &Options) -> Result<Wiring, UpError> {
        let home = options.regions.first().copied();
        let party = |name: &str, role, place, address| Party {
            name: node_name(name),
            role,
            place,
            address,
        };
        let mut parties = vec![
            party("front", Front::NAME, None, None),
            party("origin-1", Origin::NAME, home, Some(self.origin())),
        ];
        parties.extend(self.controls.iter().map(|control| {
            let listen = Some(address(control.listen));
            party(control.name.as_str(), Control::NAME, Some(control.place), listen)
        }));
        parties.extend(self.edges.iter().map(EdgeAddresses::party));
        let mut wiring = Wiring::new(options.links, parties);
        let front = node_name("front");
        for edge in &self.edges {
            self.wire_up(&mut wiring, options, edge)?;
        }
        for ControlAddress { name: control, .. } in &self.controls {
            wiring.lay(&front, control)?;
            for edge in &self.edges {
                wiring.lay(control, &edge.name)?; // the admin listener
            }
            for other in self.controls.iter().filter(|other| other.name != *control) {
                wiring.lay(control, &other.name)?;
                if let Some(among) = other.among {
                    wiring.lay_among(control, &other.name, &address(among))?;
                }
            }
        }
        Ok(wiring)
    }

    /// Creates the links from `edge`.
    pub(crate) fn wire_up(
        &self,
        wiring: &mut Wiring,
        options: &Options,
        edge: &EdgeAddresses,
    ) -> Result<(), UpError> {
        wiring.lay(&edge.name, &node_name("origin-1"))?;
        for shield in self.shields_of(options, edge) {
            wiring.lay_at(&edge.name, &shield.name, &address(shield.pair.listen))?;
        }
        self.controls.iter().try_for_each(|control| wiring.lay(&edge.name, &control.name))
    }
}

impl EdgeAddresses {
    pub(crate) fn party(&self) -> Party {
        Party {
            name: self.name.clone(),
            role: Edge::NAME,
            place: Some(self.place),
            address: Some(address(self.pair.admin)),
        }
    }

    pub(crate) fn entry(&self) -> EdgeEntry {
        EdgeEntry {
            name: self.name.clone(),
            region: region(self.place),
            city: self.place.city.to_owned(),
            location: self.place.location,
            url: url(self.pair.listen),
            https: self.https.map(|https| format!("https://{https}")),
            admin: url(self.pair.admin),
            pid: None,
        }
    }
}

/// Converts `text`, which is always a valid name.
pub(crate) fn node_name(text: &str) -> NodeName {
    text.parse().expect("a role or region code, a dash and a number form a valid name")
}

/// The region label of a place.
pub(crate) fn region(place: &Place) -> Region {
    place.code.parse().expect("codes of places are valid labels")
}

/// The address of a socket in the form of the configuration.
pub(crate) fn address(socket: SocketAddr) -> Address {
    socket.to_string().parse().expect("an address with a port is a valid host:port")
}

/// The `http://` URL of a socket.
pub(crate) fn url(socket: SocketAddr) -> String {
    format!("http://{socket}")
}
