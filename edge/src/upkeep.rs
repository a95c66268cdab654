//! Periodic tasks: closes idle upstream connections, updates breakers, runs health checks, expires
//! pins, acquires the disk cache directory, refreshes error pages, samples the traffic history, and
//! reloads changed certificates and function files.

mod error_pages;
pub(crate) mod memory;
mod origin_checks;
pub(crate) mod sweep;
mod traffic_history;

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::sys::{self};
use meridian_control_node::tasks::Tasks;
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::function_runtime::file_watcher::watch_function_files;
use meridian_edge_proxy::state::{Edge, problems};
use meridian_edge_proxy::tls::unix_time;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::upkeep::origin_checks::OriginChecks;

/// Interval of these tasks: a connection exceeds its idle timeout by no more than this.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which popular responses are queued for the disk cache again.
const REWRITE_INTERVAL: Duration = Duration::from_secs(300);

/// Interval at which certificate and key files are checked for changes.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains the upstreams and pins of `edge` until `stop`.
///
/// # Errors
/// Never: failing upstreams do not stop the edge.
pub(crate) async fn run_maintenance(
    edge: Arc<Edge>,
    stop: CancellationToken,
) -> Result<(), RunError> {
    let mut tasks = Tasks::new();
    let mut health_checks = OriginChecks::default();
    let reloading = watch_files(Arc::clone(&edge));
    tasks.spawn(stop.clone().run_until_cancelled_owned(reloading));
    let refreshing = error_pages::refresh_error_pages(Arc::clone(&edge));
    tasks.spawn(stop.clone().run_until_cancelled_owned(refreshing));
    let sampling = traffic_history::sample_traffic(Arc::clone(&edge));
    tasks.spawn(stop.clone().run_until_cancelled_owned(sampling));
    // With a journal, this process already owns the directory. Trying to acquire it again would
    // record there that the edge ran without it.
    let owns_dir = edge.journal.is_persistent();
    if !owns_dir && edge.disk.as_ref().is_some_and(|disk| disk.is_waiting()) {
        tasks.spawn(stop.clone().run_until_cancelled_owned(acquire_disk(Arc::clone(&edge))));
    }
    if edge.disk.is_some() {
        tasks.spawn(stop.clone().run_until_cancelled_owned(rewrite_popular(Arc::clone(&edge))));
    }
    if edge.disk.is_some() && edge.shield_protocol.is_some() {
        tasks.spawn(stop.clone().run_until_cancelled_owned(save_tombstones(Arc::clone(&edge))));
    }
    let mut is_watching = false;
    health_checks.sync_with(&edge, &edge.list_upstreams());
    while stop.run_until_cancelled(sleep(sys::align_period(TICK_INTERVAL))).await.is_some() {
        let now = edge.clock.mono();
        edge.store.expire_pins(now);
        edge.cursors.expire_interim(now);
        for site in edge.sites.load().all() {
            site.limits().for_each(|limit| limit.state().counters.sweep());
        }
        if let Some(disk) = &edge.disk {
            edge.disk_validity.set_loading(disk.is_loading());
            disk.open_bodies.prune();
            disk.maintain_writes(&edge.store);
        }
        let upstreams = edge.list_upstreams();
        edge.peers.update(|_| {}); // expires what siblings have reported
        edge.peers.load().siblings.siblings.iter().for_each(|it| it.upstream.close_idle(now));
        for upstream in upstreams.iter().chain(&edge.peers.load().others) {
            upstream.close_idle(now);
            upstream.guard.tick(now);
            upstream.bulkhead.offload_slow(now);
        }
        health_checks.sync_with(&edge, &upstreams);
        problems::refresh(&edge);
        maintain_traffic(&edge).await;
        let functions = &edge.functions;
        if !is_watching && !functions.code_store.files().is_empty() {
            let watching = watch_function_files(
                Arc::clone(&functions.code_store),
                Arc::clone(&functions.loader),
            );
            tasks.spawn(stop.clone().run_until_cancelled_owned(watching));
            is_watching = true;
        }
    }
    Ok(())
}

/// Whether any file has to be checked for changes.
fn has_reloadable_files(edge: &Edge) -> bool {
    let settings = edge.settings();
    edge.tls.is_some()
        || edge.certificate.tls().is_some()
        || settings.geoip.has_file()
        || edge
            .list_upstreams()
            .iter()
            .any(|upstream| upstream.tls.is_some() || upstream.bucket.is_some())
}

/// Acquires the disk cache directory once another process has released it.
async fn acquire_disk(edge: Arc<Edge>) -> Option<!> {
    let disk = edge.disk.as_ref()?;
    handover::wait_for(Step::Accepting).await;
    while disk.is_waiting() {
        // Retry as soon as the old process exits, which releases a disk that it has failed to pass
        // on.
        let has_exited = timeout(TICK_INTERVAL, handover::wait_for(Step::OldExited)).await.is_ok();
        try_acquire_disk(&edge).await;
        if has_exited {
            sleep(TICK_INTERVAL).await;
        }
    }
    None
}

/// Acquires the disk cache directory if it is free, and queues the responses that have become popular
/// meanwhile for writing.
pub(crate) async fn try_acquire_disk(edge: &Arc<Edge>) {
    let edge = Arc::clone(edge);
    let acquire = move || {
        if edge.disk.as_ref().is_some_and(|disk| disk.try_take_over(&edge.journal)) {
            edge.store.persist_popular();
        }
    };
    if let Err(error) = sys::blocking(acquire).await {
        tracing::error!(%error, "cannot check the disk cache folder");
    }
}

/// Periodically writes the tombstones, so that a crash loses only the last ones.
async fn save_tombstones(edge: Arc<Edge>) -> Option<!> {
    loop {
        sleep(sys::align_period(TICK_INTERVAL)).await;
        let disk = Arc::clone(edge.disk.as_ref()?);
        if let Err(error) = sys::blocking(move || disk.save_tombstones()).await {
            tracing::error!(%error, "cannot write the list of withdrawn pages");
        }
    }
}

/// Periodically queues popular responses for the disk again. While memory serves them, their disk
/// copies age and would be evicted, so a killed edge would lose its hottest responses.
async fn rewrite_popular(edge: Arc<Edge>) -> Option<!> {
    loop {
        sleep(REWRITE_INTERVAL).await;
        let edge = Arc::clone(&edge);
        if let Err(error) = sys::blocking(move || edge.store.persist_popular()).await {
            tracing::error!(%error, "cannot queue popular responses for the disk");
        }
    }
}

/// Keeps certificates, session tickets and the TLS files of origins up to date, forever. Files may
/// be slow: they are read on a thread that serves no clients.
async fn watch_files(edge: Arc<Edge>) -> Option<!> {
    loop {
        if has_reloadable_files(&edge) {
            let task_edge = Arc::clone(&edge);
            if let Err(error) = sys::blocking(move || reload_changed_files(&task_edge)).await {
                tracing::error!(%error, "cannot check for renewed certificates");
            }
        }
        sleep(FILE_CHECK_INTERVAL).await;
    }
}

/// Reloads files that have changed. Blocks.
fn reload_changed_files(edge: &Edge) {
    let now = unix_time(edge.clock.now().wall);
    let settings = edge.settings.load_full();
    edge.certificate.refresh();
    settings.geoip.reload();
    edge.secrets.reload_keys();
    if let Some(tls) = &edge.tls {
        tls.client_tls.renew(now);
        edge.install_certificates();
    }
    edge.list_upstreams().iter().for_each(|upstream| upstream.reload_files(now));
}

/// Ends idle tails, and replays trials. Call it once a second.
async fn maintain_traffic(edge: &Edge) {
    let now = edge.clock.now();
    edge.traffic.refill_samplers();
    edge.traffic.tails.expire(now.mono);
    let trials = Arc::clone(&edge.trials);
    if trials.is_active()
        && let Err(error) = sys::blocking(move || trials.replay_queued(now.mono)).await
    {
        tracing::error!(%error, "cannot replay a trial");
    }
}
