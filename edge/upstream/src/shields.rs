//! Chooses the shield for a URL: one of the healthy ones by rendezvous hashing, the same on every
//! edge. Requests abandon a shield that hangs.
//!
//! # Invariants
//! - When a shield is added or removed, only its own URLs change their shield.

use std::cmp::Reverse;
use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use meridian_edge_base::error::FetchError;

use crate::owner_key::OwnerKey;
use crate::server::Upstream;

/// The shields of this edge.
#[derive(Debug, Clone, Default)]
pub struct Shields(Vec<Arc<Upstream>>);

impl Shields {
    /// The shields among `upstreams`.
    pub fn from_upstreams(upstreams: &[Arc<Upstream>]) -> Self {
        Self(upstreams.iter().filter(|upstream| upstream.is_shield).cloned().collect())
    }

    pub fn all(&self) -> &[Arc<Upstream>] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The healthy shields, in order of preference for `key`.
    pub fn rank_for(&self, key: OwnerKey<'_>, now: Instant) -> Vec<&Arc<Upstream>> {
        let mut healthy: Vec<_> = self.0.iter().filter(|shield| shield.guard.is_up(now)).collect();
        healthy.sort_by_cached_key(|&shield| Reverse(key.rank(&shield.name)));
        healthy
    }
}

/// Completes once `upstream` is a shield that hangs; never for an origin. `fallbacks`: the upstreams
/// that the request would try next; `None` if it may not be repeated.
///
/// Cancel-safe.
pub async fn wait_until_abandoned(
    upstream: &Upstream,
    fallbacks: Option<&[&Arc<Upstream>]>,
) -> FetchError {
    let Some(liveness) = &upstream.guard.liveness else { return pending().await };
    // Boxed, so that it does not enlarge the futures of fetches from origins.
    let limit = Box::pin(async {
        let edges = fallbacks.unwrap_or_default().iter().flat_map(|next| &next.guard.liveness);
        tokio::select! {
            biased;
            limit = liveness.wait_until_abandoned(|| fallbacks.is_some()) => limit,
            never = liveness.probe_fallbacks(edges) => match never {},
        }
    })
    .await;
    FetchError::HttpResponseTimeout { upstream: upstream.name.clone(), limit }
}
