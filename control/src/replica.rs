//! A control replica: checks the configuration, binds the listeners, and serves.
//!
//! A single replica orders changes itself. Several replicas use Raft or another engine (`cp`), or
//! respond independently and exchange changes (`ap`). The mode can differ by class of data.

mod reload;

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::control::Control;
use meridian_config::control::consistency::{DataClass, Engine};
use meridian_config::control::etcd::CpEngine;
use meridian_config::shared::Scope;
use meridian_control_node::error::NodeError;
use meridian_control_node::identity::Identity;
use meridian_control_node::sys::{self, TcpListener};
use meridian_control_node::tasks::{Tasks, join_tasks};
use meridian_control_node::tokens::{CurrentTokens, Tokens, read_secret};
use meridian_control_replication::ap::store::ApStore;
use meridian_control_replication::ap::writer::Writer as ApWriter;
use meridian_control_replication::data_classes::Stores;
use meridian_control_replication::edge_observer::FilteredWatcher;
use meridian_control_replication::error::{RunError, RunFuture};
use meridian_control_replication::net::replica_client::ReplicaClient;
use meridian_control_replication::raft::engine::Replication;
use meridian_control_replication::raft::open::{RaftDependencies, RaftTasks};
use meridian_control_replication::single::{self, SingleStore, Writer};
use meridian_control_replication::store::ControlStore;
use meridian_control_replication::{ap, raft};
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::EdgeState;
use meridian_control_wire::frame::ByeReason;
use meridian_control_wire::secret::Secret;
use meridian_edge_http::listeners::{configure_listener, listen};
use meridian_edge_http::server::api::serve_api;
use meridian_edge_http::server::service_listener::ListenerConfig;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::api::Api;
use crate::api::purges::repeat::repeat_purges;
use crate::api::query_policies::refresh_policies;
use crate::api::registers::rollouts::driver;
use crate::api::replica_listener::ReplicaApi;
use crate::api::routes::resource_labels;
use crate::context::Context;
use crate::disk_histories::HistoryWriter;
use crate::edges::ack_gossip::AckGossip;
use crate::edges::edge_registry::EdgeRegistry;
use crate::edges::edge_table::{Member, StateChange};
use crate::edges::feed::Broadcaster;
use crate::edges::limit_relay::LimitRelay;
use crate::joins::Joins;
use crate::metrics::ControlMetrics;
use crate::metrics::pacelc::Pacelc;
use crate::observers::poll_replicas;
use crate::policy_cache::PolicyCache;
use crate::progress_log::with_progress_log;
use crate::{certificates, membership, reencryption, seeding};

/// Subdirectory of `data` for the `cp` data, if there is also `ap` data.
const CP_DIR: &str = "agreed";

/// Minimum length of the `cp` log if there is also `ap` data. Edges receive the entries a moment
/// after they were applied, and entries that have left the log by then would be lost.
const MIN_CP_ENTRIES: NonZeroU32 = NonZeroU32::new(10_000).expect("it is not zero");

/// A replica with open listeners that does not serve yet.
#[derive(Debug)]
pub struct BoundReplica {
    context: Arc<Context>,
    listener: TcpListener,
    address: SocketAddr,
    /// The dedicated listener for other replicas; `None`: they use the API listener.
    raft_listener: Option<TcpListener>,
    engines: Vec<OpenedEngine>,
    orders_certificates: bool,
}

/// The replication engine that orders changes.
#[derive(Debug)]
enum OpenedEngine {
    Single(Arc<SingleStore>, Writer),
    Ap(Arc<ApStore>, ApWriter),
    Raft(Arc<Replication>, Box<RaftTasks>),
    #[cfg(feature = "etcd")]
    Etcd(Box<meridian_control_replication::etcd::open::EtcdTasks>),
}

/// The stores of a replica, and the engines to run for them.
struct OpenedStores {
    stores: Stores,
    engines: Vec<OpenedEngine>,
    raft: Option<Arc<Replication>>,
    ap: Option<Arc<ApStore>>,
}

impl OpenedStores {
    fn new(store: Arc<dyn ControlStore>, engine: OpenedEngine) -> Self {
        Self { stores: Stores::uniform(store), engines: vec![engine], raft: None, ap: None }
    }
}

/// The configuration, and the contents of the files that it names.
struct LoadedConfig {
    config: Control,
    identity: Identity,
    joins: Option<Arc<Joins>>,
    tokens: Tokens,
    steering: SteeringSettings,
    registry: Arc<EdgeRegistry>,
    secret: Option<Secret>,
    keyring: Option<Arc<Keyring>>,
}

impl LoadedConfig {
    fn read(mut config: Control) -> Result<Self, RunError> {
        let joins = Joins::open(&mut config)?.map(Arc::new);
        let identity = Identity::read(config.identity.as_ref(), NodeRole::Control)?;
        let tokens = Tokens::read_distinct(&config.token)?;
        let steering = SteeringSettings::for_replica(&config)?;
        let registry = Arc::new(EdgeRegistry::new(&config));
        let needs_secret = config.consistency.uses(Engine::Ap) || !is_standalone(&config);
        let needs_secret = needs_secret && config.cp.engine == CpEngine::Raft;
        let secret = config.raft.secret.as_ref().filter(|_| needs_secret).map(|file| {
            let to_error = |why| NodeError::Secret { key: "raft.secret", file: file.clone(), why };
            read_secret(file).and_then(Secret::new).map_err(to_error)
        });
        let keyring = config.encryption_key_file().map(|file| Keyring::read(file).map(Arc::new));
        // A single replica has no peers, so nobody may call it as one.
        let unknown =
            || Secret::new(format!("{:x}{:x}", sys::random_u64(), sys::random_u64())).ok();
        let secret = secret.transpose()?.or_else(|| is_standalone(&config).then(unknown).flatten());
        let keyring = keyring.transpose()?;
        Ok(Self { config, identity, joins, tokens, steering, registry, secret, keyring })
    }
}

/// Checks tokens and prefixes, binds the listeners, opens the stores. Port 0 selects a free port.
///
/// # Errors
/// If the replica cannot start. The error names the setting to change.
pub async fn bind(config: Control) -> Result<BoundReplica, RunError> {
    let LoadedConfig { config, identity, joins, tokens, steering, registry, secret, keyring } =
        sys::blocking(move || LoadedConfig::read(config)).await??;
    let (listener, address) = listen("listen", config.listen).await?;
    let raft_listener = bind_raft_listener(&config).await?;
    if config.replicas.len() > 1 && config.replicas.len().is_multiple_of(2) {
        tracing::warn!(
            "an even number of replicas tolerates no more failures than one replica less"
        );
    }
    if !config.token.iter().any(|token| token.scopes.contains(&Scope::Edge)) {
        tracing::warn!("no [[token]] has the scope edge, so edges cannot register");
    }
    let metrics = Arc::new(ControlMetrics::new(&resource_labels()));
    let idle_timeout = config.limits.header_timeout.get() / 2;
    let peers = Arc::new(ReplicaClient::new(config.peers.clone(), identity.clone(), idle_timeout));
    let parts = |engine| RaftDependencies {
        watcher: Arc::new(FilteredWatcher {
            inner: Arc::clone(&registry) as _,
            has_edges: config.consistency.health == engine,
            has_purges: config.consistency.purges == engine,
        }),
        peers: match engine {
            Engine::Ap => Arc::clone(&peers),
            Engine::Cp => Arc::new(raft_client(&config, &peers)),
        },
        metrics: Arc::clone(&metrics.raft),
        secret: secret.clone(),
        bounds: single::state_limits(&config),
    };
    let OpenedStores { stores, engines, raft, ap } =
        with_progress_log(open_stores(&config, parts)).await?;
    let name = config.name.clone();
    let limits = config.stream.clone();
    let lease = config.health.lease.get();
    let purges = Arc::clone(stores.get(DataClass::Purges));
    let needs_site_store = config.consistency.is_ap_with_cp_purges(DataClass::Config);
    let site_store = ap.clone().filter(|_| needs_site_store);
    let config_store = Arc::clone(stores.get(DataClass::Config));
    let broadcaster = Broadcaster::new(
        purges,
        config_store,
        site_store,
        name,
        limits,
        lease,
        Arc::clone(&metrics),
    );
    registry.set_broadcaster(&broadcaster);
    if let (Some(store), Engine::Ap) = (&ap, config.consistency.purges) {
        store.exchange.set_ack_exchange(Arc::new(AckGossip::new(
            &registry,
            &broadcaster,
            &store.log,
        )));
    }
    let context = Arc::new(Context {
        config,
        registry,
        identity,
        joins,
        tokens: CurrentTokens::new(tokens),
        steering: ArcSwap::from_pointee(steering),
        policies: PolicyCache::default(),
        reloads: OnceLock::new(),
        stores,
        ap,
        broadcaster,
        metrics,
        pacelc: Pacelc::default(),
        peers,
        replica_secret: secret,
        raft,
        keyring,
        seeds: Mutex::default(),
        limits: Mutex::new(LimitRelay::new(sys::random_u64())),
        site_locks: Default::default(),
        site_parser: Arc::default(),
        stages: Mutex::default(),
        front_contacts: Mutex::default(),
        started: sys::now(),
    });
    Ok(BoundReplica {
        context,
        listener,
        address,
        raft_listener,
        engines,
        orders_certificates: true,
    })
}

/// Whether this replica is the only one.
fn is_standalone(config: &Control) -> bool {
    config.cp.engine == CpEngine::Raft && config.replicas.len() <= 1 && config.join.is_none()
}

/// Whether this replica uses Raft.
fn uses_raft(config: &Control) -> bool {
    config.cp.engine == CpEngine::Raft && config.consistency.uses(Engine::Cp)
}

/// The listener for other replicas, if configured.
async fn bind_raft_listener(config: &Control) -> Result<Option<TcpListener>, RunError> {
    let Some(address) = config.raft.listen.filter(|_| uses_raft(config)) else { return Ok(None) };
    Ok(Some(listen("raft.listen", address).await?.0))
}

/// A client for the Raft listeners of the other replicas.
fn raft_client(config: &Control, api_client: &ReplicaClient) -> ReplicaClient {
    let mut addresses = config.peers.clone();
    addresses.extend(config.raft.peers.clone());
    api_client.with_addresses(addresses)
}

/// Opens the stores for the classes of data.
async fn open_stores(
    config: &Control,
    parts: impl Fn(Engine) -> RaftDependencies,
) -> Result<OpenedStores, RunError> {
    let classes = config.consistency;
    if !classes.uses(Engine::Ap) {
        return open_cp_store(config, parts(Engine::Cp)).await;
    }
    let RaftDependencies { watcher, peers, secret, bounds, .. } = parts(Engine::Ap);
    let (ap, writer) = ap::open::open(config, watcher, peers, secret, bounds).await?;
    let ap_engine = OpenedEngine::Ap(Arc::clone(&ap), writer);
    let ap_store: Arc<dyn ControlStore> = Arc::clone(&ap) as _;
    if !classes.uses(Engine::Cp) {
        return Ok(OpenedStores { ap: Some(ap), ..OpenedStores::new(ap_store, ap_engine) });
    }
    let mut cp_config = Control { data: config.data.join(CP_DIR), ..config.clone() };
    cp_config.journal.keep = cp_config.journal.keep.max(MIN_CP_ENTRIES);
    let parts = RaftDependencies { bounds: single::state_limits(&cp_config), ..parts(Engine::Cp) };
    let mut opened = open_cp_store(&cp_config, parts).await?;
    let stores = Stores::mixed(classes, &ap_store, opened.stores.get(DataClass::Config));
    opened.engines.push(ap_engine);
    Ok(OpenedStores { stores, ap: Some(ap), ..opened })
}

/// Opens the store for `cp` data, or that of a single replica.
async fn open_cp_store(
    config: &Control,
    parts: RaftDependencies,
) -> Result<OpenedStores, RunError> {
    if is_standalone(config) {
        let config = config.clone();
        let watcher = parts.watcher;
        let opened = sys::blocking(move || single::open(&config, watcher));
        let (single, writer) = opened.await??;
        let single = Arc::new(single);
        return Ok(OpenedStores::new(
            Arc::clone(&single) as _,
            OpenedEngine::Single(single, writer),
        ));
    }
    match config.cp.engine {
        CpEngine::Raft => {
            let (replication, runners) = raft::open::open(config, parts).await?;
            let store = Arc::clone(&replication.store);
            let engine = OpenedEngine::Raft(Arc::clone(&replication), Box::new(runners));
            Ok(OpenedStores { raft: Some(replication), ..OpenedStores::new(store as _, engine) })
        }
        #[cfg(feature = "etcd")]
        CpEngine::Etcd => {
            let (store, runners) =
                meridian_control_replication::etcd::open::open(config, parts.watcher).await?;
            Ok(OpenedStores::new(store as _, OpenedEngine::Etcd(Box::new(runners))))
        }
        #[cfg(not(feature = "etcd"))]
        CpEngine::Etcd => Err(RunError::NotBuilt { engine: "etcd" }),
    }
}

impl BoundReplica {
    /// The address of the listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Makes it order no certificates, for a replica that no edge can reach.
    #[must_use]
    pub fn without_orders(self) -> Self {
        Self { orders_certificates: false, ..self }
    }

    /// Serves until `stop`, then drains.
    ///
    /// # Errors
    /// If one of its tasks fails.
    pub fn serve(self, stop: CancellationToken) -> RunFuture {
        Box::pin(self.run(stop))
    }

    async fn run(self, stop: CancellationToken) -> Result<(), RunError> {
        let Self { context, listener, address, raft_listener, engines, orders_certificates } = self;
        tracing::info!(name = %context.config.name, %address, "control replica ready");
        let mut tasks = Tasks::new();
        let api = Api(Arc::clone(&context));
        let stopped = stop.clone();
        let mut config = configure_listener(&context.config.limits);
        // Change streams have their own time limit for edges that do not read.
        let limits = &mut config.limits;
        limits.send_timeout = limits.send_timeout.max(context.config.stream.send_timeout.get());
        let config = ListenerConfig { tls: context.identity.tls(), ..config };
        let broadcaster = Arc::clone(&context.broadcaster);
        let drained = CancellationToken::new();
        let running: Vec<EngineHandle> =
            engines.into_iter().map(|engine| engine.start(&mut tasks, &drained)).collect();
        if let (Some(ap), Engine::Cp) =
            (context.ap_store(DataClass::Purges), context.config.consistency.config)
        {
            let cp_store = Arc::clone(context.stores.get(DataClass::Config));
            tasks.spawn(ap::config_forwarder::forward(cp_store, Arc::clone(ap), drained.clone()));
        }
        // Replicas stay connected until this one has transferred the leadership.
        let raft_stop = CancellationToken::new();
        if let Some(listener) = raft_listener {
            let config = config.clone();
            let api = Arc::new(ReplicaApi(api.clone()));
            tasks.spawn(serve_api(listener, config, api, raft_stop.clone()));
        }
        let api = Arc::new(api);
        let raft_guard = raft_stop.drop_guard();
        tasks.spawn(async move {
            let _raft_guard = raft_guard;
            serve_api(listener, config, api, stopped).await;
            broadcaster.close_and_wait().await;
            // The listener and the streams have drained, so no more changes can arrive.
            for running in running {
                running.shutdown(&drained).await;
            }
        });
        tasks.spawn(close_streams_on_stop(Arc::clone(&context.broadcaster), stop.clone()));
        tasks.spawn(membership::run(Arc::clone(&context), stop.clone()));
        tasks.spawn(driver::run(Arc::clone(&context), stop.clone()));
        tasks.spawn(run_maintenance(Arc::clone(&context), stop.clone()));
        tasks.spawn(refresh_policies(Arc::clone(&context), stop.clone()));
        tasks.spawn(repeat_purges(Arc::clone(&context), stop.clone()));
        tasks.spawn(poll_replicas(Arc::clone(&context), stop.clone()));
        if let Some(keyring) = &context.keyring {
            tasks.spawn(reencryption::run(Arc::clone(&context), Arc::clone(keyring), stop.clone()));
        }
        if let (Some(acme), Some(keyring)) = (&context.config.acme, &context.keyring)
            && orders_certificates
        {
            tasks.spawn(certificates::start_renewer(&context, acme, keyring, stop.clone())?);
        }
        Ok(join_tasks(tasks, &stop).await?)
    }
}

impl OpenedEngine {
    /// Runs the engine until `stop`.
    fn start(self, tasks: &mut Tasks, stop: &CancellationToken) -> EngineHandle {
        match self {
            Self::Single(single, writer) => {
                tasks.spawn_blocking(move || writer.run());
                EngineHandle::Single(single)
            }
            Self::Ap(store, writer) => {
                tasks.spawn(writer.run());
                tasks.spawn(Arc::clone(&store.exchange).run(stop.clone()));
                EngineHandle::Ap(store)
            }
            Self::Raft(replication, runners) => {
                let RaftTasks { log, proposer, writer } = *runners;
                #[cfg(not(feature = "simulation"))]
                tasks.spawn_blocking(move || writer.run());
                #[cfg(feature = "simulation")]
                tasks.spawn(writer.run());
                tasks.spawn(Arc::clone(&replication).run(proposer, log, stop.clone()));
                EngineHandle::Raft(replication)
            }
            #[cfg(feature = "etcd")]
            Self::Etcd(runners) => {
                tasks.spawn(runners.run(stop.clone()));
                EngineHandle::Etcd
            }
        }
    }
}

/// The handle with which an engine is shut down.
enum EngineHandle {
    Single(Arc<SingleStore>),
    Ap(Arc<ApStore>),
    Raft(Arc<Replication>),
    #[cfg(feature = "etcd")]
    Etcd,
}

impl EngineHandle {
    /// Stops accepting changes, and writes those that are pending.
    async fn shutdown(self, drained: &CancellationToken) {
        match self {
            Self::Single(single) => single.shutdown().await,
            Self::Ap(store) => {
                store.exchange.inbox.shutdown().await;
                drained.cancel();
            }
            Self::Raft(replication) => {
                drained.cancel();
                replication.shutdown().await;
            }
            #[cfg(feature = "etcd")]
            Self::Etcd => drained.cancel(), // its own task finishes pending changes
        }
    }
}

/// Ends the change streams at shutdown: otherwise the listener would wait for them.
async fn close_streams_on_stop(broadcaster: Arc<Broadcaster>, stop: CancellationToken) {
    stop.cancelled().await;
    broadcaster.close();
}

/// Records and logs changes of edge states, and removes expired edges. Only the leader does this,
/// so that it happens once.
async fn run_maintenance(context: Arc<Context>, stop: CancellationToken) {
    const MIN_INTERVAL: Duration = Duration::from_millis(10);
    const MAX_INTERVAL: Duration = Duration::from_secs(1);
    // A change is recorded at most a quarter of `heartbeat_timeout` late. Requests for edge states do not
    // depend on this.
    let period =
        (context.config.health.heartbeat_timeout.get() / 4).clamp(MIN_INTERVAL, MAX_INTERVAL);
    let mut term = None;
    let mut histories = HistoryWriter::default();
    let forever = async {
        loop {
            tokio::time::sleep(sys::align_period(period)).await;
            context.stores.check_disk_space(sys::now());
            context.identity.refresh();
            let current_term = context.store(DataClass::Config).leader_term();
            if current_term != std::mem::replace(&mut term, current_term) {
                context.scheduler().clear(); // seed tasks are valid for one term only
            }
            if current_term.is_some() {
                seeding::maintain_seeds(&context).await;
            }
            if context.store(DataClass::Health).observer_term().is_some() {
                persist_edge_states(&context, &mut histories).await;
            }
            histories.flush(&context);
        }
    };
    // The registry finishes a started write even if this future is dropped.
    stop.run_until_cancelled(forever).await;
    histories.shutdown().await;
}

async fn persist_edge_states(context: &Context, histories: &mut HistoryWriter) {
    let (changes, expired) =
        match context.registry.persist_states(context.store(DataClass::Health)).await {
            Ok(persisted) => persisted,
            Err(denied) => {
                tracing::warn!(%denied, "cannot record the edge states");
                return;
            }
        };
    for StateChange { edge, region, state, silent_for } in changes {
        context.metrics.count_transition(state);
        match state {
            EdgeState::Healthy => tracing::info!(%edge, %region, "edge is healthy"),
            EdgeState::Unhealthy => {
                tracing::warn!(%edge, %region, unheard = ?silent_for, "edge is unhealthy; unheard is the time since its last heartbeat");
                let disk = context.registry.table().member(edge.as_str()).and_then(Member::disk);
                histories.enqueue(edge.as_str(), disk);
            }
        }
    }
    for edge in expired {
        context.broadcaster.remove_edge(edge.as_str(), ByeReason::Unregistered);
        tracing::info!(%edge, "edge removed: no heartbeat for edge_expiry");
    }
}
