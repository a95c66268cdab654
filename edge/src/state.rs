//! The state that all cores share ([`Edge`]) and the state of each core ([`Core`]).

pub(crate) mod limit_log;
pub(crate) mod miss_count;
pub(crate) mod password_checks;
pub(crate) mod problems;
pub(crate) mod purge_relay;
pub(crate) mod request_context;
pub(crate) mod seed_queue;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use http::{Response, StatusCode, Uri};
use meridian_config::tls::{CertificateSource, ClearText};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_tls::shared_secrets::{News, SharedSecrets};
use meridian_control_wire::edge_admin::EdgePurgeReceipt;
use meridian_control_wire::purge::PurgeOrder;
use meridian_edge_rules::time::Now;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::collapse::Collapse;
use crate::disk::Disk;
use crate::downstream::access_log::AccessLog;
use crate::downstream::body::Body;
use crate::downstream::connection::Load;
use crate::downstream::counters::EdgeCounters;
use crate::downstream::record::Record;
use crate::downstream::tunnel::Tunnels;
use crate::error::RunError;
use crate::functions::of_edge::EdgeFunctions;
use crate::http::host::{folded, without_port};
use crate::http::request_body_memory::BodyMemory;
use crate::http::via::{OwnLoop, Via};
use crate::purge::control_lag::ControlLag;
use crate::purge::cursors::Cursors;
use crate::purge::disk_validity::DiskValidity;
use crate::purge::epochs::Epochs;
use crate::purge::journal::{Moment, PurgeJournal};
use crate::purge::staleness::Staleness;
use crate::site::counters::{Lagging, SiteCounters};
use crate::site::outcome::Outcome;
use crate::site::purge_selectors::Purges;
use crate::site::settings::{Settings, SharedSettings};
use crate::site::traffic::Traffic;
use crate::site::{Site, Sites};
use crate::state::limit_log::LimitLog;
use crate::state::password_checks::PasswordChecks;
use crate::state::purge_relay::PurgeRelay;
use crate::state::seed_queue::Pulls;
use crate::store::Store;
use crate::store::compressor::Compressor;
use crate::store::hit_estimate::Ghosts;
use crate::store::key::CacheKey;
use crate::store::memory::Memory;
use crate::store::not_stored::NotStored;
use crate::store::ticket::Ticket;
use crate::sys::clock::{self, SharedClock};
use crate::sys::memory_file::MemoryFiles;
use crate::sys::meter::Meter;
use crate::sys::process_metrics::Runtimes;
use crate::tls::Tls;
use crate::upstream::Upstream;
use crate::upstream::peer_edges::Nodes;

/// The shared state of an edge.
pub(crate) struct Edge {
    pub(crate) name: String,
    /// What it shows other nodes.
    pub(crate) certificate: Identity,
    /// Its name in `Via`.
    pub(crate) via: Via,
    /// Its name in `CDN-Loop`.
    pub(crate) own_loop: OwnLoop,
    pub(crate) clock: SharedClock,
    /// Addresses for clients, `host:port`: the listener and the public URL.
    pub(crate) authorities: Vec<String>,
    /// The host and port of `site_url`.
    pub(crate) site_host: Option<String>,
    /// Whether clients use HTTPS, which a proxy in front of the edge terminates.
    pub(crate) is_https: bool,
    /// HTTPS of this edge itself.
    pub(crate) tls: Option<Arc<Tls>>,
    /// The port at which clients reach its sites over HTTPS.
    pub(crate) https_port: u16,
    /// Replaced as a whole; running requests keep their site.
    pub(crate) sites: ArcSwap<Sites>,
    /// The same for origins, limits and tokens.
    pub(crate) settings: SharedSettings,
    /// Its relation to other edges of its CDN, if any.
    pub(crate) nodes: Option<Nodes>,
    /// Its position in the change stream.
    pub(crate) cursors: Cursors,
    pub(crate) epochs: Arc<Epochs>,
    /// What runs the functions of sites, and their code.
    pub(crate) functions: EdgeFunctions,
    /// What the next start has to know of purges.
    pub(crate) journal: PurgeJournal,
    /// Whether responses from before the start may be used.
    pub(crate) disk_validity: Arc<DiskValidity>,
    pub(crate) purges: Purges,
    /// Set if there is a control plane.
    pub(crate) purge_relay: OnceLock<PurgeRelay>,
    /// Certificates and proofs of the control plane.
    pub(crate) secrets: SharedSecrets,
    /// What it knows of the passwords of clients.
    pub(crate) password_checks: PasswordChecks,
    pub(crate) store: Store,
    /// The disk behind the store, if there is one.
    pub(crate) disk: Option<Arc<Disk>>,
    /// Estimates the hit ratio for other memory sizes.
    pub(crate) ghosts: Ghosts,
    pub(crate) collapse: Arc<Collapse>,
    /// Recent reasons why responses were not stored.
    pub(crate) not_stored: NotStored,
    pub(crate) traffic: Arc<Traffic>,
    /// URLs to fetch before clients request them.
    pub(crate) pulls: Pulls,
    pub(crate) memory: Arc<Memory>,
    pub(crate) memory_files: MemoryFiles,
    pub(crate) body_memory: BodyMemory,
    pub(crate) background: Arc<Semaphore>,
    pub(crate) tunnels: Arc<Tunnels>,
    pub(crate) compressor: Compressor,
    pub(crate) counters: EdgeCounters,
    pub(crate) limit_log: LimitLog,
    pub(crate) staleness: Mutex<Staleness>,
    /// The consequence of the staleness, for the hit path.
    pub(crate) lag: Arc<ControlLag>,
    /// Start time on the monotonic clock.
    pub(crate) began: Instant,
    /// How long readiness waits for the control plane; `None`: there is none.
    pub(crate) ready_after: Option<Duration>,
    /// The logs with a line for each request.
    pub(crate) access: AccessLog,
    /// One per core.
    pub(crate) loads: Vec<Arc<Load>>,
    /// One per core, after its start.
    pub(crate) runtimes: Arc<Runtimes>,
}

impl Edge {
    /// What a reload replaces. A hit asks once.
    pub(crate) fn settings(&self) -> Guard<Arc<Settings>> {
        self.settings.load()
    }

    /// Logs that `key` has refused a request, or made the edge ignore a part of it.
    pub(crate) fn log_limit(&self, key: &'static str, site: Option<&Site>, detail: &str) {
        let site = site.map(|site| site.name.as_str());
        self.limit_log.report(key, site, detail, self.clock.mono());
    }

    /// The age of its purge state.
    pub(crate) fn staleness(&self) -> MutexGuard<'_, Staleness> {
        self.staleness.lock()
    }

    /// Whether it has received the purges, or has waited long enough: an edge also serves without
    /// the control plane.
    pub(crate) fn is_attached(&self) -> bool {
        let waited = self.clock.mono().saturating_duration_since(self.began);
        self.ready_after.is_none_or(|longest| {
            self.counters.attached.load(Ordering::Relaxed) == 1
                || waited > longest + self.counters.ready_delay()
        })
    }

    /// The time on all clocks.
    pub(crate) fn moment(&self) -> Moment {
        Moment { now: self.clock.now(), since_boot: clock::since_boot() }
    }

    /// Every purge that was acknowledged longer ago than this is applied; `None`: not known.
    pub(crate) fn control_staleness(&self) -> Option<Duration> {
        self.lag.bound(self.clock.mono())
    }

    /// Whether [`Self::take_certificates`] has something to do.
    pub(crate) fn has_new_certificates(&self) -> bool {
        self.tls.is_some() && self.secrets.has_news()
    }

    /// Shows clients the certificates that the control plane has ordered for its sites. Blocks if there are
    /// new ones.
    pub(crate) fn take_certificates(&self) {
        let Some(tls) = &self.tls else { return };
        self.secrets.take_news(|News { certificates, tickets }| {
            let sites = self.sites.load();
            let is_wanted = |name: &str| {
                let site = sites.named(name);
                site.is_some_and(|site| site.config.certificate == CertificateSource::Acme)
            };
            let wanted = certificates.into_iter().filter(|(site, _)| is_wanted(site));
            tls.shown.take_over(wanted.map(|(_, certificate)| certificate).collect(), tickets);
        });
    }

    /// The sites have changed, which say where their certificates come from.
    pub(crate) fn look_at_certificates(&self) {
        self.secrets.look_again();
        let Some(tls) = &self.tls else { return };
        tls.names.answer_cas(self.secrets.challenges());
        let (sites, mut hosts) = (self.sites.load(), BTreeSet::new());
        for site in sites.all() {
            if site.config.certificate == CertificateSource::Local {
                hosts.extend(site.config.hosts.iter().map(ToString::to_string));
            }
        }
        tls.shown.make_for(hosts);
    }

    /// The key of rehearsal marks: the same for all edges with one secret, or else that of this process.
    pub(crate) fn rehearsal_key(&self) -> &[u8] {
        static OWN: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
        self.nodes.as_ref().map_or_else(|| &*OWN, |nodes| &nodes.digest)
    }

    /// Applies a purge that only this edge receives.
    ///
    /// # Errors
    /// If there is a control plane: the other edges would keep what this one has purged.
    pub(crate) fn purge_alone(&self, order: &PurgeOrder) -> Result<EdgePurgeReceipt, &'static str> {
        if self.ready_after.is_some() {
            return Err("this edge has a control plane: send purges to POST /v1/purges of a \
                        control replica, which reaches every edge");
        }
        let epoch = self.purges.apply_alone(&self.sites.load(), order);
        Ok(EdgePurgeReceipt { edge: self.name.clone(), epoch })
    }

    /// Removes all purged responses from the store, and returns their number.
    ///
    /// # Errors
    /// If the sweep panics.
    pub(crate) async fn sweep(
        self: &Arc<Self>,
        stop: CancellationToken,
    ) -> Result<usize, RunError> {
        let alone = Arc::clone(&self.purges.sweeping).lock_owned().await;
        let edge = Arc::clone(self);
        let look = move || {
            let dropped = edge.store.sweep(|| !stop.is_cancelled());
            edge.purges.counters.swept.fetch_add(dropped as u64, Ordering::Relaxed);
            drop(alone);
            dropped
        };
        sys::blocking(look).await.map_err(|error| RunError::Panicked(error.to_string()))
    }

    /// Whether `authority` is configured, for this edge or as a host of `site`. Only then may an
    /// origin see it in a request whose response is shared.
    pub(crate) fn knows(&self, site: &Site, authority: &str) -> bool {
        let folded = folded(authority);
        let host = without_port(&folded).unwrap_or_default();
        self.authorities.iter().any(|known| *known == folded)
            || site.has_host(host)
            || site.has_host(&folded)
    }

    /// The scheme of the clients that an operator means by `url`, which may be a path. Clients of a site that
    /// demands HTTPS use nothing else.
    pub(crate) fn meant_scheme(&self, site: &Site, url: &Uri) -> &'static str {
        let said = self.tls.is_some() && url.scheme_str() == Some("https");
        if said || self.is_https || site.https != ClearText::Allow { "https" } else { "http" }
    }

    /// Replaces its sites.
    pub(crate) fn take_sites(&self, sites: Sites) {
        self.access.mask(sites.all().iter().map(|site| &*site.config));
        self.cover_origins(&sites);
        for old in self.sites.load().all() {
            if sites.named(&old.name).is_none_or(|new| !Arc::ptr_eq(old, new)) {
                self.retire_site(old);
            }
        }
        self.sites.store(Arc::new(sites));
        self.purges.changed.notify_one();
    }

    /// Makes every later purge cover what requests of this version of a site will cache.
    pub(crate) fn retire_site(&self, site: &Site) {
        site.retired.get_or_init(|| Arc::new(self.epochs.hold(self.epochs.current())));
        site.external.iter().for_each(|external| self.retire_site(external));
    }

    /// Lets clients wait as long as the origins of `sites` may take.
    pub(crate) fn cover_origins(&self, sites: &Sites) {
        if let Some(settings) = self.settings().cover_origins(sites.own_upstreams()) {
            self.settings.store(Arc::new(settings));
        }
    }

    /// Its shields and origins, and the origins of its sites.
    pub(crate) fn list_upstreams(&self) -> Vec<Arc<Upstream>> {
        [&self.settings().upstreams, self.sites.load().own_upstreams()].concat()
    }

    /// Whether `peer` is one of `accept.trusted_proxies`.
    pub(crate) fn trusts(&self, peer: IpAddr) -> bool {
        self.settings().trusts(peer)
    }
}

/// Who asks, which decides the metrics that count a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    /// A client: all metrics do.
    Client,
    /// A seed order: those of sites omit it.
    Seeding,
    /// The console, which is in no figure that it shows: those of origins omit it, too.
    Console,
    /// A client that rehearses an outage: no origin and no metric sees it.
    Rehearsal,
}

/// Which metrics count the requests of an [`Asker`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Meters {
    /// Those of sites.
    site: Meter,
    /// Those of origins, functions and the cache, and the traffic lists.
    pub(crate) edge: Meter,
    /// Those of the exchange between edges and their shields.
    pub(crate) shield: Meter,
}

impl Meters {
    const fn of(asker: Asker) -> Self {
        use Meter::{Off, On};
        match asker {
            Asker::Client => Self { site: On, edge: On, shield: On },
            Asker::Seeding => Self { site: Off, edge: On, shield: On },
            Asker::Console => Self { site: Off, edge: Off, shield: On },
            Asker::Rehearsal => Self { site: Off, edge: Off, shield: Off },
        }
    }
}

/// The state of one core: its index, and its tasks besides connections.
pub(crate) struct Core {
    pub(crate) edge: Arc<Edge>,
    pub(crate) index: usize,
    pub(crate) asker: Asker,
    pub(crate) meters: Meters,
    /// Fetches, revalidations, upstream connections.
    pub(crate) tasks: TaskTracker,
}

impl Core {
    /// For requests of clients.
    pub(crate) fn new(edge: &Arc<Edge>, index: usize) -> Self {
        let (asker, tasks) = (Asker::Client, TaskTracker::new());
        Self { edge: Arc::clone(edge), index, asker, meters: Meters::of(asker), tasks }
    }

    /// The same core for the requests of `asker`.
    pub(crate) fn asked_by(&self, asker: Asker) -> Arc<Self> {
        let (edge, tasks) = (Arc::clone(&self.edge), self.tasks.clone());
        Arc::new(Self { edge, index: self.index, asker, meters: Meters::of(asker), tasks })
    }

    pub(crate) fn is_rehearsal(&self) -> bool {
        self.asker == Asker::Rehearsal
    }

    /// The ticket for a response under `key`. A rehearsal gets none, so it cannot change the cache.
    pub(crate) fn issue_ticket(&self, key: &CacheKey) -> Ticket {
        if self.is_rehearsal() { Ticket::none() } else { self.edge.store.issue_ticket(key) }
    }

    /// The counters of `site`, if they count its requests.
    pub(crate) fn counters<'s>(&self, site: &'s Site) -> Option<&'s SiteCounters> {
        self.meters.site.select(site.counters.get(self.index)?.as_ref())
    }

    pub(crate) fn now(&self) -> Now {
        self.edge.clock.now()
    }

    pub(crate) fn mono(&self) -> Instant {
        self.edge.clock.mono()
    }

    /// Lets a request count in the estimates of the hit ratio.
    pub(crate) fn estimate(&self, key: &str, weight: impl FnOnce() -> u32) {
        self.meters.edge.record(|| self.edge.ghosts.record_request(key, weight));
    }

    /// Counts how a request of `site` was answered while purges may be missing.
    pub(crate) fn lagging(&self, site: &Site, done: Lagging) {
        if let Some(counters) = self.counters(site) {
            counters.count_lagging(done);
        }
    }

    /// Counts the outcome of a request of `site`, and gives the response its record.
    pub(crate) fn counted(
        &self,
        site: &Site,
        outcome: Outcome,
        mut response: Response<Body>,
    ) -> Response<Body> {
        response.body_mut().record = Some(Box::new(self.record(site, outcome)));
        self.count(site, outcome, response.status());
        response
    }

    /// The record of a response of `site`.
    pub(crate) fn record(&self, site: &Site, outcome: Outcome) -> Record {
        let counters = site.counters.get(self.index).cloned();
        Record::of_site(counters, outcome, self.meters.site)
    }

    /// Counts a stale response in place of an error.
    pub(crate) fn count_stale(&self, site: &Site) {
        if let Some(counters) = self.counters(site) {
            counters.stale_for_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts the outcome of a request of `site`.
    pub(crate) fn count(&self, site: &Site, outcome: Outcome, status: StatusCode) {
        if let Some(counters) = self.counters(site) {
            counters.count(outcome, status.is_server_error());
        }
    }
}
