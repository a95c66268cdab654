//! Where the origins of a site from the control plane may be (`control.origin_networks`).

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::origin_url::{OriginUrl, Transport};

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AllowedNetworks {
    networks: Vec<OriginNetwork>,
    /// The edge's own, which are never allowed.
    listeners: Vec<SocketAddr>,
}

fn refuse(what: impl std::fmt::Display, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("{what} {why}"))
}

const OUTSIDE: &str = "is not in control.origin_networks of this edge";
const OWN: &str = "is a listener of this edge";

impl AllowedNetworks {
    pub(crate) fn of(config: &EdgeConfig) -> Self {
        let networks = config.control.iter().flat_map(|control| &control.origin_networks);
        let listeners = [config.listen, config.admin]
            .into_iter()
            .chain(config.tls.as_ref().map(|tls| tls.listen));
        Self { networks: networks.cloned().collect(), listeners: listeners.collect() }
    }

    /// Checks as much as is known without resolving a name.
    pub(crate) fn check_url(&self, url: &OriginUrl) -> io::Result<()> {
        let has_network = self.networks.iter().any(|one| !matches!(one, OriginNetwork::Sockets(_)));
        match url.address.parse() {
            _ if url.transport == Transport::Unix => self.check_socket(&url.address),
            Ok(address) => self.check_address(address),
            Err(_name) if has_network => Ok(()),
            Err(_name) => Err(refuse(url, OUTSIDE)),
        }
    }

    pub(crate) fn check_socket(&self, path: &str) -> io::Result<()> {
        let is_allowed = self.networks.iter().any(|one| one.contains_socket(Path::new(path)));
        if is_allowed { Ok(()) } else { Err(refuse(path, OUTSIDE)) }
    }

    pub(crate) fn check_address(&self, address: SocketAddr) -> io::Result<()> {
        let ip = address.ip().to_canonical();
        let is_own = |own: &SocketAddr| {
            own.port() == address.port()
                && (own.ip() == ip
                    || ip.is_unspecified()
                    || own.ip().is_unspecified() && ip.is_loopback())
        };
        if self.listeners.iter().any(is_own) {
            Err(refuse(address, OWN))
        } else if self.networks.iter().any(|network| network.contains(ip)) {
            Ok(())
        } else {
            Err(refuse(address, OUTSIDE))
        }
    }

    /// A listener on all interfaces has addresses that only a connection reveals.
    pub(crate) fn check_connection(&self, local: SocketAddr, peer: SocketAddr) -> io::Result<()> {
        let is_own = |own: &SocketAddr| own.ip().is_unspecified() && own.port() == peer.port();
        if local.ip() == peer.ip() && self.listeners.iter().any(is_own) {
            Err(refuse(peer, OWN))
        } else {
            Ok(())
        }
    }
}
