//! The state that all cores share ([`Edge`]) and the state of each core ([`Core`]).

pub(crate) mod announcements;
pub mod handover;
mod hash_filter;
pub mod keep_alive;
pub mod limit_log;
pub mod media_checks;
pub mod miss_count;
pub mod owner;
pub mod password_checks;
pub mod problems;
pub mod purge_history;
pub mod purge_relay;
pub mod refusals;
pub(crate) mod request_context;
pub mod seed_queue;
pub mod visitor_url;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use http::uri::Authority;
use http::{HeaderMap, Response, StatusCode};
use meridian_config::tls::CertificateSource;
use meridian_control_client::liveness::{HUNG_EDGE, Liveness};
use meridian_control_node::identity::Identity;
use meridian_control_node::reached_limits::ReachedLimits;
use meridian_control_node::sys;
use meridian_control_tls::shared_secrets::SharedSecrets;
use meridian_control_wire::edge_admin::EdgePurgeReceipt;
use meridian_control_wire::edge_status::ClientCounts;
use meridian_control_wire::peers::PeerList;
use meridian_control_wire::purge::PurgeSpec;
use meridian_edge_base::error::RunError;
use meridian_edge_base::message::host::{normalize_authority, without_port};
use meridian_edge_base::message::request_body_file::BodyDisk;
use meridian_edge_base::message::request_body_memory::BodyMemory;
use meridian_edge_base::message::via::{CdnLoop, Via};
use meridian_edge_base::sys::clock::{self, SharedClock};
use meridian_edge_base::sys::memory_file::MemoryFiles;
use meridian_edge_base::sys::meter::Meter;
use meridian_edge_base::sys::process_metrics::Runtimes;
use meridian_edge_cache::disk::Disk;
use meridian_edge_cache::purge::control_lag::ControlLag;
use meridian_edge_cache::purge::cursors::Cursors;
use meridian_edge_cache::purge::disk_validity::DiskValidity;
use meridian_edge_cache::purge::epochs::Epochs;
use meridian_edge_cache::purge::journal::{PurgeJournal, Timestamp};
use meridian_edge_cache::purge::staleness::Staleness;
use meridian_edge_cache::store::Store;
use meridian_edge_cache::store::compressor::Compressor;
use meridian_edge_cache::store::hit_estimate::HitEstimator;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::memory::MemoryTracker;
use meridian_edge_cache::store::not_stored::NotStoredLog;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_http::server::connection::CoreLoad;
use meridian_edge_semantics::time::Now;
use meridian_edge_upstream::peers::PeerTable;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::ShieldProtocol;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::collapse::Collapser;
use crate::downstream::access_log::AccessLog;
use crate::downstream::body::Body;
use crate::downstream::counters::EdgeCounters;
use crate::downstream::record::RequestRecord;
use crate::downstream::tunnel::Tunnels;
use crate::function_runtime::edge_functions::EdgeFunctions;
use crate::site::purger::{IncomingPurge, Purger};
use crate::site::settings::{EdgeSettings, SharedSettings};
use crate::site::{Site, Sites};
use crate::state::handover::HandoverState;
use crate::state::keep_alive::KeepAlive;
use crate::state::limit_log::LimitLog;
use crate::state::media_checks::MediaChecks;
use crate::state::password_checks::PasswordChecks;
use crate::state::purge_history::PurgeHistory;
use crate::state::purge_relay::PurgeRelay;
use crate::state::refusals::Refusals;
use crate::state::seed_queue::SeedQueue;
use crate::tls::{Tls, unix_time};
use crate::traffic::TrafficAnalytics;
use crate::traffic::counters::{LagAction, SiteCounters};
use crate::traffic::outcome::Outcome;
use crate::trials::Trials;

/// The shared state of an edge.
pub struct Edge {
    pub name: String,
    pub region: String,
    /// The identity that the edge presents to other nodes.
    pub certificate: Identity,
    /// The edge's entry in `Via`.
    pub via: Via,
    /// The edge's entry in `CDN-Loop`.
    pub cdn_loop: CdnLoop,
    pub clock: SharedClock,
    /// Addresses for clients, `host:port`: the listener and the public URL.
    pub authorities: Vec<String>,
    /// The `X-Forwarded-Host` of cache fetches for a default site without `hosts` or `preserve_host`.
    pub usual_host: Option<String>,
    /// The host and port of `site_url`.
    pub site_host: Option<String>,
    /// In a local CDN: each name of the listener, and that name with the port of `site_url`.
    pub site_aliases: Vec<(String, Authority)>,
    /// Whether clients use HTTPS, which a proxy in front of the edge terminates.
    pub is_https: bool,
    /// The edge's own TLS termination.
    pub tls: Option<Arc<Tls>>,
    /// The port at which clients reach the sites over HTTPS.
    pub https_port: u16,
    /// Replaced atomically; running requests keep their site.
    pub sites: ArcSwap<Sites>,
    /// Origins, limits and tokens. Also replaced atomically.
    pub settings: SharedSettings,
    /// Set if the edge can be a shield or use one.
    pub shield_protocol: Option<ShieldProtocol>,
    /// The members of the region cache, and announced shields.
    pub peers: PeerTable,
    pub handover: HandoverState,
    pub keep_alive: KeepAlive,
    /// The cursors that the edge has applied, with their epochs.
    pub cursors: Arc<Cursors>,
    pub epochs: Arc<Epochs>,
    /// The runtime and code of the sites' functions.
    pub functions: EdgeFunctions,
    /// Persists purges across restarts.
    pub journal: PurgeJournal,
    /// Whether responses written to disk before this process started may be used.
    pub disk_validity: Arc<DiskValidity>,
    pub purger: Purger,
    /// Set if there is a control plane.
    pub purge_relay: OnceLock<PurgeRelay>,
    /// Certificates and ACME challenges from the control plane.
    pub secrets: SharedSecrets,
    /// The state of basic auth checks.
    pub password_checks: PasswordChecks,
    pub store: Store,
    /// The disk cache tier, if configured.
    pub disk: Option<Arc<Disk>>,
    /// Estimates the hit ratio for other memory sizes.
    pub hit_estimator: HitEstimator,
    pub collapse: Arc<Collapser>,
    /// Recent reasons why responses were not stored.
    pub not_stored: NotStoredLog,
    pub refusals: Refusals,
    pub media_checks: MediaChecks,
    pub traffic: Arc<TrafficAnalytics>,
    pub trials: Arc<Trials>,
    /// URLs to fetch before clients request them.
    pub seed_queue: SeedQueue,
    pub purge_history: PurgeHistory,
    pub memory: Arc<MemoryTracker>,
    pub memory_files: MemoryFiles,
    pub body_memory: BodyMemory,
    pub body_disk: BodyDisk,
    pub background: Arc<Semaphore>,
    pub tunnels: Arc<Tunnels>,
    pub compressor: Compressor,
    pub counters: EdgeCounters,
    pub limit_log: LimitLog,
    pub reached_limits: ReachedLimits,
    pub staleness: Mutex<Staleness>,
    /// The control lag derived from `staleness`, in a form for the hit path.
    pub lag: Arc<ControlLag>,
    /// Start time on the monotonic clock.
    pub started_at: Instant,
    /// How long readiness waits for the control plane; `None`: there is none.
    pub ready_after: Option<Duration>,
    /// The logs with a line for each request.
    pub access_log: AccessLog,
    /// Requests in flight, per core.
    pub loads: Vec<Arc<CoreLoad>>,
    /// The async runtime of each core, once it has started.
    pub runtimes: Arc<Runtimes>,
}

impl Edge {
    /// The current settings, which a reload replaces. A hit loads them once.
    pub fn settings(&self) -> Guard<Arc<EdgeSettings>> {
        self.settings.load()
    }

    /// Logs that the configuration setting `key` has rejected a request, or made the edge ignore a
    /// part of it.
    pub fn log_limit(&self, key: &'static str, site: Option<&Site>, detail: &str) {
        let site = site.map(|site| site.name.as_str());
        self.limit_log.report(key, site, detail, self.clock.mono());
    }

    /// Like [`Self::log_limit`], for a limit on concurrent work, which is also a problem of the edge.
    pub(crate) fn report_limit(&self, key: &'static str, site: &Site, detail: &str) {
        self.reached_limits.record(key, self.clock.mono());
        self.log_limit(key, Some(site), detail);
    }

    /// Sends the tombstone `name` to siblings and children, unless its page has been reinstated.
    pub(crate) fn announce_tombstone(&self, name: &CacheKey) {
        if self.shield_protocol.is_some() {
            self.handover.announcements.add(name, self.clock.mono());
        }
    }

    /// The age of the edge's purge state.
    pub fn staleness(&self) -> MutexGuard<'_, Staleness> {
        self.staleness.lock()
    }

    /// Whether the edge has caught up on purges, or has waited long enough: it also serves without
    /// the control plane.
    pub fn is_attached(&self) -> bool {
        let waited = self.clock.mono().saturating_duration_since(self.started_at);
        self.ready_after.is_none_or(|max_wait| {
            self.counters.caught_up.load(Ordering::Relaxed) == 1
                || waited > max_wait + self.counters.ready_delay()
        })
    }

    /// The current monotonic, wall-clock and since-boot time.
    pub fn timestamp(&self) -> Timestamp {
        Timestamp { now: self.clock.now(), since_boot: clock::since_boot() }
    }

    /// Upper bound of the purge lag: every purge acknowledged longer ago than this is applied.
    /// `None`: unknown.
    pub fn control_staleness(&self) -> Option<Duration> {
        self.lag.upper_bound(self.clock.mono())
    }

    /// Whether [`Self::install_certificates`] has something to do.
    pub fn has_new_certificates(&self) -> bool {
        self.tls.is_some() && self.secrets.has_update()
    }

    /// Starts to serve the certificates that the control plane has ordered for its sites. Blocks if
    /// there are new ones.
    pub fn install_certificates(&self) {
        let Some(tls) = &self.tls else { return };
        self.secrets.take_update(|mut update| {
            let sites = self.sites.load();
            let uses_acme = |name: &str| {
                let site = sites.by_name(name);
                site.is_some_and(|site| site.config.certificate == CertificateSource::Acme)
            };
            update.certificates.retain(|site, _| sites.by_name(site).is_some());
            tls.client_tls.install_shared(update, uses_acme);
        });
    }

    /// Updates the certificate state. Call it when the sites have changed, as each configures the
    /// source of its certificates.
    pub fn refresh_certificates(&self) {
        self.secrets.mark_changed();
        let Some(tls) = &self.tls else { return };
        tls.names.set_challenges(self.secrets.challenges());
        let sites = self.sites.load();
        let mut hosts = BTreeSet::new();
        for site in sites.all() {
            if site.config.certificate == CertificateSource::Local {
                hosts.extend(site.config.hosts.iter().map(ToString::to_string));
            }
        }
        tls.client_tls.set_local_hosts(hosts);
    }

    /// The key that signs rehearsal markers: shared by all edges with the same secret, or else
    /// random for this process.
    pub fn rehearsal_key(&self) -> [u8; 32] {
        static PROCESS_KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
        self.shield_protocol
            .as_ref()
            .map_or_else(|| *PROCESS_KEY, |protocol| protocol.secrets.load().digest)
    }

    /// Applies a purge that only this edge receives. `by` names its token, or else its sender.
    ///
    /// # Errors
    /// If there is a control plane: the other edges would keep what this one has purged.
    pub fn purge_locally(
        &self,
        purge: &PurgeSpec,
        by: &str,
    ) -> Result<EdgePurgeReceipt, &'static str> {
        if self.ready_after.is_some() {
            return Err("this edge has a control plane: send purges to POST /v1/purges of a \
                        control replica, which reaches every edge");
        }
        let epoch =
            self.purger.receive_purge(&self.sites, &self.journal, IncomingPurge::Local(purge));
        self.purge_history.record(purge, by, epoch, unix_time(self.clock.now().wall));
        Ok(EdgePurgeReceipt { edge: self.name.clone(), epoch })
    }

    /// Removes all purged responses from the store, and returns their number.
    ///
    /// # Errors
    /// If the sweep panics.
    pub async fn sweep(self: &Arc<Self>, stop: CancellationToken) -> Result<usize, RunError> {
        let lock = Arc::clone(&self.purger.sweeping).lock_owned().await;
        let edge = Arc::clone(self);
        let run_sweep = move || {
            let dropped = edge.store.sweep(|| !stop.is_cancelled());
            edge.purger.counters.swept.fetch_add(dropped as u64, Ordering::Relaxed);
            drop(lock);
            dropped
        };
        sys::blocking(run_sweep).await.map_err(|error| RunError::Panicked(error.to_string()))
    }

    /// Whether `authority` is configured, for this edge or as a host of `site`. Only then may an
    /// origin see it in a request whose response is shared.
    pub fn is_configured_host(&self, site: &Site, authority: &str) -> bool {
        let folded = normalize_authority(authority);
        let host = without_port(&folded).unwrap_or_default();
        self.authorities.iter().any(|configured| *configured == folded)
            || site.has_host(host)
            || site.has_host(&folded)
    }

    pub fn replace_sites(&self, sites: Sites) {
        self.access_log.set_masked_parameters(sites.all().iter().map(|site| &*site.config));
        self.extend_timeouts(&sites);
        for old in self.sites.load().all() {
            let new = sites.by_name(&old.name);
            if new.is_some_and(|new| Arc::ptr_eq(old, new)) {
                continue;
            }
            self.retire_site(old);
            if new.is_some_and(|new| new.config != old.config) {
                let now = unix_time(self.clock.now().wall).as_secs();
                old.traffic.record_change(&old.counters, now);
            }
        }
        self.sites.store(Arc::new(sites));
        self.purger.changed.notify_one();
    }

    /// Marks this version of a site as replaced, so that every later purge covers the responses
    /// that its running requests still cache.
    pub fn retire_site(&self, site: &Site) {
        site.retired.get_or_init(|| Arc::new(self.epochs.hold_stamp(self.epochs.current())));
        site.external.iter().for_each(|external| self.retire_site(external));
    }

    /// Extends client timeouts to the time that the origins of `sites` may take.
    pub fn extend_timeouts(&self, sites: &Sites) {
        if let Some(settings) = self.settings().extend_stall_timeouts(sites.site_upstreams()) {
            self.settings.store(Arc::new(settings));
        }
    }

    /// The edge's shields and origins, and the origins of its sites. Peers are not among them.
    pub fn list_upstreams(&self) -> Vec<Arc<Upstream>> {
        let settings = self.settings();
        let peers = self.peers.load();
        let announced = if settings.shields.is_empty() { peers.shields.all() } else { &[] };
        [&settings.upstreams, announced, self.sites.load().site_upstreams()].concat()
    }

    /// The requests of clients to all sites.
    pub fn count_clients(&self) -> ClientCounts {
        let mut sum = ClientCounts::default();
        for site in self.sites.load().all() {
            site.counters.iter().for_each(|core| core.add_clients_to(&mut sum));
        }
        sum
    }

    /// Starts to use the edges that the control plane has announced.
    pub fn replace_peers(&self, list: &PeerList) {
        self.peers.replace(&self.name, list);
    }

    /// Probes the peers and shields that a request from a front door names as hung.
    pub(crate) fn probe_reported(&self, headers: &HeaderMap) {
        for name in headers.get_all(HUNG_EDGE) {
            let settings = self.settings();
            let peers = self.peers.load();
            let edges = peers.others.iter().chain(peers.select_shields(&settings.shields).all());
            let reported = edges.filter(|edge| *name == edge.name);
            reported.flat_map(|edge| &edge.guard.liveness).for_each(Liveness::record_report);
        }
    }

    /// Whether `peer` is one of `accept.trusted_proxies`.
    pub(crate) fn is_trusted_proxy(&self, peer: IpAddr) -> bool {
        self.settings().is_trusted_proxy(peer)
    }
}

/// The source of a request, which determines the metrics that count it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestSource {
    /// A client: counted in all metrics.
    Client,
    /// A seeding job: omitted from site metrics.
    Seeding,
    /// The console: omitted from site and origin metrics, which it displays.
    Console,
    /// A member of the region cache, which counts the request itself: omitted from site metrics.
    Peer,
    /// A client that rehearses an outage: no origin and no metric sees it.
    Rehearsal,
}

/// Which metrics count the requests of a [`RequestSource`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Meters {
    /// Site metrics and the traffic lists.
    pub(crate) site: Meter,
    /// Metrics of origins, functions and the cache.
    pub(crate) edge: Meter,
    /// Metrics of the traffic between edges and their shields.
    pub(crate) shield: Meter,
}

impl Meters {
    const fn for_source(source: RequestSource) -> Self {
        use Meter::{Off, On};
        match source {
            RequestSource::Client => Self { site: On, edge: On, shield: On },
            RequestSource::Seeding | RequestSource::Peer => {
                Self { site: Off, edge: On, shield: On }
            }
            RequestSource::Console => Self { site: Off, edge: Off, shield: On },
            RequestSource::Rehearsal => Self { site: Off, edge: Off, shield: Off },
        }
    }
}

/// The state of one core: its index, and its tasks besides connections.
pub struct Core {
    pub edge: Arc<Edge>,
    pub index: usize,
    pub(crate) source: RequestSource,
    pub(crate) meters: Meters,
    /// Fetches, revalidations, upstream connections.
    pub tasks: TaskTracker,
}

impl Core {
    /// Creates a core for client requests.
    pub fn new(edge: &Arc<Edge>, index: usize) -> Self {
        let source = RequestSource::Client;
        let tasks = TaskTracker::new();
        Self { edge: Arc::clone(edge), index, source, meters: Meters::for_source(source), tasks }
    }

    /// A copy of this core that counts its requests as coming from `source`.
    pub fn with_source(&self, source: RequestSource) -> Arc<Self> {
        let edge = Arc::clone(&self.edge);
        let tasks = self.tasks.clone();
        Arc::new(Self {
            edge,
            index: self.index,
            source,
            meters: Meters::for_source(source),
            tasks,
        })
    }

    pub(crate) fn is_rehearsal(&self) -> bool {
        self.source == RequestSource::Rehearsal
    }

    /// The ticket for a response under `key`. A rehearsal gets none, so it cannot change the cache.
    pub(crate) fn issue_ticket(&self, key: &CacheKey) -> Ticket {
        if self.is_rehearsal() { Ticket::none() } else { self.edge.store.issue_ticket(key) }
    }

    /// This core's counters of `site`; `None` if its requests are excluded from site metrics.
    pub(crate) fn counters<'s>(&self, site: &'s Site) -> Option<&'s SiteCounters> {
        self.meters.site.select(site.counters.get(self.index)?.as_ref())
    }

    pub(crate) fn now(&self) -> Now {
        self.edge.clock.now()
    }

    pub fn mono(&self) -> Instant {
        self.edge.clock.mono()
    }

    /// Records a request for the hit ratio estimates.
    pub(crate) fn record_for_estimate(&self, key: &str, weight: impl FnOnce() -> u32) {
        self.meters.edge.record(|| self.edge.hit_estimator.record_request(key, weight));
    }

    /// Counts how a request of `site` was handled while purges may be missing.
    pub(crate) fn count_lag_action(&self, site: &Site, action: LagAction) {
        if let Some(counters) = self.counters(site) {
            counters.count_lagging(action);
        }
    }

    /// Counts the outcome of a request of `site`, and gives the response its record.
    pub(crate) fn count_response(
        &self,
        site: &Site,
        outcome: Outcome,
        mut response: Response<Body>,
    ) -> Response<Body> {
        response.body_mut().record = Some(Box::new(self.new_record(site, outcome)));
        self.count_outcome(site, outcome, response.status());
        response
    }

    /// The record of a response of `site`.
    pub(crate) fn new_record(&self, site: &Site, outcome: Outcome) -> RequestRecord {
        let counters = site.counters.get(self.index).cloned();
        RequestRecord::for_site(counters, outcome, self.meters.site)
    }

    /// Counts a stale response in place of an error.
    pub(crate) fn count_stale(&self, site: &Site) {
        if let Some(counters) = self.counters(site) {
            counters.stale_for_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts the outcome of a request of `site`.
    pub(crate) fn count_outcome(&self, site: &Site, outcome: Outcome, status: StatusCode) {
        if let Some(counters) = self.counters(site) {
            counters.count(outcome, status.is_server_error());
        }
    }
}
