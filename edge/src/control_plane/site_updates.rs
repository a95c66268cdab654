//! The sites of this edge: those of its configuration file, and those of the control plane.
//!
//! A site that both have lives in the control plane, until that removes it. The copy in the file is
//! reported, and a reload cannot change it ([`homes`]).
//! An update that conflicts with the rest of the configuration is rejected as a whole. The last
//! good state is kept, also on disk (`control.state`). Its secrets stay encrypted, as the control
//! plane sends them, if the edge has the encryption key.
//!
//! # Invariants
//! - Sites are swapped atomically, once for many changes ([`draft`]). A running request keeps its
//!   site, and the counters continue under the same name.
//! - The paths that a new version of a site outdates are purged before requests see it, with or
//!   without a disk, and also after a restart ([`journal`]).

mod draft;
pub(crate) mod homes;
mod journal;
pub(crate) mod old_journal;
pub(crate) mod outages;
mod reload;
mod rollouts;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use meridian_config::control_loss::ControlLoss;
use meridian_config::edge::site_json::stored_site_from_json;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::load;
use meridian_config::violation::Violations;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::error::EncryptionError;
use meridian_control_wire::FailClosed;
use meridian_control_wire::site_change::DroppedPaths;
use meridian_edge_base::error::RunError;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_cache::purge::control_lag::ControlLag;
use meridian_edge_proxy::downstream::problem_tracker::SITE_REJECTED;
use meridian_edge_proxy::function_runtime::code_store::CodeStore;
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::Edge;
use meridian_edge_site::fingerprint::Outdated;
use meridian_edge_upstream::networks::AllowedNetworks;
use meridian_edge_upstream::server::Upstream;
use parking_lot::Mutex;
use serde_json::Value;
use tracing::{info, warn};

use crate::control_plane::function_updates::{self, FunctionNotReady};
use crate::control_plane::rollout_reports::RolloutReports;
use crate::control_plane::site_builder::{ManagedSites, SiteBuilder, Stages};
use crate::control_plane::site_decryption::SiteDecryptor;
use crate::control_plane::stored_code::StoredCode;
use crate::control_plane::stored_sites::{self, SITES_FILE, StoredSites, StoredSitesError};

/// Prefix of the configuration keys that hold sites.
pub(super) const SITE_PREFIX: &str = "site/";

/// By the name of the site.
type OutdatedSites = BTreeMap<String, Outdated>;

/// The sites of the file and those of the control plane.
pub(crate) struct SiteRegistry {
    /// The edge's config file. Changes only while `managed` is locked.
    file: ArcSwap<EdgeConfig>,
    /// `file` without sites and origins, for validating a single site.
    stripped: Mutex<EdgeConfig>,
    cores: usize,
    managed: Mutex<ManagedSites>,
    /// Persists the sites of the control plane.
    persisted: Option<Mutex<StoredSites>>,
    /// The running rollout stages by site. Changes only while `managed`, which has the staged
    /// versions, is locked.
    stages: ArcSwap<Stages>,
    pub(super) reports: Mutex<RolloutReports>,
    /// Age of the purge state; `None`: there is no control plane.
    lag: Option<Arc<ControlLag>>,
    /// The `fail_closed` state of the routes, which the next ping reports to the control plane.
    declaration: Mutex<RouteDeclaration>,
    is_resuming: AtomicBool,
    pub(crate) code_store: Arc<CodeStore>,
    /// Persists function code across restarts.
    code: Option<StoredCode>,
    decryptor: SiteDecryptor,
    /// The sites that the next reload must not purge, if its caller has probed their origins.
    pub(crate) probed_outages: Mutex<Option<Vec<String>>>,
}

/// The `fail_closed` state of this edge's routes, as reported in a ping.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RouteDeclaration {
    pub(crate) fail_closed: FailClosed,
    /// Incremented with each swap of the sites.
    pub(super) version: u64,
    /// Treat all routes as `fail_closed`: they no longer all are, but the control plane still
    /// assumes so.
    force_fail_closed: bool,
}

/// Why an update was rejected.
#[derive(Debug, thiserror::Error)]
enum SiteUpdateError {
    #[error("{0}")]
    Violations(#[from] Violations),
    #[error(transparent)]
    Decryption(#[from] EncryptionError),
    #[error(transparent)]
    Build(#[from] RunError),
    #[error(transparent)]
    Function(#[from] FunctionNotReady),
    #[error("its origin {0}")]
    Network(io::Error),
    #[error("sites would have more origins than control.max_origins = {0}")]
    TooManyOrigins(u32),
    #[error(
        "site {0} is defined in the control plane, so this change of the file would have no effect: \
         use `meridian site put`, or move the site to the file with `meridian site remove {0}`"
    )]
    WrongHome(String),
    #[error(
        "{0}. Wait for the origin, or use `meridian reload --force`; under `meridian up`, restart it \
         with --fresh"
    )]
    Outage(String),
}

impl SiteRegistry {
    /// Loads the stored sites. Invalid ones are ignored with a warning.
    pub(crate) fn open(file: &EdgeConfig, cores: usize, lag: &Arc<ControlLag>) -> Self {
        let state = file.control.as_ref().and_then(|control| control.state.as_ref());
        let sites_path = state.map(|dir| dir.join(SITES_FILE));
        let code = state.map(|dir| StoredCode::in_state_dir(dir));
        let code_store = CodeStore::with_files(function_files(file));
        for text in code.iter().flat_map(StoredCode::load_all) {
            code_store.apply_register(&text.name.register_key(), Some(&text.source));
        }
        let encryption_key_file =
            file.control.as_ref().and_then(|control| control.encryption_key_file.as_ref());
        let keyring = encryption_key_file.and_then(|file| Keyring::read(file).ok()); // an unreadable key file fails startup elsewhere
        let registry = Self {
            code_store: Arc::new(code_store),
            code,
            file: ArcSwap::from_pointee(file.clone()),
            stripped: Mutex::new(strip_sites(file)),
            cores,
            managed: Mutex::default(),
            stages: ArcSwap::default(),
            reports: Mutex::default(),
            persisted: sites_path.clone().map(|path| Mutex::new(StoredSites::new(path))),
            lag: file.control.as_ref().map(|_| Arc::clone(lag)),
            declaration: Mutex::default(),
            is_resuming: AtomicBool::new(false),
            decryptor: SiteDecryptor::new(keyring.as_ref()),
            probed_outages: Mutex::default(),
        };
        let Some(path) = sites_path else { return registry };
        match stored_sites::read_sites(&path, keyring.as_ref()).map(|sites| {
            let managed: ManagedSites =
                sites.into_iter().map(|(name, site)| (name, Arc::new(site))).collect();
            (load::check_with_stored_sites(&registry.merged_config(&managed), SITES_FILE), managed)
        }) {
            Ok((Ok(()), managed)) => {
                *registry.managed.lock() = managed;
            }
            Ok((Err(violations), _)) => {
                warn!(path = %path.display(), %violations, "the stored sites do not fit the configuration");
            }
            Err(StoredSitesError::Io(error)) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!(path = %path.display(), %error, "the stored sites are not used: the sites in \
                    the configuration file apply until a replica answers")
            }
        }
        registry
    }

    /// The sites at the start.
    ///
    /// # Errors
    /// If a site names an unknown origin.
    pub(crate) fn build_initial_sites(
        &self,
        upstreams: &[Arc<Upstream>],
        clock: &SharedClock,
    ) -> Result<Sites, RunError> {
        let managed = self.managed.lock();
        let config = self.merged_config(&managed);
        self.declaration.lock().fail_closed = classify_fail_closed(&config.site);
        self.build_sites(&config, &managed, upstreams, clock, None, false)
    }

    /// The `fail_closed` state of the routes, to report in the next ping.
    pub(crate) fn next_declaration(&self) -> RouteDeclaration {
        *self.declaration.lock()
    }

    /// Records that the control plane has received the declaration `reported`, and no longer relies
    /// on earlier ones. Stops forcing `fail_closed` if `reported` is still current.
    pub(crate) fn confirm_declaration(&self, edge: &Edge, reported: RouteDeclaration) {
        if !self.next_declaration().force_fail_closed {
            return;
        }
        // A batch may be running, and heartbeats must not wait for it: the next ping tries again.
        let Some(managed) = self.managed.try_lock() else { return };
        let mut declaration = self.declaration.lock();
        if declaration.version != reported.version {
            return;
        }
        let config = self.merged_config(&managed);
        match self.build_sites(
            &config,
            &managed,
            &edge.settings().upstreams,
            &edge.clock,
            Some(&edge.sites.load()),
            false,
        ) {
            Ok(sites) => {
                self.install_sites(edge, sites, OutdatedSites::new());
                declaration.force_fail_closed = false;
            }
            Err(error) => warn!(%error, "cannot rebuild the sites"), // the same sites were valid before
        }
    }

    fn build_sites(
        &self,
        config: &EdgeConfig,
        managed: &ManagedSites,
        upstreams: &[Arc<Upstream>],
        clock: &SharedClock,
        previous: Option<&Sites>,
        force_fail_closed: bool,
    ) -> Result<Sites, RunError> {
        let all = config.site.iter().map(|site| (site, false));
        let file = &*self.file.load_full();
        let control = self.control_state(force_fail_closed);
        let code_store = &self.code_store;
        let stages = &*self.stages.load_full();
        SiteBuilder {
            file,
            managed,
            upstreams,
            cores: self.cores,
            clock,
            control,
            previous,
            code_store,
            stages,
        }
        .build_sites(all)
    }

    fn control_state(&self, force_fail_closed: bool) -> Option<(&Arc<ControlLag>, bool)> {
        self.lag.as_ref().map(|lag| (lag, force_fail_closed))
    }

    /// Applies all keys received before a restart in one change, because they may only be valid
    /// together.
    pub(crate) fn apply_all(&self, edge: &Edge, registers: &BTreeMap<String, Value>) {
        let change = |managed: &mut ManagedSites| {
            managed.retain(|name, _| registers.contains_key(&format!("{SITE_PREFIX}{name}")));
            for (key, value) in registers {
                if let Some(name) = key.strip_prefix(SITE_PREFIX) {
                    managed.insert(name.to_owned(), Arc::new(self.decode_site(edge, name, value)?));
                }
            }
            self.check_origin_count(count_origins(managed.values().map(Arc::as_ref)))
        };
        if self.update_sites(edge, "site/*", change).is_err() {
            // Some site conflicts with the current configuration: apply them one by one, so that
            // only it is rejected.
            self.apply_changes(
                edge,
                registers.iter().map(|(key, value)| (key.as_str(), Some(value))),
            );
        }
        self.resume_rollouts(edge, registers);
    }

    /// Decrypts and parses a site received from the control plane.
    fn decode_site(
        &self,
        edge: &Edge,
        name: &str,
        value: &Value,
    ) -> Result<SiteConfig, SiteUpdateError> {
        let key = format!("{SITE_PREFIX}{name}");
        let decrypted = self.decryptor.decrypt(edge.secrets.keyring(), &key, name, value)?;
        self.parse_site(name, &decrypted)
    }

    fn parse_site(&self, name: &str, decrypted: &Value) -> Result<SiteConfig, SiteUpdateError> {
        let site = stored_site_from_json(name, decrypted)?;
        let allowed = AllowedNetworks::from_config(&self.file.load());
        site.list_urls()
            .try_for_each(|url| allowed.check_url(url))
            .map_err(SiteUpdateError::Network)?;
        Ok(site)
    }

    /// Checks the number of origins that the sites of the control plane define.
    fn check_origin_count(&self, count: usize) -> Result<(), SiteUpdateError> {
        let max = self.file.load().control.as_ref().map_or(u32::MAX, |control| control.max_origins);
        if u32::try_from(count).is_ok_and(|count| count <= max) {
            Ok(())
        } else {
            Err(SiteUpdateError::TooManyOrigins(max))
        }
    }

    /// If the encryption key file has changed, retries undecryptable values and re-encrypts the
    /// stored sites.
    pub(crate) fn apply_keyring_change(&self, edge: &Edge) {
        let Some(keyring) = edge.secrets.keyring() else { return };
        let Some(undecryptable) = self.decryptor.retry_candidates(keyring) else { return };
        self.apply_changes(
            edge,
            undecryptable.iter().map(|(key, value)| (key.as_str(), Some(value))),
        );
        let managed = self.managed.lock();
        self.persist(&managed, None, Some(keyring));
    }

    /// Removes every site whose key is not in `keys`, and purges it.
    pub(crate) fn retain_keys(&self, edge: &Edge, keys: &BTreeSet<String>) {
        self.decryptor.retain_keys(keys);
        edge.counters
            .problems
            .retain(SITE_REJECTED, |name| keys.contains(&format!("{SITE_PREFIX}{name}")));
        self.end_other_rollouts(edge, keys);
        let stages = self.stages.load_full();
        let is_retained = |name: &String| {
            keys.contains(&format!("{SITE_PREFIX}{name}")) || stages.contains_key(name)
        };
        let retain = |managed: &mut ManagedSites| {
            managed.retain(|name, _| is_retained(name));
            Ok(())
        };
        if !self.managed.lock().keys().all(is_retained) {
            drop(self.update_sites(edge, "site/*", retain)); // a rejection is already logged
        }
        self.code_store.retain_keys(keys);
        if let Some(stored) = &self.code {
            stored.retain_keys(keys);
        }
    }

    /// Applies `change` to the sites, if the result is valid. Validates and rebuilds all of them.
    fn update_sites(
        &self,
        edge: &Edge,
        key: &str,
        change: impl FnOnce(&mut ManagedSites) -> Result<(), SiteUpdateError>,
    ) -> Result<(), SiteUpdateError> {
        let mut managed = self.managed.lock();
        let mut next = managed.clone();
        let before = self.merged_config(&managed);
        let changed = change(&mut next);
        if changed.is_ok() && next == *managed {
            return Ok(());
        }
        let after = self.merged_config(&next);
        let settings = edge.settings.load_full();
        match changed.and_then(|()| {
            self.replace_sites(edge, &before, &after, &next, &settings.upstreams, key)
        }) {
            Ok(_) => {
                *managed = next;
                self.report_ignored_sites(edge, &managed);
                edge.counters.site_changes.fetch_add(1, Ordering::Relaxed);
                info!(target: "event", key, "sites changed");
                self.persist(&managed, None, edge.secrets.keyring());
                Ok(())
            }
            Err(error) => {
                report_rejection(edge, key, &error);
                Err(error)
            }
        }
    }

    /// Replaces the sites of `before` with those of `after`, or changes nothing on an error.
    /// `cause` is the source named in validation errors.
    fn replace_sites(
        &self,
        edge: &Edge,
        before: &EdgeConfig,
        after: &EdgeConfig,
        managed: &ManagedSites,
        upstreams: &[Arc<Upstream>],
        cause: &str,
    ) -> Result<Vec<DroppedPaths>, SiteUpdateError> {
        load::check_with_stored_sites(after, cause)?;
        function_updates::check_functions(&self.code_store, before, after)?;
        let live = edge.sites.load_full();
        let build = |force_fail_closed| {
            self.build_sites(after, managed, upstreams, &edge.clock, Some(&live), force_fail_closed)
        };
        let dropped =
            self.swap_sites(edge, classify_fail_closed(&after.site), OutdatedSites::new(), build)?;
        edge.refresh_certificates();
        Ok(dropped)
    }

    /// Installs the sites that `build` returns; `routes` classifies their routes. The argument of
    /// `build` is [`RouteDeclaration::force_fail_closed`]. The caller has locked `managed`.
    fn swap_sites(
        &self,
        edge: &Edge,
        routes: FailClosed,
        outdated: OutdatedSites,
        build: impl FnOnce(bool) -> Result<Sites, RunError>,
    ) -> Result<Vec<DroppedPaths>, RunError> {
        // The control plane may rely on all routes being `fail_closed`, so keep enforcing that
        // until a ping has reported the change.
        let previous = self.next_declaration();
        let force_fail_closed = routes != FailClosed::All
            && (previous.force_fail_closed || previous.fail_closed == FailClosed::All);
        let sites = build(force_fail_closed)?;
        let mut declaration = self.declaration.lock();
        let dropped = self.install_sites(edge, sites, outdated);
        *declaration = RouteDeclaration {
            fail_closed: routes,
            version: previous.version.wrapping_add(1),
            force_fail_closed,
        };
        Ok(dropped)
    }

    /// Replaces the running sites. Purges `outdated`, and what the versions in `sites` outdate.
    fn install_sites(
        &self,
        edge: &Edge,
        sites: Sites,
        mut outdated: OutdatedSites,
    ) -> Vec<DroppedPaths> {
        let live = edge.sites.load_full();
        let paused = edge.purger.pause_purges();
        // While resuming, `end_resuming` compares with the journal instead.
        let is_resuming = self.is_resuming.load(Ordering::Relaxed);
        if !is_resuming {
            for old in list_replaced_sites(&live, &sites) {
                let found = match sites.by_name(&old.name) {
                    Some(new) => old.fingerprint.find_outdated(&new.fingerprint),
                    None => Outdated::for_removed_site(),
                };
                outdated.entry(old.name.clone()).or_default().merge(found);
            }
            let mut moved = edge.purger.hosts.list_outdated_sites(&sites);
            for new in list_replaced_sites(&sites, &live) {
                if edge.purger.hosts.may_get_unrecorded_host(&new.config, &live) {
                    moved.insert(new.name.clone());
                }
            }
            for name in moved.into_iter().filter(|name| live.by_name(name).is_some()) {
                outdated.entry(name).or_default().merge(Outdated::for_moved_host());
            }
        }
        let dropped: Vec<_> =
            outdated.into_iter().filter_map(|(site, found)| found.into_paths(&site)).collect();
        // Before the swap: right after it, children with the new version would copy old responses.
        for paths in &dropped {
            // A site that gets a host from another one may keep running unchanged.
            let new = sites.by_name(&paths.site);
            if let Some(old) = live.by_name(&paths.site)
                && new.is_none_or(|new| !Arc::ptr_eq(old, new))
            {
                edge.retire_site(old);
            }
            edge.purger.purge_paths(&paths.site, &paths.prefixes);
        }
        edge.replace_sites(sites);
        // And after it, for the fetches that the old version has started meanwhile.
        for paths @ DroppedPaths { site, prefixes, keys } in &dropped {
            edge.purger.purge_paths(&paths.site, &paths.prefixes);
            info!(site, ?prefixes, ?keys, "purged responses that a site change has outdated");
        }
        let sites = edge.sites.load_full();
        if !is_resuming {
            edge.purger.hosts.record_moves(&sites, &edge.journal);
        }
        drop(paused);
        if edge.journal.tracks_meta() && !is_resuming {
            edge.journal.update_key_rules(
                &journal::list_entries(list_replaced_sites(&live, &sites)),
                &journal::list_entries(list_replaced_sites(&sites, &live)),
            );
        }
        dropped
    }

    /// Starts restoring the sites from before the restart. These changes purge nothing.
    pub(crate) fn begin_resuming(&self) {
        self.is_resuming.store(true, Ordering::Relaxed);
    }

    /// Purges the sites that are incompatible with their version before the restart. Call it once
    /// the sites are restored.
    pub(crate) fn end_resuming(&self, edge: &Edge) {
        let managed = self.managed.lock();
        self.is_resuming.store(false, Ordering::Relaxed);
        self.report_ignored_sites(edge, &managed);
        if edge.journal.tracks_meta() {
            journal::purge_outdated_sites(edge, &self.merged_config(&managed));
        }
    }

    /// The configuration file with the sites in `managed` overriding its own.
    fn merged_config(&self, managed: &ManagedSites) -> EdgeConfig {
        let mut config = EdgeConfig::clone(&self.file.load());
        config.site.retain(|site| !managed.contains_key(site.name.as_str()));
        config.site.extend(managed.values().map(|site| SiteConfig::clone(site)));
        config
    }

    /// Stores the sites. `changed` names the only ones that differ from the last call, if known.
    fn persist(&self, managed: &ManagedSites, changed: Option<&[&str]>, keyring: Option<&Keyring>) {
        let Some(mut persisted) = self.persisted.as_ref().map(Mutex::lock) else { return };
        if let Err(error) = persisted.save(&self.undo_stages(managed), changed, keyring) {
            warn!(path = %persisted.path.display(), %error, "cannot store the sites");
        }
    }
}

/// `file` without sites and origins. `Draft::validate` adds the few that are relevant to one site.
fn strip_sites(file: &EdgeConfig) -> EdgeConfig {
    EdgeConfig { site: Vec::new(), origin: Vec::new(), ..file.clone() }
}

fn count_origins<'s>(sites: impl IntoIterator<Item = &'s SiteConfig>) -> usize {
    sites.into_iter().map(|site| site.list_urls().count()).sum()
}

fn report_rejection(edge: &Edge, key: &str, error: &SiteUpdateError) {
    edge.counters.site_rejections.fetch_add(1, Ordering::Relaxed);
    warn!(target: "event", key, refusal = %error, "site update rejected; the last good configuration stays active");
}

/// The function code files that a configuration names.
fn function_files(config: &EdgeConfig) -> impl Iterator<Item = &PathBuf> {
    let functions = config.site.iter().filter_map(|site| site.function.as_ref());
    functions.filter_map(|function| function.file.as_ref())
}

/// The sites in `sites` of which `others` has another version, or none.
fn list_replaced_sites<'s>(
    sites: &'s Sites,
    others: &Sites,
) -> impl Iterator<Item = &'s Arc<Site>> {
    let all = sites.all().iter();
    all.filter(|site| others.by_name(&site.name).is_none_or(|other| !Arc::ptr_eq(site, other)))
}

/// Which of the routes are `fail_closed`.
fn classify_fail_closed<'s>(sites: impl IntoIterator<Item = &'s SiteConfig> + Clone) -> FailClosed {
    let is_closed = |loss: ControlLoss| loss == ControlLoss::FailClosed;
    let all = |site: &SiteConfig| {
        let rule_settings = site.rule.iter().filter_map(|rule| rule.control_loss);
        is_closed(site.control_loss) && rule_settings.into_iter().all(is_closed)
    };
    let some = |site: &SiteConfig| {
        is_closed(site.control_loss)
            || site.rule.iter().filter_map(|rule| rule.control_loss).any(is_closed)
    };
    if !sites.clone().into_iter().any(some) {
        FailClosed::None
    } else if sites.into_iter().all(all) {
        FailClosed::All
    } else {
        FailClosed::Some
    }
}

#[cfg(test)]
mod tests;
