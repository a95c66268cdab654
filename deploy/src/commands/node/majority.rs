//! `meridian node wait-to-stop`: delays the stop of a replica that the majority needs. A rollout in
//! Kubernetes deletes the next pod even while another one is down.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};
use meridian_control_client::client::ApiClient;
use meridian_control_node::sys;
use tokio::time::sleep;

use crate::error::CommandError;
use crate::output::print_notice;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than an election, during which no replica is ready.
const ELECTION_TIME: Duration = Duration::from_secs(15);
const MAX_REPLY_SIZE: usize = 4_096;

/// Fails if there is no majority to keep, so that waiting would not help.
pub(super) async fn wait_to_stop(replica: &str, all: &[String]) -> Result<(), CommandError> {
    let majority = all.len() / 2 + 1;
    let mut needed_at = sys::now();
    let mut has_reported = false;
    while sys::now() < needed_at + ELECTION_TIME {
        // `all` may have this replica under another address, so it is subtracted afterwards.
        let was_ready = is_in_quorum(replica).await;
        let mut ready = 0;
        for address in all {
            ready += usize::from(is_in_quorum(address).await);
        }
        let is_ready = was_ready || is_in_quorum(replica).await;
        if ready >= majority + usize::from(is_ready) {
            return Ok(());
        }
        if ready >= majority {
            needed_at = sys::now();
            if !std::mem::replace(&mut has_reported, true) {
                print_notice(&format!("the majority needs {replica}: waiting for another replica"));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CommandError::Failed("no majority of the replicas is ready".to_owned()))
}

async fn is_in_quorum(address: &str) -> bool {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static("/readyz?quorum=true");
    let deadline = sys::now() + PROBE_TIMEOUT;
    let reply = ApiClient::plain(address).call(request, MAX_REPLY_SIZE, deadline).await;
    reply.is_ok_and(|reply| reply.status().is_success())
}
