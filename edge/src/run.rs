//! Runs an edge: builds everything, opens the listeners, serves, and drains.

use std::net::{SocketAddr, UdpSocket};
use std::num::{NonZeroU32, NonZeroUsize};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{env, io, thread};

use arc_swap::ArcSwap;
use meridian_config::edge::{Accept, Edge as EdgeConfig};
use meridian_control_node::capacity::set_memory_limit;
use meridian_control_node::identity::Identity;
use meridian_control_node::open_files::clamp_to_limit;
use meridian_control_node::reached_limits::ReachedLimits;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys::{self, ReservedListener, handover};
use meridian_control_node::tasks::Tasks;
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_base::error::RunError;
use meridian_edge_base::message::request_body_file::BodyDisk;
use meridian_edge_base::message::request_body_memory::BodyMemory;
use meridian_edge_base::message::via::{CdnLoop, Via};
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_base::sys::default_limits::{derive_max_connections, derive_max_tunnels};
use meridian_edge_base::sys::memory_file::MemoryFiles;
use meridian_edge_base::sys::{net, open_files};
use meridian_edge_cache::disk;
use meridian_edge_cache::disk::upgrade::Predecessor;
use meridian_edge_cache::purge::control_lag::ControlLag;
use meridian_edge_cache::purge::cursors::Cursors;
use meridian_edge_cache::purge::epochs::EpochLimits;
use meridian_edge_cache::purge::staleness::Staleness;
use meridian_edge_cache::store::Store;
use meridian_edge_cache::store::compressor::{Compressor, lower_priority};
use meridian_edge_cache::store::hit_estimate::{CacheSizes, HitEstimator};
use meridian_edge_cache::store::memory::MemoryTracker;
use meridian_edge_cache::store::not_stored::NotStoredLog;
use meridian_edge_http::clock::SystemClock;
use meridian_edge_http::http3::misrouted::MisroutedQueues;
use meridian_edge_http::server::accept::Listener;
use meridian_edge_http::server::connection::CoreLoad;
use meridian_edge_http::server::slots::ConnectionSlots;
use meridian_edge_http::server::tls::build_acceptor;
use meridian_edge_proxy::collapse::Collapser;
use meridian_edge_proxy::downstream::access_log::AccessLog;
use meridian_edge_proxy::downstream::counters::EdgeCounters;
use meridian_edge_proxy::downstream::tunnel::Tunnels;
use meridian_edge_proxy::function_runtime::edge_functions::EdgeFunctions;
use meridian_edge_proxy::handover::{leave, spawn_worker};
use meridian_edge_proxy::listeners::{CoreSockets, serve_clients};
use meridian_edge_proxy::request::handler::ClientHandler;
use meridian_edge_proxy::site::purger::Purger;
use meridian_edge_proxy::site::settings::EdgeSettings;
use meridian_edge_proxy::state::handover::HandoverState;
use meridian_edge_proxy::state::keep_alive::KeepAlive;
use meridian_edge_proxy::state::limit_log::LimitLog;
use meridian_edge_proxy::state::password_checks::PasswordChecks;
use meridian_edge_proxy::state::seed_queue::SeedQueue;
use meridian_edge_proxy::state::{Core, Edge};
use meridian_edge_proxy::tls::Tls;
use meridian_edge_proxy::traffic::TrafficAnalytics;
use meridian_edge_upstream::peers::PeerTable;
use meridian_edge_upstream::shield_protocol::ShieldProtocol;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::info;

use crate::admin::handlers::Admin;
use crate::control_plane::purge_stream::ChangeStream;
use crate::control_plane::registration::Registrar;
use crate::control_plane::resume::resume;
use crate::control_plane::seeder;
use crate::control_plane::site_updates::SiteRegistry;
use crate::run::public_addresses::{
    find_usual_host, https_port, list_authorities, list_site_aliases,
};
use crate::run::registrar::build_registrar;
use crate::run::test_bench::TestBench;
use crate::upkeep::memory::MemoryMonitor;
use crate::upkeep::run_maintenance;
use crate::upkeep::sweep::Sweeper;

mod certificates;
pub(crate) mod preflight;
mod public_addresses;
mod registrar;
pub(crate) mod reload;
#[cfg(test)]
mod request_tests;
pub(crate) mod site_model;
mod takeover;
pub(crate) mod test_bench;

/// Shards of the purge table: enough that purges and checks rarely contend.
const EPOCH_SHARDS: usize = 256;
/// Positions of the change stream that are remembered for comparison with other edges: 2.5 MB.
const MAX_CURSORS: usize = 16_384;
/// Purges that are remembered, so that a repeated one is not applied twice: those of a busy minute.
const MAX_PURGE_IDS: usize = 100_000;

/// The addresses of the listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub listen: SocketAddr,
    /// For clients over TLS, if enabled.
    pub tls: Option<SocketAddr>,
    /// For operators.
    pub admin: SocketAddr,
}

/// An edge with open listeners that does not serve yet.
pub struct BoundEdge {
    edge: Arc<Edge>,
    /// One per core.
    core_sockets: Vec<CoreSockets>,
    admin: ReservedListener,
    addresses: Addresses,
    registrar: Option<Registrar>,
    registry: Arc<SiteRegistry>,
    reloader: Arc<Reloader<EdgeConfig>>,
    admin_connections: usize,
    memory: MemoryMonitor,
    /// Number of compression threads.
    compressors: u16,
    predecessor: Option<Predecessor>,
}

/// The future of a running edge.
pub type EdgeFuture = Pin<Box<dyn Future<Output = Result<(), RunError>> + Send>>;

/// Runs an edge until `stop`, then drains it. Compiled here, because the simulation's own crate is optimised.
#[cfg(feature = "simulation")]
pub fn run(config: EdgeConfig, stop: CancellationToken) -> EdgeFuture {
    Box::pin(async move { bind(&config)?.serve(stop).await })
}

/// Checks the configuration, builds everything and opens the listeners. Port 0 selects a free port.
///
/// # Errors
/// If the configuration is invalid, or an address cannot be bound.
pub fn bind(config: &EdgeConfig) -> Result<BoundEdge, RunError> {
    let clock: SharedClock = Arc::new(SystemClock);
    let cores = config.cores.map_or_else(
        || thread::available_parallelism().map_or(1, NonZeroUsize::get),
        |cores| usize::from(cores.get()),
    );
    let cores = cores.max(handover::listeners_at(config.listen));
    let reloader = Reloader::new(config.clone(), None);
    let config = &mut config.clone(); // updated with the bound ports
    let misrouted = MisroutedQueues::new(cores);
    let mut core_sockets: Vec<CoreSockets> = Vec::new();
    for _ in 0..cores {
        let plain =
            bind_tcp(&mut config.listen, core_sockets.first().map(|sockets| &sockets.plain))?;
        let first = core_sockets.first().and_then(|sockets| sockets.tls.as_ref());
        let tls = config.tls.as_mut().map(|tls| bind_tcp(&mut tls.listen, first)).transpose()?;
        let udp = config.tls.as_ref().filter(|tls| tls.http3);
        let udp = udp.map(|tls| bind_udp(tls.listen)).transpose()?;
        core_sockets.push(CoreSockets { plain, tls, udp, misrouted: Arc::clone(&misrouted) });
    }
    let memory = MemoryMonitor::new(config);
    set_memory_limit(memory.limit());
    let predecessor = takeover::request_disk(config);
    let lag = Arc::new(ControlLag::new(clock.mono()));
    let registry = Arc::new(SiteRegistry::open(config, cores, &lag));
    let edge = build_edge(config, &registry, cores, clock, lag)?;
    resume(&edge, &registry);
    edge.refresh_certificates();
    edge.install_certificates(); // HTTPS starts without the control plane
    let admin = bind_tcp(&mut config.admin, None)?;
    let tls = config.tls.as_ref().map(|tls| tls.listen);
    let addresses = Addresses { listen: config.listen, tls, admin: config.admin };
    let registrar = match &config.control {
        Some(control) => {
            let lag_timeout = control.lag_timeout.get();
            let stream = ChangeStream::new(Arc::clone(&edge), Arc::clone(&registry), lag_timeout);
            Some(build_registrar(config, control, &edge, stream, config.listen, config.admin)?)
        }
        None => None,
    };
    let compressors = config.compression.workers.get();
    Ok(BoundEdge {
        edge,
        core_sockets,
        admin,
        addresses,
        registrar,
        registry,
        reloader,
        admin_connections: open_files::clamp_admin_connections(to_usize(config.admin_connections)),
        memory,
        compressors,
        predecessor,
    })
}

/// Binds `address`, and updates it with the actual port. `first` is the listener of the first core,
/// whose port is shared.
fn bind_tcp(
    address: &mut SocketAddr,
    first: Option<&ReservedListener>,
) -> Result<ReservedListener, RunError> {
    if let Some(first) = first {
        return first.share().map_err(|source| RunError::Listen { address: *address, source });
    }
    let socket = ReservedListener::bind(*address)
        .map_err(|source| RunError::Listen { address: *address, source })?;
    let bound =
        socket.address().map_err(|source| RunError::Listen { address: *address, source })?;
    *address = bound;
    Ok(socket)
}

/// A socket for HTTP/3, at the port for HTTPS.
fn bind_udp(address: SocketAddr) -> Result<UdpSocket, RunError> {
    sys::shared_datagram_socket(address).map_err(|error| {
        let source = io::Error::new(error.kind(), format!("UDP, for HTTP/3: {error}"));
        RunError::Listen { address, source }
    })
}

fn to_usize(count: NonZeroU32) -> usize {
    usize::try_from(count.get()).unwrap_or(usize::MAX)
}

pub(crate) fn build_edge(
    config: &EdgeConfig,
    registry: &SiteRegistry,
    cores: usize,
    clock: SharedClock,
    lag: Arc<ControlLag>,
) -> Result<Arc<Edge>, RunError> {
    let certificate = Identity::read(config.identity.as_ref(), NodeRole::Edge)?;
    let shield = config.shield.as_ref();
    let accept = &config.accept;
    let settings = EdgeSettings::read(config, &certificate, cores, &clock)?;
    let sites = registry.build_initial_sites(&settings.upstreams, &clock)?;
    let settings = settings.extend_stall_timeouts(sites.site_upstreams()).unwrap_or(settings);
    let max_selectors = to_usize(config.purge.max_selectors);
    let name = config.name.to_string();
    let limits = EpochLimits { selectors: max_selectors, shards: EPOCH_SHARDS };
    let (journal, disk) = disk::open(config, limits, &clock);
    let epochs = Arc::clone(&journal.epochs);
    let disk_validity = Arc::clone(&journal.validity);
    let cursors = Arc::new(Cursors::new(MAX_CURSORS));
    let memory = MemoryTracker::new(config.cache.in_flight.get());
    let site_host = config.site_url.as_deref().and_then(|url| url.split('/').nth(2));
    let traffic = config.traffic.clone().unwrap_or_default();
    let connections = find_max_connections(accept, cores);
    let tunnels =
        accept.max_tunnels.map_or_else(|| derive_max_tunnels(connections), NonZeroU32::get);
    Ok(Arc::new(Edge {
        peers: PeerTable::new(config, &certificate, cores, &clock),
        handover: HandoverState::new(shield),
        keep_alive: KeepAlive::default(),
        via: build_via(&name)?,
        cdn_loop: CdnLoop::new(&name, rand::random()),
        name,
        region: config.region.to_string(),
        certificate,
        authorities: list_authorities(config),
        usual_host: find_usual_host(config),
        site_host: site_host.map(str::to_owned),
        site_aliases: list_site_aliases(config.listen, site_host),
        is_https: config.public_url.as_deref().is_some_and(|url| url.starts_with("https://")),
        tls: Tls::new(config, clock.now().wall)?,
        https_port: https_port(config),
        sites: ArcSwap::from_pointee(sites),
        shield_protocol: shield
            .map(|shield| ShieldProtocol::new(config.name.as_str(), shield))
            .transpose()?,
        cursors: Arc::clone(&cursors),
        store: Store::new(&config.cache, settings.pin_capacity, Arc::clone(&epochs))
            .with_lower_tier(disk.as_ref())
            .with_key_history(traffic.remembered),
        disk,
        hit_estimator: HitEstimator::new(cache_sizes(config)),
        seed_queue: SeedQueue::default(),
        collapse: Collapser::new(Arc::clone(&epochs), config.cache.uncacheable_for.get()),
        purger: Purger::new(Arc::clone(&epochs), cursors, MAX_PURGE_IDS),
        purge_relay: OnceLock::new(),
        purge_history: Default::default(),
        secrets: certificates::open_secrets(config)?,
        password_checks: PasswordChecks::new(&config.password_checks),
        epochs,
        functions: EdgeFunctions::new(cores, &config.functions, &registry.code_store),
        journal,
        disk_validity,
        not_stored: NotStoredLog::default(),
        refusals: Default::default(),
        media_checks: Default::default(),
        traffic: TrafficAnalytics::new(&traffic, cores),
        trials: Arc::default(),
        memory_files: MemoryFiles::new(config.cache.memory_files),
        body_memory: BodyMemory::new(config.accept.body_memory.get()),
        body_disk: build_body_disk(config),
        background: Arc::new(Semaphore::new(to_usize(config.cache.max_background))),
        tunnels: Tunnels::new(tunnels, accept.tunnel_idle_timeout.get()),
        compressor: Compressor::new(&config.compression, Arc::clone(&memory)),
        memory,
        settings: Arc::new(ArcSwap::from_pointee(settings)),
        counters: EdgeCounters::default(),
        limit_log: LimitLog::default(),
        reached_limits: ReachedLimits::default(),
        staleness: Mutex::new(Staleness::new(Arc::clone(&lag))),
        lag,
        started_at: clock.mono(),
        ready_after: config.control.as_ref().map(|control| control.ready_after.get()),
        access_log: AccessLog::open(config, cores, &clock)?,
        runtimes: Arc::default(),
        loads: (0..cores).map(|_| Arc::default()).collect(),
        clock,
    }))
}

fn build_via(name: &str) -> Result<Via, RunError> {
    let (key, value, rule) = ("name".to_owned(), name.to_owned(), "must be a valid header value");
    Via::new(name).map_err(|_invalid| RunError::Config { key, value, rule })
}

/// Prefers the edge's own folders: the root of a container may be read-only.
fn build_body_disk(config: &EdgeConfig) -> BodyDisk {
    let cache = config.disk.as_ref().map(|disk| disk.folder.clone());
    let folder = cache.or_else(|| config.control.as_ref()?.state.clone());
    let keep_free = config.disk.as_ref().map(|disk| disk.keep_free.get());
    BodyDisk::new(
        folder.unwrap_or_else(env::temp_dir),
        config.accept.effective_body_disk().get(),
        keep_free,
    )
}

/// The configured sizes of the memory and disk caches.
fn cache_sizes(config: &EdgeConfig) -> CacheSizes {
    let disk = config.disk.as_ref();
    CacheSizes {
        memory: config.cache.capacity.get(),
        disk: disk.map_or(0, |disk| disk.capacity.get()),
        min_uses: disk.and_then(|disk| disk.min_uses).map(Into::into),
    }
}

impl BoundEdge {
    /// The addresses of the open listeners.
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Returns a handle that controls this edge in site tests.
    pub fn open_test_bench(&self) -> TestBench {
        TestBench::new(&self.edge)
    }

    /// A future that saves the cache before another process replaces this one. Without a working
    /// disk, it moves to the other edges, and returns from there. It also waits until front doors no
    /// longer rely on their connections, while this process still accepts new ones.
    pub fn prepare_upgrade(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let edge = Arc::downgrade(&self.edge);
        Box::pin(async move {
            let Some(edge) = edge.upgrade() else { return };
            let announced = sleep(edge.keep_alive.stop(edge.clock.millis()));
            if edge.disk.as_ref().is_none_or(|disk| disk.is_off()) {
                leave(&edge).await;
            }
            announced.await;
        })
    }

    /// Serves until `stop`, then drains.
    ///
    /// # Errors
    /// If a thread or task panics, or a thread cannot be started.
    pub fn serve(self, stop: CancellationToken) -> EdgeFuture {
        Box::pin(self.serve_until_stopped(stop))
    }

    async fn serve_until_stopped(mut self, signal: CancellationToken) -> Result<(), RunError> {
        let edge = self.edge;
        let node_acceptor = edge.certificate.tls().map(build_acceptor);
        let slots = client_slots(&edge, self.core_sockets.len(), self.memory.limit());
        self.memory.start(&edge);
        let Addresses { listen, tls, admin } = self.addresses;
        info!(%listen, tls = tls.map(display), %admin, "listening");
        let mut tasks = Tasks::new();
        let stop = CancellationToken::new();
        tasks.spawn(stop_after_handover(Arc::clone(&edge), signal.clone(), stop.clone()));
        let serving = TaskTracker::new();
        serving.close();
        for (index, sockets) in self.core_sockets.into_iter().enumerate() {
            let load = edge.loads.get(index).map_or_else(Arc::<CoreLoad>::default, Arc::clone);
            let core = Core::new(&edge, index);
            let listener = Listener {
                slots: Arc::clone(&slots),
                clock: Arc::clone(&edge.clock) as _,
                load,
                handler: ClientHandler(Arc::new(core)),
                tls: node_acceptor.clone(),
            };
            let drain = Drain {
                stop: stop.clone(),
                core_token: serving.token(),
                all_cores: serving.clone(),
            };
            let name = format!("edge-{index}");
            let finished = spawn_core(name.clone(), listener, sockets, drain)?;
            tasks.spawn(async move {
                let panicked = |_| RunError::Panicked("a serving thread".into());
                finished
                    .await
                    .map_err(panicked)?
                    .map_err(|source| RunError::Thread { name, source })
            });
        }
        spawn_compressors(&edge, self.compressors, &stop, &mut tasks)?;
        spawn_disk_writer(&edge, &stop, &serving, &mut tasks)?;
        tasks.spawn(flush_access_log(Arc::clone(&edge), stop.clone(), serving.clone()));
        let admin = Listener {
            slots: ConnectionSlots::new(self.admin_connections, false, u64::MAX),
            clock: Arc::clone(&edge.clock) as _,
            load: Arc::default(),
            tls: node_acceptor,
            handler: Admin::new(&edge, self.registry, self.reloader, signal),
        };
        let socket = self.admin;
        let address = self.addresses.admin;
        // The admin listener stops last, so that operators can watch the drain.
        let background_stop = stop.child_token();
        let drained = CancellationToken::new();
        let admin_stop = drained.clone();
        if let Some(seeds) = admin.handler.seeds.clone() {
            let stop = background_stop.clone();
            tasks.spawn(async move {
                stop.run_until_cancelled(seeds.run()).await;
                Ok(())
            });
        }
        let mut admin_task = Tasks::new();
        admin_task.spawn(async move {
            let serving = async { admin.run(socket.open().await?, admin_stop).await };
            serving.await.map_err(|source| RunError::Listen { address, source })
        });
        let may_register = CancellationToken::new();
        if let Some(registrar) = self.registrar {
            tasks.spawn(run_registrar(
                registrar,
                may_register.clone(),
                background_stop.clone(),
                serving.clone(),
            ));
        }
        tasks.spawn(run_maintenance(Arc::clone(&edge), background_stop.clone()));
        tasks.spawn(self.memory.run(
            Arc::clone(&edge),
            Arc::clone(&slots),
            background_stop.clone(),
        ));
        tasks.spawn(takeover::take_over(
            Arc::clone(&edge),
            self.predecessor,
            may_register.drop_guard(),
            serving.token(),
            background_stop.clone(),
        ));
        tasks.spawn(takeover::release_memory(Arc::clone(&edge), stop.clone(), serving));
        let sweeper = Sweeper(edge);
        tasks.spawn(async move { sweeper.run(background_stop).await });
        let outcome = join_tasks(&mut tasks, &stop).await;
        drained.cancel();
        outcome.and(join_tasks(&mut admin_task, &stop).await)
    }
}

/// Passes `signal` on to `stop` once the cache has moved to other edges, and front doors no longer
/// rely on their connections. Until then everything runs as usual, above all the purge stream.
async fn stop_after_handover(
    edge: Arc<Edge>,
    signal: CancellationToken,
    stop: CancellationToken,
) -> Result<(), RunError> {
    let leaving = async {
        signal.cancelled().await;
        // Skip both steps after an upgrade, which has done them before its handover.
        if !handover::is_replaced() {
            let announced = sleep(edge.keep_alive.stop(edge.clock.millis()));
            leave(&edge).await;
            announced.await;
        }
    };
    stop.run_until_cancelled(leaving).await;
    signal.cancel(); // a failed task may have stopped the edge
    stop.cancel();
    Ok(())
}

fn find_max_connections(accept: &Accept, cores: usize) -> usize {
    accept.max_connections.map_or_else(|| derive_max_connections(cores), to_usize)
}

/// The client connection slots: `accept.max_connections`, capped by the open file limit.
fn client_slots(edge: &Edge, cores: usize, memory_limit: u64) -> Arc<ConnectionSlots> {
    let wanted = find_max_connections(&edge.settings().accept, cores);
    let max = clamp_to_limit("accept.max_connections", wanted, open_files::for_clients(cores));
    // Each listener holds a permit while it waits for a client: with fewer, some would never accept one.
    let listeners = cores * if edge.tls.is_some() { 2 } else { 1 };
    // Close idle connections to make room if the limit comes from the machine's resources.
    let closes_idle = edge.settings().accept.max_connections.is_none() || max < wanted;
    ConnectionSlots::new(max.max(listeners), closes_idle, memory_limit)
}

/// Follows the control plane until `stop`, and unregisters when the last request has ended.
async fn run_registrar(
    registrar: Registrar,
    may_register: CancellationToken,
    stop: CancellationToken,
    serving: TaskTracker,
) -> Result<(), RunError> {
    may_register.cancelled().await;
    registrar.run(stop, serving).await;
    Ok(())
}

/// Starts the compression threads, which run until `stop`.
fn spawn_compressors(
    edge: &Arc<Edge>,
    threads: u16,
    stop: &CancellationToken,
    tasks: &mut Tasks<Result<(), RunError>>,
) -> Result<(), RunError> {
    // A simulation has only one thread, so nothing would use them.
    let threads = if cfg!(feature = "simulation") { 0 } else { threads };
    for index in 0..threads {
        let edge = Arc::clone(edge);
        let work = move || {
            lower_priority();
            edge.compressor.run(&edge.store);
        };
        spawn_thread(format!("compress-{index}"), work, std::future::pending(), tasks)?;
    }
    let edge = Arc::clone(edge);
    let stop = stop.clone();
    tasks.spawn(async move {
        stop.cancelled().await;
        edge.compressor.close();
        Ok(())
    });
    Ok(())
}

/// Starts the thread that writes to the disk, until that is released after `stop`.
fn spawn_disk_writer(
    edge: &Arc<Edge>,
    stop: &CancellationToken,
    serving: &TaskTracker,
    tasks: &mut Tasks<Result<(), RunError>>,
) -> Result<(), RunError> {
    let Some(disk) = &edge.disk else { return Ok(()) };
    let worker = Arc::clone(edge);
    let work = move || {
        worker.disk.iter().for_each(|disk| disk.run_writer());
        worker.journal.close(); // releases the cache directory
    };
    let deadline =
        disk::wait_for_close_timeout(stop.clone(), edge.settings().accept.drain_timeout.get());
    spawn_thread("disk-keeper".to_owned(), work, deadline, tasks)?;
    tasks.spawn(takeover::release_disk(
        Arc::clone(edge),
        Arc::clone(disk),
        stop.clone(),
        serving.clone(),
    ));
    Ok(())
}

/// Runs `work` on a new thread. `tasks` waits for it until `deadline` completes at the latest.
fn spawn_thread(
    name: String,
    work: impl FnOnce() + Send + 'static,
    deadline: impl Future<Output = ()> + Send + 'static,
    tasks: &mut Tasks<Result<(), RunError>>,
) -> Result<(), RunError> {
    let (done, finished) = oneshot::channel();
    let work = move || {
        work();
        let _sent = done.send(()); // the receiver is dropped only if the edge has stopped
    };
    let spawned = thread::Builder::new().name(name.clone()).spawn(work);
    spawned.map_err(|source| RunError::Thread { name: name.clone(), source })?;
    tasks.spawn(async move {
        let panicked = |_| RunError::Panicked(format!("the thread {name}"));
        tokio::select! { finished = finished => finished.map_err(panicked), () = deadline => Ok(()) }
    });
    Ok(())
}

/// Waits for all tasks. The first that ends, by stop, error or panic, stops the rest.
async fn join_tasks(
    tasks: &mut Tasks<Result<(), RunError>>,
    stop: &CancellationToken,
) -> Result<(), RunError> {
    let mut outcome = Ok(());
    while let Some(finished) = tasks.join_next().await {
        stop.cancel();
        let finished = finished.map_err(|error| RunError::Panicked(error.to_string()));
        outcome = outcome.and(finished.flatten());
    }
    outcome
}

/// Coordinates the drain of the cores.
struct Drain {
    stop: CancellationToken,
    /// Held while this core serves clients.
    core_token: TaskTrackerToken,
    /// The tokens of all cores.
    all_cores: TaskTracker,
}

/// Starts a core: a thread with its own runtime.
fn spawn_core(
    name: String,
    listener: Listener<ClientHandler>,
    sockets: CoreSockets,
    drain: Drain,
) -> Result<oneshot::Receiver<io::Result<()>>, RunError> {
    let core = Arc::clone(&listener.handler.0);
    let work = async move {
        core.edge.runtimes.add(&Handle::current());
        seeder::spawn_seed_worker(&core);
        let Drain { stop, core_token, all_cores } = drain;
        if core.index == 0 {
            spawn_worker(&core, stop.clone());
        }
        serve_clients(listener, sockets, stop).await?;
        core.tasks.close();
        // Fetches are shared: one from this core may still serve clients of another core.
        drop(core_token);
        all_cores.wait().await;
        Ok(()) // the rest is background work that no client waits for
    };
    net::spawn_runtime(name.clone(), work).map_err(|source| RunError::Thread { name, source })
}

/// Max wait for a slow reader of the access log. Shorter than the time that the process has left
/// after its drain.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Flushes the access log after the drain, so that it includes the last requests.
async fn flush_access_log(
    edge: Arc<Edge>,
    stop: CancellationToken,
    serving: TaskTracker,
) -> Result<(), RunError> {
    stop.cancelled().await;
    serving.wait().await;
    edge.access_log.flush(FLUSH_TIMEOUT).await;
    Ok(())
}
