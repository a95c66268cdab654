//! Leases of edges together with their positions: which edges a purge waits for, and how long.

use std::future::pending;
use std::time::Duration;

use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_wire::FailClosed;
use meridian_control_wire::operation::Lease;
use meridian_control_wire::purge::Delivery;
use meridian_control_wire::wait::Wait;
use parking_lot::MutexGuard;

use crate::edges::delivery::Member;
use crate::edges::feed::Hub;
use crate::edges::leases::Leases;

/// A lease has lapsed only after its end.
const JUST_AFTER: Duration = Duration::from_millis(1);

impl Hub {
    /// The leases granted by this replica, if it leads.
    pub(crate) fn leases(&self) -> MutexGuard<'_, Leases> {
        let term = self.store.leads();
        let mut leases = self.leases.lock();
        // Checked at each access, so that nothing remains of an earlier leadership.
        if !leases.are_of(term) {
            leases.begin(term, sys::random_u64(), sys::now());
        }
        leases
    }

    /// Grants a lease for a ping that arrived before the barrier in its answer was requested.
    pub(crate) fn grant(
        &self,
        edge: &NodeName,
        asks: FailClosed,
        named: Option<u64>,
    ) -> Option<Lease> {
        self.leases().grant(edge, asks, named, sys::now())
    }

    /// How far the purge of the entry `seq` was applied.
    pub(crate) fn delivery(&self, seq: u64, members: &[Member]) -> Delivery {
        let progress = self.progress();
        let (known, mut delivery) = (progress.known_at(seq), progress.delivery(seq, members));
        drop(progress);
        let (leases, now) = (self.leases(), sys::now());
        let pending = std::mem::take(&mut delivery.pending);
        (delivery.lapsed, delivery.pending) =
            pending.into_iter().partition(|edge| leases.has_lapsed(edge, known, now));
        delivery
    }

    /// Whether the purge of the entry `seq` satisfies `wait`.
    pub(crate) fn has_reached(&self, wait: &Wait, seq: u64, members: &[Member]) -> bool {
        match wait {
            Wait::None | Wait::Quorum | Wait::Region(_) => {
                self.progress().reached(wait, seq, members)
            }
            Wait::Effective => self.delivery(seq, members).pending.is_empty(),
        }
    }

    /// Waits until the lease of another edge in `wait` has lapsed.
    ///
    /// Cancel safe.
    pub(crate) async fn next_lapse(&self, wait: &Wait, seq: u64, members: &[Member]) {
        if *wait != Wait::Effective {
            return pending().await;
        }
        let known = self.progress().known_at(seq);
        let edges = self.delivery(seq, members).pending;
        let now = sys::now();
        let next = {
            let leases = self.leases();
            edges.iter().filter_map(|edge| leases.lapses_at(edge, known)).min()
        };
        match next {
            Some(next) => {
                tokio::time::sleep(next.saturating_duration_since(now) + JUST_AFTER).await;
            }
            None => pending().await,
        }
    }
}
