//! A timer that is accurate to a few microseconds.
//!
//! The timers of the runtime have millisecond resolution, which is longer than a cache hit:
//! requests timed by them would appear slower than they are.

#![expect(clippy::disallowed_methods, reason = "the kernel's timer follows the real clock")]

use std::io;

use tokio::time::Instant;

/// A timer for one task.
#[derive(Debug)]
pub struct Alarm(tokio::io::unix::AsyncFd<std::os::fd::OwnedFd>);

impl Alarm {
    /// Creates a timer on the current runtime.
    pub fn new() -> io::Result<Self> {
        use rustix::time::{TimerfdClockId, TimerfdFlags, timerfd_create};

        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        #[expect(
            deprecated,
            reason = "what replaces it is unsafe; nobody closes or changes what it owns"
        )]
        let timer = tokio::io::unix::AsyncFd::new(timer)?;
        Ok(Self(timer))
    }

    /// Returns at `due`, or immediately if that has passed. Cancel safe.
    pub async fn wait_until(&mut self, due: Instant) -> io::Result<()> {
        use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_settime};

        let left = due.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        let once = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec::try_from(left).map_err(io::Error::other)?,
        };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &once)?;
        loop {
            let mut ready = self.0.readable().await?;
            let read = ready.try_io(|timer| {
                Ok(rustix::io::read(timer, &mut [0_u8; 8])?) // the number of expirations
            });
            if let Ok(read) = read {
                return read.map(drop);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::Alarm;

    #[tokio::test]
    async fn never_returns_early_and_can_be_reused() {
        let mut alarm = Alarm::new().unwrap();
        for micros in [0, 50, 3_000, 700] {
            let due = Instant::now() + Duration::from_micros(micros);
            alarm.wait_until(due).await.unwrap();
            assert!(Instant::now() >= due, "{micros}");
        }
        // Cancelled before it expired: it must not end the next wait.
        let far = Instant::now() + Duration::from_millis(1);
        drop(tokio::time::timeout(Duration::ZERO, alarm.wait_until(far)).await);
        let due = Instant::now() + Duration::from_millis(20);
        alarm.wait_until(due).await.unwrap();
        assert!(Instant::now() >= due);
    }
}
