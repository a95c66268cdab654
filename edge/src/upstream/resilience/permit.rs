//! A permit for a request to an origin, held until the end of the response body.
//!
//! Most of that time the edge waits for the origin. While it waits for a slow client instead, other
//! requests can use the permit: [`crate::upstream::resilience::bulkhead`] then exchanges it for one
//! of the margin.

use std::mem;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

/// The permit for one request; returned on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    /// Until its body first waits for the client.
    own: Option<Permits>,
    /// From then on.
    shared: Option<Arc<Mutex<State>>>,
}

/// The permit, and that of its kind.
type Permits = (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>);

/// The bulkhead's reference to a permit, which it may exchange.
#[derive(Debug)]
pub(crate) struct Seen(Weak<Mutex<State>>);

#[derive(Debug)]
struct State {
    permits: Permits,
    /// Earlier time in which the client did not read available data.
    idle: Duration,
    /// Start of the current such time.
    idle_since: Option<Instant>,
}

impl State {
    fn idle(&self, now: Instant) -> Duration {
        let since = self.idle_since.map(|since| now.saturating_duration_since(since));
        self.idle + since.unwrap_or_default()
    }
}

impl Permit {
    pub(crate) fn new(permit: OwnedSemaphorePermit, of_kind: Option<OwnedSemaphorePermit>) -> Self {
        Self { own: Some((permit, of_kind)), shared: None }
    }

    /// Reports available data: until more is requested, the edge waits for the client. From the
    /// first call on, the bulkhead sees this permit.
    pub(crate) fn rests(&mut self, now: Instant) -> Option<Seen> {
        if let Some(permits) = self.own.take() {
            let state = State { permits, idle: Duration::ZERO, idle_since: Some(now) };
            return Some(Seen(Arc::downgrade(self.shared.insert(Arc::new(Mutex::new(state))))));
        }
        let mut state = self.shared.as_ref()?.lock();
        (state.idle, state.idle_since) = (state.idle(now), Some(now));
        None
    }

    /// Reports that the client wants more data: the edge waits for the origin.
    pub(crate) fn goes_on(&self, now: Instant) {
        if let Some(mut state) = self.shared.as_ref().map(|state| state.lock()) {
            (state.idle, state.idle_since) = (state.idle(now), None);
        }
    }
}

impl Seen {
    /// Exchanges it for one of `margin` if it has waited `slow_after` for its client in total. `true`: the
    /// bulkhead can forget this permit.
    pub(crate) fn exchange(
        &self,
        margin: impl Fn() -> Option<OwnedSemaphorePermit>,
        slow_after: Duration,
        now: Instant,
    ) -> bool {
        let Some(place) = self.0.upgrade() else { return true };
        let mut state = place.lock();
        if state.idle(now) < slow_after {
            return false;
        }
        let other = margin().map(|permit| mem::replace(&mut state.permits, (permit, None)));
        other.is_some()
    }
}
