//! The fixture that `meridian demo` and the console's experiments share.
//!
//! - [`cluster`] starts and stops a private `meridian up`
//! - [`workdir`] its temporary directory
//! - [`scenarios`] settings, requests and parsers of the lessons that both teach
//!
//! Absent on purpose: calls to nodes, traffic and verdicts. A demo runs unattended and fails on an
//! error, while an experiment advances by clicks and shows errors as results.

pub mod cluster;
pub mod scenarios;
pub mod workdir;

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Repeats `attempt` until `is_done` accepts its result or `timeout` has passed, and returns the
/// last result. A running attempt is never cancelled.
pub async fn poll_until<T, F: Future<Output = T>>(
    timeout: Duration,
    interval: Duration,
    mut attempt: impl FnMut() -> F,
    is_done: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        let result = attempt().await;
        if is_done(&result) || Instant::now() > deadline {
            return result;
        }
        sleep(interval).await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::time::Duration;

    use super::poll_until;

    #[tokio::test(start_paused = true)]
    async fn polls_until_done_or_timed_out() {
        // The fifth attempt, after 40 s, is the first one past the timeout.
        for (goal, expected) in [(1, 1), (3, 3), (100, 5)] {
            let mut attempts = 0;
            let attempt = || {
                attempts += 1;
                ready(attempts)
            };
            let timeout = Duration::from_secs(35);
            let last = poll_until(timeout, Duration::from_secs(10), attempt, |n| *n == goal).await;
            assert_eq!(last, expected);
        }
    }
}
