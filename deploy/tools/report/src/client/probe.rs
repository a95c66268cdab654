//! Finds a replica that responds, before a command sends its request. A silent one would use up the
//! timeout, and a change that it may have received cannot be sent to another.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use meridian_control_client::client::ApiClient;
use meridian_control_node::sys;
use meridian_control_wire::uncounted::UNCOUNTED;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// If a replica is silent for this long, the next one is probed as well.
const PROBE_DELAY: Duration = Duration::from_millis(500);

const MAX_RESPONSE_SIZE: usize = 4_096;

/// The index of the first of `replicas` that responds, with any status.
pub(super) async fn find_responding(replicas: Vec<ApiClient>, limit: Duration) -> Option<usize> {
    let mut probes = JoinSet::new();
    for (index, replica) in replicas.into_iter().enumerate() {
        let request = Request::get("/healthz").header(UNCOUNTED, "yes").body(Bytes::new()).ok()?;
        probes.spawn(async move {
            replica.call(request, MAX_RESPONSE_SIZE, sys::now() + limit).await.map(|_| index)
        });
        if let Ok(Some(Ok(Ok(index)))) = timeout(PROBE_DELAY, probes.join_next()).await {
            return Some(index);
        }
    }
    None
}
