//! The clock of servers, and the only one of the edge: all its other code takes `now` as a value.
//!
//! A simulation provides its own.

use std::fmt;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use meridian_edge_semantics::time::Now;

/// A source of time.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Wall and monotonic time, read together.
    fn now(&self) -> Now;

    /// Only the monotonic time, at half the cost.
    fn mono(&self) -> Instant {
        self.now().mono
    }

    /// Milliseconds on the monotonic clock, from an arbitrary start. They may lag by a few
    /// milliseconds, but cost a fraction of [`Clock::now`]: connections call this for every read
    /// and write.
    fn millis(&self) -> u64;
}

/// The clock that all parts of a node share.
pub type SharedClock = Arc<dyn Clock>;

/// The machine's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the only caller")]
    fn now(&self) -> Now {
        Now { wall: SystemTime::now(), mono: Instant::now() }
    }

    #[expect(clippy::disallowed_methods, reason = "as above")]
    fn mono(&self) -> Instant {
        Instant::now()
    }

    #[cfg(not(feature = "simulation"))]
    fn millis(&self) -> u64 {
        let time = rustix::time::clock_gettime(meridian_control_node::sys::platform::COARSE_CLOCK);
        let part = |n: i64| u64::try_from(n).unwrap_or_default();
        part(time.tv_sec) * 1_000 + part(time.tv_nsec) / 1_000_000
    }

    /// Uses the wall clock, since the simulator replaces only the clocks of the standard library.
    #[cfg(feature = "simulation")]
    fn millis(&self) -> u64 {
        let since = self.now().wall.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}
