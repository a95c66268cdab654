//! Tells fast clients from slow ones, by how long writes to them stay blocked. A fast client may have
//! more unsent bytes in the kernel, so a large body takes fewer writes.

use std::time::{Duration, Instant};

/// A client that unblocks a write within this time reads at least 640 KiB/s.
const MAX_SHORT_WAIT: Duration = Duration::from_millis(100);
/// The first waits of a slow client are short too, while its receive buffer fills.
const MIN_SHORT_WAITS: u8 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientSpeed {
    Slow,
    Fast,
}

#[derive(Debug, Default)]
pub struct SpeedMeter {
    blocked_at: Option<Instant>,
    /// Short waits in a row.
    short_waits: u8,
}

impl SpeedMeter {
    pub const fn is_blocked(&self) -> bool {
        self.blocked_at.is_some()
    }

    pub fn record_blocked(&mut self, now: Instant) {
        self.blocked_at.get_or_insert(now);
    }

    /// Returns the speed to apply, if any. Each long wait reports [`ClientSpeed::Slow`], because a
    /// connection that was parked has lost its meter, but not its limit.
    pub fn record_unblocked(&mut self, now: Instant) -> Option<ClientSpeed> {
        let wait = now.saturating_duration_since(self.blocked_at.take()?);
        if wait > MAX_SHORT_WAIT {
            self.short_waits = 0;
            return Some(ClientSpeed::Slow);
        }
        self.short_waits = self.short_waits.saturating_add(1);
        (self.short_waits == MIN_SHORT_WAITS).then_some(ClientSpeed::Fast)
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_node::sys;

    use super::ClientSpeed::{Fast, Slow};
    use super::*;

    /// The reported speeds, each with the index of its wait.
    fn play(waits_in_ms: &[u64]) -> Vec<(usize, ClientSpeed)> {
        let mut meter = SpeedMeter::default();
        let mut now = sys::now();
        let mut reports = Vec::new();
        for (index, wait) in waits_in_ms.iter().enumerate() {
            meter.record_blocked(now);
            now += Duration::from_millis(*wait);
            meter.record_blocked(now); // a task may poll a blocked socket again
            reports.extend(meter.record_unblocked(now).map(|speed| (index, speed)));
        }
        reports
    }

    #[test]
    fn a_client_is_fast_until_its_first_long_wait() {
        let waits = [vec![1; 300], vec![5_000], vec![100; 8]].concat();
        assert_eq!(play(&waits), [(7, Fast), (300, Slow), (308, Fast)]);
    }

    #[test]
    fn bursts_do_not_make_a_slow_client_fast() {
        let waits = [0, 0, 0, 0, 0, 0, 0, 1_000].repeat(2);
        assert_eq!(play(&waits), [(7, Slow), (15, Slow)]);
    }
}
