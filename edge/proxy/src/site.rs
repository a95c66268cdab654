//! The running sites of an edge, by host. [`meridian_edge_site`] has their rules and cache keys; the
//! modules here add what needs the cache, a function, or other state of the edge.

pub mod fallback_check;
pub mod function;
pub mod guest_checks;
pub mod protection;
pub mod purged_hosts;
pub mod purger;
pub mod settings;
pub(crate) mod sources;
pub mod stage;
pub mod verdict;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use foldhash::fast::FixedState;
use meridian_config::host_pattern::list_parents;
use meridian_control_tls::client_roots::ClientRoots;
use meridian_edge_cache::purge::epochs::{Epochs, Stamp};
use meridian_edge_cache::store::key::{CacheKey, resource};
use meridian_edge_site::compiled::CompiledSite;
use meridian_edge_upstream::server::Upstream;

use crate::site::function::SiteFunction;
use crate::site::guest_checks::GuestChecks;
use crate::site::stage::RolloutStage;
use crate::traffic::counters::SiteCounters;
use crate::traffic::site_traffic::SiteTraffic;

/// One version of a site, with its state at this edge.
pub struct Site {
    pub compiled: CompiledSite,
    /// The trusted CAs, if the site requires client certificates.
    pub client_roots: Option<Arc<ClientRoots>>,
    /// The site's function, if it has one.
    pub function: Option<Box<SiteFunction>>,
    /// For each of `function.fetch_origins`, a site of the same name without hosts and rules.
    pub external: Box<[Arc<Self>]>,
    /// One set of counters per core. A `RequestRecord` holds the set of its core.
    pub counters: Arc<[Arc<SiteCounters>]>,
    pub traffic: Arc<SiteTraffic>,
    pub guest_checks: GuestChecks,
    /// Set while this version is part of a staged rollout.
    pub stage: Option<RolloutStage<Arc<Self>>>,
    /// Set when another version replaces this one. Running requests still cache by its rules, so
    /// their responses get at most this stamp, and the purge of a rollback covers them.
    pub retired: OnceLock<Arc<Stamp>>,
}

impl Deref for Site {
    type Target = CompiledSite;

    #[inline]
    fn deref(&self) -> &CompiledSite {
        &self.compiled
    }
}

impl Site {
    /// Differs between the versions of a site that exist at the same time.
    pub(crate) fn version_id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// The purge stamp for work that begins now with these settings. If a change has replaced and
    /// purged the site meanwhile, the stamp is from before that, so that the purge covers the work.
    pub(crate) fn take_stamp(&self, epochs: &Arc<Epochs>) -> Stamp {
        let stamp = epochs.stamp();
        let retired = self.retired.get().filter(|retired| retired.epoch() < stamp.epoch());
        retired.map_or(stamp, |retired| epochs.hold_stamp(retired.epoch()))
    }

    /// Whether requests may go to peers and shields. One outside a rollout would apply the old
    /// rules, origins and cache keys.
    pub fn may_use_edges(&self) -> bool {
        self.shielded && self.stage.as_ref().is_none_or(|stage| stage.uses_shields)
    }
}

/// All sites of an edge.
pub struct Sites {
    by_host: HashMap<String, Arc<Site>, FixedState>,
    has_wildcards: bool,
    /// The origins that are defined in site configurations rather than the edge's.
    site_upstreams: Vec<Arc<Upstream>>,
    /// Used by shields to find the site of each request.
    by_name: HashMap<String, Arc<Site>, FixedState>,
    default: Option<Arc<Site>>,
    all: Vec<Arc<Site>>,
}

impl Sites {
    pub fn new(configured: Vec<Arc<Site>>) -> Self {
        let by_host = HashMap::default();
        let by_name = HashMap::default();
        let mut sites = Self {
            by_host,
            by_name,
            default: None,
            all: Vec::default(),
            has_wildcards: false,
            site_upstreams: Vec::new(),
        };
        for site in configured {
            let config = &site.config;
            for host in &config.hosts {
                sites.by_host.insert(host.as_str().to_owned(), Arc::clone(&site));
                sites.has_wildcards |= host.is_wildcard();
            }
            sites
                .site_upstreams
                .extend(site.origins.iter().filter(|origin| origin.is_site_defined()).cloned());
            let external = site.external.iter().flat_map(|external| &external.origins);
            let is_new = |upstream: &&Arc<Upstream>| {
                !site.origins.iter().any(|existing| Arc::ptr_eq(existing, upstream))
            };
            sites.site_upstreams.extend(external.filter(is_new).cloned());
            if config.default {
                sites.default = Some(Arc::clone(&site));
            }
            sites.by_name.insert(site.name.clone(), Arc::clone(&site));
            sites.all.push(site);
        }
        sites
    }

    /// The site of `host` (without port), or the default site. `host` is called only if there is
    /// more than one site.
    pub fn route<'h>(&self, host: impl FnOnce() -> Option<&'h str>) -> Option<&Arc<Site>> {
        if self.by_host.is_empty() {
            return self.default.as_ref();
        }
        let matching = host().and_then(|host| {
            let host = host.trim_end_matches('.');
            self.by_host.get(host).or_else(|| {
                if !self.has_wildcards && !host.bytes().any(|byte| byte.is_ascii_uppercase()) {
                    return None; // spares hits of the default site an allocation
                }
                let lower = host.to_ascii_lowercase();
                let mut parents = list_parents(&lower).take_while(|_| self.has_wildcards);
                self.by_host
                    .get(&lower)
                    .or_else(|| parents.find_map(|parent| self.by_host.get(&format!("*{parent}"))))
            })
        });
        matching.or(self.default.as_ref())
    }

    /// Like [`Self::route`] for an operator's URL, which may be a bare path of the only site.
    pub fn route_visit(&self, host: Option<&str>) -> Option<&Arc<Site>> {
        match &self.all[..] {
            [only] if host.is_none() => Some(only),
            _ => self.route(|| host),
        }
    }

    /// The sites that also match `host`, which is in lower case, but that [`Self::route`] passes over.
    pub(crate) fn list_shadowed(&self, host: &str) -> Vec<&Arc<Site>> {
        let Some(serving) = self.route(|| Some(host)) else { return Vec::new() };
        let parents = list_parents(host).take_while(|_| self.has_wildcards);
        let wildcards = parents.filter_map(|parent| self.by_host.get(&format!("*{parent}")));
        wildcards.chain(&self.default).filter(|site| site.name != serving.name).collect()
    }

    /// The site that lists exactly `host`, which is in lower case.
    pub fn by_host(&self, host: &str) -> Option<&Arc<Site>> {
        self.by_host.get(host.trim_end_matches('.'))
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<Site>> {
        self.by_name.get(name)
    }

    pub fn site_upstreams(&self) -> &[Arc<Upstream>] {
        &self.site_upstreams
    }

    pub fn all(&self) -> &[Arc<Site>] {
        &self.all
    }

    /// A key of this edge, as it is sent to others.
    pub(crate) fn export_key(&self, key: &str) -> String {
        let site = self.by_name(resource(key).site);
        site.map_or_else(|| key.to_owned(), |site| site.rules.export_key(key))
    }

    /// A key from another edge, as this one writes it.
    pub(crate) fn import_key(&self, key: &str) -> CacheKey {
        let site = self.by_name(resource(key).site);
        site.map_or_else(|| key.into(), |site| site.rules.import_key(key).as_str().into())
    }
}
