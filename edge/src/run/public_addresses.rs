//! The hosts and ports at which clients reach an edge.

use std::num::NonZeroU16;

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

/// The port at which clients reach the sites over HTTPS, here or at a proxy in front of this edge.
pub(super) fn https_port(config: &EdgeConfig) -> u16 {
    if let Some(tls) = &config.tls {
        return tls.public_port.map_or(tls.listen.port(), NonZeroU16::get);
    }
    let public = config.public_url.as_deref().and_then(|url| url.strip_prefix("https://"));
    let port = public.and_then(|rest| rest.trim_end_matches('/').rsplit_once(':')?.1.parse().ok());
    port.unwrap_or(443)
}
