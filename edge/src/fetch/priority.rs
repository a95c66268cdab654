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

use crate::collapse::{Lead, Wanted};
use crate::downstream::client_request::ClientRequest;
use crate::upstream::Upstream;

/// The purpose of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// For a client without an alternative.
    Client,
    /// For a client that may get a stale response instead: no retries.
    Covered,
    /// For the store only: refreshes a stored response.
    Background,
}

/// The priority of one request to an origin.
#[derive(Clone, Copy)]
pub(crate) struct Priority<'a> {
    pub(crate) need: Need,
    pub(crate) since: Instant,
    /// The longest waiting time of the clients. A shared fetch outlives the deadline of its first
    /// client.
    pub(crate) time: Duration,
    /// The flight, if only clients need it.
    lead: Option<&'a Lead>,
}

impl<'a> Priority<'a> {
    /// For a single client: its request ends when it leaves.
    pub(crate) fn of_client(client: &ClientRequest, is_covered: bool) -> Self {
        let need = if is_covered { Need::Covered } else { Need::Client };
        Self { need, since: client.since, time: client.time(), lead: None }
    }

    /// For all requests that wait for a flight.
    pub(crate) fn of_flight(lead: &'a Lead, is_covered: bool) -> Self {
        let need = match lead.wanted {
            Wanted::ByStore => Need::Background,
            Wanted::ByClients if is_covered => Need::Covered,
            Wanted::ByClients => Need::Client,
        };
        let lead_ = (need == Need::Client).then_some(lead);
        Self { need, since: lead.flight.began(), time: Duration::MAX, lead: lead_ }
    }

    /// Waits until no client needs the response any more, and another request waits for a permit of
    /// `upstream`.
    ///
    /// Cancel-safe.
    pub(crate) async fn outlived(&self, upstream: &Upstream) {
        let Some(lead) = self.lead else { return pending().await };
        loop {
            lead.flight.forsaken().await;
            upstream.bulkhead.pressed().await;
            if !lead.flight.is_awaited() {
                return;
            }
        }
    }
}
