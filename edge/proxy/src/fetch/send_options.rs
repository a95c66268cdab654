//! How a request is sent upstream: how urgently, until when, and to which owner first.
//!
//! # Invariants
//! - A client's deadline counts from the arrival of its request, including any earlier waits.
//! - A fetch without waiting clients continues in order to fill the cache. It yields its permit to
//!   a request with a waiting client, and never waits for a permit itself.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_edge_cache::store::ticket::{NO_TICKET, Ticket};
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

#[derive(Clone, Copy)]
pub(crate) struct SendOptions<'a> {
    pub(crate) urgency: Urgency,
    /// The start of the deadline.
    pub(crate) since: Instant,
    /// The max wait of the clients. A shared fetch outlives the deadline of its first client.
    pub(crate) timeout: Duration,
    /// The peer that is tried first.
    pub(crate) owner: Option<&'a Arc<Upstream>>,
    /// The leader, if the fetch is shared.
    leader: Option<&'a LeaderGuard>,
}

impl<'a> SendOptions<'a> {
    /// For a single client's request, which ends when the client disconnects.
    pub(crate) fn for_client(client: &ClientRequest, has_fallback: bool) -> Self {
        let urgency = if has_fallback { Urgency::HasFallback } else { Urgency::Client };
        let timeout = client.child_timeout();
        Self { urgency, since: client.received_at, timeout, owner: None, leader: None }
    }

    /// For a shared fetch, on behalf of all requests that wait for it.
    pub(crate) fn for_flight(leader: &'a LeaderGuard, has_fallback: bool) -> Self {
        let urgency = match leader.purpose {
            FetchPurpose::Background | FetchPurpose::GuestCheck => Urgency::Background,
            _ if has_fallback => Urgency::HasFallback,
            FetchPurpose::Clients | FetchPurpose::Slices | FetchPurpose::Renewal => Urgency::Client,
        };
        Self {
            urgency,
            since: leader.flight.started_at(),
            timeout: Duration::MAX,
            owner: leader.flight.owner(),
            leader: Some(leader),
        }
    }

    pub(super) fn is_guest_check(&self) -> bool {
        self.leader.is_some_and(|leader| leader.purpose == FetchPurpose::GuestCheck)
    }

    /// The ticket with which the response will be cached.
    pub(super) fn find_ticket(&self) -> &'a Ticket {
        self.leader.map_or(&NO_TICKET, |leader| leader.flight.ticket())
    }

    /// Waits until no client needs the response any more, and another request waits for a permit of
    /// `upstream`.
    ///
    /// Cancel-safe.
    pub(crate) async fn wait_until_preempted(&self, upstream: &Upstream) {
        let (Some(leader), Urgency::Client) = (self.leader, self.urgency) else {
            // An unshared request ends with its client, and a refresh is meant to outlive it.
            return pending().await;
        };
        loop {
            leader.flight.wait_until_abandoned().await;
            upstream.bulkhead.wait_for_contention().await;
            if !leader.flight.has_waiters() {
                return;
            }
        }
    }
}
