//! The hosts and ports at which clients reach an edge.

use std::net::SocketAddr;
use std::num::NonZeroU16;

use http::uri::Authority;
use meridian_config::edge::Edge as EdgeConfig;
use meridian_edge_base::message::host;

/// Addresses for clients: the listeners and the public URL.
pub(super) fn list_authorities(config: &EdgeConfig) -> Vec<String> {
    let public = config.public_url.as_deref().and_then(|url| url.split_once("://"));
    let public = public.map(|(_scheme, rest)| rest.trim_end_matches('/').to_owned());
    let listeners = [Some(config.listen), config.tls.as_ref().map(|tls| tls.listen)];
    let listeners = listeners.into_iter().flatten().flat_map(|listen| {
        let local = listen.ip().is_loopback().then(|| format!("localhost:{}", listen.port()));
        [Some(listen.to_string()), local].into_iter().flatten()
    });
    listeners
        .chain(public)
        .map(|authority| host::normalize_authority(&authority).into_owned())
        .collect()
}

/// An edge's own `public_url` names the site only if no other edge gets its responses.
pub(super) fn find_usual_host(config: &EdgeConfig) -> Option<String> {
    let own = config.public_url.as_deref().filter(|_| config.shield.is_none());
    config.site_url.as_deref().or(own)?.split('/').nth(2).map(str::to_owned)
}

/// Empty unless the edge and `site_host` have the same loopback address, as under `meridian up`.
pub(super) fn list_site_aliases(
    listen: SocketAddr,
    site_host: Option<&str>,
) -> Vec<(String, Authority)> {
    let site = site_host.and_then(|host| host.parse::<SocketAddr>().ok());
    let Some(site) = site.filter(|site| site.ip().is_loopback() && site.ip() == listen.ip()) else {
        return Vec::new();
    };
    let list_names = |at: SocketAddr| [at.to_string(), format!("localhost:{}", at.port())];
    let pairs = list_names(listen).into_iter().zip(list_names(site));
    pairs.filter_map(|(own, alias)| Some((own, alias.parse().ok()?))).collect()
}

/// The port at which clients reach the sites over HTTPS, here or at a proxy in front of this edge.
pub(super) fn https_port(config: &EdgeConfig) -> u16 {
    if let Some(tls) = &config.tls {
        return tls.public_port.map_or(tls.listen.port(), NonZeroU16::get);
    }
    let public = config.public_url.as_deref().and_then(|url| url.strip_prefix("https://"));
    let port = public.and_then(|rest| rest.trim_end_matches('/').rsplit_once(':')?.1.parse().ok());
    port.unwrap_or(443)
}
