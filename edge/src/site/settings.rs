//! What a changed configuration replaces while the edge runs, apart from the sites.
//!
//! # Invariants
//! - It is replaced as a whole, and an origin whose configuration stays the same goes on with its connections, limits
//!   and breaker. A running request keeps the origins that it began with.
//! - A hit reads it once.

pub(crate) mod client_countries;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::{Accept, Cache, Edge as EdgeConfig};
use meridian_control_node::identity::Identity;
use meridian_control_node::tokens::Tokens;

use crate::error::RunError;
use crate::site::settings::client_countries::ClientCountries;
use crate::sys::clock::SharedClock;
use crate::upstream::shields::Shields;
use crate::upstream::{Earlier, Limits, Upstream};

/// The settings that all listeners and cores share.
pub(crate) type SharedSettings = Arc<ArcSwap<Settings>>;

/// See the module.
#[derive(Clone)]
pub(crate) struct Settings {
    /// Shared with open connections.
    pub(crate) accept: Arc<Accept>,
    pub(crate) silence: Silence,
    pub(crate) cache: Cache,
    /// Memory limit of pinned responses, in addition to the store.
    pub(crate) pinned: u64,
    pub(crate) upstreams: Vec<Arc<Upstream>>,
    /// The upstreams that are asked before the origins.
    pub(crate) shields: Shields,
    /// `metrics.max_label_values`.
    pub(crate) max_label_values: usize,
    /// The tokens of operators.
    pub(crate) tokens: Arc<Tokens>,
    /// Where the countries of clients are known from.
    pub(crate) countries: Arc<ClientCountries>,
}

/// Limits for a request in flight without a byte in either direction: longer than any upstream may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Silence {
    pub(crate) usual: Duration,
    /// While a stream is in flight.
    pub(crate) of_streams: Duration,
}

impl Silence {
    /// The longer limit of each kind.
    fn max(self, other: Self) -> Self {
        Self {
            usual: self.usual.max(other.usual),
            of_streams: self.of_streams.max(other.of_streams),
        }
    }
}

impl Settings {
    /// Reads the files that `config` names. `certificate` is what this edge shows its shields. Blocks.
    ///
    /// # Errors
    /// If one of them, or an origin, cannot be used.
    pub(crate) fn read(
        config: &EdgeConfig,
        certificate: &Identity,
        cores: usize,
        clock: &SharedClock,
    ) -> Result<Self, RunError> {
        let upstreams = Upstream::all(config, certificate, cores, clock, None)?;
        let countries = Arc::new(ClientCountries::open(&config.geoip)?);
        Self::of(config, upstreams, countries)
    }

    /// The same after these settings, which came from `before`.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub(crate) fn changed(
        &self,
        before: &EdgeConfig,
        config: &EdgeConfig,
        certificate: &Identity,
        cores: usize,
        clock: &SharedClock,
    ) -> Result<Self, RunError> {
        let earlier = Earlier { config: before, upstreams: &self.upstreams };
        let upstreams = Upstream::all(config, certificate, cores, clock, Some(earlier))?;
        let countries = if before.geoip == config.geoip {
            Arc::clone(&self.countries)
        } else {
            Arc::new(ClientCountries::open(&config.geoip)?)
        };
        let next = Self::of(config, upstreams, countries)?;
        // Requests in flight may still wait for an origin with longer limits.
        Ok(Self { silence: next.silence.max(self.silence), ..next })
    }

    fn of(
        config: &EdgeConfig,
        upstreams: Vec<Arc<Upstream>>,
        countries: Arc<ClientCountries>,
    ) -> Result<Self, RunError> {
        let max_label_values = config.metrics.clone().unwrap_or_default().max_label_values;
        Ok(Self {
            max_label_values: usize::try_from(max_label_values.get()).unwrap_or(usize::MAX),
            silence: silence(&config.accept, &upstreams),
            accept: Arc::new(config.accept.clone()),
            cache: config.cache.clone(),
            pinned: config.seeding.pinned_of(config.cache.capacity).get(),
            shields: Shields::of(&upstreams),
            upstreams,
            tokens: Arc::new(Tokens::read(&config.token)?),
            countries,
        })
    }

    /// Raises the limits of silence to what the origins of sites need. `None`: they are long enough.
    pub(crate) fn cover_origins(&self, upstreams: &[Arc<Upstream>]) -> Option<Self> {
        let silence = self.silence.max(silence(&self.accept, upstreams));
        (silence != self.silence).then(|| Self { silence, ..self.clone() })
    }

    /// Whether `peer` is one of `accept.trusted_proxies`.
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.accept.trusted_proxies.contains(peer)
    }
}

fn silence(accept: &Accept, upstreams: &[Arc<Upstream>]) -> Silence {
    let longest = |between: fn(&Limits) -> Duration| {
        let each = upstreams.iter().map(|upstream| &upstream.limits);
        let longest = each.map(|limits| limits.total + between(limits)).max();
        accept.send_timeout.get() + longest.unwrap_or_default()
    };
    Silence {
        usual: longest(|limits| limits.between_bytes),
        of_streams: longest(|limits| limits.between_events),
    }
}
