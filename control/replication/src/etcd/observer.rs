//! Elects the observer, the replica that receives heartbeats of edges, by a key with an etcd lease.
//!
//! Heartbeats, edge leases and applied positions are kept in the observer's memory, as in the
//! leader's memory with other engines. The order of changes does not depend on it: two concurrent
//! observers would still share one log.
//!
//! # Invariants
//! - A replica stops acting as observer before etcd can grant the lease to another one, if clocks
//!   differ by less than a quarter of the lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_node::sys;
use tokio_util::sync::CancellationToken;

use crate::etcd::entry::Observer;
use crate::etcd::log::{EtcdError, Log, ObserverClaim};
use crate::etcd::shared::Shared;

/// Number of checks within one lease.
const CHECKS_PER_LEASE: u32 = 8;

/// Fraction of the lease TTL during which the replica acts as observer; the rest is a margin for
/// clock drift.
const SAFE_LEASE_FRACTION: f64 = 0.75;

/// Tries to become and remain the observer.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) log: Arc<Log>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) name: NodeName,
    /// The configured lease TTL.
    pub(crate) lease: Duration,
}

/// A lease granted by etcd.
#[derive(Debug, Clone, Copy)]
struct Lease {
    id: i64,
    ttl: Duration,
}

impl Candidate {
    /// Time between two checks.
    pub(crate) fn period(lease: Duration) -> Duration {
        lease / CHECKS_PER_LEASE
    }

    /// Becomes the observer whenever there is none, until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let me = Observer { name: self.name.clone(), run: sys::random_u64() };
        let mut lease: Option<Lease> = None;
        let period = Self::period(self.lease);
        loop {
            if self.shared.is_broken() {
                break; // a replica with another history cannot serve the edges
            }
            let result = self.campaign(&me, &mut lease).await;
            if let Err(fault) = result {
                tracing::debug!(%fault, "observer unknown");
            }
            let pause = tokio::time::sleep(period);
            if stop.run_until_cancelled(pause).await.is_none() {
                break;
            }
        }
        // Revokes the lease, so that another replica can take over immediately.
        self.shared.set_observing(None);
        if let Some(lease) = lease
            && let Err(fault) = self.log.revoke_lease(lease.id).await
        {
            tracing::debug!(%fault, "could not revoke the lease; it will expire");
        }
    }

    async fn campaign(&self, me: &Observer, lease: &mut Option<Lease>) -> Result<(), EtcdError> {
        let started_at = sys::now();
        let current = match *lease {
            Some(current) => {
                if !self.log.renew_lease(current.id).await? {
                    *lease = None;
                    self.on_lease_lost();
                    return Ok(());
                }
                current
            }
            None => {
                let seconds = self.lease.as_secs_f64().ceil();
                #[expect(clippy::cast_possible_truncation, reason = "a minute at most")]
                let (id, ttl) = self.log.grant_lease(seconds as i64).await?;
                *lease.insert(Lease { id, ttl })
            }
        };
        let mut claim = self.log.claim_observer(me, current.id, None).await?;
        if let ObserverClaim::HeldBy(other, revision) = &claim
            && other.name == me.name
        {
            // Held by an earlier run of this replica.
            claim = self.log.claim_observer(me, current.id, Some(*revision)).await?;
        }
        match claim {
            ObserverClaim::Won(revision) => {
                self.on_elected(revision, started_at + current.ttl.mul_f64(SAFE_LEASE_FRACTION))
            }
            ObserverClaim::HeldBy(other, _) => {
                self.shared.set_observing(None);
                self.shared.record_observer(other.name, started_at);
            }
        }
        Ok(())
    }

    fn on_elected(&self, revision: i64, until: Instant) {
        let term = u64::try_from(revision).unwrap_or(0);
        if self.shared.observer_term(sys::now()) != Some(term) {
            tracing::info!(term, "this replica became the observer of the edges");
        }
        self.shared.set_observing(Some((term, until)));
        self.shared.record_observer(self.name.clone(), sys::now());
    }

    fn on_lease_lost(&self) {
        tracing::warn!("observer lease expired");
        self.shared.set_observing(None);
    }
}
