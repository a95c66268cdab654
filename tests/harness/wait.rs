//! Waits for a condition by polling, with a deadline.
//!
//! The only place in the tests where time passes: the state of other processes shows in files,
//! sockets and `/proc`, which cannot notify.

use std::fmt::Display;
use std::sync::LazyLock;
use std::thread::park_timeout;
use std::time::{Duration, Instant};

use meridian_config::units::HumanDuration;
use tokio::time::interval;

/// Default deadline, before scaling. It only ends a test that hangs, so it is generous.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// How many times slower than usual this machine is. `tests/run` measures it.
static TIME_SCALE: LazyLock<u32> = LazyLock::new(|| {
    std::env::var("MERIDIAN_TEST_TIME_SCALE").map_or(1, |text| {
        let scale = text.parse().ok().filter(|scale| *scale > 0);
        scale.unwrap_or_else(|| panic!("MERIDIAN_TEST_TIME_SCALE={text} is not a positive integer"))
    })
});

/// `time` multiplied by `MERIDIAN_TEST_TIME_SCALE`.
pub fn scaled(time: Duration) -> Duration {
    time * *TIME_SCALE
}

/// A scaled timer for the configuration of a node, for timers that must not fire early.
pub fn timer(millis: u64) -> HumanDuration {
    scaled(Duration::from_millis(millis)).into()
}

/// The pause before the next poll. It grows with the wait, because polls take CPU time from what they wait for.
fn choose_pause(start: Instant) -> Duration {
    (start.elapsed() / 8).clamp(Duration::from_millis(10), Duration::from_millis(100))
}

/// Polls until `condition` returns a value, and fails the test after the scaled `deadline`. `what`
/// completes the sentence "waited in vain until ...".
pub async fn eventually<T>(
    what: impl Display,
    deadline: Duration,
    mut condition: impl AsyncFnMut() -> Option<T>,
) -> T {
    let deadline = scaled(deadline);
    let start = Instant::now();
    loop {
        if let Some(found) = condition().await {
            return found;
        }
        assert!(start.elapsed() < deadline, "waited {deadline:?} in vain until {what}");
        pause(choose_pause(start)).await;
    }
}

/// Like [`eventually`], but blocks without a runtime, for destructors. Returns whether the
/// condition became true.
pub fn poll_blocking(deadline: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() >= scaled(deadline) {
            return false;
        }
        park_timeout(choose_pause(start));
    }
    true
}

/// Lets `time` pass, for scripted servers that are slow on purpose; never use it to wait for
/// something.
pub async fn pause(time: Duration) {
    if time.is_zero() {
        return;
    }
    let mut pace = interval(time);
    pace.tick().await; // the first comes at once
    pace.tick().await;
}
