//! The retry budget of an origin: a share of its requests, with a minimum rate.
//!
//! Without a budget, retries multiply the load of an origin exactly when it is overloaded. As in
//! Finagle and Envoy, but here the larger of share and minimum applies, not their sum. So the share
//! limits the amplification even at moderate load.
//!
//! # Invariants
//! - Within the window, the granted retries do not exceed the larger of share and minimum. Over a
//!   longer time at a steady rate they may exceed the share by one minimum.

use std::time::{Duration, Instant};

use crate::resilience::window::SlidingWindow;

/// Limits of a retry budget.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct BudgetSettings {
    /// Retries per request.
    pub(crate) share: f64,
    /// Retries per second that are always granted.
    pub(crate) floor: f64,
    /// The period over which both are counted.
    pub(crate) window: Duration,
}

const REQUESTS: usize = 0;
const RETRIES: usize = 1;

#[derive(Debug)]
pub(crate) struct RetryBudget {
    settings: BudgetSettings,
    window: SlidingWindow<2>,
}

impl RetryBudget {
    pub(crate) fn new(settings: BudgetSettings, now: Instant) -> Self {
        Self { settings, window: SlidingWindow::new(settings.window, now) }
    }

    /// Records a new request.
    pub(crate) fn deposit(&mut self, now: Instant) {
        self.window.increment(REQUESTS, 1, now);
    }

    /// Takes one retry from the budget. Returns whether it was granted.
    pub(crate) fn try_withdraw(&mut self, now: Instant) -> bool {
        let [requests, retries] = self.window.sums(now).map(f64::from);
        let floor = self.settings.floor * self.settings.window.as_secs_f64();
        let granted = retries + 1.0 <= floor.max(self.settings.share * requests);
        if granted {
            self.window.increment(RETRIES, 1, now);
        }
        granted
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SETTINGS: BudgetSettings =
        BudgetSettings { share: 0.2, floor: 0.5, window: Duration::from_secs(10) };

    #[expect(clippy::disallowed_methods, reason = "any start time is fine")]
    fn began() -> Instant {
        Instant::now()
    }

    #[test]
    fn grants_a_share_or_the_minimum() {
        let rows = [
            // requests, requested retries, granted retries
            (0, 100, 5), // the minimum: half a retry per second for ten seconds
            (10, 100, 5),
            (25, 100, 5),
            (30, 100, 6),
            (100, 100, 20),
            (100, 7, 7),
            (1_000, 1_000, 200),
        ];
        for (requests, wanted, granted) in rows {
            let now = began();
            let mut budget = RetryBudget::new(SETTINGS, now);
            (0..requests).for_each(|_| budget.deposit(now));
            let got = (0..wanted).filter(|_| budget.try_withdraw(now)).count();
            assert_eq!(got, granted, "{requests} requests, {wanted} wanted");
        }
    }

    #[test]
    fn the_window_forgets_requests_and_retries() {
        let now = began();
        let mut budget = RetryBudget::new(SETTINGS, now);
        (0..100).for_each(|_| budget.deposit(now));
        assert_eq!((0..100).filter(|_| budget.try_withdraw(now)).count(), 20);
        let later = now + Duration::from_secs(10);
        assert_eq!((0..100).filter(|_| budget.try_withdraw(later)).count(), 5, "only the floor");
    }

    proptest! {
        /// Every request fails and needs two retries.
        #[test]
        fn attempts_stay_within_the_share(gaps in proptest::collection::vec(0_u64..50, 100..2_000)) {
            let mut now = began();
            let mut budget = RetryBudget::new(SETTINGS, now);
            let (mut requests, mut retries) = (0.0, 0.0);
            for gap in gaps {
                now += Duration::from_millis(gap);
                budget.deposit(now);
                requests += 1.0;
                retries += f64::from(u8::from(budget.try_withdraw(now))) + f64::from(u8::from(budget.try_withdraw(now)));
                // The window may have forgotten a request but not its retries.
                prop_assert!(retries <= 5.0 + 0.2 * requests, "{retries} of {requests}");
            }
        }
    }
}
