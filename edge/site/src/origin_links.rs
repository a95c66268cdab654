//! Rewrites an origin's links to its own address, so that they point to the host that the client
//! used.
//!
//! An application that receives a different `Host` than its clients use writes that host into its
//! redirects, which would send clients past the CDN. Only links that name exactly the origin are
//! changed, and only in the response to the client: cached responses keep the origin's headers. The
//! same applies to the query parameters that are restored in a redirect.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response};
use meridian_config::origin_url::Transport;
use meridian_edge_base::message::host::{
    normalize_authority, normalize_https_authority, without_port,
};
use meridian_edge_base::message::links::{
    LINK_HEADERS, Link, read_link_header, split_link, strip_origin,
};
use meridian_edge_cache::store::key::list_dropped;
use meridian_edge_upstream::server::Upstream;

use crate::compiled::CompiledSite;
use crate::rules::RuleSet;

/// Rewrites the links that name an origin of `site` in the response to `request_target`. `scheme`:
/// the client's scheme. `client_host`: the client's host, with its port.
pub fn rewrite_origin_links(
    site: &CompiledSite,
    method: &Method,
    request_target: &str,
    scheme: &str,
    client_host: Option<&str>,
    headers: &mut HeaderMap,
) {
    if !headers.keys().any(|name| LINK_HEADERS.contains(name)) {
        return;
    }
    let names = list_origin_names(site, scheme == "https", client_host);
    let is_origin = |is_https, authority: &str| names.contains(&Name::new(is_https, authority));
    for name in LINK_HEADERS {
        let Some(text) = headers.get(&name).map(read_link_header) else { continue };
        let Some([before, link, after]) = split_link(&name, &text) else { continue };
        // Keep a link to the requested URL absolute, or an origin that insists on its own host
        // would cause a redirect loop.
        let may_loop = matches!(*method, Method::GET | Method::HEAD)
            && name != header::CONTENT_LOCATION
            && !headers.contains_key(header::SET_COOKIE);
        let path = strip_origin(link, is_origin).filter(|path| !may_loop || path != request_target);
        let path = path.filter(|_| site.external_url().is_none());
        let rewritten = path.map(|path| format!("{before}{path}{after}").into_bytes());
        if let Some(Ok(rewritten)) = rewritten.map(HeaderValue::try_from) {
            headers.insert(name, rewritten);
        }
    }
}

/// The scheme and the normalized authority of a link.
#[derive(PartialEq)]
struct Name {
    is_https: bool,
    authority: String,
}

impl Name {
    fn new(is_https: bool, authority: &str) -> Self {
        let normalize = if is_https { normalize_https_authority } else { normalize_authority };
        Self { is_https, authority: normalize(authority).into_owned() }
    }
}

/// The names by which an origin of `site` may call itself, in a response for this client.
fn list_origin_names(
    site: &CompiledSite,
    is_https_client: bool,
    client_host: Option<&str>,
) -> Vec<Name> {
    let default_host = site.default_host.as_deref();
    let addresses = list_addresses(site, is_https_client);
    let mut names = Vec::new();
    for &(is_https, address) in &addresses {
        names.push(Name::new(is_https, address));
        if is_https && !is_https_client {
            continue; // a link to the client's host then asks it to use TLS
        }
        // nginx combines the host that it received with the port that it listens on.
        for host in default_host.into_iter().chain(client_host) {
            let combined = format!("{}{}", split_port(host).0, split_port(address).1);
            names.push(Name::new(is_https, &combined));
        }
    }
    // A link that is right already stays as it is.
    let right = client_host.map(|host| Name::new(is_https_client, host));
    names.retain(|name| Some(name) != right.as_ref());

    // The host that the origin received.
    names.extend(default_host.map(|host| Name::new(false, host)));
    let writes_https = addresses.iter().any(|(is_https, _)| *is_https);
    if writes_https {
        names.extend(default_host.map(|host| Name::new(true, host)));
    }
    let Some(client_host) = client_host else { return names };
    // An origin that does not trust this edge ignores the forwarded scheme.
    if is_https_client {
        names.push(Name::new(false, client_host));
    }
    // An origin with TLS assumes that its clients use TLS too, but a plaintext client's port has none.
    let has_custom_port = !["", ":80", ":443"].contains(&split_port(client_host).1);
    let lacks_tls = site.preserve_host && !is_https_client && has_custom_port;
    if writes_https && (lacks_tls || default_host.is_some()) {
        names.push(Name::new(true, client_host));
    }
    names
}

/// The addresses and aliases of the origins, each with whether its links begin with `https`.
fn list_addresses(site: &CompiledSite, is_https_client: bool) -> Vec<(bool, &str)> {
    let mut addresses = Vec::new();
    for origin in site.origins.iter().filter(|origin| !origin.is_shield) {
        addresses.extend(origin_authorities(origin).map(|name| (origin.tls.is_some(), name)));
    }
    for alias in &site.config.origin_aliases {
        addresses.push((alias.transport == Transport::Https, alias.address.as_str()));
    }
    // A plaintext origin also writes `https` links if the client's scheme is forwarded to it.
    if is_https_client {
        addresses.extend(addresses.clone().into_iter().map(|(_, name)| (true, name)));
    }
    addresses
}

/// Adds the parameters of `query` that are not in the cache key to a redirect that the origin made
/// without them. Other hosts do not get them: they may be private, or break a signed URL.
/// `client_host`: the host that the client used.
pub fn restore_query<B>(
    site: &CompiledSite,
    matched: RuleSet,
    query: Option<&str>,
    client_host: Option<&str>,
    response: &mut Response<B>,
) {
    let is_redirect = matches!(response.status().as_u16(), 301..=303 | 307 | 308);
    let Some(query) = query.filter(|_| is_redirect) else { return };
    let is_internal = |authority: &str| {
        let mut origins = site.origins.iter().filter(|origin| !origin.is_shield);
        is_site_host(site, authority, client_host)
            || origins.any(|origin| is_origin_host(origin, authority))
    };
    let restored = response.headers().get(header::LOCATION).and_then(|value| {
        let text = read_link_header(value);
        let link = Link::parse(&text)?;
        let present = link.query.unwrap_or_default();
        let dropped = list_dropped(query, site.query_policy(matched), present);
        if dropped.is_empty() || !link.authority.is_none_or(is_internal) {
            return None;
        }
        HeaderValue::from_bytes(link.add_parameters(&dropped)?.as_bytes()).ok()
    });
    if let Some(restored) = restored {
        response.headers_mut().insert(header::LOCATION, restored);
    }
}

/// Whether the `authority` of a link belongs to `site`, for a client that used the host `client_host`. An
/// unknown port may be another server.
pub fn is_site_host(site: &CompiledSite, authority: &str, client_host: Option<&str>) -> bool {
    let (name, port) = split_port(authority);
    let is_default_port =
        ["", ":80", ":443", split_port(client_host.unwrap_or_default()).1].contains(&port);
    let hosts =
        site.config.hosts.iter().map(|host| host.as_str()).chain(site.default_host.as_deref());
    is_default_port && site.has_host(&normalize_authority(name))
        || site.config.origin_aliases.iter().any(|alias| is_same_host(&alias.address, authority))
        || hosts.chain(client_host).map(split_port).any(|(site_host, site_port)| {
            normalize_authority(site_host) == normalize_authority(name)
                && (is_default_port || site_port == port)
        })
}

/// Whether the `authority` of a link names `origin`.
pub fn is_origin_host(origin: &Upstream, authority: &str) -> bool {
    origin_authorities(origin).any(|name| is_same_host(name, authority))
}

/// Compares two authorities without their default ports.
fn is_same_host(first: &str, second: &str) -> bool {
    normalize_https_authority(&normalize_authority(first))
        == normalize_https_authority(&normalize_authority(second))
}

/// The host, and the port with its colon.
fn split_port(authority: &str) -> (&str, &str) {
    authority.split_at(without_port(authority).map_or(0, str::len))
}

/// The hosts by which an origin may name itself.
fn origin_authorities(origin: &Upstream) -> impl Iterator<Item = &str> {
    origin.authority.to_str().ok().into_iter().chain([origin.address.as_str()])
}
