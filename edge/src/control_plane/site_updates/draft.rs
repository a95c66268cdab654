//! Applies many site changes with one swap of the sites and one write to disk.
//!
//! Each change is accepted or rejected on its own, in order. It is validated against the sites that
//! could conflict with it, and only changed sites are built.
//!
//! # Invariants
//! - A path is purged if any single step would have purged it, even if a later step reverts that: a
//!   site that is removed and added again must not get the responses of the first one.
//! - A `Draft` never changes the site of a host after a purge of that host. The purges among its
//!   frames therefore select the same keys after the swap as at their position in the stream.

mod preview;
mod stages;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::load;
use meridian_config::tls::CertificateSource;
use meridian_config::units::{CODE_PREFIX, CodeName};
use meridian_control_wire::frame::Frame;
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_control_wire::site_purge::{find_host, read_hosts};
use meridian_edge_proxy::downstream::problem_tracker::SITE_REJECTED;
use meridian_edge_proxy::site::Sites;
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::{Depth, EdgeOrigins, Outdated, compare_sites};
use serde_json::Value;
use tracing::info;

use crate::control_plane::function_updates::{self, FunctionNotReady};
use crate::control_plane::site_builder::{ManagedSites, SiteBuilder, Stages, index_origins};
use crate::control_plane::site_updates::{
    OutdatedSites, SITE_PREFIX, SiteRegistry, SiteUpdateError, classify_fail_closed, count_origins,
    report_rejection,
};

/// Pseudo host of the default site. No real host is empty.
const DEFAULT_HOST: &str = "";

/// Accepted changes that requests do not see yet.
pub(super) struct Draft<'d> {
    registry: &'d SiteRegistry,
    edge: &'d Edge,
    file: &'d EdgeConfig,
    file_sites: HashMap<&'d str, &'d SiteConfig>,
    origins: EdgeOrigins<'d>,
    live: &'d Sites,
    /// The sites of the control plane, with the accepted changes.
    managed: &'d mut ManagedSites,
    stages: Stages,
    /// The previous entry in `managed` of each changed site.
    replaced: BTreeMap<String, Option<Arc<SiteConfig>>>,
    /// For each host, the name of the changed site that last claimed it.
    claims: HashMap<String, String>,
    /// The hosts that the purges among the frames so far have selected.
    purged_hosts: HashSet<String>,
    /// What to purge with the swap.
    outdated: OutdatedSites,
    /// Code to remove after the swap. Running sites may use it until then.
    removed_code: BTreeSet<CodeName>,
    accepted: u64,
    /// Number of origins that the sites in `managed` define; computed lazily.
    origin_count: Option<usize>,
}

impl SiteRegistry {
    /// Applies the site and code changes in `frames`, up to the first one that affects an earlier
    /// purge among them. Returns the number of frames before that one, which is at least one. The
    /// caller applies their purges next. Blocks.
    pub(crate) fn apply_frames(&self, edge: &Edge, frames: &[Frame]) -> usize {
        self.edit(edge, |draft| {
            frames.iter().take_while(|frame| draft.add_frame(frame).is_continue()).count()
        })
    }

    /// Applies keys of the control plane; `None`: the key was removed. Blocks.
    pub(super) fn apply_changes<'c>(
        &self,
        edge: &Edge,
        changes: impl IntoIterator<Item = (&'c str, Option<&'c Value>)>,
    ) {
        let _never_breaks_without_purges = self.edit(edge, |draft| {
            changes.into_iter().try_for_each(|(key, value)| draft.add_change(key, value))
        });
    }

    /// Applies the sites that have waited while `code` was loaded. Blocks.
    pub(crate) fn apply_loaded(&self, edge: &Edge, code: &CodeName) {
        self.code_store.dequeue(code);
        let _never_breaks_without_purges = self.edit(edge, |draft| draft.add_waiting_sites(code));
    }

    fn edit<T>(&self, edge: &Edge, edit: impl FnOnce(&mut Draft<'_>) -> T) -> T {
        let mut managed = self.managed.lock();
        let file = self.file.load_full();
        let live = edge.sites.load_full();
        let mut draft = Draft {
            registry: self,
            edge,
            file: &file,
            file_sites: file.site.iter().map(|site| (site.name.as_str(), site)).collect(),
            origins: index_origins(&file),
            live: &live,
            managed: &mut managed,
            stages: Stages::clone(&self.stages.load()),
            replaced: BTreeMap::new(),
            claims: HashMap::new(),
            purged_hosts: HashSet::new(),
            outdated: OutdatedSites::new(),
            removed_code: BTreeSet::new(),
            accepted: 0,
            origin_count: None,
        };
        let result = edit(&mut draft);
        draft.commit();
        result
    }
}

fn list_hosts(site: &SiteConfig) -> impl Iterator<Item = &str> {
    site.hosts.iter().map(|host| host.as_str()).chain(site.default.then_some(DEFAULT_HOST))
}

impl Draft<'_> {
    fn find_managed(&self, name: &str) -> Option<&SiteConfig> {
        self.managed.get(name).map(Arc::as_ref)
    }

    fn find_site(&self, name: &str) -> Option<&SiteConfig> {
        self.find_managed(name).or_else(|| self.file_sites.get(name).copied())
    }

    fn add_frame(&mut self, frame: &Frame) -> ControlFlow<()> {
        if let Frame::Config { key, value, .. } = frame {
            return self.add_change(key, value.as_ref());
        }
        if let Frame::Op { operation, .. } = frame {
            for host in operation.selectors.iter().filter_map(find_host) {
                self.purged_hosts.extend([host, DEFAULT_HOST.to_owned()]);
            }
        }
        ControlFlow::Continue(())
    }

    /// Adds the change of one key. Returns `Break`, without changing a site, if the change has to
    /// wait for an earlier purge.
    fn add_change(&mut self, key: &str, value: Option<&Value>) -> ControlFlow<()> {
        if let Some(name) = key.strip_prefix(SITE_PREFIX) {
            return self.add_site(key, name, value);
        }
        if let Some(name) = key.strip_prefix(ROLLOUT_PREFIX) {
            if !self.purged_hosts.is_empty() {
                return ControlFlow::Break(());
            }
            self.add_rollout(key, name, value);
        }
        let Some(Ok(code)) = key.strip_prefix(CODE_PREFIX).map(str::parse::<CodeName>) else {
            return ControlFlow::Continue(());
        };
        let Some(source) = value.and_then(Value::as_str) else {
            self.removed_code.insert(code);
            return ControlFlow::Continue(());
        };
        self.removed_code.remove(&code);
        if let Some(stored) = &self.registry.code {
            stored.save(&code, Some(source));
        }
        self.add_waiting_sites(&code)
    }

    fn add_waiting_sites(&mut self, code: &CodeName) -> ControlFlow<()> {
        for (name, site) in self.registry.code_store.sites_waiting_for(code) {
            self.add_site(&format!("{SITE_PREFIX}{name}"), &name, Some(&site))?;
        }
        ControlFlow::Continue(())
    }

    fn add_site(&mut self, key: &str, name: &str, value: Option<&Value>) -> ControlFlow<()> {
        let site = value.map(|value| self.registry.decode_site(self.edge, name, value)).transpose();
        if let Ok(site) = &site {
            let after = site.as_ref().or_else(|| self.file_sites.get(name).copied());
            let mut hosts = self.find_site(name).into_iter().chain(after).flat_map(list_hosts);
            let is_purged = |host: &str| match host.strip_prefix('*') {
                Some(parent) => self.purged_hosts.iter().any(|purged| purged.ends_with(parent)),
                None => self.purged_hosts.contains(host),
            };
            if hosts.any(is_purged) {
                return ControlFlow::Break(());
            }
        }
        if value.is_none() {
            self.registry.decryptor.remove(key);
        }
        let result = site.and_then(|site| self.set_base(key, name, site));
        let error = result.as_ref().err().filter(|reason| {
            !matches!(reason, SiteUpdateError::Function(FunctionNotReady::Loading(_)))
        });
        if let Some(error) = error {
            report_rejection(self.edge, key, error);
        }
        let message = error.map(SiteUpdateError::to_string);
        self.edge.counters.problems.set(SITE_REJECTED, name, message);
        let pending = result.is_err().then(|| value.map(read_hosts).unwrap_or_default());
        self.edge.purger.hosts.set_pending(name, pending);
        let rejected = match result {
            Err(SiteUpdateError::Function(reason)) => {
                value.and_then(|value| reason.to_rejected_update(value))
            }
            Ok(()) | Err(_) => None,
        };
        self.registry.code_store.set_rejected_update(name, rejected);
        ControlFlow::Continue(())
    }

    fn set_site(
        &mut self,
        key: &str,
        name: &str,
        site: Option<SiteConfig>,
    ) -> Result<(), SiteUpdateError> {
        if self.find_managed(name) == site.as_ref() {
            return Ok(());
        }
        let origin_count = self.check_change(key, name, site.as_ref())?;
        let after = site.as_ref().or_else(|| self.file_sites.get(name).copied());
        // While resuming, `end_resuming` compares with the journal instead.
        if !self.registry.is_resuming.load(Ordering::Relaxed) {
            let found = self.find_outdated(name, site.as_ref(), Depth::Content);
            self.outdated.entry(name.to_owned()).or_default().merge(found);
        }
        for host in after.into_iter().flat_map(list_hosts) {
            self.claims.insert(host.to_owned(), name.to_owned());
        }
        let old = match site {
            Some(site) => self.managed.insert(name.to_owned(), Arc::new(site)),
            None => self.managed.remove(name),
        };
        self.replaced.entry(name.to_owned()).or_insert(old);
        self.origin_count = origin_count;
        self.accepted += 1;
        Ok(())
    }

    /// Decides whether `site` may become the control plane's version of `name`, also for previews.
    /// Returns the value of `origin_count` after that change.
    fn check_change(
        &self,
        key: &str,
        name: &str,
        site: Option<&SiteConfig>,
    ) -> Result<Option<usize>, SiteUpdateError> {
        let removed = count_origins(self.find_managed(name));
        let added = count_origins(site);
        let mut all = self.origin_count;
        if added > removed {
            let count_all = || count_origins(self.managed.values().map(Arc::as_ref));
            self.registry
                .check_origin_count(*all.get_or_insert_with(count_all) + added - removed)?;
        }
        if let Some(after) = site.or_else(|| self.file_sites.get(name).copied()) {
            self.validate(key, after)?;
            function_updates::check_site(&self.registry.code_store, self.find_site(name), after)?;
        }
        Ok(all.map(|all| all + added - removed))
    }

    /// Validates `site` together with its origins and the sites that may claim the same hosts.
    fn validate(&self, key: &str, site: &SiteConfig) -> Result<(), SiteUpdateError> {
        let mut competitors = BTreeSet::new();
        for host in list_hosts(site) {
            let live = if host == DEFAULT_HOST {
                self.live.route(|| None)
            } else {
                self.live.by_host(host)
            };
            competitors.extend(live.map(|live| live.name.as_str()));
            competitors.extend(self.claims.get(host).map(String::as_str));
        }
        competitors.remove(site.name.as_str());
        let competitors = competitors.into_iter().filter_map(|name| self.find_site(name));
        let sites: Vec<SiteConfig> = competitors.chain([site]).cloned().collect();
        let origins = sites.iter().flat_map(SiteConfig::ordered_origins).map(|name| name.as_str());
        let shields = self.file.shield.iter().flat_map(|shield| &shield.nodes);
        let names: BTreeSet<&str> = origins.chain(shields.map(|name| name.as_str())).collect();
        let origins = names.into_iter().filter_map(|name| self.origins.get(name).copied());
        let mut config = self.registry.stripped.lock();
        config.origin = origins.cloned().collect();
        config.site = sites;
        Ok(load::check_with_stored_sites(&config, key)?)
    }

    /// What must be purged if `site` becomes the control plane's version of `name`.
    fn find_outdated(&self, name: &str, site: Option<&SiteConfig>, depth: Depth) -> Outdated {
        match (self.find_site(name), site.or_else(|| self.file_sites.get(name).copied())) {
            (Some(before), Some(after)) => compare_sites(before, after, &self.origins, depth),
            (Some(_), None) => Outdated::for_removed_site(),
            (None, _) => Outdated::default(),
        }
    }

    fn commit(mut self) {
        if self.accepted > 0 {
            if let Err(error) = self.swap_sites() {
                report_rejection(self.edge, "site/*", &error);
                for name in self.replaced.keys() {
                    self.edge.counters.problems.set(SITE_REJECTED, name, Some(error.to_string()));
                    self.registry.reports.lock().reject(name, &error.to_string());
                }
                return self.roll_back();
            }
            self.registry.stages.store(Arc::new(std::mem::take(&mut self.stages)));
            self.record_changes();
        }
        for code in &self.removed_code {
            self.registry.code_store.apply_register(&code.register_key(), None);
            self.registry.code.iter().for_each(|stored| stored.save(code, None));
        }
    }

    fn swap_sites(&self) -> Result<(), SiteUpdateError> {
        let registry = self.registry;
        let edge = self.edge;
        let file_sites = self.file.site.iter();
        let file_sites = file_sites.filter(|site| !self.managed.contains_key(site.name.as_str()));
        let all = file_sites.chain(self.managed.values().map(Arc::as_ref));
        let settings = edge.settings.load_full();
        let was_forced = registry.next_declaration().force_fail_closed;
        let routes = classify_fail_closed(all.clone());
        registry.swap_sites(edge, routes, self.outdated.clone(), |force_fail_closed| {
            let is_same =
                |name: &str| force_fail_closed == was_forced && !self.replaced.contains_key(name);
            let all = all.map(|site| (site, is_same(site.name.as_str())));
            let upstreams = &settings.upstreams;
            let control = registry.control_state(force_fail_closed);
            let file = self.file;
            let previous = Some(self.live);
            let code_store = &registry.code_store;
            SiteBuilder {
                file,
                managed: self.managed,
                upstreams,
                cores: registry.cores,
                clock: &edge.clock,
                control,
                previous,
                code_store,
                stages: &self.stages,
            }
            .build_sites(all)
        })?;
        Ok(())
    }

    fn roll_back(&mut self) {
        for (name, old) in std::mem::take(&mut self.replaced) {
            match old {
                Some(old) => self.managed.insert(name, old),
                None => self.managed.remove(&name),
            };
        }
    }

    /// Updates the certificates, the stored sites and the log after the swap.
    fn record_changes(&self) {
        let registry = self.registry;
        let edge = self.edge;
        let before = self.replaced.iter().filter_map(|(name, old)| {
            old.as_deref().or_else(|| self.file_sites.get(name.as_str()).copied())
        });
        let after = self.replaced.keys().filter_map(|name| self.find_site(name));
        let mut both = before.chain(after);
        if both.any(|site| {
            site.certificate != CertificateSource::Files
                || edge.secrets.has_certificate(site.name.as_str())
        }) {
            edge.refresh_certificates();
        }
        let names: Vec<&str> = self.replaced.keys().map(String::as_str).collect();
        edge.counters.site_changes.fetch_add(self.accepted, Ordering::Relaxed);
        let key =
            format!("{SITE_PREFIX}{}", if let [name] = names.as_slice() { name } else { "*" });
        info!(target: "event", key, sites = names.len(), "sites changed");
        registry.report_ignored_sites(edge, self.managed);
        registry.persist(self.managed, Some(&names), edge.secrets.keyring());
    }
}
