//! Waits for a state instead of a time, so that a slow machine changes no verdict.
//!
//! # Invariants
//! - No wait starts another attempt after [`TIMEOUT`].

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::client::Client;
use crate::client::error::ClientError;

/// Timeout of each request and each wait. Only a fault takes this long, not a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(40);

/// A client with [`TIMEOUT`].
pub(crate) fn connect(url: &str, token: Option<String>) -> Result<Client, ClientError> {
    Ok(Client::new(url, token)?.within(TIMEOUT))
}

/// Repeats `attempt` until `is_done` accepts its result. Returns the last result.
pub(crate) async fn repeat_until<T>(
    mut attempt: impl AsyncFnMut() -> T,
    is_done: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = attempt().await;
        if is_done(&result) || Instant::now() > deadline {
            return result;
        }
        sleep(PAUSE).await;
    }
}

/// Waits until `condition` is true. Returns whether it became true.
pub(crate) async fn wait_until(condition: impl AsyncFnMut() -> bool) -> bool {
    repeat_until(condition, |is_true| *is_true).await
}

/// Repeats an idempotent call after errors that may pass, such as `no_quorum`.
pub(crate) async fn retry<T>(
    call: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    repeat_until(call, |result| !result.as_ref().is_err_and(ClientError::may_pass)).await
}
