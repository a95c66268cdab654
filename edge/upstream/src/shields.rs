//! Chooses the shield for a URL: one of the healthy ones by rendezvous hashing, the same on every
//! edge. Requests abandon a shield that hangs.
//!
//! # Invariants
//! - When a shield is added or removed, only its own URLs change their shield.

use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use meridian_edge_base::error::FetchError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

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

    /// The healthy shields, in order of preference for this site and target.
    pub fn rank_for(&self, site: &str, target: &str, now: Instant) -> Vec<&Arc<Upstream>> {
        let mut healthy: Vec<_> = self.0.iter().filter(|shield| shield.guard.is_up(now)).collect();
        if healthy.len() > 1 {
            healthy.sort_by_cached_key(|shield| {
                std::cmp::Reverse(rendezvous_weight(&shield.name, site, target))
            });
        }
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

/// The weight of `shield` for a URL; the largest wins.
///
/// This must never change: edges of different versions and architectures must agree.
fn rendezvous_weight(shield: &str, site: &str, target: &str) -> u64 {
    [shield, site, target].iter().fold(0, |seed, part| xxh3_64_with_seed(part.as_bytes(), seed))
}

#[cfg(test)]
mod tests {
    use super::rendezvous_weight;

    const NAMES: [&str; 4] = ["iad-1", "iad-2", "iad-3", "iad-4"];

    fn owner<'n>(names: &[&'n str], target: &str) -> &'n str {
        names.iter().max_by_key(|name| rendezvous_weight(name, "shop", target)).unwrap()
    }

    #[test]
    fn weights_are_the_same_in_every_build() {
        let weights = NAMES.map(|name| rendezvous_weight(name, "shop", "/a?b=c"));
        assert_eq!(
            weights,
            [
                0x481a_d03b_738d_b6fe,
                0x379d_2062_dbac_77ac,
                0x3c25_b2ea_15b6_5ecc,
                0x057b_95fd_059e_fb45
            ]
        );
    }

    #[test]
    fn distributes_urls_evenly_and_keeps_assignments() {
        let mut counts = std::collections::BTreeMap::new();
        for n in 0..4_000 {
            let target = format!("/o/{n}");
            let before = owner(&NAMES, &target);
            *counts.entry(before).or_insert(0) += 1;
            let after = owner(&NAMES[..3], &target);
            assert!(before == after || before == "iad-4", "{target}: {before}, then {after}");
        }
        assert!(counts.values().all(|count| (850..1_150).contains(count)), "{counts:?}");
    }
}
