//! `control.origin_networks`: the allow list for the origins of sites from the control plane.
//!
//! Without it, a token for site changes could point edges at any server in their own networks.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::network::Network;
use crate::units::serde_as_text;

/// One entry of the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OriginNetwork {
    /// `public`: every address that is routed on the internet.
    Public,
    /// A network or an address.
    Network(Network),
    /// `unix:PATH`: this socket, or any socket below this directory.
    Sockets(PathBuf),
}

impl OriginNetwork {
    /// Whether this entry allows connections to `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        match self {
            Self::Public => is_public(address),
            Self::Network(network) => network.contains(address),
            Self::Sockets(_) => false,
        }
    }

    /// Whether this entry allows connections to the Unix socket at `path`.
    pub fn contains_socket(&self, path: &Path) -> bool {
        matches!(self, Self::Sockets(allowed) if path.starts_with(allowed))
    }
}

/// Whether `address` is publicly routable, according to the IANA registries of special-purpose
/// addresses.
fn is_public(address: IpAddr) -> bool {
    // An IPv4-mapped IPv6 address must be checked as the IPv4 address that it reaches.
    match address.to_canonical() {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let is_special = matches!(
        address.octets(),
        [0 | 224..=255, ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
    );
    !(is_special
        || address.is_private()
        || address.is_loopback()
        || address.is_link_local()
        || address.is_documentation())
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let embedded = |high, low| is_public_v4((u32::from(high) << 16 | u32::from(low)).into());
    match address.segments() {
        // NAT64 and 6to4 addresses are routed to the embedded IPv4 address.
        [0x64, 0xff9b, 0, 0, 0, 0, high, low] | [0x2002, high, low, ..] => embedded(high, low),
        [0x2001, 0..0x200 | 0xdb8, ..] => false,
        [first, ..] => (0x2000..0x3fff).contains(&first),
    }
}

impl FromStr for OriginNetwork {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.strip_prefix("unix:") {
            Some(path) if path.starts_with('/') => Ok(Self::Sockets(path.into())),
            Some(_) => Err("must have an absolute path, such as \"unix:/run/apps\"".to_owned()),
            None if text == "public" => Ok(Self::Public),
            None => {
                text.parse().map(Self::Network).map_err(|rule| format!("{rule}, or be \"public\""))
            }
        }
    }
}

impl fmt::Display for OriginNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Public => f.write_str("public"),
            Self::Network(network) => network.fmt(f),
            Self::Sockets(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

serde_as_text! {
    OriginNetwork: "\"public\", a network such as \"10.0.0.0/24\", or \"unix:\" and a directory",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_excludes_local_addresses_in_every_form() {
        let local = "0.0.0.0 127.0.0.1 10.1.1.1 172.16.0.1 192.168.0.1 169.254.1.1 100.64.0.1 \
                     224.0.0.1 255.255.255.255 :: ::1 fe80::1 fd00::1 ff02::1 ::ffff:10.0.0.1 \
                     ::127.0.0.1 64:ff9b::a00:1 2002:a00:1:: 2001::1 2001:db8::1";
        let public = "1.1.1.1 172.32.0.1 2606:4700::1 ::ffff:1.1.1.1 64:ff9b::101:101";
        for (addresses, want) in [(local, false), (public, true)] {
            for address in addresses.split_whitespace() {
                let is_public = OriginNetwork::Public.contains(address.parse().unwrap());
                assert_eq!(is_public, want, "{address}");
            }
        }
    }

    #[test]
    fn sockets_are_allowed_by_whole_path_segments() {
        let allowed: OriginNetwork = "unix:/run/app".parse().unwrap();
        assert!(allowed.contains_socket(Path::new("/run/app/web.sock")));
        assert!(!allowed.contains_socket(Path::new("/run/apple.sock")));
        assert!(!OriginNetwork::Public.contains_socket(Path::new("/run/app/web.sock")));
    }
}
