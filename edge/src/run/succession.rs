//! The start of an edge that replaces a running process of itself: [`handover`] has the steps.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_node::sys::handover::{self, Step};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::error::RunError;
use crate::state::Edge;

/// Between two looks whether the control plane has told all.
const SOON: Duration = Duration::from_millis(5);
/// How long clients wait for that if the sites are known from the disk.
const MOMENT: Duration = Duration::from_millis(500);

/// Takes the place of the process before, if there is one. Ends with `stop`.
///
/// # Errors
/// Never.
pub(super) async fn take_over(edge: Arc<Edge>, stop: CancellationToken) -> Result<(), RunError> {
    if handover::has_predecessor() {
        stop.run_until_cancelled(enter(edge)).await;
        handover::reach(Step::Begun); // also at a stop: listeners wait for it
    }
    stop.cancelled().await;
    Ok(())
}

async fn enter(edge: Arc<Edge>) {
    let marked = Arc::clone(&edge);
    on_disk(move || marked.disk.iter().for_each(|disk| disk.passes_over())).await;
    handover::reach(Step::Ready);
    handover::reached(Step::Entered).await;
    // Sites and certificates of the control plane: without them, requests would fail that have worked until now.
    let Some(patience) = edge.ready_after else { return };
    let patience = if edge.journal.resumed().is_some() { patience.min(MOMENT) } else { patience };
    let told = async {
        while edge.counters.attached.load(Ordering::Relaxed) == 0 {
            sleep(SOON).await;
        }
    };
    drop(timeout(patience, told).await);
    while edge.journal.resumed().is_none() && !edge.is_attached() {
        sleep(SOON).await; // sites are still arriving
    }
    if edge.counters.attached.load(Ordering::Relaxed) == 0 {
        warn!("no control replica answers: accepting clients with the last known state");
    }
    on_disk(move || edge.take_certificates()).await; // or waits for the stream, which may do so now
}

async fn on_disk(work: impl FnOnce() + Send + 'static) {
    if let Err(error) = sys::blocking(work).await {
        error!(%error, "a startup step failed");
    }
}
