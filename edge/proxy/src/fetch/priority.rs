//! The priority of a request to an origin: who needs the response, since when, and whether a client
//! still waits.
//!
//! # Invariants
//! - A client waits from its own arrival on, whatever it waited for before. Its deadline counts
//!   from then.
//! - A fetch without waiting clients continues for the store. It gives its permit to a request with
//!   a waiting client, and never waits for one itself.

use std::future::pending;
use std::time::{Duration, Instant};

use meridian_edge_upstream::server::Upstream;

use crate::collapse::{FetchPurpose, LeaderGuard};
use crate::downstream::client_request::ClientRequest;

/// How urgently the response is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// For a client without an alternative.
    Client,
    /// For a client that may get a stale response instead: no retries.
    HasFallback,
    /// For the cache only: a background refresh.
    Background,
}

/// The priority of one request to an origin.
#[derive(Clone, Copy)]
pub(crate) struct Priority<'a> {
    pub(crate) urgency: Urgency,
    pub(crate) since: Instant,
    /// The max wait of the clients. A shared fetch outlives the deadline of its first client.
    pub(crate) timeout: Duration,
    /// The flight, if only clients need it.
    leader: Option<&'a LeaderGuard>,
}

impl<'a> Priority<'a> {
    /// For a single client: its request ends when it leaves.
    pub(crate) fn for_client(client: &ClientRequest, has_fallback: bool) -> Self {
        let urgency = if has_fallback { Urgency::HasFallback } else { Urgency::Client };
        Self { urgency, since: client.received_at, timeout: client.child_timeout(), leader: None }
    }

    /// For all requests that wait for a flight.
    pub(crate) fn for_flight(leader: &'a LeaderGuard, has_fallback: bool) -> Self {
        let urgency = match leader.purpose {
            FetchPurpose::Background => Urgency::Background,
            FetchPurpose::Clients if has_fallback => Urgency::HasFallback,
            FetchPurpose::Clients => Urgency::Client,
        };
        let cancellable = (urgency == Urgency::Client).then_some(leader);
        Self {
            urgency,
            since: leader.flight.started_at(),
            timeout: Duration::MAX,
            leader: cancellable,
        }
    }

    /// Waits until no client needs the response any more, and another request waits for a permit of
    /// `upstream`.
    ///
    /// Cancel-safe.
    pub(crate) async fn wait_until_preempted(&self, upstream: &Upstream) {
        let Some(leader) = self.leader else { return pending().await };
        loop {
            leader.flight.wait_until_abandoned().await;
            upstream.bulkhead.wait_for_contention().await;
            if !leader.flight.has_waiters() {
                return;
            }
        }
    }
}
