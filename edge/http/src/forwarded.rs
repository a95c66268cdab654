//! `X-Forwarded-For`: the client behind trusted proxies.

use std::net::{IpAddr, SocketAddr};

use http::header::{FORWARDED, HeaderMap, HeaderName};

pub const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Marks a request that reached a front door from a proxy that is not trusted. The front door
/// removes the headers by which the edge would see that.
pub const UNTRUSTED_PROXY: HeaderName = HeaderName::from_static("meridian-untrusted-proxy");

/// Whether the sender says that it forwards the request for another client.
pub fn is_forwarded(headers: &HeaderMap) -> bool {
    headers.contains_key(X_FORWARDED_FOR) || headers.contains_key(FORWARDED)
}

/// The last `X-Forwarded-For` address that is not a trusted proxy. Earlier ones come from that
/// client and may be forged.
pub fn find_client_address(
    headers: &HeaderMap,
    is_proxy: impl Fn(IpAddr) -> bool,
) -> Option<IpAddr> {
    let lines = headers.get_all(X_FORWARDED_FOR).iter().rev();
    // What a client has put before its address may be any bytes.
    let members = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut addresses =
        members.map_while(|member| parse_address(str::from_utf8(member).ok()?.trim()));
    addresses.find(|address| !is_proxy(*address))
}

/// Parses an IP address. Some proxies append the port.
fn parse_address(text: &str) -> Option<IpAddr> {
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse().ok().or_else(with_port)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use http::HeaderMap;

    use super::{X_FORWARDED_FOR, find_client_address};

    #[test]
    fn skips_trusted_proxies_only() {
        let is_proxy = |address: IpAddr| address.to_string().starts_with("10.");
        let rows: [(&[&str], Option<&str>); 7] = [
            (&["192.0.2.7"], Some("192.0.2.7")),
            (&["203.0.113.1, 192.0.2.7, 10.0.0.1"], Some("192.0.2.7")),
            (&["192.0.2.7", "10.0.0.2, 10.0.0.1"], Some("192.0.2.7")),
            (&["192.0.2.7:4711, 10.0.0.1"], Some("192.0.2.7")),
            (&["2001:db8::7"], Some("2001:db8::7")),
            (&["192.0.2.7, unknown, 10.0.0.1"], None),
            (&[], None),
        ];
        for (lines, want) in rows {
            let mut fields = HeaderMap::new();
            for line in lines {
                fields.append(X_FORWARDED_FOR, line.parse().unwrap());
            }
            let client = find_client_address(&fields, is_proxy).map(|address| address.to_string());
            assert_eq!(client.as_deref(), want, "{lines:?}");
        }
    }
}
