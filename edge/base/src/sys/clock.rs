//! The only clock of the edge: all other code takes `now` as a value.
//!
//! A simulation provides its own.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::platform;
use meridian_edge_http::clock::TimeSource;
use meridian_edge_semantics::time::Now;

/// A source of time for cache decisions.
pub trait Clock: TimeSource {
    /// Wall and monotonic time, read together.
    fn now(&self) -> Now {
        Now { wall: self.wall(), mono: self.mono() }
    }
}

impl<T: TimeSource> Clock for T {}

/// Time since boot. It keeps running across process restarts, and while the machine sleeps.
pub fn since_boot() -> Duration {
    let time = rustix::time::clock_gettime(platform::BOOT_CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or_default())
}

/// The clock that all parts of the edge share.
pub type SharedClock = Arc<dyn Clock>;

/// The ID of the current boot. Where the system has none, each process gets a random one.
pub fn boot_id() -> [u8; 16] {
    let text = platform::read_boot_id().unwrap_or_default();
    let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
    let id = u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32);
    id.unwrap_or_else(rand::random).to_be_bytes()
}
