//! An origin server for edges, or a stand-in for tests.
//!
//! - [`bind`], [`run`]: start and stop; [`error`]: errors of both
//! - `bounds`: converts configured limits
//! - `serve`: handles a request; `target`: its path and query; `faults`: delay, 5xx, cut;
//!   `account`, `counts`, `metrics`: counters
//! - `settings`: what a changed configuration replaces
//! - `content`: the served content; `folder`, `trace`, `sample`: its three kinds; `version`:
//!   versions of a file; [`synthetic`]: bytes of a trace's objects; `representation`: the result of
//!   a lookup, with its type ([`media`]) and [`charset`]; `listing`: lists of paths;
//!   [`private_key`]: files that are left out
//! - [`releases`]: published sites, which replace the content; [`manifest`]: the files of a release;
//!   [`versioned_name`]: which of them are versions of each other
//! - `answer`: conditions and ranges; `caching`: header fields; `body`: sends the bytes
//! - `orders`: an order book with idempotent writes; `idempotency`, `turns`: keys and their locks;
//!   `received`: bodies of requests; `moment`: times
//! - `admin`: the admin listener
//!
//! Absent on purpose: the work of edges, which the origin only counts by `Via`, and precompressed
//! variants.

mod bounds;

mod serve;

mod account;
mod counts;
mod faults;
mod metrics;
pub mod target;

mod content;
mod listing;
mod settings;

mod folder;
pub mod private_key;
mod sample;
mod trace;

pub mod versioned_name;

pub mod manifest;
pub mod releases;

pub mod charset;
pub mod media;
mod representation;
pub mod synthetic;
mod version;

mod answer;
mod body;
mod caching;

mod idempotency;
mod moment;
mod orders;
mod received;
mod turns;

mod admin;

pub mod error;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use meridian_config::loopback::LoopbackGuard;
use meridian_config::origin;
use meridian_control_node::identity::Identity;
use meridian_control_node::listener;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys::{self, TcpListener, handover};
use meridian_control_node::tasks::Tasks;
use meridian_control_tls::node_role::NodeRole;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::admin::{Admin, Operators};
use crate::bounds::{count, limits_of};
use crate::counts::Counts;
use crate::error::RunError;
use crate::faults::Faults;
use crate::metrics::Metrics;
use crate::orders::Orders;
use crate::releases::Releases;
use crate::serve::{Data, Site};
use crate::settings::{Current, Settings};

/// The future of a running origin. Boxed, so that callers do not compile it again.
pub type Running = Pin<Box<dyn Future<Output = Result<(), RunError>> + Send>>;

/// Runs an origin until `stop`, then drains it.
///
/// # Errors
/// If a file or address in the configuration is unusable, before any request is answered; or for an
/// internal error.
pub async fn run(config: origin::Origin, stop: CancellationToken) -> Result<(), RunError> {
    bind(config).await?.serve(stop).await
}

/// Like [`run`], with the configuration of `reloads` and all that it takes over later.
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

/// Has `reloads` change the settings of `site` from now on.
fn take_from(
    reloads: Arc<Reloader<origin::Origin>>,
    site: &Arc<Site>,
) -> Arc<Reloader<origin::Origin>> {
    let site = Arc::downgrade(site);
    reloads.set_handler(move |config| {
        let site = site.upgrade().ok_or("the origin has stopped")?;
        let settings = Settings::read(config, &site.metrics, Some(&site.settings.get()));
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

/// Like [`bind`], with the random numbers that select requests for faults.
///
/// # Errors
/// Like [`bind`].
pub async fn bind_with(
    config: origin::Origin,
    rng: impl Rng + Send + 'static,
) -> Result<Origin, RunError> {
    // The task ends with its blocking work; a panic in it becomes ours.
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
    let broken = |source| RunError::Listen { key, address, source };
    let listener = sys::listen(address).await.map_err(broken)?;
    let bound = listener.local_addr().map_err(broken)?;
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

/// An origin with open listeners that does not answer yet.
#[derive(Debug)]
pub struct Origin {
    prepared: Prepared,
    data: TcpListener,
    admin: TcpListener,
    addresses: Addresses,
    reloads: Arc<Reloader<origin::Origin>>,
}

impl Origin {
    /// Its addresses, with the actual ports if 0 was configured.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Serves until `stop`, then drains the data listener, and finally the admin listener, which
    /// meanwhile reports that the origin is stopping.
    ///
    /// # Errors
    /// An internal error.
    pub fn serve(self, stop: CancellationToken) -> Running {
        Box::pin(self.served(stop))
    }

    async fn served(self, stop: CancellationToken) -> Result<(), RunError> {
        let Prepared { config, site } = self.prepared;
        let limits = &config.limits;
        let site = Arc::new(Site { stop: stop.clone(), ..site });
        let of_connections = Limits { tls: site.identity.tls(), ..limits_of(limits) };
        let admin = Admin {
            site: Arc::clone(&site),
            reloads: take_from(self.reloads, &site),
            guard: LoopbackGuard::new(self.addresses.admin)
                .with_hosts(&config.admin_hosts, [config.name.as_str()]),
            max_faults: count(limits.max_faults.get()),
            body_size: limits.body_size,
            body_timeout: limits.header_timeout,
        };
        let stop_admin = CancellationToken::new();
        let mut tasks = Tasks::new();
        tasks.spawn(handover::take_over(stop_admin.clone()));
        let data = listener::serve(self.data, of_connections.clone(), Data(site), stop);
        let data_ends = stop_admin.clone().drop_guard();
        tasks.spawn(async move {
            data.await;
            drop(data_ends); // also after a panic
        });
        let admin = Operators(Arc::new(admin));
        tasks.spawn(listener::serve(self.admin, of_connections, admin, stop_admin));
        tracing::info!(
            name = %config.name,
            listen = %self.addresses.data,
            admin = %self.addresses.admin,
            "origin ready"
        );
        let mut outcome = Ok(());
        while let Some(ended) = tasks.join_next().await {
            outcome = outcome.and(ended.map_err(RunError::Panicked));
        }
        outcome
    }
}

/// Everything that is checked and read before a listener opens.
#[derive(Debug)]
struct Prepared {
    config: origin::Origin,
    /// Its cancellation token is set later.
    site: Site,
}

impl Prepared {
    /// Blocks.
    fn new(config: origin::Origin, rng: Box<dyn Rng + Send>) -> Result<Self, RunError> {
        if !config.admin.ip().to_canonical().is_loopback() && config.token.is_empty() {
            return Err(RunError::Unguarded(config.admin));
        }
        let site = site(&config, rng)?;
        Ok(Self { config, site })
    }
}

fn orders(config: &origin::Origin, metrics: &Arc<Metrics>) -> Result<Option<Orders>, RunError> {
    let Some(path) = &config.orders.file else { return Ok(None) };
    let open = Orders::open(path, &config.orders, &config.limits, metrics);
    open.map(Some).map_err(|source| RunError::Orders { path: path.clone(), source })
}

fn site(config: &origin::Origin, rng: Box<dyn Rng + Send>) -> Result<Site, RunError> {
    let (limits, metrics) = (&config.limits, Arc::new(Metrics::new()));
    let settings = Settings::read(config, &metrics, None)?;
    let releases = config.releases.folder.as_deref();
    Ok(Site {
        identity: Identity::read(config.identity.as_ref(), NodeRole::Origin)?,
        settings: Current::new(settings),
        releases: releases.map(|folder| Releases::open(folder, &config.releases)).transpose()?,
        orders: orders(config, &metrics)?,
        counts: Arc::new(Counts::new(
            count(limits.max_counted_paths.get()),
            count(limits.max_counted_edges.get()),
        )),
        faults: Arc::new(Faults::none(rng)),
        held: Semaphore::new(count(limits.max_held.get())),
        max_ranges: count(limits.max_ranges.get()),
        metrics,
        stop: CancellationToken::new(),
    })
}
