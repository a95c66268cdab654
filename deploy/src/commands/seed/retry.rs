//! Retries while the control plane starts or elects a leader.

use std::time::Duration;

use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use tokio::time::{Instant, sleep};

/// Interval between progress requests.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to retry without a leader.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Retries until success, a permanent error, or the timeout.
pub(crate) async fn with_retries<T>(
    mut call: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, CommandError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match call().await {
            Err(error) if error.is_retryable() && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await
            }
            outcome => return Ok(outcome?),
        }
    }
}
