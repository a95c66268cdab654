//! Tracks which unreachable edges have certainly stopped serving cached responses. Pure.
//!
//! An edge with `fail_closed` routes gets a lease with the response to each ping. The edge counts
//! it from when it *sent* the ping, and only after applying the cursor in the response. When the
//! lease expires, its `fail_closed` routes stop using cached responses. This replica counts from
//! when it *received* the ping, which is later, and adds the allowed clock drift. So an edge whose
//! lease has expired here has stopped serving. This is only true for edges whose routes are all
//! `fail_closed`.
//!
//! A lease renewed after a purge comes with a cursor after that purge, so it takes effect only at
//! an edge that has applied the purge. So no edge serves purged content for longer than one lease
//! after the purge, whether or not it still sends pings.
//!
//! # Invariants
//! - Reads no clock.
//! - No lease expires before this replica has been the leader for one lease duration: the previous
//!   leader may have granted leases until then.
//! - A ping's statement about its routes applies only if it names a grant of this leadership. So
//!   late duplicates of older pings are ignored.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_wire::FailClosed;
use meridian_control_wire::drift::DRIFT_DIVISOR;
use meridian_control_wire::operation::Lease;

/// The leases granted by this replica, for one leadership at a time.
#[derive(Debug)]
pub(crate) struct Leases {
    duration: Duration,
    leadership: Option<Leadership>,
    grants: BTreeMap<NodeName, LeaseGrant>,
}

/// One term of this replica as the leader.
#[derive(Debug, Clone, Copy)]
struct Leadership {
    term: u64,
    /// Identifies this leadership to edges.
    id: u64,
    /// When this replica first noticed that it is the leader.
    started_at: Instant,
}

/// The latest lease of an edge.
#[derive(Debug, Clone, Copy)]
struct LeaseGrant {
    /// When the edge's ping arrived, or later.
    received_at: Instant,
    /// Whether the edge reported to this leadership that all its routes are `fail_closed`.
    all_fail_closed: bool,
}

impl Leases {
    /// Leases of this duration, for a replica that is not the leader yet.
    pub(crate) fn new(duration: Duration) -> Self {
        Self { duration, leadership: None, grants: BTreeMap::new() }
    }

    /// Whether these leases belong to the leadership `term`.
    pub(crate) fn is_for_term(&self, term: Option<u64>) -> bool {
        self.leadership.map(|leadership| leadership.term) == term
    }

    /// Starts or ends a leadership at `now`, and forgets all earlier leases.
    pub(crate) fn reset(&mut self, term: Option<u64>, id: u64, now: Instant) {
        self.grants.clear();
        self.leadership = term.map(|term| Leadership { term, id, started_at: now });
    }

    /// Grants a lease for a ping that arrived at or before `now`. Request the barrier for the
    /// response after the ping arrived, while this replica is the leader.
    pub(crate) fn grant(
        &mut self,
        edge: &NodeName,
        fail_closed: FailClosed,
        lease_by: Option<u64>,
        now: Instant,
    ) -> Option<Lease> {
        let leadership = self.leadership?;
        let all_fail_closed = match fail_closed {
            FailClosed::None => {
                self.grants.remove(edge);
                return None;
            }
            FailClosed::Some => false,
            FailClosed::All => lease_by == Some(leadership.id),
        };
        self.grants.insert(edge.clone(), LeaseGrant { received_at: now, all_fail_closed });
        let ms = u64::try_from(self.duration.as_millis()).unwrap_or(u64::MAX);
        Some(Lease { by: leadership.id, ms })
    }

    /// Forgets an edge that registered again or was removed.
    pub(crate) fn forget(&mut self, edge: &str) {
        self.grants.remove(edge);
    }

    /// When an edge that has not applied a purge stops serving purged content. `logged_at` is when
    /// this leader saw the purge in the log. Returns `None` if the edge may never stop.
    pub(crate) fn expires_at(
        &self,
        edge: &NodeName,
        logged_at: Option<Instant>,
    ) -> Option<Instant> {
        let grant = self.grants.get(edge).filter(|grant| grant.all_fail_closed)?;
        let last =
            logged_at.map_or(grant.received_at, |logged_at| grant.received_at.min(logged_at));
        last.max(self.leadership?.started_at)
            .checked_add(self.duration + self.duration / DRIFT_DIVISOR)
    }

    /// Whether the time from `expires_at` has passed.
    pub(crate) fn has_expired(
        &self,
        edge: &NodeName,
        logged_at: Option<Instant>,
        now: Instant,
    ) -> bool {
        self.expires_at(edge, logged_at).is_some_and(|expiry| now > expiry)
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::FailClosed::{All, None as NoRoute, Some as SomeRoutes};

    use super::*;

    fn edge() -> NodeName {
        "a".parse().unwrap()
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    /// Leases of one second, granted by the leadership 7 since the returned instant.
    fn leases() -> (Leases, Instant) {
        let start = meridian_control_node::sys::now();
        let mut leases = Leases::new(ms(1_000));
        leases.reset(Some(1), 7, start);
        (leases, start)
    }

    #[test]
    fn only_fully_closed_edges_of_this_leader_lapse() {
        let rows = [
            // Routes, named grant, whether it gets a lease, whether it lapses.
            (NoRoute, Some(7), false, false),
            (SomeRoutes, Some(7), true, false),
            (All, Some(7), true, true),
            (All, None, true, false),
            (All, Some(6), true, false), // a late duplicate, or the first ping to this leader
        ];
        for (asks, named, gets, lapses) in rows {
            let (mut leases, start) = leases();
            let lease = leases.grant(&edge(), asks, named, start);
            assert_eq!(lease, gets.then_some(Lease { by: 7, ms: 1_000 }), "{asks:?} {named:?}");
            assert_eq!(leases.has_expired(&edge(), None, start + ms(9_000)), lapses, "{asks:?}");
        }
    }

    #[test]
    fn leases_lapse_after_the_last_ping_or_the_purge() {
        let (mut leases, start) = leases();
        let at = |n: u64| start + Duration::from_micros(n * 100);
        leases.grant(&edge(), All, Some(7), at(20_000));
        let lapses = |leases: &Leases, ordered, now| leases.has_expired(&edge(), ordered, now);
        assert!(!lapses(&leases, None, at(30_002)) && lapses(&leases, None, at(30_003)));
        // It still sends pings; for an earlier purge only the time of the purge counts.
        leases.grant(&edge(), All, Some(7), at(50_000));
        assert!(!lapses(&leases, None, at(60_002)));
        let ordered = Some(at(25_000));
        assert!(!lapses(&leases, ordered, at(35_002)) && lapses(&leases, ordered, at(35_003)));
        // One of its routes is no longer `fail_closed`.
        leases.grant(&edge(), SomeRoutes, Some(7), at(51_000));
        assert!(!lapses(&leases, ordered, at(90_000)));
    }

    #[test]
    fn new_leaders_wait_for_leases_of_the_previous_one() {
        let (mut leases, start) = leases();
        leases.grant(&edge(), All, Some(7), start);
        assert!(
            leases.is_for_term(Some(1))
                && !leases.is_for_term(Some(2))
                && !leases.is_for_term(None)
        );
        leases.reset(None, 0, start + ms(4_000));
        assert_eq!(
            leases.grant(&edge(), All, Some(7), start + ms(4_000)),
            None,
            "it does not lead"
        );
        leases.reset(Some(2), 8, start + ms(5_000));
        assert!(!leases.has_expired(&edge(), None, start + ms(60_000)), "it knows nothing of it");
        leases.grant(&edge(), All, Some(7), start + ms(5_001));
        assert!(!leases.has_expired(&edge(), None, start + ms(60_000)), "that was said to another");
        leases.grant(&edge(), All, Some(8), start + ms(5_002));
        let ordered = Some(start + ms(100)); // known from before this leadership
        assert!(!leases.has_expired(&edge(), ordered, start + ms(6_000)));
        assert!(leases.has_expired(&edge(), ordered, start + ms(6_003)));
        leases.forget("a");
        assert!(!leases.has_expired(&edge(), ordered, start + ms(60_000)));
    }
}
