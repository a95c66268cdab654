//! Starts an edge that replaces a running process during an upgrade. [`handover`] has the steps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::sys::{self};
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::state::Edge;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

/// How often to check whether the change stream has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Max time that clients wait for the stream to catch up if the sites were restored from disk.
const RESUMED_TIMEOUT: Duration = Duration::from_millis(500);

/// Takes over from the previous process, if there is one. Ends with `stop`.
///
/// # Errors
/// Never.
pub(super) async fn take_over(edge: Arc<Edge>, stop: CancellationToken) -> Result<(), RunError> {
    if handover::has_predecessor() {
        stop.run_until_cancelled(prepare_takeover(edge)).await;
        handover::advance_to(Step::Accepting); // also on shutdown: listeners wait for this step
    }
    stop.cancelled().await;
    Ok(())
}

async fn prepare_takeover(edge: Arc<Edge>) {
    let disk_edge = Arc::clone(&edge);
    run_blocking(move || disk_edge.disk.iter().for_each(|disk| disk.mark_bypassed())).await;
    handover::advance_to(Step::Ready);
    handover::wait_for(Step::OldStopped).await;
    // Wait for the sites and certificates of the control plane: without them, requests that worked
    // until now would fail.
    let Some(max_wait) = edge.ready_after else { return };
    let max_wait = if edge.journal.resume_state().is_some() {
        max_wait.min(RESUMED_TIMEOUT)
    } else {
        max_wait
    };
    let caught_up = async {
        while edge.counters.caught_up.load(Ordering::Relaxed) == 0 {
            sleep(POLL_INTERVAL).await;
        }
    };
    drop(timeout(max_wait, caught_up).await);
    while edge.journal.resume_state().is_none() && !edge.is_attached() {
        sleep(POLL_INTERVAL).await; // sites are still arriving
    }
    if edge.counters.caught_up.load(Ordering::Relaxed) == 0 {
        warn!("no control replica answers: accepting clients with the last known state");
    }
    run_blocking(move || edge.install_certificates()).await; // also waits for an install that is in progress
}

async fn run_blocking(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = sys::blocking(work).await {
        error!(%error, "a startup step failed");
    }
}
