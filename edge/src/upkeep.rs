//! Periodic tasks: closes idle upstream connections, updates breakers, runs health checks, expires
//! pins, takes over the folder of the disk, keeps error pages, and looks for renewed certificates and saved
//! functions.

mod error_pages;
pub(crate) mod memory;
mod origin_checks;
pub(crate) mod sweep;
mod traffic;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::tasks::Tasks;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::error::RunError;
use crate::functions::watch::watch;
use crate::state::Edge;
use crate::state::problems;
use crate::tls::since_1970;
use crate::upkeep::origin_checks::OriginChecks;

/// Interval of these tasks: a connection exceeds its idle timeout by no more than this.
const PAUSE: Duration = Duration::from_secs(1);
/// Time after which what is popular is offered to the disk again.
const POPULAR: Duration = Duration::from_secs(300);

/// Interval at which certificates are looked at.
const LOOK: Duration = Duration::from_secs(10);

/// Maintains the upstreams and pins of `edge` until `stop`.
///
/// # Errors
/// Never: failing upstreams do not stop the edge.
pub(crate) async fn upkeep(edge: Arc<Edge>, stop: CancellationToken) -> Result<(), RunError> {
    let (mut checks, mut of_origins) = (Tasks::new(), OriginChecks::default());
    let renewing = renew(Arc::clone(&edge));
    checks.spawn(stop.clone().run_until_cancelled_owned(renewing));
    let keeping = error_pages::keep_pages(Arc::clone(&edge));
    checks.spawn(stop.clone().run_until_cancelled_owned(keeping));
    // With a journal the folder is its own: trying to get it again would note there that it went on without it.
    let has_folder = edge.journal.is_kept();
    if !has_folder && edge.disk.as_ref().is_some_and(|disk| disk.is_waiting()) {
        checks.spawn(stop.clone().run_until_cancelled_owned(take_disk(Arc::clone(&edge))));
    }
    if edge.disk.is_some() {
        checks.spawn(stop.clone().run_until_cancelled_owned(keep_popular(Arc::clone(&edge))));
    }
    let (mut is_watching, mut minute) = (false, 0);
    of_origins.follow(&edge, &edge.list_upstreams());
    while stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        let now = edge.clock.mono();
        edge.store.unpin(now);
        for site in edge.sites.load().all() {
            site.limits().for_each(|limit| limit.counts().counters.sweep());
        }
        if let Some(disk) = &edge.disk {
            edge.disk_validity.set_loading(disk.is_loading());
            disk.open_bodies.prune();
            disk.maintain_writes(&edge.store);
        }
        let upstreams = edge.list_upstreams();
        for upstream in &upstreams {
            upstream.reap(now);
            upstream.guard.tick(now);
            upstream.bulkhead.relieve(now);
        }
        of_origins.follow(&edge, &upstreams);
        problems::refresh(&edge);
        traffic::maintain_traffic(&edge, &mut minute).await;
        let functions = &edge.functions;
        if !is_watching && !functions.shelf.files().is_empty() {
            let watching = watch(Arc::clone(&functions.shelf), Arc::clone(&functions.loading));
            checks.spawn(stop.clone().run_until_cancelled_owned(watching));
            is_watching = true;
        }
    }
    Ok(())
}

/// Whether any file has to be looked at.
fn has_files(edge: &Edge) -> bool {
    let settings = edge.settings();
    edge.tls.is_some()
        || edge.certificate.server_config().is_some()
        || settings.countries.have_file()
        || edge.list_upstreams().iter().any(|one| one.tls.is_some() || one.bucket.is_some())
}

/// Gets the folder of the disk when another process has left it, and offers it what has become popular
/// meanwhile.
async fn take_disk(edge: Arc<Edge>) -> Option<Infallible> {
    handover::reached(Step::Alone).await;
    while edge.disk.as_ref()?.is_waiting() {
        let edge = Arc::clone(&edge);
        let take = move || {
            let Some(disk) = &edge.disk else { return };
            if let Some(taken) = disk.take() {
                disk.take_over(taken, &edge.journal);
                edge.store.offer_all();
            }
        };
        if let Err(error) = sys::blocking(take).await {
            tracing::error!(%error, "cannot check the disk cache folder");
        }
        sleep(PAUSE).await;
    }
    None
}

/// Offers the disk again what is popular. While memory answers, the copy there grows old and would go: then
/// a killed edge had lost what is asked for most.
async fn keep_popular(edge: Arc<Edge>) -> Option<Infallible> {
    loop {
        sleep(POPULAR).await;
        let edge = Arc::clone(&edge);
        if let Err(error) = sys::blocking(move || edge.store.offer_all()).await {
            tracing::error!(%error, "cannot queue popular responses for the disk");
        }
    }
}

/// Keeps certificates, session tickets and what proves origins up to date, forever. Files may be slow: they are read
/// on a thread that serves no clients.
async fn renew(edge: Arc<Edge>) -> Option<Infallible> {
    loop {
        if has_files(&edge) {
            let looking = Arc::clone(&edge);
            if let Err(error) = sys::blocking(move || look(&looking)).await {
                tracing::error!(%error, "cannot check for renewed certificates");
            }
        }
        sleep(LOOK).await;
    }
}

/// Takes over files that have changed. Blocks.
fn look(edge: &Edge) {
    let now = since_1970(edge.clock.now().wall);
    let settings = edge.settings.load_full();
    edge.certificate.look();
    settings.countries.look();
    edge.secrets.refresh();
    if let Some(tls) = &edge.tls {
        tls.shown.renew(now);
        edge.take_certificates();
    }
    edge.list_upstreams().iter().for_each(|upstream| upstream.renew(now));
}
