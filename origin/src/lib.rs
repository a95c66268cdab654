//! An origin server for edges, or a stand-in for tests.
//!
//! - [`bind`], [`run`]: start and stop; [`error`]: errors of both
//! - `request_limits`: converts configured limits
//! - [`file_server`]: serves a directory inside another process
//! - `serve`: handles a request; `target`: its path and query; `faults`: delay, 5xx, cut;
//!   `request_tracker`, `counts`, `metrics`: counters
//! - `settings`: what a changed configuration replaces
//! - `content`: the served content; `directory`, `trace`, `sample`: its three kinds; `version`:
//!   versions of a file; [`synthetic`]: bytes of a trace's objects; `representation`: the result of
//!   a lookup, with its type ([`media`]); `listing`: lists of paths;
//!   [`secrets`], [`php`]: files that are left out; `live`: playlists of live streams; `open_file`,
//!   `platform`: reading files
//! - [`releases`]: published sites, which replace the content; [`manifest`]: the files of a release;
//!   [`versioned_name`]: which of them are versions of each other
//! - `response`: conditions and ranges; `caching`: header fields; `body`: sends the bytes
//! - `orders`: an order book with idempotent writes; `idempotency`, `key_locks`: keys and their locks;
//!   `request_body`: bodies of requests; `timestamp`: times
//! - `admin`: the admin listener
//!
//! Absent on purpose: the work of edges, which the origin only counts by `CDN-Loop`, and precompressed
//! variants.

mod request_limits;

pub mod file_server;

mod serve;

mod counts;
mod faults;
mod metrics;
mod request_tracker;
pub mod target;

mod content;
mod listing;
mod settings;

mod directory;
pub mod php;
mod sample;
pub mod secrets;
mod trace;

pub mod versioned_name;

pub mod manifest;
pub mod releases;

mod live;
pub mod media;
mod open_file;
mod platform;
mod representation;
pub mod synthetic;
mod version;

mod body;
mod caching;
mod response;

mod idempotency;
mod key_locks;
mod orders;
mod request_body;
mod timestamp;

mod admin;

pub mod error;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use meridian_config::loopback::LoopbackGuard;
use meridian_config::origin;
use meridian_control_node::identity::Identity;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys::{self, TcpListener, handover};
use meridian_control_node::tasks::Tasks;
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_http::server::service_listener::{self, ListenerConfig};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::admin::{Admin, AdminService};
use crate::counts::RequestCounts;
use crate::error::RunError;
use crate::faults::Faults;
use crate::metrics::Metrics;
use crate::orders::OrderService;
use crate::releases::Releases;
use crate::request_limits::{configure_listener, to_usize};
use crate::serve::{DataService, OriginState};
use crate::settings::{Settings, SharedSettings};

/// Paths with their own request count: the objects of the largest trace.
const MAX_COUNTED_PATHS: usize = 1_000_000;
/// Edges with their own request count.
const MAX_COUNTED_EDGES: usize = 1_000;

/// The future of a running origin. Boxed, so that callers do not compile it again.
pub type ServeFuture = Pin<Box<dyn Future<Output = Result<(), RunError>> + Send>>;

/// Runs an origin until `stop`, then drains it.
///
/// # Errors
/// If a file or address in the configuration is unusable, before any request is served; or for an
/// internal error.
pub async fn run(config: origin::Origin, stop: CancellationToken) -> Result<(), RunError> {
    bind(config).await?.serve(stop).await
}

/// Like [`run`], with the configuration from `reloads`, including later reloads.
///
/// # Errors
/// Like [`run`].
pub async fn run_reloading(
    reloads: Arc<Reloader<origin::Origin>>,
    stop: CancellationToken,
) -> Result<(), RunError> {
    let origin = bind(reloads.running()).await?;
    Origin { reloads, ..origin }.serve(stop).await
}

/// Registers a callback with `reloads` that replaces the settings of `site`.
fn register_reload(
    reloads: Arc<Reloader<origin::Origin>>,
    site: &Arc<OriginState>,
) -> Arc<Reloader<origin::Origin>> {
    // A weak reference, so that the reload handler does not keep a stopped origin alive.
    let site = Arc::downgrade(site);
    reloads.set_handler(move |config| {
        let site = site.upgrade().ok_or("the origin has stopped")?;
        let settings = Settings::load(config, &site.metrics, Some(&site.settings.get()));
        site.settings.replace(settings.map_err(|error| error.to_string())?);
        Ok(())
    });
    reloads
}

/// Checks the configuration and opens both listeners. New connections wait until [`Origin::serve`].
///
/// # Errors
/// If a file or address in the configuration is unusable.
pub async fn bind(config: origin::Origin) -> Result<Origin, RunError> {
    bind_with(config, StdRng::from_rng(&mut rand::rng())).await
}

/// Like [`bind`], with the random number generator that selects requests for faults.
///
/// # Errors
/// Like [`bind`].
pub async fn bind_with(
    config: origin::Origin,
    rng: impl Rng + Send + 'static,
) -> Result<Origin, RunError> {
    // The task ends with its blocking work; a panic in it is propagated.
    let prepared = spawn_blocking(move || Prepared::new(config, Box::new(rng))).await??;
    let (data, data_address) = listen("listen", prepared.config.listen).await?;
    let (admin, admin_address) = listen("admin", prepared.config.admin).await?;
    let addresses = Addresses { data: data_address, admin: admin_address };
    let reloads = Reloader::new(prepared.config.clone(), None);
    Ok(Origin { prepared, data, admin, addresses, reloads })
}

/// Opens a listener for the configuration key `key`, and returns its address.
async fn listen(
    key: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), RunError> {
    let to_error = |source| RunError::Listen { key, address, source };
    let listener = sys::listen(address).await.map_err(to_error)?;
    let bound = listener.local_addr().map_err(to_error)?;
    Ok((listener, bound))
}

/// Addresses of an origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// Listener for edges.
    pub data: SocketAddr,
    /// Listener for faults, counts, metrics and health.
    pub admin: SocketAddr,
}

/// An origin with open listeners that does not serve requests yet.
#[derive(Debug)]
pub struct Origin {
    prepared: Prepared,
    data: TcpListener,
    admin: TcpListener,
    addresses: Addresses,
    reloads: Arc<Reloader<origin::Origin>>,
}

impl Origin {
    /// The bound addresses, with the actual ports if 0 was configured.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Serves until `stop`, then drains the data listener, and finally the admin listener, which
    /// meanwhile reports that the origin is stopping.
    ///
    /// # Errors
    /// An internal error.
    pub fn serve(self, stop: CancellationToken) -> ServeFuture {
        Box::pin(self.serve_inner(stop))
    }

    async fn serve_inner(self, stop: CancellationToken) -> Result<(), RunError> {
        let Prepared { config, site } = self.prepared;
        let limits = &config.limits;
        let site = Arc::new(OriginState { stop: stop.clone(), ..site });
        let listener = ListenerConfig { tls: site.identity.tls(), ..configure_listener(limits) };
        let admin = Admin {
            site: Arc::clone(&site),
            reloads: register_reload(self.reloads, &site),
            guard: LoopbackGuard::new(self.addresses.admin)
                .with_hosts(&config.admin_hosts, [config.name.as_str()]),
            pager: listing::Pager::default(),
            body_size: limits.body_size,
            body_timeout: limits.header_timeout,
        };
        let stop_admin = CancellationToken::new();
        let mut tasks = Tasks::new();
        tasks.spawn(handover::take_over(stop_admin.clone()));
        let data = service_listener::serve(self.data, listener.clone(), DataService(site), stop);
        let stop_guard = stop_admin.clone().drop_guard();
        tasks.spawn(async move {
            data.await;
            drop(stop_guard); // also after a panic
        });
        let admin = AdminService(Arc::new(admin));
        tasks.spawn(service_listener::serve(self.admin, listener, admin, stop_admin));
        tracing::info!(
            name = %config.name,
            listen = %self.addresses.data,
            admin = %self.addresses.admin,
            "origin ready"
        );
        let mut outcome = Ok(());
        while let Some(result) = tasks.join_next().await {
            outcome = outcome.and(result.map_err(RunError::Panicked));
        }
        outcome
    }
}

/// Everything that is checked and read before a listener opens.
#[derive(Debug)]
struct Prepared {
    config: origin::Origin,
    /// The shared state. Its `stop` token is replaced when serving starts.
    site: OriginState,
}

impl Prepared {
    /// Checks `config` and reads its files. Blocks.
    fn new(config: origin::Origin, rng: Box<dyn Rng + Send>) -> Result<Self, RunError> {
        if !config.admin.ip().to_canonical().is_loopback() && config.token.is_empty() {
            return Err(RunError::AdminWithoutToken(config.admin));
        }
        let site = build_site(&config, rng)?;
        Ok(Self { config, site })
    }
}

fn open_orders(
    config: &origin::Origin,
    metrics: &Arc<Metrics>,
) -> Result<Option<OrderService>, RunError> {
    let Some(path) = &config.orders.file else { return Ok(None) };
    let open = OrderService::open(path, &config.orders, &config.limits, metrics);
    open.map(Some).map_err(|source| RunError::Orders { path: path.clone(), source })
}

fn build_site(config: &origin::Origin, rng: Box<dyn Rng + Send>) -> Result<OriginState, RunError> {
    let limits = &config.limits;
    let metrics = Arc::new(Metrics::new());
    let settings = Settings::load(config, &metrics, None)?;
    let releases = config.releases.folder.as_deref();
    Ok(OriginState {
        identity: Identity::read(config.identity.as_ref(), NodeRole::Origin)?,
        settings: SharedSettings::new(settings),
        releases: releases.map(|dir| Releases::open(dir, &config.releases)).transpose()?,
        orders: open_orders(config, &metrics)?,
        counts: Arc::new(RequestCounts::new(MAX_COUNTED_PATHS, MAX_COUNTED_EDGES)),
        faults: Arc::new(Faults::new(rng)),
        hold_permits: Semaphore::new(to_usize(limits.max_held.get())),
        metrics,
        stop: CancellationToken::new(),
    })
}
