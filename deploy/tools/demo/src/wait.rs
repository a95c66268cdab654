//! Waits for a state instead of a time, so that a slow machine changes no verdict.
//!
//! # Invariants
//! - No wait starts another attempt after [`TIMEOUT`].

use std::time::Duration;

use meridian_lab::poll_until;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;

/// Timeout of each request and each wait. Only a fault takes this long, not a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// A client with [`TIMEOUT`].
pub(crate) fn connect(url: &str, token: Option<String>) -> Result<Client, ClientError> {
    Ok(Client::new(url, token)?.with_timeout(TIMEOUT))
}

/// Repeats `attempt` until `is_done` accepts its result. Returns the last result.
pub(crate) async fn repeat_until<T, F: Future<Output = T>>(
    attempt: impl FnMut() -> F,
    is_done: impl Fn(&T) -> bool,
) -> T {
    poll_until(TIMEOUT, POLL_INTERVAL, attempt, is_done).await
}

/// Waits until `condition` is true. Returns whether it became true.
pub(crate) async fn wait_until<F: Future<Output = bool>>(condition: impl FnMut() -> F) -> bool {
    repeat_until(condition, |is_true| *is_true).await
}

/// Repeats an idempotent call after transient errors, such as `no_quorum`.
pub(crate) async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
    call: impl FnMut() -> F,
) -> Result<T, ClientError> {
    repeat_until(call, |result| !result.as_ref().is_err_and(ClientError::is_retryable)).await
}
