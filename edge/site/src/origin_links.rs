//! Rewrites an origin's links to its own address, so that they point to the host that the client
//! used.
//!
//! An application that receives a different `Host` than its clients use writes that host into its
//! redirects, which would send clients past the CDN. Only links that name exactly the origin are
//! changed, and only in the response to the client: cached responses keep the origin's headers. The
//! same applies to the query parameters that are restored in a redirect.

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response};
use meridian_edge_base::message::host::{
    normalize_authority, normalize_https_authority, without_port,
};
use meridian_edge_base::message::links::{LINK_HEADERS, Link, split_link, strip_origin};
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
    let is_origin = |is_https: bool, authority: &str| {
        let fold = if is_https { normalize_https_authority } else { normalize_authority };
        let authority = fold(authority);
        let is_same = |name: &str| fold(name) == authority;
        // A plaintext origin also writes `https` links if the client's scheme is forwarded to it.
        let is_forwarded_https = is_https && scheme == "https";
        let has_scheme = |origin: &&Arc<Upstream>| {
            !origin.is_shield && (is_forwarded_https || origin.tls.is_some() == is_https)
        };
        let mut origins = site.origins.iter().filter(has_scheme).peekable();
        // nginx combines the host that it received with the port that it listens on.
        let has_origin_port = |host: &str| {
            let ports = origins.clone().flat_map(|origin| origin_authorities(origin));
            let name = split_port(host).0;
            ports.map(|own| split_port(own).1).any(|port| is_same(&format!("{name}{port}")))
        };
        let is_right = is_https == (scheme == "https") && client_host.is_some_and(is_same);
        let is_upgrade = is_https && scheme != "https";
        if !is_right
            && !is_upgrade
            && site.default_host.as_deref().into_iter().chain(client_host).any(has_origin_port)
        {
            return true;
        }
        // The host that the origin received. An origin with TLS assumes that its clients use TLS
        // too, but the port of a plaintext client has none.
        let client_host = client_host.filter(|host| {
            let has_custom_port = !["", ":80", ":443"].contains(&split_port(host).1);
            let is_plaintext = site.preserve_host && scheme == "http" && has_custom_port;
            is_https && (is_plaintext || site.default_host.is_some())
        });
        let is_sent_host = site.default_host.as_deref().into_iter().chain(client_host).any(is_same);
        is_sent_host && (!is_https || origins.peek().is_some())
            || origins.any(|origin| origin_authorities(origin).any(is_same))
    };
    for name in LINK_HEADERS {
        let parts = headers.get(&name).and_then(|value| split_link(&name, value));
        let Some([before, link, after]) = parts else { continue };
        // An origin that insists on its own host would cause a redirect loop.
        let may_loop = matches!(*method, Method::GET | Method::HEAD)
            && name != header::CONTENT_LOCATION
            && !headers.contains_key(header::SET_COOKIE);
        let path = strip_origin(link, is_origin).filter(|path| !may_loop || path != request_target);
        let path = path.filter(|_| site.external_url().is_none());
        let rewritten = path.map(|path| format!("{before}{path}{after}"));
        if let Some(Ok(rewritten)) = rewritten.map(HeaderValue::try_from) {
            headers.insert(name, rewritten);
        }
    }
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
        let link = Link::parse(str::from_utf8(value.as_bytes()).ok()?)?;
        let present = link.query.unwrap_or_default();
        let dropped = list_dropped(query, site.query_policy(matched), present);
        if dropped.is_empty() || !link.authority.is_none_or(is_internal) {
            return None;
        }
        HeaderValue::try_from(link.add_parameters(&dropped)?).ok()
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
        || hosts.chain(client_host).map(split_port).any(|(site_host, site_port)| {
            normalize_authority(site_host) == normalize_authority(name)
                && (is_default_port || site_port == port)
        })
}

/// Whether the `authority` of a link names `origin`.
pub fn is_origin_host(origin: &Upstream, authority: &str) -> bool {
    origin_authorities(origin).any(|name| {
        normalize_https_authority(&normalize_authority(name))
            == normalize_https_authority(&normalize_authority(authority))
    })
}

/// The host, and the port with its colon.
fn split_port(authority: &str) -> (&str, &str) {
    authority.split_at(without_port(authority).map_or(0, str::len))
}

/// The hosts by which an origin may name itself.
fn origin_authorities(origin: &Upstream) -> impl Iterator<Item = &str> {
    origin.authority.to_str().ok().into_iter().chain([origin.address.as_str()])
}
