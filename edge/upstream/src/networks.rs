//! Restricts the origin addresses of sites from the control plane (`control.origin_networks`).

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::origin_url::{OriginUrl, Transport};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AllowedNetworks {
    networks: Vec<OriginNetwork>,
    /// The edge's own listeners, which are never allowed.
    listeners: Vec<SocketAddr>,
}

fn denied_error(what: impl std::fmt::Display, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("{what} {reason}"))
}

const OUTSIDE_NETWORKS: &str = "is not in control.origin_networks of this edge";
const OWN_LISTENER: &str = "is a listener of this edge";

impl AllowedNetworks {
    pub fn from_config(config: &EdgeConfig) -> Self {
        let networks = config.control.iter().flat_map(|control| &control.origin_networks);
        let listeners = [config.listen, config.admin]
            .into_iter()
            .chain(config.tls.as_ref().map(|tls| tls.listen));
        Self { networks: networks.cloned().collect(), listeners: listeners.collect() }
    }

    /// Checks `url` as far as possible without a DNS lookup.
    pub fn check_url(&self, url: &OriginUrl) -> io::Result<()> {
        let has_network =
            self.networks.iter().any(|network| !matches!(network, OriginNetwork::Sockets(_)));
        match url.address.parse() {
            _ if url.transport == Transport::Unix => self.check_socket(&url.address),
            Ok(address) => self.check_address(address),
            Err(_name) if has_network => Ok(()),
            Err(_name) => Err(denied_error(url, OUTSIDE_NETWORKS)),
        }
    }

    pub(crate) fn check_socket(&self, path: &str) -> io::Result<()> {
        let is_allowed =
            self.networks.iter().any(|network| network.contains_socket(Path::new(path)));
        if is_allowed { Ok(()) } else { Err(denied_error(path, OUTSIDE_NETWORKS)) }
    }

    pub(crate) fn check_address(&self, address: SocketAddr) -> io::Result<()> {
        let ip = address.ip().to_canonical();
        let is_listener = |listener: &SocketAddr| {
            listener.port() == address.port()
                && (listener.ip() == ip
                    || ip.is_unspecified()
                    || listener.ip().is_unspecified() && ip.is_loopback())
        };
        if self.listeners.iter().any(is_listener) {
            Err(denied_error(address, OWN_LISTENER))
        } else if self.networks.iter().any(|network| network.contains(ip)) {
            Ok(())
        } else {
            Err(denied_error(address, OUTSIDE_NETWORKS))
        }
    }

    /// Rejects a connection to this edge's own wildcard listener, whose addresses are only known
    /// after connecting.
    pub(crate) fn check_connection(&self, local: SocketAddr, peer: SocketAddr) -> io::Result<()> {
        let is_listener = |listener: &SocketAddr| {
            listener.ip().is_unspecified() && listener.port() == peer.port()
        };
        if local.ip() == peer.ip() && self.listeners.iter().any(is_listener) {
            Err(denied_error(peer, OWN_LISTENER))
        } else {
            Ok(())
        }
    }
}
