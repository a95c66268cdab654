//! The counters of one limit: one for each client, path or value, shared by all threads.
//!
//! A counter is dropped when it would be like a new one. While the table is full, those who have no
//! counter share one: none of the others goes to make room, or clients could get rid of their own.
//!
//! # Invariants
//! - There are never more than `most` counters besides the shared one.
//! - A counter is only dropped after its idle time, so dropping it changes nothing.
//!
//! The table reads the clock itself, for the idle time alone.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use foldhash::quality::RandomState;
use moka::sync::Cache;

use crate::limit::Counter;

/// The shortest idle time: making a counter anew for each request would cost more than keeping it.
pub const MIN_IDLE: Duration = Duration::from_secs(10);

/// Who is counted together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Who {
    /// Clients of an address or a subnet.
    Address(u128),
    /// Their requests with any value of the field or cookie that the limit counts by.
    ValuesOf(u128),
    /// Requests with one value, or for one path, of which this is the hash.
    Value(u128),
    /// All that have no counter of their own.
    Others,
}

/// For other edges: `a:`, `s:` or `v:` and a number, or `*`.
impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(bits) => write!(f, "a:{bits:x}"),
            Self::ValuesOf(bits) => write!(f, "s:{bits:x}"),
            Self::Value(hash) => write!(f, "v:{hash:x}"),
            Self::Others => f.write_str("*"),
        }
    }
}

impl FromStr for Who {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "must be *, or a:, s: or v: and a hexadecimal number";
        let Some((kind, number)) = text.split_once(':') else {
            return if text == "*" { Ok(Self::Others) } else { Err(rule) };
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

/// What was counted together.
#[derive(Debug, Default)]
pub struct Counted {
    /// The requests.
    pub counter: Counter,
    /// Those that the other edges of the region do not know yet.
    pub untold: AtomicU32,
}

/// A bounded table of counters.
pub struct Counters {
    table: Cache<Who, Arc<Counted>, RandomState>,
    used: Arc<AtomicUsize>,
    most: usize,
    others: Arc<Counted>,
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counters").field("used", &self.used()).field("most", &self.most).finish()
    }
}

impl Counters {
    /// At most `most` counters, each of which is dropped after `idle` without a use.
    pub fn new(most: usize, idle: Duration) -> Self {
        let used = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&used);
        let table = Cache::builder()
            .time_to_idle(idle)
            .eviction_listener(move |_who, _counted, _cause| {
                counted.fetch_sub(1, Ordering::Relaxed);
            })
            .build_with_hasher(RandomState::default());
        Self { table, used, most, others: Arc::default() }
    }

    /// The counter of `who`, if there is one.
    pub fn known(&self, who: Who) -> Option<Arc<Counted>> {
        if who == Who::Others { Some(Arc::clone(&self.others)) } else { self.table.get(&who) }
    }

    /// The counter of `who`, or a new one. `None`: the table is full.
    pub fn get(&self, who: Who) -> Option<Arc<Counted>> {
        if let Some(known) = self.known(who) {
            return Some(known);
        }
        let room = |used| (used < self.most).then_some(used + 1);
        self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, room).ok()?;
        #[expect(clippy::unwrap_or_default, reason = "with that, two threads may each make one")]
        let entry = self.table.entry(who).or_insert_with(Arc::default);
        if !entry.is_fresh() {
            self.used.fetch_sub(1, Ordering::Relaxed); // another thread has made it
        }
        Some(entry.into_value())
    }

    /// The counter that those without one share.
    pub fn others(&self) -> Arc<Counted> {
        Arc::clone(&self.others)
    }

    /// The number of counters.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Removes those whose idle time is over. Requests do that, too, while there are any.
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
        let of = |n: u128| counters.get(Who::Address(n)).unwrap_or_else(|| counters.others());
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
        assert!(counters.get(Who::Address(1)).is_some() && counters.get(Who::Address(2)).is_some());
        while counters.get(Who::Address(3)).is_none() {
            thread::yield_now();
            counters.sweep();
        }
        assert!(counters.used() <= 2);
    }

    #[test]
    fn other_edges_read_who_is_counted() {
        for who in [Who::Address(1), Who::ValuesOf(255), Who::Value(u128::MAX), Who::Others] {
            assert_eq!(who.to_string().parse(), Ok(who));
        }
        for text in ["", "a", "a:", "x:1", "a:-1", "**"] {
            assert!(text.parse::<Who>().is_err(), "{text}");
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
                        let counter = counters.get(Who::Value(n)).unwrap();
                        let took = (0..10).filter(|_| counter.counter.take(&quota(), NOW).is_ok());
                        passed.fetch_add(took.count(), Ordering::Relaxed);
                    }
                });
            }
        });
        assert_eq!(passed.into_inner(), 1_000, "ten for each of a hundred");
        assert_eq!(counters.used(), 100);
        let all: HashSet<_> =
            (0..100).map(|n| Arc::as_ptr(&counters.get(Who::Value(n)).unwrap())).collect();
        assert_eq!(all.len(), 100);
    }
}
