//! Flushes the access log on shutdown, so that it includes the requests served during the drain.

use std::sync::Arc;
use std::time::Duration;

use meridian_edge_base::error::RunError;
use meridian_edge_proxy::state::Edge;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Timeout for a slow log reader: less than the time that the process has left after its drain.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes the last lines when no request is left.
pub(super) async fn flush_access_log(
    edge: Arc<Edge>,
    stop: CancellationToken,
    serving: TaskTracker,
) -> Result<(), RunError> {
    stop.cancelled().await;
    serving.wait().await;
    edge.access_log.flush(FLUSH_TIMEOUT).await;
    Ok(())
}
