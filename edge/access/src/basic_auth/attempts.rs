//! Counts wrong passwords by client, so that guessing takes years.
//!
//! # Invariants
//! - The table has a fixed size. Clients whose hashes collide share a counter. The hash seed is
//!   secret, so no client can lock out another on purpose.
//! - Counting needs no lock.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of counters. Each takes eight bytes.
const SLOTS: usize = 1 << 14;
/// Length of the counting window, in seconds.
const WINDOW: u64 = 60;

/// Per-client counts of wrong passwords in the current minute.
pub struct FailedAttempts {
    /// The minute in the upper 32 bits, and its number of wrong passwords in the lower.
    slots: Box<[AtomicU64]>,
    seed: RandomState,
    max: u32,
}

impl FailedAttempts {
    /// Allows each client `max` wrong passwords in a minute.
    pub fn new(max: u32) -> Self {
        let slots = (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        Self { slots, seed: RandomState::new(), max }
    }

    /// How long the client must wait before its next attempt; `None` if it may try now. `now` is
    /// relative to any fixed start.
    pub fn retry_after(&self, client: IpAddr, now: Duration) -> Option<Duration> {
        let slot = self.slot(client)?.load(Ordering::Relaxed);
        let is_over =
            slot >> 32 == minute(now) && slot & u64::from(u32::MAX) >= u64::from(self.max);
        is_over.then(|| Duration::from_secs(WINDOW - now.as_secs() % WINDOW))
    }

    /// Counts a wrong password.
    pub fn record_failure(&self, client: IpAddr, now: Duration) {
        let Some(slot) = self.slot(client) else { return };
        let next = |current: u64| {
            let fresh = minute(now) << 32;
            let base = if current >> 32 == minute(now) { current } else { fresh };
            let is_full = base & u64::from(u32::MAX) == u64::from(u32::MAX);
            Some(if is_full { base } else { base + 1 })
        };
        // Cannot fail: the closure always returns `Some`.
        let _updated = slot.try_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    fn slot(&self, client: IpAddr) -> Option<&AtomicU64> {
        let index = usize::try_from(self.seed.hash_one(client) % SLOTS as u64).ok()?;
        self.slots.get(index)
    }
}

/// The number of a minute, in 32 bits; the first one is 1, because an empty slot has 0.
fn minute(now: Duration) -> u64 {
    (now.as_secs() / WINDOW + 1) & u64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: u32) -> IpAddr {
        IpAddr::from(number.to_be_bytes())
    }

    #[test]
    fn a_client_waits_after_too_many_wrong_passwords() {
        let (attempts, now) = (FailedAttempts::new(3), Duration::from_secs(600));
        for _ in 0..3 {
            assert_eq!(attempts.retry_after(client(1), now), None);
            attempts.record_failure(client(1), now);
        }
        assert_eq!(attempts.retry_after(client(1), now), Some(Duration::from_secs(60)));
        let later = now + Duration::from_secs(50);
        assert_eq!(attempts.retry_after(client(1), later), Some(Duration::from_secs(10)));
        assert_eq!(attempts.retry_after(client(1), now + Duration::from_secs(60)), None);
        attempts.record_failure(client(1), now + Duration::from_secs(60));
        assert_eq!(attempts.retry_after(client(1), now + Duration::from_secs(60)), None);
    }

    #[test]
    fn ten_times_as_many_clients_are_still_counted() {
        let (attempts, now) = (FailedAttempts::new(2), Duration::ZERO);
        let clients = u32::try_from(10 * SLOTS).unwrap();
        for number in 0..clients {
            attempts.record_failure(client(number), now);
            attempts.record_failure(client(number), now);
        }
        assert!((0..clients).all(|number| attempts.retry_after(client(number), now).is_some()));
    }

    #[test]
    fn others_may_go_on() {
        let (attempts, now) = (FailedAttempts::new(1), Duration::ZERO);
        attempts.record_failure(client(0), now);
        let locked =
            (1..1_000).filter(|number| attempts.retry_after(client(*number), now).is_some());
        assert!(locked.count() < 10);
    }
}
