//! A control replica: checks the configuration, binds the listeners, and serves.
//!
//! A single replica orders changes itself. Several replicas use Raft or another engine (`cp`), or
//! answer independently and exchange changes (`ap`). The mode can differ by class of data.

mod reload;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::control::Control;
use meridian_config::control::consistency::{DataClass, Engine as Choice};
use meridian_config::control::etcd::CpEngine;
use meridian_config::loopback::LoopbackGuard;
use meridian_config::units::Address;
use meridian_control_front::error::NodeError;
use meridian_control_front::start::{guarded, joined, limits_of, listen, reported};
use meridian_control_front::steering::settings::SteeringSettings;
use meridian_control_node::identity::Identity;
use meridian_control_node::listener::api::{ApiHandler, serve_api};
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::loopback::Guarded;
use meridian_control_node::sys;
use meridian_control_node::sys::TcpListener;
use meridian_control_node::tasks::Tasks;
use meridian_control_node::tokens::{CurrentTokens, Tokens, secret_in};
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::seal::Seals;
use meridian_control_wire::EdgeState;
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::secret::Secret;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::api::Api;
use crate::api::registers::rollouts::driver;
use crate::api::replica_listener::ForReplicas;
use crate::api::routes::resources;
use crate::certificates;
use crate::context::Context;
use crate::disk_histories::Silent;
use crate::edges::ack_gossip::Gossip;
use crate::edges::feed::Hub;
use crate::edges::ledger::Ledger;
use crate::edges::limit_board::LimitBoard;
use crate::edges::registry::{Member, Turn};
use crate::error::{RunError, Running};
use crate::joins::Joins;
use crate::membership;
use crate::metrics::ControlMetrics;
use crate::metrics::pacelc::Pacelc;
use crate::net::replica_client::Peers;
use crate::observers::observe;
use crate::replication::ap;
use crate::replication::ap::store::ApStore;
use crate::replication::ap::writer::Writer as ApWriter;
use crate::replication::data_classes::Stores;
use crate::replication::edge_observer::Part;
use crate::replication::raft;
use crate::replication::raft::engine::Replication;
use crate::replication::raft::open::{Parts, Runners};
use crate::replication::single;
use crate::replication::single::{Single, Writer};
use crate::replication::store::ControlStore;
use crate::sealing;
use crate::seeding;

/// Folder within `data` for the `cp` data, if there is also `ap` data.
const AGREED: &str = "agreed";

/// Minimum length of the `cp` log if there is also `ap` data. Edges receive the entries a moment
/// after they were applied, and entries that have left the log by then would be lost.
const MIN_KEPT: NonZeroU32 = NonZeroU32::new(10_000).expect("it is not zero");

/// A replica with open listeners that does not serve yet.
#[derive(Debug)]
pub struct Bound {
    context: Arc<Context>,
    listener: TcpListener,
    address: SocketAddr,
    /// The listener for other replicas only; `None`: they use the common one.
    among: Option<TcpListener>,
    engines: Vec<Engine>,
}

/// Who orders changes.
#[derive(Debug)]
enum Engine {
    Single(Arc<Single>, Writer),
    Exchange(Arc<ApStore>, ApWriter),
    Agreement(Arc<Replication>, Box<Runners>),
    #[cfg(feature = "etcd")]
    Etcd(Box<crate::replication::etcd::open::Runners>),
}

/// The stores of a replica, and the engines to run for them.
struct Opened {
    stores: Stores,
    engines: Vec<Engine>,
    raft: Option<Arc<Replication>>,
    ap: Option<Arc<ApStore>>,
}

impl Opened {
    fn of(store: Arc<dyn ControlStore>, engine: Engine) -> Self {
        Self { stores: Stores::alike(store), engines: vec![engine], raft: None, ap: None }
    }
}

/// The configuration, and what is in the files that it names.
struct Files {
    config: Control,
    identity: Identity,
    joins: Option<Arc<Joins>>,
    tokens: Tokens,
    steering: SteeringSettings,
    ledger: Arc<Ledger>,
    secret: Option<Secret>,
    seals: Option<Arc<Seals>>,
}

impl Files {
    fn read(mut config: Control) -> Result<Self, RunError> {
        let joins = Joins::open(&mut config)?.map(Arc::new);
        let identity = Identity::read(config.identity.as_ref(), NodeRole::Control)?;
        let tokens = Tokens::read_distinct(&config.token)?;
        let steering = SteeringSettings::of_replica(&config)?;
        let ledger = Arc::new(Ledger::new(&config));
        let speaks = config.consistency.uses(Choice::Ap) || !is_alone(&config);
        let speaks = speaks && config.cp.engine == CpEngine::Raft;
        let secret = config.raft.secret.as_ref().filter(|_| speaks).map(|file| {
            let broken = |why| NodeError::Secret { key: "raft.secret", file: file.clone(), why };
            secret_in(file).and_then(Secret::new).map_err(broken)
        });
        let seals = config.encryption_key_file().map(|file| Seals::read(file).map(Arc::new));
        let (secret, seals) = (secret.transpose()?, seals.transpose()?);
        Ok(Self { config, identity, joins, tokens, steering, ledger, secret, seals })
    }
}

/// Checks tokens and prefixes, binds the listeners, opens the stores. Port 0 selects a free port.
///
/// # Errors
/// Names the setting to change.
pub async fn bind(config: Control) -> Result<Bound, RunError> {
    guarded("listen", config.listen, config.token.is_empty())?;
    let Files { config, identity, joins, tokens, steering, ledger, secret, seals } =
        sys::blocking(move || Files::read(config)).await??;
    let (listener, address) = listen("listen", config.listen).await?;
    let among = listen_among(&config).await?;
    if config.replicas.len() > 1 && config.replicas.len().is_multiple_of(2) {
        tracing::warn!(
            "an even number of replicas tolerates no more failures than one replica less"
        );
    }
    if config.token.is_empty() {
        tracing::warn!("no [[token]]: edges cannot register, and regions cannot be drained");
    }
    let metrics = Arc::new(ControlMetrics::new(&resources()));
    let fresh = config.limits.header_timeout.get() / 2;
    let peers = Arc::new(Peers::new(config.peers.clone(), identity.clone(), fresh));
    let parts = |engine| Parts {
        watcher: Arc::new(Part {
            keeper: Arc::clone(&ledger) as _,
            edges: config.consistency.health == engine,
            purges: config.consistency.purges == engine,
        }),
        peers: match engine {
            Choice::Ap => Arc::clone(&peers),
            Choice::Cp => Arc::new(peers_among(&config, identity.clone(), fresh)),
        },
        metrics: Arc::clone(&metrics.raft),
        secret: secret.clone(),
        bounds: single::bounds(&config),
    };
    let Opened { stores, engines, raft, ap } = reported(open(&config, parts)).await?;
    let (name, limits) = (config.name.clone(), config.stream.clone());
    let (lease, purges) = (config.health.lease.get(), Arc::clone(stores.of(DataClass::Purges)));
    let beside = config.consistency.is_ap_with_cp_purges(DataClass::Config);
    let beside = ap.clone().filter(|_| beside);
    let hub = Hub::new(purges, beside, name, limits, lease, Arc::clone(&metrics));
    ledger.govern(&hub);
    if let (Some(store), Choice::Ap) = (&ap, config.consistency.purges) {
        store.exchange.govern(Arc::new(Gossip::new(&ledger, &hub, &store.log)));
    }
    let context = Arc::new(Context {
        config,
        ledger,
        identity,
        joins,
        tokens: CurrentTokens::new(tokens),
        steering: ArcSwap::from_pointee(steering),
        reloads: OnceLock::new(),
        stores,
        ap,
        hub,
        metrics,
        pacelc: Pacelc::default(),
        peers,
        replica_secret: secret,
        raft,
        seals,
        seeds: Mutex::default(),
        limits: Mutex::new(LimitBoard::new(sys::random_u64())),
        site_locks: Default::default(),
        stages: Mutex::default(),
        started: sys::now(),
    });
    Ok(Bound { context, listener, address, among, engines })
}

/// Whether this replica is the only one.
fn is_alone(config: &Control) -> bool {
    config.cp.engine == CpEngine::Raft && config.replicas.len() <= 1 && config.join.is_none()
}

/// Whether this replica uses Raft.
fn agrees(config: &Control) -> bool {
    config.cp.engine == CpEngine::Raft && config.consistency.uses(Choice::Cp)
}

/// The listener for other replicas, if configured.
async fn listen_among(config: &Control) -> Result<Option<TcpListener>, RunError> {
    let Some(address) = config.raft.listen.filter(|_| agrees(config)) else { return Ok(None) };
    Ok(Some(listen("raft.listen", address).await?.0))
}

/// A client for the Raft listeners of the other replicas.
fn peers_among(config: &Control, identity: Identity, fresh: Duration) -> Peers {
    let mut addresses = config.peers.clone();
    addresses.extend(config.raft.peers.clone());
    Peers::new(addresses, identity, fresh)
}

/// Opens the stores for the classes of data.
async fn open(config: &Control, parts: impl Fn(Choice) -> Parts) -> Result<Opened, RunError> {
    let classes = config.consistency;
    if !classes.uses(Choice::Ap) {
        return agreed(config, parts(Choice::Cp)).await;
    }
    let Parts { watcher, peers, secret, bounds, .. } = parts(Choice::Ap);
    let (ap, writer) = ap::open::open(config, watcher, peers, secret, bounds).await?;
    let exchange = Engine::Exchange(Arc::clone(&ap), writer);
    let exchanged: Arc<dyn ControlStore> = Arc::clone(&ap) as _;
    if !classes.uses(Choice::Cp) {
        return Ok(Opened { ap: Some(ap), ..Opened::of(exchanged, exchange) });
    }
    let mut beside = Control { data: config.data.join(AGREED), ..config.clone() };
    beside.journal.keep = beside.journal.keep.max(MIN_KEPT);
    let parts = Parts { bounds: single::bounds(&beside), ..parts(Choice::Cp) };
    let mut opened = agreed(&beside, parts).await?;
    let stores = Stores::mixed(classes, &exchanged, opened.stores.of(DataClass::Config));
    opened.engines.push(exchange);
    Ok(Opened { stores, ap: Some(ap), ..opened })
}

/// Opens the store for `cp` data, or that of a single replica.
async fn agreed(config: &Control, parts: Parts) -> Result<Opened, RunError> {
    if is_alone(config) {
        let (config, watcher) = (config.clone(), parts.watcher);
        let opened = sys::blocking(move || single::open(&config, watcher));
        let (single, writer) = opened.await??;
        let single = Arc::new(single);
        return Ok(Opened::of(Arc::clone(&single) as _, Engine::Single(single, writer)));
    }
    match config.cp.engine {
        CpEngine::Raft => {
            let (replication, runners) = raft::open::open(config, parts).await?;
            let store = Arc::clone(&replication.store);
            let engine = Engine::Agreement(Arc::clone(&replication), Box::new(runners));
            Ok(Opened { raft: Some(replication), ..Opened::of(store as _, engine) })
        }
        #[cfg(feature = "etcd")]
        CpEngine::Etcd => {
            let (store, runners) =
                crate::replication::etcd::open::open(config, parts.watcher).await?;
            Ok(Opened::of(store as _, Engine::Etcd(Box::new(runners))))
        }
        #[cfg(not(feature = "etcd"))]
        CpEngine::Etcd => Err(RunError::NotBuilt { engine: "etcd" }),
    }
}

impl Bound {
    /// The address of the listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop`, then drains.
    ///
    /// # Errors
    /// If one of its tasks fails.
    pub fn serve(self, stop: CancellationToken) -> Running {
        Box::pin(self.served(stop))
    }

    async fn served(self, stop: CancellationToken) -> Result<(), RunError> {
        let Self { context, listener, address, among, engines } = self;
        tracing::info!(name = %context.config.name, %address, "control replica ready");
        let mut tasks = Tasks::new();
        let api = Api(Arc::clone(&context));
        let (stopped, limits) = (stop.clone(), limits_of(&context.config.limits));
        // Change streams have their own time limit for edges that do not read.
        let send_timeout = limits.send_timeout.max(context.config.stream.send_timeout.get());
        let limits = Limits { send_timeout, tls: context.identity.tls(), ..limits };
        let hub = Arc::clone(&context.hub);
        let drained = CancellationToken::new();
        let last: Vec<Last> =
            engines.into_iter().map(|engine| engine.start(&mut tasks, &drained)).collect();
        if let (Some(ap), Choice::Cp) =
            (context.exchanged(DataClass::Purges), context.config.consistency.config)
        {
            let agreed = Arc::clone(context.stores.of(DataClass::Config));
            tasks.spawn(ap::agreed::forward(agreed, Arc::clone(ap), drained.clone()));
        }
        // Replicas stay connected until this one has transferred the leadership.
        let silent = CancellationToken::new();
        if let (Some(listener), Some(address)) = (among, context.config.raft.listen) {
            let limits = limits.clone();
            let api = behind_guard(&context.config, address, ForReplicas(api.clone()));
            tasks.spawn(serve_api(listener, limits, api, silent.clone()));
        }
        let api = behind_guard(&context.config, address, api);
        let silenced = silent.drop_guard();
        tasks.spawn(async move {
            let _silenced = silenced;
            serve_api(listener, limits, api, stopped).await;
            hub.ended().await;
            // The engines have stopped: no more changes are possible.
            for last in last {
                last.end(&drained).await;
            }
        });
        tasks.spawn(bid_farewell(Arc::clone(&context.hub), stop.clone()));
        tasks.spawn(membership::run(Arc::clone(&context), stop.clone()));
        tasks.spawn(driver::run(Arc::clone(&context), stop.clone()));
        tasks.spawn(watch(Arc::clone(&context), stop.clone()));
        tasks.spawn(observe(Arc::clone(&context), stop.clone()));
        if let Some(seals) = &context.seals {
            tasks.spawn(sealing::tend(Arc::clone(&context), Arc::clone(seals), stop.clone()));
        }
        if let (Some(acme), Some(seals)) = (&context.config.acme, &context.seals) {
            tasks.spawn(certificates::tend(&context, acme, seals, stop.clone())?);
        }
        Ok(joined(tasks, &stop).await?)
    }
}

/// Protects a listener of this replica. It also accepts the host names of this replica in
/// `[peers]`, which other replicas use.
fn behind_guard(
    config: &Control,
    address: SocketAddr,
    handler: impl ApiHandler,
) -> Arc<dyn ApiHandler> {
    let peers = [&config.peers, &config.raft.peers].into_iter();
    let own = peers.filter_map(|peers| peers.get(&config.name)).map(Address::as_str);
    let own = own.chain([config.name.as_str()]);
    Arc::new(Guarded::new(LoopbackGuard::new(address).with_hosts(&config.admin_hosts, own), handler))
}

impl Engine {
    /// Runs the engine until `ended`.
    fn start(self, tasks: &mut Tasks, ended: &CancellationToken) -> Last {
        match self {
            Self::Single(single, writer) => {
                tasks.spawn_blocking(move || writer.run());
                Last::Single(single)
            }
            Self::Exchange(store, writer) => {
                tasks.spawn(writer.run());
                tasks.spawn(Arc::clone(&store.exchange).run(ended.clone()));
                Last::Exchange(store)
            }
            Self::Agreement(replication, runners) => {
                let Runners { log, proposer, writer } = *runners;
                #[cfg(not(feature = "simulation"))]
                tasks.spawn_blocking(move || writer.run());
                #[cfg(feature = "simulation")]
                tasks.spawn(writer.run());
                tasks.spawn(Arc::clone(&replication).run(proposer, log, ended.clone()));
                Last::Agreement(replication)
            }
            #[cfg(feature = "etcd")]
            Self::Etcd(runners) => {
                tasks.spawn(runners.run(ended.clone()));
                Last::Etcd
            }
        }
    }
}

/// An engine, as far as its shutdown needs it.
enum Last {
    Single(Arc<Single>),
    Exchange(Arc<ApStore>),
    Agreement(Arc<Replication>),
    #[cfg(feature = "etcd")]
    Etcd,
}

impl Last {
    /// Stops accepting changes, and writes those that are pending.
    async fn end(self, drained: &CancellationToken) {
        match self {
            Self::Single(single) => single.end().await,
            Self::Exchange(store) => {
                store.exchange.inbox.end().await;
                drained.cancel();
            }
            Self::Agreement(replication) => {
                drained.cancel();
                replication.end().await;
            }
            #[cfg(feature = "etcd")]
            Self::Etcd => drained.cancel(), // its own task finishes pending changes
        }
    }
}

/// Ends the change streams at shutdown: otherwise the listener would wait for them.
async fn bid_farewell(hub: Arc<Hub>, stop: CancellationToken) {
    stop.cancelled().await;
    hub.close();
}

/// Records and logs changes of edge states, and removes expired edges. Only the leader does this,
/// so that it happens once.
async fn watch(context: Arc<Context>, stop: CancellationToken) {
    const MIN_INTERVAL: Duration = Duration::from_millis(10);
    const MAX_INTERVAL: Duration = Duration::from_secs(1);
    // A change is recorded at most a quarter of `heartbeat_timeout` late. Requests for edge states do not
    // depend on this.
    let period =
        (context.config.health.heartbeat_timeout.get() / 4).clamp(MIN_INTERVAL, MAX_INTERVAL);
    let (mut leads, mut silent) = (None, Silent::default());
    let forever = async {
        loop {
            tokio::time::sleep(period).await;
            context.stores.look_at_disks(sys::now());
            context.identity.look();
            let now = context.store(DataClass::Config).leads();
            if now != std::mem::replace(&mut leads, now) {
                context.desk().clear(); // the tasks were known only to the previous leader
            }
            if now.is_some() {
                seeding::tend(&context).await;
            }
            if context.store(DataClass::Health).observer_term().is_some() {
                keep_record(&context, &mut silent).await;
            }
            silent.write(&context);
        }
    };
    // The ledger finishes a started write even if this future is dropped.
    stop.run_until_cancelled(forever).await;
    silent.end().await;
}

async fn keep_record(context: &Context, silent: &mut Silent) {
    let (turns, expired) = match context.ledger.keep(context.store(DataClass::Health)).await {
        Ok(kept) => kept,
        Err(denied) => {
            tracing::warn!(%denied, "cannot record the edge states");
            return;
        }
    };
    for Turn { edge, region, state, unheard } in turns {
        context.metrics.turned(state);
        match state {
            EdgeState::Healthy => tracing::info!(%edge, %region, "edge is healthy"),
            EdgeState::Unhealthy => {
                tracing::warn!(%edge, %region, ?unheard, "edge is unhealthy");
                let disk = context.ledger.register().member(edge.as_str()).and_then(Member::disk);
                silent.add(edge.as_str(), disk);
            }
        }
    }
    for edge in expired {
        context.hub.forget(edge.as_str(), ByeReason::Unregistered);
        tracing::info!(%edge, "edge removed: no heartbeat for edge_expiry");
    }
}
