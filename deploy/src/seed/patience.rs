//! Retries while the control plane starts or elects a leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::error::ClientError;
use crate::error::CommandError;

/// Interval between progress requests.
pub(super) const LOOK: Duration = Duration::from_millis(200);

/// How long to retry without a leader.
const PATIENCE: Duration = Duration::from_secs(10);

/// Retries until there is an answer or a permanent error.
pub(crate) async fn patiently<T>(
    mut ask: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, CommandError> {
    let end = Instant::now() + PATIENCE;
    loop {
        match ask().await {
            Err(error) if error.may_pass() && Instant::now() < end => sleep(LOOK).await,
            outcome => return Ok(outcome?),
        }
    }
}
