//! The counters of one limit: one for each client, path or value, shared by all threads.
//!
//! A counter is dropped once it equals a new one. While the table is full, keys without a counter
//! share one. Nothing is evicted, or clients could reset their own counter.
//!
//! # Invariants
//! - There are never more than `max` counters besides the shared one.
//! - A counter is only dropped after its idle time, so dropping it changes nothing.
//!
//! The table reads the clock itself, only for the idle time.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::quality::RandomState;
use moka::sync::Cache;

use crate::limit::Counter;

/// Min idle time: recreating a counter for each request would cost more than keeping it.
pub const MIN_IDLE: Duration = Duration::from_secs(10);

/// Identifies the requests that share a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CounterKey {
    /// Clients of an address or a subnet.
    Address(u128),
    /// Requests from such an address with any value of the header or cookie that the limit is keyed
    /// by.
    ValuesOf(u128),
    /// The hash of a header value, cookie value or path.
    Value(u128),
    /// All requests that have no counter of their own.
    Shared,
}

/// The format sent to other edges: `a:`, `s:` or `v:` and a number, or `*`.
impl fmt::Display for CounterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(bits) => write!(f, "a:{bits:x}"),
            Self::ValuesOf(bits) => write!(f, "s:{bits:x}"),
            Self::Value(hash) => write!(f, "v:{hash:x}"),
            Self::Shared => f.write_str("*"),
        }
    }
}

impl FromStr for CounterKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "must be *, or a:, s: or v: and a hexadecimal number";
        let Some((kind, number)) = text.split_once(':') else {
            return if text == "*" { Ok(Self::Shared) } else { Err(rule) };
        };
        let number = u128::from_str_radix(number, 16).map_err(|_invalid| rule)?;
        match kind {
            "a" => Ok(Self::Address(number)),
            "s" => Ok(Self::ValuesOf(number)),
            "v" => Ok(Self::Value(number)),
            _ => Err(rule),
        }
    }
}

/// The state of one key.
#[derive(Debug, Default)]
pub struct CounterEntry {
    /// The key's rate counter.
    pub counter: Counter,
    /// Requests not yet reported to the other edges of the region.
    pub unreported: AtomicU32,
}

/// A bounded table of counters.
pub struct Counters {
    table: Cache<CounterKey, Arc<CounterEntry>, RandomState>,
    used: Arc<AtomicUsize>,
    max: usize,
    shared: Arc<CounterEntry>,
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counters").field("used", &self.used()).field("most", &self.max).finish()
    }
}

impl Counters {
    /// Holds at most `max` counters, and drops each after `idle` without use.
    pub fn new(max: usize, idle: Duration) -> Self {
        let used = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&used);
        let table = Cache::builder()
            .time_to_idle(idle)
            .eviction_listener(move |_key, _entry, _cause| {
                count.fetch_sub(1, Ordering::Relaxed);
            })
            .build_with_hasher(RandomState::default());
        Self { table, used, max, shared: Arc::default() }
    }

    /// The existing counter of a key.
    pub fn find(&self, key: CounterKey) -> Option<Arc<CounterEntry>> {
        if key == CounterKey::Shared {
            Some(Arc::clone(&self.shared))
        } else {
            self.table.get(&key)
        }
    }

    /// The counter of a key, created if needed. `None` if the table is full.
    pub fn get_or_insert(&self, key: CounterKey) -> Option<Arc<CounterEntry>> {
        if let Some(existing) = self.find(key) {
            return Some(existing);
        }
        let reserve = |used| (used < self.max).then_some(used + 1);
        self.used.try_update(Ordering::Relaxed, Ordering::Relaxed, reserve).ok()?;
        #[expect(clippy::unwrap_or_default, reason = "with that, two threads may each make one")]
        let entry = self.table.entry(key).or_insert_with(Arc::default);
        if !entry.is_fresh() {
            self.used.fetch_sub(1, Ordering::Relaxed); // another thread has inserted it
        }
        Some(entry.into_value())
    }

    /// The counter shared by keys that have none of their own.
    pub fn shared(&self) -> Arc<CounterEntry> {
        Arc::clone(&self.shared)
    }

    /// The number of counters.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Removes idle counters. Requests also do so, as long as they keep arriving.
    pub fn sweep(&self) {
        // An edge calls this every second for each limit of each site, and most are idle.
        if self.used() > 0 {
            self.table.run_pending_tasks();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread;

    use super::*;
    use crate::limit::Quota;

    const NOW: Duration = Duration::from_secs(1);

    fn quota() -> Quota {
        Quota::new(10, Duration::from_secs(1), 10)
    }

    #[test]
    fn ten_times_its_capacity_pushes_no_client_out() {
        let counters = Counters::new(1_000, Duration::from_secs(600));
        let of = |n: u128| {
            counters.get_or_insert(CounterKey::Address(n)).unwrap_or_else(|| counters.shared())
        };
        for n in 0..1_000 {
            while of(n).counter.take(&quota(), NOW).is_ok() {}
        }
        let others = (1_000..10_000).filter(|n| of(*n).counter.take(&quota(), NOW).is_ok()).count();
        assert_eq!(others, 10, "the further 9,000 have what one client has");
        assert_eq!(counters.used(), 1_000);
        counters.sweep();
        let free = (0..1_000).filter(|n| of(*n).counter.take(&quota(), NOW).is_ok()).count();
        assert_eq!(free, 0, "each of the first keeps its used-up counter");
    }

    #[test]
    fn idle_counters_make_room() {
        let counters = Counters::new(2, Duration::from_millis(20));
        assert!(
            counters.get_or_insert(CounterKey::Address(1)).is_some()
                && counters.get_or_insert(CounterKey::Address(2)).is_some()
        );
        while counters.get_or_insert(CounterKey::Address(3)).is_none() {
            thread::yield_now();
            counters.sweep();
        }
        assert!(counters.used() <= 2);
    }

    #[test]
    fn other_edges_read_who_is_counted() {
        for who in [
            CounterKey::Address(1),
            CounterKey::ValuesOf(255),
            CounterKey::Value(u128::MAX),
            CounterKey::Shared,
        ] {
            assert_eq!(who.to_string().parse(), Ok(who));
        }
        for text in ["", "a", "a:", "x:1", "a:-1", "**"] {
            assert!(text.parse::<CounterKey>().is_err(), "{text}");
        }
    }

    #[test]
    fn threads_get_the_same_counter() {
        // Each thread that makes the same counter at this moment takes a place for it.
        let counters = Counters::new(103, Duration::from_secs(600));
        let passed = AtomicUsize::new(0);
        thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for n in 0..100 {
                        let counter = counters.get_or_insert(CounterKey::Value(n)).unwrap();
                        let took = (0..10).filter(|_| counter.counter.take(&quota(), NOW).is_ok());
                        passed.fetch_add(took.count(), Ordering::Relaxed);
                    }
                });
            }
        });
        assert_eq!(passed.into_inner(), 1_000, "ten for each of a hundred");
        assert_eq!(counters.used(), 100);
        let all: HashSet<_> = (0..100)
            .map(|n| Arc::as_ptr(&counters.get_or_insert(CounterKey::Value(n)).unwrap()))
            .collect();
        assert_eq!(all.len(), 100);
    }
}
