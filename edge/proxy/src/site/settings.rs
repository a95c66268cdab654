//! The reloadable settings of an edge, other than its sites.
//!
//! # Invariants
//! - The settings are replaced atomically. An origin whose configuration is unchanged keeps its
//!   connections, limits and circuit breaker. A running request keeps the origins that it started
//!   with.
//! - A hit loads the settings once.

pub(crate) mod geoip;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::{Accept, Cache, Edge as EdgeConfig};
use meridian_config::network::ProxyProtocol;
use meridian_control_node::identity::Identity;
use meridian_control_node::tokens::Tokens;
use meridian_edge_base::error::RunError;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::rate_meter::MinRate;
use meridian_edge_http::server::limits::{Limits, StallTimeouts};
use meridian_edge_upstream::server::{PreviousUpstreams, Upstream, UpstreamLimits};
use meridian_edge_upstream::shields::Shields;

use crate::site::settings::geoip::GeoIpResolver;

/// The settings that all listeners and cores share.
pub type SharedSettings = Arc<ArcSwap<EdgeSettings>>;

#[derive(Clone)]
pub struct EdgeSettings {
    pub accept: Arc<Accept>,
    /// The part of `accept` that the server applies. Shared with open connections.
    pub limits: Arc<Limits>,
    pub cache: Cache,
    /// Memory limit of pinned responses, in addition to the store.
    pub pin_capacity: u64,
    pub upstreams: Vec<Arc<Upstream>>,
    /// The upstreams that are tried before the origins.
    pub shields: Shields,
    /// `metrics.max_label_values`.
    pub max_label_values: usize,
    /// The tokens of operators.
    pub tokens: Arc<Tokens>,
    /// Looks up the countries of clients.
    pub geoip: Arc<GeoIpResolver>,
}

impl EdgeSettings {
    /// Reads the files that `config` names. `certificate` is the one that this edge presents to its
    /// shields. Blocks.
    ///
    /// # Errors
    /// If one of them, or an origin, cannot be used.
    pub fn read(
        config: &EdgeConfig,
        certificate: &Identity,
        cores: usize,
        clock: &SharedClock,
    ) -> Result<Self, RunError> {
        let upstreams = Upstream::build_all(config, certificate, cores, clock, None)?;
        let geoip = Arc::new(GeoIpResolver::open(&config.geoip)?);
        Self::build(config, upstreams, geoip)
    }

    /// Builds the settings for `config`, reusing what is unchanged in these settings, which came
    /// from `old_config`.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn reload(
        &self,
        old_config: &EdgeConfig,
        config: &EdgeConfig,
        certificate: &Identity,
        cores: usize,
        clock: &SharedClock,
    ) -> Result<Self, RunError> {
        let previous = PreviousUpstreams { config: old_config, upstreams: &self.upstreams };
        let upstreams = Upstream::build_all(config, certificate, cores, clock, Some(previous))?;
        let geoip = if old_config.geoip == config.geoip {
            Arc::clone(&self.geoip)
        } else {
            Arc::new(GeoIpResolver::open(&config.geoip)?)
        };
        let next = Self::build(config, upstreams, geoip)?;
        // Requests in flight may still wait for an origin with longer limits.
        Ok(next.raise_stall_timeouts(self.limits.stall_timeouts).unwrap_or(next))
    }

    fn build(
        config: &EdgeConfig,
        upstreams: Vec<Arc<Upstream>>,
        geoip: Arc<GeoIpResolver>,
    ) -> Result<Self, RunError> {
        let max_label_values = config.metrics.clone().unwrap_or_default().max_label_values;
        Ok(Self {
            max_label_values: usize::try_from(max_label_values.get()).unwrap_or(usize::MAX),
            limits: Arc::new(build_limits(&config.accept, &upstreams)),
            accept: Arc::new(config.accept.clone()),
            cache: config.cache.clone(),
            pin_capacity: config.seeding.pinned_capacity(config.cache.capacity).get(),
            shields: Shields::from_upstreams(&upstreams),
            upstreams,
            tokens: Arc::new(Tokens::read(&config.token)?),
            geoip,
        })
    }

    /// Raises the stall timeouts to cover the origins of sites. `None`: they are long enough.
    pub fn extend_stall_timeouts(&self, upstreams: &[Arc<Upstream>]) -> Option<Self> {
        self.raise_stall_timeouts(Some(compute_stall_timeouts(&self.accept, upstreams)))
    }

    fn raise_stall_timeouts(&self, min: Option<StallTimeouts>) -> Option<Self> {
        let (own, min) = self.limits.stall_timeouts.zip(min)?;
        let raised = StallTimeouts {
            default: own.default.max(min.default),
            streams: own.streams.max(min.streams),
        };
        let limits = Limits { stall_timeouts: Some(raised), ..*self.limits };
        (raised != own).then(|| Self { limits: Arc::new(limits), ..self.clone() })
    }

    /// Whether a connection from `peer` may or must begin with a PROXY header.
    pub fn find_proxy_protocol(&self, peer: IpAddr) -> ProxyProtocol {
        if self.is_trusted_proxy(peer) { self.accept.proxy_protocol } else { ProxyProtocol::Off }
    }

    /// Whether `peer` is one of `accept.trusted_proxies`.
    pub(crate) fn is_trusted_proxy(&self, peer: IpAddr) -> bool {
        self.accept.trusted_proxies.contains(peer)
    }
}

fn build_limits(accept: &Accept, upstreams: &[Arc<Upstream>]) -> Limits {
    Limits {
        head_size: accept.max_header_size.to_usize(),
        max_headers: accept.max_headers.get().into(),
        streams: accept.max_streams.get(),
        max_requests: accept.max_requests.get(),
        head_timeout: accept.header_timeout.get(),
        idle_timeout: accept.idle_timeout.get(),
        send_timeout: accept.send_timeout.get(),
        close_timeout: accept.send_timeout.get(),
        stall_timeouts: Some(compute_stall_timeouts(accept, upstreams)),
        min_rate: Some(MinRate { bytes: accept.min_rate.get(), grace: accept.rate_grace.get() }),
        lame_duck: Duration::ZERO,
        drain_timeout: accept.drain_timeout.get(),
    }
}

/// Timeouts that are longer than any upstream may take.
fn compute_stall_timeouts(accept: &Accept, upstreams: &[Arc<Upstream>]) -> StallTimeouts {
    let max = |between: fn(&UpstreamLimits) -> Duration| {
        let all_limits = upstreams.iter().map(|upstream| &upstream.limits);
        let max = all_limits.map(|limits| limits.total + between(limits)).max();
        accept.send_timeout.get() + max.unwrap_or_default()
    };
    StallTimeouts {
        default: max(|limits| limits.between_bytes),
        streams: max(|limits| limits.between_events),
    }
}
