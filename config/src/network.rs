//! A network, written `"10.0.0.0/8"`, `"2001:db8::/32"`, or as a single address.
//!
//! # Invariants
//! - Bits after the prefix must be zero: `"10.0.0.1/8"` is probably a mistake.
//! - IPv4-mapped IPv6 (RFC 4291 §2.5.5.2) is treated as IPv4, both in networks and in addresses.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::units::serde_as_text;

/// Whether connections from trusted proxies begin with a PROXY protocol header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProxyProtocol {
    /// The header is accepted, but not required.
    #[default]
    Optional,
    /// Connections from trusted proxies without the header are closed.
    Required,
    /// The header is never accepted.
    Off,
}

impl ProxyProtocol {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// An IP network in CIDR form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Network(IpNetwork);

impl Network {
    /// Whether the network contains `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(address.to_canonical())
    }

    /// The first and last address of the network.
    pub fn bounds(&self) -> (IpAddr, IpAddr) {
        (self.0.network(), self.0.broadcast())
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "must be a network such as \"10.0.0.0/8\" or \"2001:db8::/32\", or an address";
        let (address, length) = text.split_once('/').map_or((text, None), |(a, n)| (a, Some(n)));
        let first = address.parse::<IpAddr>().map_err(|_not_one| rule)?.to_canonical();
        let Some(length) = length else { return Ok(Self(first.into())) };
        let length = length.parse().ok().filter(|_| !length.starts_with('+')).ok_or(rule)?;
        let network = IpNetwork::new(first, length).map_err(|_too_long| rule)?;
        if first != network.network() {
            return Err(format!("must have no host bits set after the first {length}"));
        }
        Ok(Self(network))
    }
}

serde_as_text!(Network);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_contain_addresses_by_prefix() {
        let rows = [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.0", false),
            ("10.0.0.0/8", "::ffff:10.0.0.1", true),
            ("10.0.0.0/8", "::10.0.0.1", false),
            ("::ffff:10.0.0.0/8", "10.0.0.1", true),
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "127.0.0.2", false),
            ("0.0.0.0/0", "203.0.113.9", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("::/0", "2001:db8::1", true),
            ("::/0", "10.0.0.1", false),
            ("2001:db8::/32", "2001:db8:1::", true),
            ("2001:db8::/32", "2001:db9::", false),
            ("2001:db8::1", "2001:db8::1", true),
        ];
        for (network, address, want) in rows {
            let network: Network = network.parse().unwrap();
            assert_eq!(network.contains(address.parse().unwrap()), want, "{network} {address}");
            assert_eq!(network.to_string().parse(), Ok(network), "as it is shown it is read");
            let (first, last) = network.bounds();
            assert!(network.contains(first) && network.contains(last) && first <= last);
        }
    }

    #[test]
    fn rejects_invalid_networks() {
        for text in ["", "10.0.0.0/33", "10.0.0.1/8", "10.0.0.0/", "10.0.0.0/+8", "h/8", "::/129"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
