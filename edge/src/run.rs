//! Runs an edge: builds everything, opens the listeners, serves, and drains.

use std::net::{SocketAddr, UdpSocket};
use std::num::{NonZeroU32, NonZeroUsize};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use arc_swap::ArcSwap;
use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::edge::shield::default_max_cursors;
use meridian_config::loopback::Guard;
use meridian_control_node::http3::Server;
use meridian_control_node::http3::strays::Strays;
use meridian_control_node::identity::Identity;
use meridian_control_node::open_files::fit;
use meridian_control_node::reload::Reloads;
use meridian_control_node::sys::{self, Reserved, handover};
use meridian_control_node::tasks::Tasks;
use meridian_control_tls::node_role::NodeRole;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::info;

use crate::admin::handlers::Admin;
use crate::collapse::Collapse;
use crate::control_plane::purge_stream::Stream;
use crate::control_plane::registration::Registrar;
use crate::control_plane::resume::resume;
use crate::control_plane::seed_orders;
use crate::control_plane::site_updates::SiteBook;
use crate::disk;
use crate::downstream::accept::{Listener, listen};
use crate::downstream::access_log::AccessLog;
use crate::downstream::arrivals::Slots;
use crate::downstream::connection::Load;
use crate::downstream::counters::EdgeCounters;
use crate::downstream::handshake::Handshakes;
use crate::downstream::node_handshakes::NodeHandshakes;
use crate::downstream::tunnel::Tunnels;
use crate::error::RunError;
use crate::functions::of_edge::EdgeFunctions;
use crate::http::request_body_memory::BodyMemory;
use crate::http::via::{OwnLoop, Via};
use crate::http3::{self, OverQuic};
use crate::purge::control_lag::ControlLag;
use crate::purge::cursors::Cursors;
use crate::purge::epochs::Limits;
use crate::purge::staleness::Staleness;
use crate::request::handler::Clients;
use crate::run::names::{authorities, https_port};
use crate::run::registrar::build_registrar;
use crate::run::test_bench::TestBench;
use crate::site::purge_selectors::Purges;
use crate::site::settings::Settings;
use crate::site::traffic::Traffic;
use crate::state::limit_log::LimitLog;
use crate::state::password_checks::PasswordChecks;
use crate::state::seed_queue::Pulls;
use crate::state::{Core, Edge};
use crate::store::Store;
use crate::store::compressor::{Compressor, step_back};
use crate::store::hit_estimate::{Ghosts, Room};
use crate::store::memory::Memory;
use crate::store::not_stored::NotStored;
use crate::sys::clock::{SharedClock, SystemClock};
use crate::sys::memory_file::MemoryFiles;
use crate::sys::{net, open_files};
use crate::tls::Tls;
use crate::upkeep::memory::MemoryWatch;
use crate::upkeep::sweep::Sweeper;
use crate::upkeep::upkeep;
use crate::upstream::peer_edges::Nodes;

mod certificates;
mod last_lines;
mod names;
pub(crate) mod preflight;
mod registrar;
pub(crate) mod reload;
pub(crate) mod site_model;
mod succession;
pub(crate) mod test_bench;

/// Locks of the purge table: enough that purges and checks rarely need the same one.
const EPOCH_SHARDS: usize = 256;

/// The addresses of the listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub listen: SocketAddr,
    /// For clients over TLS, if it offers that.
    pub tls: Option<SocketAddr>,
    /// For operators.
    pub admin: SocketAddr,
}

/// An edge with open listeners that does not serve yet.
pub struct Bound {
    edge: Arc<Edge>,
    /// One per core.
    fronts: Vec<Sockets>,
    admin: Reserved,
    guard: Arc<Guard>,
    addresses: Addresses,
    registrar: Option<Registrar>,
    book: Arc<SiteBook>,
    reloads: Arc<Reloads<EdgeConfig>>,
    sweep_pause: Duration,
    admin_connections: usize,
    memory: MemoryWatch,
    /// Number of compression threads.
    compressors: u16,
}

/// The sockets of a core.
struct Sockets {
    clear_text: Reserved,
    /// For HTTPS, if it is offered.
    tls: Option<Reserved>,
    /// For HTTP/3, if it is offered.
    datagrams: Option<UdpSocket>,
    /// The ways to the other cores.
    strays: Arc<Strays>,
}

/// The future of a running edge.
pub type Running = Pin<Box<dyn Future<Output = Result<(), RunError>> + Send>>;

/// Runs an edge until `stop`, then drains it. Compiled here, because the simulation's own crate is optimised.
#[cfg(feature = "simulation")]
pub fn run(config: EdgeConfig, stop: CancellationToken) -> Running {
    Box::pin(async move { bind(&config)?.serve(stop).await })
}

/// Checks the configuration, builds everything and opens the listeners. Port 0 selects a free port.
///
/// # Errors
/// If the configuration is invalid, or an address cannot be bound.
pub fn bind(config: &EdgeConfig) -> Result<Bound, RunError> {
    let clock: SharedClock = Arc::new(SystemClock);
    let cores = config.cores.map_or_else(
        || thread::available_parallelism().map_or(1, NonZeroUsize::get),
        |cores| usize::from(cores.get()),
    );
    let cores = cores.max(handover::listeners_at(config.listen));
    let reloads = Reloads::new(config.clone(), None);
    let config = &mut config.clone(); // gets the ports of the listeners
    let strays = Strays::between(cores);
    let mut fronts: Vec<Sockets> = Vec::new();
    for _ in 0..cores {
        let clear_text = listen_at(&mut config.listen, fronts.first().map(|one| &one.clear_text))?;
        let first = fronts.first().and_then(|one| one.tls.as_ref());
        let tls = config.tls.as_mut().map(|tls| listen_at(&mut tls.listen, first)).transpose()?;
        let datagrams = config.tls.as_ref().filter(|tls| tls.http3);
        let datagrams = datagrams.map(|tls| datagrams_at(tls.listen)).transpose()?;
        fronts.push(Sockets { clear_text, tls, datagrams, strays: Arc::clone(&strays) });
    }
    let lag = Arc::new(ControlLag::new(clock.mono()));
    let book = Arc::new(SiteBook::open(config, cores, &lag));
    let edge = build(config, &book, cores, clock, lag)?;
    resume(&edge, &book);
    edge.look_at_certificates();
    edge.take_certificates(); // HTTPS starts without the control plane
    let admin = listen_at(&mut config.admin, None)?;
    let tls = config.tls.as_ref().map(|tls| tls.listen);
    let addresses = Addresses { listen: config.listen, tls, admin: config.admin };
    let own = config.admin_url.as_deref().into_iter().chain([config.name.as_str()]);
    let guard = Guard::of(addresses.admin).named(&config.admin_hosts, own);
    let registrar = match &config.control {
        Some(follow) => {
            let (pause, patience) = (follow.ack_pause.get(), follow.lag_timeout.get());
            let stream = Stream::new(Arc::clone(&edge), Arc::clone(&book), pause, patience);
            Some(build_registrar(config, follow, &edge, stream, config.listen, config.admin)?)
        }
        None => None,
    };
    let sweep_pause = config.purge.sweep_pause.get();
    let compressors = config.compression.workers.get();
    Ok(Bound {
        edge,
        fronts,
        admin,
        guard: Arc::new(guard),
        addresses,
        registrar,
        book,
        reloads,
        sweep_pause,
        admin_connections: open_files::fit_admin(at_most(config.admin_connections)),
        memory: MemoryWatch::new(config),
        compressors,
    })
}

/// A listener at `address`, which gets its actual port. `first` is that of the first core.
fn listen_at(address: &mut SocketAddr, first: Option<&Reserved>) -> Result<Reserved, RunError> {
    if let Some(first) = first {
        return first.share().map_err(|source| RunError::Listen { address: *address, source });
    }
    let socket = listen(*address)?;
    let at = socket.address().map_err(|source| RunError::Listen { address: *address, source })?;
    *address = at;
    Ok(socket)
}

/// A socket for HTTP/3, at the port for HTTPS.
fn datagrams_at(address: SocketAddr) -> Result<UdpSocket, RunError> {
    sys::shared_datagram_socket(address).map_err(|error| {
        let source = io::Error::new(error.kind(), format!("UDP, for HTTP/3: {error}"));
        RunError::Listen { address, source }
    })
}

fn at_most(count: NonZeroU32) -> usize {
    usize::try_from(count.get()).unwrap_or(usize::MAX)
}

pub(crate) fn build(
    config: &EdgeConfig,
    book: &SiteBook,
    cores: usize,
    clock: SharedClock,
    lag: Arc<ControlLag>,
) -> Result<Arc<Edge>, RunError> {
    let certificate = Identity::read(config.identity.as_ref(), NodeRole::Edge)?;
    let (shield, accept) = (config.shield.as_ref(), &config.accept);
    let settings = Settings::read(config, &certificate, cores, &clock)?;
    let sites = book.first(&settings.upstreams, &clock)?;
    let settings = settings.cover_origins(sites.own_upstreams()).unwrap_or(settings);
    let (most, name) = (at_most(config.purge.max_selectors), config.name.to_string());
    let limits = Limits { selectors: most, shards: EPOCH_SHARDS };
    let (journal, disk) = disk::open(config, limits, &clock);
    let (epochs, disk_validity) = (Arc::clone(&journal.epochs), Arc::clone(&journal.validity));
    let max_cursors = shield.map_or_else(default_max_cursors, |shield| shield.max_cursors);
    let memory = Memory::new(config.cache.in_flight.get());
    let site_host = config.site_url.as_deref().and_then(|url| url.split('/').nth(2));
    let traffic = config.traffic.clone().unwrap_or_default();
    Ok(Arc::new(Edge {
        via: via(&name)?,
        own_loop: OwnLoop::new(&name, rand::random()),
        name,
        certificate,
        authorities: authorities(config),
        site_host: site_host.map(str::to_owned),
        is_https: config.public_url.as_deref().is_some_and(|url| url.starts_with("https://")),
        tls: Tls::new(config, clock.now().wall)?,
        https_port: https_port(config),
        sites: ArcSwap::from_pointee(sites),
        nodes: shield.map(|shield| Nodes::new(config.name.as_str(), shield)).transpose()?,
        cursors: Cursors::new(at_most(max_cursors)),
        store: Store::new(&config.cache, settings.pinned, Arc::clone(&epochs))
            .before(disk.as_ref())
            .remember_keys(traffic.remembered),
        disk,
        ghosts: Ghosts::new(room(config)),
        pulls: Pulls::default(),
        collapse: Collapse::new(Arc::clone(&epochs), config.cache.uncacheable_for.get()),
        purges: Purges::new(Arc::clone(&epochs), at_most(config.purge.max_operations)),
        purge_relay: OnceLock::new(),
        secrets: certificates::open_secrets(config)?,
        password_checks: PasswordChecks::new(&config.password_checks),
        epochs,
        functions: EdgeFunctions::new(cores, &config.functions, &book.shelf),
        journal,
        disk_validity,
        not_stored: NotStored::default(),
        traffic: Traffic::new(&traffic, cores),
        memory_files: MemoryFiles::new(config.cache.memory_files),
        body_memory: BodyMemory::new(config.accept.body_memory.get()),
        background: Arc::new(Semaphore::new(at_most(config.cache.max_background))),
        tunnels: Tunnels::new(accept.max_tunnels.get(), accept.tunnel_idle_timeout.get()),
        compressor: Compressor::new(&config.compression, Arc::clone(&memory)),
        memory,
        settings: Arc::new(ArcSwap::from_pointee(settings)),
        counters: EdgeCounters::default(),
        limit_log: LimitLog::default(),
        staleness: Mutex::new(Staleness::new(Arc::clone(&lag))),
        lag,
        began: clock.mono(),
        ready_after: config.control.as_ref().map(|follow| follow.ready_after.get()),
        access: AccessLog::open(config, cores, &clock)?,
        runtimes: Arc::default(),
        loads: (0..cores).map(|_| Arc::default()).collect(),
        clock,
    }))
}

fn via(name: &str) -> Result<Via, RunError> {
    let (key, value, rule) = ("name".to_owned(), name.to_owned(), "must be a valid header value");
    Via::new(name).map_err(|_invalid| RunError::Config { key, value, rule })
}

/// What the store has room for.
fn room(config: &EdgeConfig) -> Room {
    let disk = config.disk.as_ref();
    Room {
        memory: config.cache.capacity.get(),
        disk: disk.map_or(0, |disk| disk.capacity.get()),
        min_uses: disk.and_then(|disk| disk.min_uses).map(Into::into),
    }
}

impl Bound {
    /// The addresses of the open listeners.
    pub const fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// The controls for site tests.
    pub fn open_test_bench(&self) -> TestBench {
        TestBench::new(&self.edge)
    }

    /// Serves until `stop`, then drains.
    ///
    /// # Errors
    /// If a thread or task panics, or a thread cannot be started.
    pub fn serve(self, stop: CancellationToken) -> Running {
        Box::pin(self.served(stop))
    }

    async fn served(mut self, stop: CancellationToken) -> Result<(), RunError> {
        let edge = self.edge;
        let nodes = NodeHandshakes::new(&edge.certificate);
        let slots = client_slots(&edge, self.fronts.len(), self.memory.limit());
        self.memory.start(&edge);
        let Addresses { listen, tls, admin } = self.addresses;
        info!(%listen, tls = tls.map(display), %admin, "listening");
        let (mut tasks, serving) = (Tasks::new(), TaskTracker::new());
        serving.close();
        for (index, sockets) in self.fronts.into_iter().enumerate() {
            let load = edge.loads.get(index).map_or_else(Arc::<Load>::default, Arc::clone);
            let core = Core::new(&edge, index);
            let listener = Listener {
                settings: Arc::clone(&edge.settings),
                slots: Arc::clone(&slots),
                clock: Arc::clone(&edge.clock),
                load,
                handler: Clients(Arc::new(core)),
                handshakes: None,
                nodes: nodes.clone(),
            };
            let drain = Drain { stop: stop.clone(), here: serving.token(), all: serving.clone() };
            let name = format!("edge-{index}");
            let ended = start(name.clone(), listener, sockets, drain)?;
            tasks.spawn(async move {
                let gone = |_| RunError::Panicked("a serving thread".into());
                ended.await.map_err(gone)?.map_err(|source| RunError::Thread { name, source })
            });
        }
        compress(&edge, self.compressors, &stop, &mut tasks)?;
        keep(&edge, &stop, &serving, &mut tasks)?;
        tasks.spawn(last_lines::write(Arc::clone(&edge), stop.clone(), serving.clone()));
        let admin = Listener {
            settings: Arc::clone(&edge.settings),
            slots: Slots::new(self.admin_connections, self.admin_connections, u64::MAX),
            clock: Arc::clone(&edge.clock),
            load: Arc::default(),
            handshakes: None,
            nodes,
            handler: Admin::new(&edge, self.guard, self.reloads, stop.clone()),
        };
        let (socket, address) = (self.admin, self.addresses.admin);
        // The admin listener stops last, so that operators can watch the drain.
        let (served, drained) = (stop.child_token(), CancellationToken::new());
        let admin_stop = drained.clone();
        let mut admin_task = Tasks::new();
        admin_task.spawn(async move {
            admin
                .run(socket, admin_stop)
                .await
                .map_err(|source| RunError::Listen { address, source })
        });
        if let Some(registrar) = self.registrar {
            tasks.spawn(follow(registrar, served.clone(), serving));
        }
        tasks.spawn(upkeep(Arc::clone(&edge), served.clone()));
        tasks.spawn(self.memory.run(Arc::clone(&edge), Arc::clone(&slots.permits), served.clone()));
        tasks.spawn(succession::take_over(Arc::clone(&edge), served.clone()));
        let (sweeper, pause) = (Sweeper(edge), self.sweep_pause);
        tasks.spawn(async move { sweeper.run(pause, served).await });
        let outcome = join(&mut tasks, &stop).await;
        drained.cancel();
        outcome.and(join(&mut admin_task, &stop).await)
    }
}

/// `accept.max_connections`, as far as the open file limit allows.
fn client_slots(edge: &Edge, cores: usize, memory_limit: u64) -> Arc<Slots> {
    let wanted = at_most(edge.settings().accept.max_connections);
    let max = fit("accept.max_connections", wanted, open_files::for_clients(cores));
    // Each listener holds a permit while it waits for a client: with fewer, some would never accept one.
    let listeners = cores * if edge.tls.is_some() { 2 } else { 1 };
    Slots::new(max.clamp(listeners, Semaphore::MAX_PERMITS), wanted, memory_limit)
}

/// Follows the control plane until `stop`, and leaves it when the last request has ended.
async fn follow(
    registrar: Registrar,
    stop: CancellationToken,
    serving: TaskTracker,
) -> Result<(), RunError> {
    registrar.run(stop, serving).await;
    Ok(())
}

/// Starts the compression threads, which run until `stop`.
fn compress(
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
            step_back();
            edge.compressor.work(&edge.store);
        };
        on_thread(format!("compress-{index}"), work, std::future::pending(), tasks)?;
    }
    let (edge, stop) = (Arc::clone(edge), stop.clone());
    tasks.spawn(async move {
        stop.cancelled().await;
        edge.compressor.close();
        Ok(())
    });
    Ok(())
}

/// Starts the thread that writes to the disk, until the last request has ended after `stop`.
fn keep(
    edge: &Arc<Edge>,
    stop: &CancellationToken,
    serving: &TaskTracker,
    tasks: &mut Tasks<Result<(), RunError>>,
) -> Result<(), RunError> {
    let Some(disk) = &edge.disk else { return Ok(()) };
    let worker = Arc::clone(edge);
    let work = move || {
        worker.disk.iter().for_each(|disk| disk.work());
        worker.journal.close(); // gives the folder back
    };
    let overdue = disk::overdue(stop.clone(), edge.settings().accept.drain_timeout.get());
    on_thread("disk-keeper".to_owned(), work, overdue, tasks)?;
    let (edge, disk) = (Arc::clone(edge), Arc::clone(disk));
    let (stop, serving) = (stop.clone(), serving.clone());
    tasks.spawn(async move {
        stop.cancelled().await;
        serving.wait().await; // their bodies may come from there
        edge.store.offer_all();
        disk.close();
        Ok(())
    });
    Ok(())
}

/// Does `work` on a thread that `tasks` wait for, until `overdue` at the latest.
fn on_thread(
    name: String,
    work: impl FnOnce() + Send + 'static,
    overdue: impl Future<Output = ()> + Send + 'static,
    tasks: &mut Tasks<Result<(), RunError>>,
) -> Result<(), RunError> {
    let (tell, ended) = oneshot::channel();
    let work = move || {
        work();
        let _told = tell.send(()); // the receiver is dropped only if the edge has stopped
    };
    let spawned = thread::Builder::new().name(name.clone()).spawn(work);
    spawned.map_err(|source| RunError::Thread { name: name.clone(), source })?;
    tasks.spawn(async move {
        let gone = |_| RunError::Panicked(format!("the thread {name}"));
        tokio::select! { ended = ended => ended.map_err(gone), () = overdue => Ok(()) }
    });
    Ok(())
}

/// Waits for all. The first that ends, by stop, error or panic, stops the rest.
async fn join(
    tasks: &mut Tasks<Result<(), RunError>>,
    stop: &CancellationToken,
) -> Result<(), RunError> {
    let mut outcome = Ok(());
    while let Some(ended) = tasks.join_next().await {
        stop.cancel();
        let ended = ended.map_err(|error| RunError::Panicked(error.to_string()));
        outcome = outcome.and(ended.flatten());
    }
    outcome
}

/// Coordinates the drain of the cores.
struct Drain {
    stop: CancellationToken,
    /// Held while this core serves clients.
    here: TaskTrackerToken,
    /// The tokens of all cores.
    all: TaskTracker,
}

/// The listener of a core for HTTP/3. The first 256 cores have one: connection IDs name them in a byte.
fn over_quic(
    listener: &Listener<Clients>,
    strays: Arc<Strays>,
) -> Option<Server<OverQuic<Clients>>> {
    let core = &listener.handler.0;
    let (offer, edge) = (core.edge.tls.as_ref()?.http3.as_ref()?, core.edge.name.clone());
    let core = u8::try_from(core.index).ok()?;
    Some(http3::server(listener.clone(), offer, core, strays, edge))
}

/// Starts a core: a thread with its own runtime.
fn start(
    name: String,
    listener: Listener<Clients>,
    sockets: Sockets,
    drain: Drain,
) -> Result<oneshot::Receiver<io::Result<()>>, RunError> {
    let core = Arc::clone(&listener.handler.0);
    let work = async move {
        core.edge.runtimes.add(&Handle::current());
        seed_orders::serve(&core);
        let Drain { stop, here, all } = drain;
        let Sockets { clear_text, tls, datagrams, strays } = sockets;
        let over_quic = async {
            match datagrams.zip(over_quic(&listener, strays)) {
                Some((socket, listener)) => listener.run(socket, stop.clone()).await,
                None => Ok(()),
            }
        };
        let secured = tls.zip(core.edge.tls.as_ref()).map(|(socket, tls)| {
            let edge = Arc::clone(&core.edge);
            let handshakes = Some(Arc::new(Handshakes::new(tls, move || edge.sites.load())));
            (socket, Listener { handshakes, ..listener.clone() })
        });
        let over_tls = async {
            match secured {
                Some((socket, listener)) => listener.run(socket, stop.clone()).await,
                None => Ok(()),
            }
        };
        tokio::try_join!(listener.clone().run(clear_text, stop.clone()), over_tls, over_quic)?;
        core.tasks.close();
        // Fetches are shared: one from this core may still serve clients of another core.
        drop(here);
        all.wait().await;
        Ok(()) // the rest is background work that no client waits for
    };
    net::start(name.clone(), work).map_err(|source| RunError::Thread { name, source })
}
