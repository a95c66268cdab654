//! Where servers and edges get the time. Tests provide their own source.

use std::fmt;
use std::time::{Instant, SystemTime};

/// A source of time.
pub trait TimeSource: fmt::Debug + Send + Sync + 'static {
    fn wall(&self) -> SystemTime;

    fn mono(&self) -> Instant;

    /// Milliseconds on the monotonic clock, from an arbitrary start. They may lag by a few
    /// milliseconds, but cost a fraction of [`Self::mono`]: connections call this for every read
    /// and write.
    fn millis(&self) -> u64;
}

/// The machine's clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl TimeSource for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "the only caller")]
    #[inline]
    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    #[inline]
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
        let since = self.wall().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}
