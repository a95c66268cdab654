//! An on/off switch for counter updates, so that some requests can be excluded from metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// Updates counters, or does nothing.
#[derive(Debug, Clone, Copy, Default)]
pub enum Meter {
    On,
    #[default]
    Off,
}

impl Meter {
    #[inline]
    pub fn increment(self, counter: &AtomicU64) {
        self.add(counter, 1);
    }

    #[inline]
    pub fn add(self, counter: &AtomicU64, amount: u64) {
        self.record(|| _ = counter.fetch_add(amount, Ordering::Relaxed));
    }

    /// Runs `update` if the meter is on. For statistics that are more than one counter.
    #[inline]
    pub fn record(self, update: impl FnOnce()) {
        if let Self::On = self {
            update();
        }
    }

    /// Returns `counters` if they are to be updated.
    #[inline]
    pub fn select<C>(self, counters: C) -> Option<C> {
        matches!(self, Self::On).then_some(counters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_when_on() {
        for (meter, want) in [(Meter::On, 3), (Meter::Off, 0)] {
            let counter = AtomicU64::new(0);
            meter.increment(&counter);
            meter.add(&counter, 2);
            assert_eq!(counter.load(Ordering::Relaxed), want);
            assert_eq!(meter.select(()).is_some(), want > 0);
        }
    }
}
