//! Identifies the client of a request, from its connection and from the headers of trusted proxies.

use std::net::IpAddr;

use http::header::{self, HeaderName};
use http::uri::Authority;
use http::{HeaderValue, Request, Version};
use meridian_config::network_set::NetworkSet;
use meridian_edge_http::forwarded::find_client_address;

pub(super) const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(super) const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The client of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientInfo {
    /// The address used for steering: the peer address or, behind trusted proxies, the address of
    /// their client.
    pub(super) steering_ip: IpAddr,
    /// Whether the connection is from a trusted proxy.
    pub(super) is_trusted: bool,
    /// The requested host and port.
    pub(super) host: Option<HeaderValue>,
    /// The host and port that the client requested from the first trusted proxy.
    pub(super) forwarded_host: Option<HeaderValue>,
    pub(super) scheme: HeaderValue,
}

impl ClientInfo {
    /// Identifies the client of `request`. `address` is the peer address, and `is_https` whether
    /// the connection uses TLS.
    pub(super) fn from_request<B>(
        request: &Request<B>,
        address: IpAddr,
        is_https: bool,
        trusted: &NetworkSet,
    ) -> Self {
        let headers = request.headers();
        let is_proxy = |address| trusted.contains(address);
        let is_trusted = is_proxy(address);
        let from_proxy =
            |name: &HeaderName| is_trusted.then(|| headers.get(name).cloned()).flatten();
        let steering_ip = is_trusted.then(|| find_client_address(headers, is_proxy)).flatten();
        let host = request_authority(request);
        let is_https = from_proxy(&X_FORWARDED_PROTO)
            .map_or(is_https, |scheme| scheme.as_bytes().eq_ignore_ascii_case(b"https"));
        Self {
            steering_ip: steering_ip.unwrap_or(address),
            is_trusted,
            forwarded_host: from_proxy(&X_FORWARDED_HOST).or_else(|| host.clone()),
            host,
            scheme: HeaderValue::from_static(if is_https { "https" } else { "http" }),
        }
    }
}

/// Host and port from the request target if it has them (RFC 9112 §3.2.2), otherwise from `Host`.
fn request_authority<B>(request: &Request<B>) -> Option<HeaderValue> {
    let authority = request.uri().authority().map(Authority::as_str);
    let from_target =
        authority.map(|text| text.rsplit_once('@').map_or(text, |(_user, host)| host));
    match from_target {
        Some(host) => HeaderValue::from_str(host).ok(),
        None => request.headers().get(header::HOST).cloned(),
    }
}

/// Whether the client requests a protocol upgrade (RFC 9110 §7.8).
pub(super) fn wants_upgrade<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    let lines = headers.get_all(header::CONNECTION).iter().filter_map(|line| line.to_str().ok());
    let mut options = lines.flat_map(|line| line.split(','));
    request.version() == Version::HTTP_11
        && headers.contains_key(header::UPGRADE)
        && options.any(|option| option.trim().eq_ignore_ascii_case("upgrade"))
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::{ClientInfo, wants_upgrade};

    #[test]
    fn only_trusted_proxies_say_where_a_client_is() {
        let trusted = vec!["10.0.0.0/8".parse().unwrap()].into();
        let rows = [
            // X-Forwarded-For, the connection's address, where steering starts
            ("192.0.2.7", "10.0.0.1", "192.0.2.7"),
            ("198.51.100.1, 192.0.2.7, 10.0.0.2", "10.0.0.1", "192.0.2.7"),
            ("192.0.2.7:4711", "10.0.0.1", "192.0.2.7"),
            ("192.0.2.7, unknown", "10.0.0.1", "10.0.0.1"),
            ("10.0.0.2", "10.0.0.1", "10.0.0.1"),
            ("192.0.2.7", "203.0.113.1", "203.0.113.1"),
        ];
        for (reported, from, want) in rows {
            let request = Request::builder()
                .header("host", "a:1")
                .header("x-forwarded-for", reported)
                .header("x-forwarded-proto", "https")
                .header("x-forwarded-host", "shop.example")
                .body(())
                .unwrap();
            let client = ClientInfo::from_request(&request, from.parse().unwrap(), false, &trusted);
            assert_eq!(client.steering_ip.to_string(), want, "{reported} {from}");
            let is_trusted = from.starts_with("10.");
            let said = if is_trusted { ("https", "shop.example") } else { ("http", "a:1") };
            assert_eq!((client.scheme.to_str().unwrap(), client.is_trusted), (said.0, is_trusted));
            assert_eq!(client.forwarded_host.unwrap(), said.1);
            assert_eq!(client.host.unwrap(), "a:1");
        }
    }

    #[test]
    fn an_upgrade_is_named_by_both_fields() {
        let rows = [
            (&[("connection", "Upgrade"), ("upgrade", "websocket")][..], true),
            (&[("connection", "keep-alive, upgrade"), ("upgrade", "websocket")], true),
            (&[("connection", "keep-alive"), ("upgrade", "websocket")], false),
            (&[("connection", "upgrade")], false),
        ];
        for (fields, want) in rows {
            let mut request = Request::new(());
            for (name, value) in fields {
                request.headers_mut().append(*name, value.parse().unwrap());
            }
            assert_eq!(wants_upgrade(&request), want, "{fields:?}");
        }
    }
}
