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

use crate::collapse::flight::{FetchPurpose, Flight};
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
    /// Set if the fetch is shared.
    flight: Option<&'a Flight>,
}

impl<'a> SendOptions<'a> {
    /// For a single client's request, which ends when the client disconnects.
    pub(crate) fn for_client(client: &ClientRequest, has_fallback: bool) -> Self {
        let urgency = if has_fallback { Urgency::HasFallback } else { Urgency::Client };
        let timeout = client.child_timeout();
        Self { urgency, since: client.received_at, timeout, owner: None, flight: None }
    }

    /// For a shared fetch, on behalf of all requests that wait for it.
    pub(crate) fn for_flight(flight: &'a Flight, has_fallback: bool) -> Self {
        let urgency = match flight.start.purpose {
            FetchPurpose::Background
            | FetchPurpose::ForcedSeed
            | FetchPurpose::GuestCheck
            | FetchPurpose::Recheck => Urgency::Background,
            _ if has_fallback => Urgency::HasFallback,
            FetchPurpose::Clients | FetchPurpose::Slices | FetchPurpose::Renewal => Urgency::Client,
        };
        let owner = flight.start.owner.as_ref();
        Self {
            urgency,
            since: flight.start.at,
            timeout: Duration::MAX,
            owner,
            flight: Some(flight),
        }
    }

    pub(super) fn is_guest_check(&self) -> bool {
        self.flight.is_some_and(|flight| flight.start.purpose == FetchPurpose::GuestCheck)
    }

    /// The ticket with which the response will be cached.
    pub(super) fn find_ticket(&self) -> &'a Ticket {
        self.flight.map_or(&NO_TICKET, |flight| &flight.start.ticket)
    }

    /// Waits until no client needs the response any more, and another request waits for a permit of
    /// `upstream`.
    ///
    /// Cancel-safe.
    pub(crate) async fn wait_until_preempted(&self, upstream: &Upstream) {
        let (Some(flight), Urgency::Client) = (self.flight, self.urgency) else {
            // An unshared request ends with its client, and a refresh is meant to outlive it.
            return pending().await;
        };
        loop {
            flight.wait_until_abandoned().await;
            upstream.bulkhead.wait_for_contention().await;
            if !flight.has_waiters() {
                return;
            }
        }
    }
}
