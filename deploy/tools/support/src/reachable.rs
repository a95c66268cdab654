//! The address at which other hosts reach a local listener.

use std::io::{self};
use std::net::{IpAddr, SocketAddr};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use socket2::{Domain, Protocol, Socket, Type};

use crate::error::CommandError;

/// The address to advertise for a listener. Clients cannot connect to `0.0.0.0`, so a wildcard
/// address is replaced by that of the first network interface, or by loopback if there is none.
pub fn reachable_addr(listen: SocketAddr) -> SocketAddr {
    if !listen.ip().is_unspecified() {
        return listen;
    }
    let loopback: IpAddr = [127, 0, 0, 1].into();
    let found = pick_address(interface_addresses(), listen.is_ipv6());
    SocketAddr::new(found.unwrap_or(loopback), listen.port())
}

/// The addresses of the interfaces that are up and running, in the system's order.
fn interface_addresses() -> Vec<IpAddr> {
    let required = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
    let interfaces = getifaddrs().into_iter().flatten();
    let active = interfaces.filter(|interface| interface.flags.contains(required));
    let addresses = active.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
    });
    addresses.collect()
}

/// The first address that other hosts can use. Prefers IPv4, which also reaches a listener at `::`.
fn pick_address(addresses: Vec<IpAddr>, allow_v6: bool) -> Option<IpAddr> {
    let is_usable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => {
            allow_v6 && !address.is_loopback() && !address.is_unicast_link_local()
        }
    };
    addresses.into_iter().filter(is_usable).min_by_key(IpAddr::is_ipv6)
}

/// Fails if another process listens on `address`. Nodes could share it, but each would then get
/// only some of the clients.
pub fn check_addr_free(address: SocketAddr) -> Result<(), CommandError> {
    // Bind without listening, or a TCP health check could succeed before the node serves.
    let bind = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?; // ignores the connections of an earlier process
        socket.bind(&address.into())
    };
    match bind() {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Err(CommandError::Failed(format!(
                "another process listens at {address} already; --take-over shares the address with it \
             until it ends"
            )))
        }
        _ => Ok(()), // the node itself reports any other error
    }
}

#[cfg(test)]
mod tests {
    use super::{pick_address, reachable_addr};

    #[test]
    fn others_are_told_an_address_of_a_network() {
        let rows = [
            (&["127.0.0.1", "192.0.2.7", "172.17.0.1"][..], true, Some("192.0.2.7")),
            (&["::1", "fe80::1", "2001:db8::7", "192.0.2.7"], true, Some("192.0.2.7")),
            (&["127.0.0.1", "2001:db8::7"], true, Some("2001:db8::7")),
            (&["127.0.0.1", "2001:db8::7"], false, None),
            (&["169.254.0.1"], true, None),
        ];
        for (addresses, takes_v6, want) in rows {
            let parsed = addresses.iter().map(|address| address.parse().unwrap()).collect();
            let got = pick_address(parsed, takes_v6).map(|address| address.to_string());
            assert_eq!(got.as_deref(), want, "{addresses:?}");
        }
        assert!(!reachable_addr("0.0.0.0:81".parse().unwrap()).ip().is_unspecified());
        assert_eq!(reachable_addr("127.0.0.1:81".parse().unwrap()).to_string(), "127.0.0.1:81");
    }
}
