//! The time of a decision, passed in by the caller.
//!
//! # Invariants
//! - Wall-clock time is used only for a response's age on arrival. After that only monotonic time
//!   is used, so that clock steps do not age the cache.

use std::num::NonZeroU64;
use std::time::{Duration, Instant, SystemTime};

/// The current time on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Wall-clock time, comparable with `Date` and `Expires`.
    pub wall: SystemTime,
    /// Monotonic time.
    pub mono: Instant,
}

/// A duration at half the size of a [`Duration`], because each stored response has several.
/// Nanosecond precision, up to five centuries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CompactDuration(u64);

impl CompactDuration {
    pub const fn get(self) -> Duration {
        Duration::from_nanos(self.0)
    }
}

impl From<Duration> for CompactDuration {
    fn from(duration: Duration) -> Self {
        Self(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX))
    }
}

impl PartialEq<Duration> for CompactDuration {
    fn eq(&self, other: &Duration) -> bool {
        self.get() == *other
    }
}

/// An HTTP date in whole seconds, at half the size of a [`SystemTime`]. Never before 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HttpDate(NonZeroU64); // seconds since 1970, plus one

impl HttpDate {
    /// As a wall-clock time.
    pub fn get(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.0.get() - 1)
    }
}

impl From<SystemTime> for HttpDate {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self(NonZeroU64::MIN.saturating_add(since.as_secs()))
    }
}

/// Max delta-seconds; larger values are capped (§1.2.2).
pub const MAX_SECONDS: u64 = 1 << 31;

/// [`MAX_SECONDS`] as a duration.
pub const MAX_DELTA: Duration = Duration::from_secs(MAX_SECONDS);
