//! What a replica knows about its links to the others, and deadlines that fit them.
//!
//! All changes share one log, so a purge waits behind a large site. It cannot know that size in
//! advance. So the timeout of a call stands still while this replica sends or receives anything large.
//!
//! # Invariants
//! - On one machine, and with small messages, a deadline is its timeout.
//! - Large messages delay a deadline by at most [`MAX_DELAY`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_config::units::NodeName;
use meridian_control_client::distance::{
    BodyError, NEARBY, RoundTrips, collect_body, estimate_transfer, read_length,
};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::ClientBody;
use parking_lot::Mutex;

const MAX_DELAY: Duration = Duration::from_secs(60);

/// How often a deadline that is about to pass looks for the end of a transfer.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The links of one replica. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Links(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    peers: BTreeMap<NodeName, Link>,
    transfers: usize,
    /// Since when `transfers` is above zero.
    busy_since: Option<Instant>,
    /// How long it was above zero before that.
    busy_time: Duration,
}

#[derive(Debug, Default)]
struct Link {
    round_trips: RoundTrips,
    /// Whether the last call got a response.
    has_answered: bool,
}

impl State {
    fn sum_busy_time(&self, now: Instant) -> Duration {
        self.busy_time + now.saturating_duration_since(self.busy_since.unwrap_or(now))
    }
}

/// A large message on its way.
#[derive(Debug)]
pub(crate) struct Transfer<'l>(&'l Links);

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.transfers -= 1;
        if state.transfers == 0 {
            state.busy_time = state.sum_busy_time(sys::now());
            state.busy_since = None;
        }
    }
}

impl Links {
    pub(crate) fn record_round_trip(&self, name: &NodeName, time: Duration) {
        self.0.lock().peers.entry(name.clone()).or_default().round_trips.record(time);
    }

    pub(crate) fn record_result(&self, name: &NodeName, has_answered: bool) {
        self.0.lock().peers.entry(name.clone()).or_default().has_answered = has_answered;
    }

    pub(crate) fn has_answered(&self, name: &NodeName) -> bool {
        self.0.lock().peers.get(name).is_some_and(|link| link.has_answered)
    }

    /// The round trip to `name`; zero until it is measured.
    pub fn find_round_trip(&self, name: &NodeName) -> Duration {
        self.0
            .lock()
            .peers
            .get(name)
            .and_then(|link| link.round_trips.estimate())
            .unwrap_or_default()
    }

    pub(crate) fn is_distant(&self, name: &NodeName) -> bool {
        self.find_round_trip(name) > NEARBY
    }

    pub(crate) fn has_transfer(&self) -> bool {
        self.0.lock().transfers > 0
    }

    /// Stops the deadlines until the result is dropped, if `size` is large.
    pub(crate) fn begin_transfer(&self, size: usize) -> Option<Transfer<'_>> {
        if estimate_transfer(size).is_zero() {
            return None;
        }
        let mut state = self.0.lock();
        state.transfers += 1;
        state.busy_since.get_or_insert_with(sys::now);
        Some(Transfer(self))
    }

    /// Reads a request body of at most `limit` bytes, within `timeout` and the time of its size.
    ///
    /// # Errors
    /// If the body is late, broken or too large. The error then names `limit_key`.
    pub async fn receive_body(
        &self,
        body: ClientBody,
        limit: usize,
        limit_key: &str,
        timeout: Duration,
    ) -> Result<Bytes, ApiError> {
        let _transfer = self.begin_transfer(read_length(&body));
        collect_body(body, limit, sys::now() + timeout).await.map_err(|error| {
            let (code, detail) = match error {
                BodyError::TimedOut => (
                    ErrorCode::RequestTimeout,
                    format!("the body did not arrive within {timeout:?}"),
                ),
                BodyError::TooLarge => {
                    (ErrorCode::TooLarge, format!("the body exceeds {limit_key} = {limit} bytes"))
                }
                BodyError::Broken(error) => {
                    (ErrorCode::BadRequest, format!("cannot read the body: {error}"))
                }
            };
            ApiError::new(code, detail)
        })
    }

    /// A deadline after `timeout` and two of the longest round trips: one for a message to a
    /// majority, and one for the message that it may wait for.
    pub fn start_deadline(&self, timeout: Duration) -> Deadline {
        let state = self.0.lock();
        let round_trip = state.peers.values().filter_map(|link| link.round_trips.estimate()).max();
        let now = sys::now();
        Deadline {
            links: self.clone(),
            at: now + timeout + round_trip.unwrap_or_default() * 2,
            busy_time: state.sum_busy_time(now),
        }
    }
}

/// A deadline that moves while large messages are on their way.
#[derive(Debug, Clone)]
pub struct Deadline {
    links: Links,
    at: Instant,
    /// That of the links at the start.
    busy_time: Duration,
}

impl Deadline {
    /// The time that is left if no large message follows.
    pub fn remaining(&self) -> Duration {
        let now = sys::now();
        let delay = self.links.0.lock().sum_busy_time(now).saturating_sub(self.busy_time);
        (self.at + delay.min(MAX_DELAY)).saturating_duration_since(now)
    }

    pub fn has_passed(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Waits until it has passed. Cancel safe.
    pub async fn wait(&self) {
        while !self.has_passed() {
            let min = if self.links.has_transfer() { POLL_INTERVAL } else { Duration::ZERO };
            tokio::time::sleep(self.remaining().max(min)).await;
        }
    }

    /// Runs `future`; `None` if the deadline passes first.
    pub async fn run<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = future => Some(output),
            () = self.wait() => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_deadline_stands_still_for_large_messages_but_not_forever() {
        let links = Links::default();
        let deadline = links.start_deadline(SECOND * 3);
        let small = links.begin_transfer(1_000);
        advance(SECOND).await;
        let large = [links.begin_transfer(500_000), links.begin_transfer(500_000)];
        advance(SECOND * 20).await;
        drop((small, large));
        advance(SECOND).await;
        assert_eq!(deadline.remaining(), SECOND);

        let _endless = links.begin_transfer(500_000);
        let start = sys::now();
        deadline.wait().await;
        assert_eq!(sys::now() - start, SECOND * 41);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_fits_the_farthest_replica() {
        let links = Links::default();
        for (name, ms) in [("near", 1), ("far", 300)].repeat(8) {
            links.record_round_trip(&name.parse().unwrap(), Duration::from_millis(ms));
        }
        assert_eq!(links.start_deadline(SECOND).remaining(), Duration::from_millis(1_600));
    }
}
