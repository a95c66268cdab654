//! Retries of calls to a control plane that is starting or electing a leader.

use std::io::ErrorKind;
use std::time::Duration;

use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_report::client::error::ClientError;
use tokio::time::sleep;

use crate::error::error_chain;
use crate::output::print_notice;

/// How long a call is retried. Long enough for a replica to start, or for several elections.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The first retry delay. It doubles, so that many nodes that start together do not keep a replica
/// overloaded.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// Repeats a call while the control plane is unavailable.
pub async fn retry_call<T>(
    mut call: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let deadline = sys::now() + RETRY_TIMEOUT;
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let mut uncertain = None;
    loop {
        match call().await {
            // A failed TLS handshake.
            Err(ClientError::Unreachable { url, source })
                if source.kind() == ErrorKind::InvalidData =>
            {
                return Err(ClientError::Tls { url, reason: source.to_string() });
            }
            Err(error) if error.is_retryable() && sys::now() < deadline => {
                let backoff = backoff.next_delay();
                if backoff == MIN_BACKOFF {
                    print_notice(&format!(
                        "retrying for {RETRY_TIMEOUT:?}: {}",
                        error_chain(&error)
                    ));
                }
                if error.may_have_applied() {
                    uncertain = Some(error);
                }
                sleep(sys::jittered(backoff)).await;
            }
            // "Nothing was changed" is true of this attempt only.
            Err(error) if error.is_no_quorum() => return Err(uncertain.unwrap_or(error)),
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;
    use meridian_control_tls::node_role::NodeRole;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lost_quorum_does_not_hide_an_unknown_outcome() {
        let mut first = Some("outcome_unknown");
        let call = async || {
            Err::<(), _>(ClientError::Rejected {
                url: String::new(),
                role: NodeRole::Control,
                status: StatusCode::SERVICE_UNAVAILABLE,
                code: Some(first.take().unwrap_or("no_quorum").to_owned()),
                detail: String::new(),
                violations: Vec::new(),
            })
        };
        assert!(retry_call(call).await.unwrap_err().may_have_applied());
    }
}
