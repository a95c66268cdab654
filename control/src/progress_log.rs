//! Logs the progress of a slow start.

use std::pin::pin;
use std::time::Duration;

use meridian_control_node::sys;

/// Interval between progress messages during a slow start. `meridian up` waits as long as they
/// arrive.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Awaits `opening`, and logs progress every few seconds.
pub(crate) async fn with_progress_log<T>(opening: impl Future<Output = T>) -> T {
    let started_at = sys::now();
    let report = || {
        let seconds = sys::now().saturating_duration_since(started_at).as_secs();
        tracing::info!(target: "starting", "checking its data after a crash: {seconds} s so far");
    };
    with_reports(opening, REPORT_INTERVAL, report).await
}

async fn with_reports<T>(
    opening: impl Future<Output = T>,
    interval: Duration,
    report: impl Fn(),
) -> T {
    let mut opening = pin!(opening);
    loop {
        if let Ok(opened) = tokio::time::timeout(interval, &mut opening).await {
            return opened;
        }
        report();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::Semaphore;

    use super::with_reports;

    #[tokio::test]
    async fn a_long_start_is_reported_again_and_again() {
        let reports = Semaphore::new(0);
        let opening = async { reports.acquire_many(3).await.is_ok() };
        let opened = with_reports(opening, Duration::from_millis(1), || reports.add_permits(1));
        assert_eq!(tokio::time::timeout(Duration::from_secs(20), opened).await, Ok(true));
    }
}
