//! Combines the leases of edges with their log positions, to decide which edges a purge waits for,
//! and how long.
//!
//! A disconnected edge counts as done (`lapsed`) only if all its routes are `fail_closed` and its
//! lease has expired. With `purges = "ap"`, only acknowledgements count.

use std::future::pending;
use std::time::Duration;

use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::FailClosed;
use meridian_control_wire::operation::Lease;
use meridian_control_wire::purge::Delivery;
use meridian_control_wire::wait::PurgeWait;
use parking_lot::MutexGuard;

use crate::edges::delivery::Member;
use crate::edges::feed::Broadcaster;
use crate::edges::leases::Leases;

/// Added to the sleep, since a lease expires only strictly after its end time.
const EXPIRY_MARGIN: Duration = Duration::from_millis(1);

impl Broadcaster {
    /// The leases granted by this replica, if it is the leader.
    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        let term = self.store.leader_term();
        let mut leases = self.leases.lock();
        // Checked at each access, so that no lease of an earlier term survives.
        if !leases.is_for_term(term) {
            leases.reset(term, sys::random_u64(), sys::now());
        }
        leases
    }

    /// Grants a lease for a ping. The ping must have arrived before the barrier in its response was
    /// requested.
    pub(crate) fn grant_lease(
        &self,
        edge: &NodeName,
        fail_closed: FailClosed,
        lease_by: Option<u64>,
    ) -> Option<Lease> {
        self.leases().grant(edge, fail_closed, lease_by, sys::now())
    }

    /// The delivery state of the purge at `seq`. Pending edges whose lease has expired are listed
    /// as lapsed.
    pub(crate) fn delivery(&self, seq: u64, members: &[Member]) -> Delivery {
        let progress = self.progress();
        let logged_at = progress.logged_at(seq);
        let mut delivery = progress.delivery(seq, members);
        drop(progress);
        let leases = self.leases();
        let now = sys::now();
        let pending = std::mem::take(&mut delivery.pending);
        (delivery.lapsed, delivery.pending) =
            pending.into_iter().partition(|edge| leases.has_expired(edge, logged_at, now));
        delivery
    }

    /// Whether the purge of the entry `seq` satisfies `wait`.
    pub(crate) fn is_delivered(&self, wait: &PurgeWait, seq: u64, members: &[Member]) -> bool {
        match wait {
            PurgeWait::None | PurgeWait::Quorum | PurgeWait::Region(_) => {
                self.progress().is_satisfied(wait, seq, members)
            }
            PurgeWait::Effective => self.delivery(seq, members).pending.is_empty(),
        }
    }

    /// Waits until the lease of the next pending edge in `wait` has expired.
    ///
    /// Cancel safe.
    pub(crate) async fn wait_for_lease_expiry(
        &self,
        wait: &PurgeWait,
        seq: u64,
        members: &[Member],
    ) {
        if *wait != PurgeWait::Effective {
            return pending().await;
        }
        let logged_at = self.progress().logged_at(seq);
        let edges = self.delivery(seq, members).pending;
        let now = sys::now();
        let next = {
            let leases = self.leases();
            edges.iter().filter_map(|edge| leases.expires_at(edge, logged_at)).min()
        };
        match next {
            Some(next) => {
                tokio::time::sleep(next.saturating_duration_since(now) + EXPIRY_MARGIN).await;
            }
            None => pending().await,
        }
    }
}
