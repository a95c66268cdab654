//! Both sides of an upgrade of an edge. [`handover`] has the steps, and
//! [`meridian_edge_cache::disk::upgrade`] those of the disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::sys::{self};
use meridian_edge_base::error::RunError;
use meridian_edge_cache::disk::Disk;
use meridian_edge_cache::disk::upgrade::{Predecessor, Successor};
use meridian_edge_proxy::state::Edge;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::{error, warn};

use crate::upkeep::try_acquire_disk;

/// How often to check whether the disk and the change stream are ready.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Max time that clients wait for the stream to catch up if the sites were restored from disk.
const RESUMED_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the last transfers of an old process may use its memory cache.
const KEEP_MEMORY_FOR: Duration = Duration::from_secs(60);

/// Requests the disk from the process that this one replaces, if there is one. Blocks.
pub(super) fn request_disk(config: &EdgeConfig) -> Option<Predecessor> {
    config.disk.as_ref()?;
    Predecessor::request_disk(handover::take_predecessor_link()?)
}

/// Closes the disk after `stop`: at once for a new process that waits for it, and otherwise when
/// `serving` is empty.
pub(super) async fn release_disk(
    edge: Arc<Edge>,
    disk: Arc<Disk>,
    stop: CancellationToken,
    serving: TaskTracker,
) -> Result<(), RunError> {
    if let Some(successor) = wait_for_successor(&edge, &disk, &stop).await {
        handover::wait_for_announcers().await; // the journal must have all that this process has reported
        successor.hand_over(&disk, &edge.journal, &edge.store, serving.wait()).await;
        return Ok(());
    }
    serving.wait().await; // running requests may read bodies from disk
    edge.store.persist_popular();
    disk.close();
    Ok(())
}

/// Prepares the disk for each new process. After `stop`, returns the one that has replaced this one.
async fn wait_for_successor(
    edge: &Arc<Edge>,
    disk: &Arc<Disk>,
    stop: &CancellationToken,
) -> Option<Successor> {
    loop {
        let link = stop.run_until_cancelled(handover::wait_for_successor_link()).await?;
        if !edge.journal.is_persistent() {
            continue;
        }
        let prepare = run_blocking({
            let edge = Arc::clone(edge);
            let disk = Arc::clone(disk);
            let stop = stop.clone();
            move || disk.persist_all(&edge.store, &stop)
        });
        if let Ok(mut successor) =
            stop.run_until_cancelled(Successor::accept(link, disk, prepare)).await?
            && stop.run_until_cancelled(successor.wait_until_closed()).await.is_none()
        {
            return handover::is_replaced().then_some(successor);
        }
    }
}

/// Takes over from the previous process, if there is one. Ends with `stop`.
///
/// `registration_delay` is dropped once the edge may register. Registering while the disk arrives
/// would look like a run without it, which costs the cache. `serving` keeps the link to the next
/// process open while the old one may still send changes.
///
/// # Errors
/// Never.
pub(super) async fn take_over(
    edge: Arc<Edge>,
    predecessor: Option<Predecessor>,
    registration_delay: DropGuard,
    serving: TaskTrackerToken,
    stop: CancellationToken,
) -> Result<(), RunError> {
    if handover::has_predecessor() {
        // Ignore the old process's disk if this one has its own: the configuration may name another
        // folder.
        let predecessor = predecessor.filter(|_| !edge.journal.is_persistent());
        let gets_disk = predecessor.is_some();
        let unfollow = CancellationToken::new();
        let outlasting = async {
            stop.cancelled().await;
            handover::outlast_predecessor().await;
            unfollow.cancel();
        };
        let following = async {
            if let Some(old) = predecessor
                && let Err(error) =
                    old.apply_changes(&edge.journal, &edge.store, &edge.clock, &unfollow).await
            {
                warn!(%error, "cannot receive the last purges of the old process");
            }
        };
        let starting = async {
            stop.run_until_cancelled(prepare_takeover(&edge, gets_disk, registration_delay)).await;
            handover::advance_to(Step::Accepting); // also on shutdown: listeners wait for this step
        };
        tokio::join!(following, starting, outlasting);
    } else {
        drop(registration_delay);
    }
    stop.cancelled().await;
    drop(serving);
    Ok(())
}

/// Empties the memory cache if the drain after an upgrade is long: the new process needs the memory.
///
/// # Errors
/// Never.
pub(super) async fn release_memory(
    edge: Arc<Edge>,
    stop: CancellationToken,
    serving: TaskTracker,
) -> Result<(), RunError> {
    stop.cancelled().await;
    if timeout(KEEP_MEMORY_FOR, serving.wait()).await.is_err() && handover::is_replaced() {
        edge.store.set_capacity(0);
    }
    Ok(())
}

async fn prepare_takeover(edge: &Arc<Edge>, gets_disk: bool, registration_delay: DropGuard) {
    let disk_edge = Arc::clone(edge);
    run_blocking(move || disk_edge.disk.iter().for_each(|disk| disk.mark_bypassed())).await;
    handover::advance_to(Step::Ready);
    handover::wait_for(Step::OldStopped).await;
    let Some(disk) = edge.disk.as_ref().filter(|_| gets_disk) else {
        drop(registration_delay);
        return wait_for_sites(Arc::clone(edge)).await;
    };
    // New clients wait meanwhile: without the disk, they would get errors if the origin is down.
    let usable = async {
        while disk.is_waiting() {
            sleep(POLL_INTERVAL).await;
            try_acquire_disk(edge).await;
        }
        drop(registration_delay);
        wait_for_sites(Arc::clone(edge)).await;
        while disk.is_loading() || is_catching_up(edge) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let limit = edge.settings().accept.drain_timeout.get() / 2;
    if timeout(limit, usable).await.is_err() {
        warn!(
            "accepting clients before the disk cache is ready: half of accept.drain_timeout is over"
        );
        wait_for_sites(Arc::clone(edge)).await;
    }
}

/// Whether a replica is sending missed purges. Until it is done, responses on disk are hidden.
fn is_catching_up(edge: &Edge) -> bool {
    edge.counters.control_reachable.load(Ordering::Relaxed) == 1
        && edge.counters.caught_up.load(Ordering::Relaxed) == 0
}

/// Waits for the sites and certificates of the control plane: without them, requests that worked
/// until now would fail.
async fn wait_for_sites(edge: Arc<Edge>) {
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
        error!(%error, "a step of the upgrade failed");
    }
}
