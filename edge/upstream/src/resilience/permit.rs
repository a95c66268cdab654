//! A permit for a request to an origin, held until the end of the response body.
//!
//! Most of that time the edge waits for the origin. While it waits for a slow client instead, other
//! requests can use the permit: [`crate::resilience::bulkhead`] then exchanges it for one
//! from the slow pool.

use std::mem;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

/// The permit for one request; returned on drop.
#[derive(Debug)]
pub struct BulkheadPermit {
    /// The permits, until the body first waits for the client.
    exclusive: Option<Permits>,
    /// The permits after that, shared so that the bulkhead can exchange them.
    shared: Option<Arc<Mutex<State>>>,
}

/// The general permit, the upload or background permit, and that of the common pool.
type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>, Option<OwnedSemaphorePermit>);

/// The bulkhead's reference to a permit, which it may exchange.
#[derive(Debug)]
pub(crate) struct PermitHandle(Weak<Mutex<State>>);

#[derive(Debug)]
struct State {
    permits: Permits,
    /// Accumulated time in which the client did not read available data.
    idle: Duration,
    /// Start of the current wait for the client.
    idle_since: Option<Instant>,
}

impl State {
    fn idle_time(&self, now: Instant) -> Duration {
        let since = self.idle_since.map(|since| now.saturating_duration_since(since));
        self.idle + since.unwrap_or_default()
    }
}

impl BulkheadPermit {
    pub(crate) fn new(
        permit: OwnedSemaphorePermit,
        kind_permit: Option<OwnedSemaphorePermit>,
        common_permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        Self { exclusive: Some((permit, kind_permit, common_permit)), shared: None }
    }

    /// Reports available data: until more is requested, the edge waits for the client. The first
    /// call returns a handle for the bulkhead.
    pub(crate) fn mark_waiting_for_client(&mut self, now: Instant) -> Option<PermitHandle> {
        if let Some(permits) = self.exclusive.take() {
            let state = State { permits, idle: Duration::ZERO, idle_since: Some(now) };
            return Some(PermitHandle(Arc::downgrade(
                self.shared.insert(Arc::new(Mutex::new(state))),
            )));
        }
        let mut state = self.shared.as_ref()?.lock();
        (state.idle, state.idle_since) = (state.idle_time(now), Some(now));
        None
    }

    /// Reports that the client wants more data: the edge waits for the origin.
    pub(crate) fn mark_waiting_for_origin(&self, now: Instant) {
        if let Some(mut state) = self.shared.as_ref().map(|state| state.lock()) {
            (state.idle, state.idle_since) = (state.idle_time(now), None);
        }
    }
}

impl PermitHandle {
    /// Exchanges the permit for one from `slow_pool` if it has waited `slow_after` for its client
    /// in total. `true`: the bulkhead can drop this handle.
    pub(crate) fn move_if_slow(
        &self,
        slow_pool: impl Fn() -> Option<OwnedSemaphorePermit>,
        slow_after: Duration,
        now: Instant,
    ) -> bool {
        let Some(shared) = self.0.upgrade() else { return true };
        let mut state = shared.lock();
        if state.idle_time(now) < slow_after {
            return false;
        }
        let replaced =
            slow_pool().map(|permit| mem::replace(&mut state.permits, (permit, None, None)));
        replaced.is_some()
    }
}
