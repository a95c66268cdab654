//! `[shield]`: edges that other edges fetch from instead of the origins, and the region cache.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::units::{HumanDuration, NodeName};

/// Origin shields: edges that other edges fetch from instead of the origin. Edges with this table
/// and the same secret recognize each other. They exchange cache tags and purge positions, so that
/// a purge takes effect on both tiers. Without this table, another edge is treated like any client.
///
/// A request passes at most three edges: the client's, the owner of the URL in its region, and a
/// shield. A shield only fetches from origins, so there are no loops.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Shield {
    /// The shields of this edge, at most 64, by the names of their `[[origin]]` tables. They must
    /// not be origins of a site. Each URL is assigned to one of them. If that is unreachable the
    /// edge tries the next, and finally the origins. Leave it empty on an edge that is itself a
    /// shield.
    /// Example: `["iad-1"]`
    #[serde(default)]
    pub nodes: Vec<NodeName>,
    /// Whether the edges of this region act as one cache. Each URL has one owner among them. The
    /// others fetch it from there, and keep copies of popular URLs only. The members come from the
    /// control plane, so this needs `[control]`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub region_cache: bool,
    /// Whether this edge is a shield for the cluster. The control plane announces it to all edges
    /// that have this table and no `nodes`, so this needs `[control]`. It cannot be combined with
    /// `nodes`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub announce: bool,
    /// The URL at which other edges reach `listen`, for `region_cache` and `announce`:
    /// `http://host:port`. It must lead to this edge alone, not to a load balancer. Edges with
    /// `[identity]` use TLS on this port.
    /// Default: the address of `listen`; if that is a wildcard, with the host of `admin_url`.
    /// Example: `"http://10.0.0.7:8080"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_url: Option<String>,
    /// The file with the secrets that all edges share: one per line, 16 or more visible characters.
    /// Example: `"node-secret"`
    pub secret_file: PathBuf,
    /// How long a request from another edge waits for a purge that the other edge has applied but
    /// this one has not received yet. After that, the request bypasses the cache and running
    /// fetches. Also how long the response to a POST waits for the owner of its URL to invalidate it.
    /// Range: 0s to 10s.
    #[serde(default = "default_catch_up")]
    pub catch_up: HumanDuration,
    /// How long a shield or a peer may be silent while a probe (`OPTIONS *`) is unanswered. Then its waiting
    /// repeatable requests go to the next shield or the origins. Other requests fail after five
    /// times as long. Probes start when a request has waited for a third of this time.
    /// Range: 10ms to 1h.
    #[serde(default = "default_probe_timeout")]
    pub probe_timeout: HumanDuration,
    /// How long a stopping edge stays to move its cache to the other members of its region cache,
    /// or to the other announced shields. `accept.drain_timeout` starts after that. With `"0s"`,
    /// this edge neither sends nor receives cached responses when owners change.
    /// Range: 0s to 1h.
    /// Default: `"20s"` with `region_cache` or `announce`.
    /// Example: `"20s"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover_timeout: Option<HumanDuration>,
}

impl Shield {
    /// Whether the control plane lists this edge for other edges.
    pub const fn is_listed(&self) -> bool {
        self.region_cache || self.announce
    }

    /// `handover_timeout` or its default; zero if this edge takes no part in handovers.
    pub fn effective_handover_timeout(&self) -> HumanDuration {
        if !self.is_listed() {
            return HumanDuration::secs(0);
        }
        self.handover_timeout.unwrap_or(HumanDuration::secs(20))
    }

    /// `peer_url`, or its default for an edge with this `listen` and `admin_url`. `None` if neither
    /// names a host.
    pub fn find_peer_url(&self, listen: SocketAddr, admin_url: Option<&str>) -> Option<String> {
        if self.peer_url.is_some() {
            return self.peer_url.clone();
        }
        if !listen.ip().is_unspecified() {
            return Some(format!("http://{listen}"));
        }
        let authority = admin_url?.split('/').nth(2)?;
        let host = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => host,
            _ => authority,
        };
        Some(format!("http://{host}:{}", listen.port()))
    }
}

/// Checks that other edges can connect to `url`.
///
/// # Errors
/// The rule that it breaks.
pub fn check_peer_url(url: &str) -> Result<(), &'static str> {
    const MAX_HOST: usize = 253;
    if url.starts_with("https://") {
        return Err("must start with http://: edges use [identity] for TLS, on the port of listen");
    }
    let malformed = "must be http://host:port, such as \"http://10.0.0.7:8080\"";
    let authority = url.strip_prefix("http://").ok_or(malformed)?;
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let (host, port) = authority.rsplit_once(':').ok_or(malformed)?;
    let has_port = port.bytes().all(|byte| byte.is_ascii_digit())
        && port.len() <= 5
        && port.parse::<u16>().is_ok_and(|port| port > 0);
    let ip = authority.parse::<SocketAddr>().ok().map(|address| address.ip().to_canonical());
    let is_name = (1..=MAX_HOST).contains(&host.len())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    if !has_port || !(is_name || ip.is_some()) || host.contains('%') {
        return Err(malformed);
    }
    if ip.is_some_and(|ip| ip.is_unspecified() || ip.is_multicast()) {
        return Err("must be the address of this edge, not a wildcard or multicast address");
    }
    Ok(())
}

fn default_catch_up() -> HumanDuration {
    HumanDuration::millis(100) // time for a purge to cross half the world
}

/// Default of `probe_timeout`, also at front doors.
pub fn default_probe_timeout() -> HumanDuration {
    HumanDuration::millis(1_500) // outlasts one lost SYN, or a TLS handshake around the world
}
