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
use meridian_control_node::identity::Identity;
use meridian_control_node::tokens::Tokens;
use meridian_edge_base::error::RunError;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_upstream::server::{PreviousUpstreams, Upstream, UpstreamLimits};
use meridian_edge_upstream::shields::Shields;

use crate::site::settings::geoip::GeoIpResolver;

/// The settings that all listeners and cores share.
pub type SharedSettings = Arc<ArcSwap<EdgeSettings>>;

#[derive(Clone)]
pub struct EdgeSettings {
    /// Shared with open connections.
    pub accept: Arc<Accept>,
    pub(crate) stall_timeouts: StallTimeouts,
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

/// Timeouts for a request in flight without a byte in either direction: longer than any upstream
/// may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StallTimeouts {
    pub(crate) default: Duration,
    /// The timeout while a streaming response is in flight.
    pub(crate) streams: Duration,
}

impl StallTimeouts {
    /// The longer limit of each kind.
    fn max(self, other: Self) -> Self {
        Self { default: self.default.max(other.default), streams: self.streams.max(other.streams) }
    }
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
        Ok(Self { stall_timeouts: next.stall_timeouts.max(self.stall_timeouts), ..next })
    }

    fn build(
        config: &EdgeConfig,
        upstreams: Vec<Arc<Upstream>>,
        geoip: Arc<GeoIpResolver>,
    ) -> Result<Self, RunError> {
        let max_label_values = config.metrics.clone().unwrap_or_default().max_label_values;
        Ok(Self {
            max_label_values: usize::try_from(max_label_values.get()).unwrap_or(usize::MAX),
            stall_timeouts: compute_stall_timeouts(&config.accept, &upstreams),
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
        let stall_timeouts =
            self.stall_timeouts.max(compute_stall_timeouts(&self.accept, upstreams));
        (stall_timeouts != self.stall_timeouts).then(|| Self { stall_timeouts, ..self.clone() })
    }

    /// Whether `peer` is one of `accept.trusted_proxies`.
    pub(crate) fn is_trusted_proxy(&self, peer: IpAddr) -> bool {
        self.accept.trusted_proxies.contains(peer)
    }
}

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
