//! The sites of this edge: those of its configuration file, overridden by those of the control
//! plane.
//!
//! A site of the control plane replaces the site of the same name in the file, also after a change of the file
//! ([`reload`]); when the control plane removes it, the site of the file returns. An update that does not fit the rest of the
//! configuration is rejected as a whole. The last good state is kept, also on disk
//! (`control.state`). Secrets in it are sealed, as the control plane sends them, if the edge has the seal file.
//!
//! # Invariants
//! - Sites are swapped as a whole, once for many changes ([`draft`]). A running request keeps its site, and the counters continue
//!   under the same name.
//! - A site whose cache keys change is purged. Otherwise a URL that was purged under the old keys
//!   could return with them.
//! - With a disk, where responses stay for long, so is a site that loses a host or all of its origins: purges
//!   of that host go to another site from then on, and other origins have other content.

mod buckets;
mod draft;
mod reload;
mod rollouts;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use meridian_config::control_loss::ControlLoss;
use meridian_config::edge::site_value::stored_site_from_json;
use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig};
use meridian_config::load;
use meridian_config::loopback::is_address;
use meridian_config::origin_url::OriginRef;
use meridian_config::site_rule::SiteRule;
use meridian_config::units::Address;
use meridian_config::violation::Violations;
use meridian_control_tls::error::SealError;
use meridian_control_tls::seal::Seals;
use meridian_control_wire::FailClosed;
use parking_lot::Mutex;
use serde_json::Value;
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64;

use crate::control_plane::function_updates::{self, Unready};
use crate::control_plane::rollout_reports::RolloutReports;
use crate::control_plane::sealed_values::SealedValues;
use crate::control_plane::site_building::{Builder, Stages};
use crate::control_plane::site_updates::buckets::{
    describe_own_buckets, hash_buckets, list_moved_sites,
};
use crate::control_plane::stored_code::StoredCode;
use crate::control_plane::stored_sites::{self, FILE, StoredSites, Unreadable};
use crate::error::RunError;
use crate::functions::shelf::Shelf;
use crate::purge::control_lag::ControlLag;
use crate::site::Sites;
use crate::state::Edge;
use crate::sys::clock::SharedClock;
use crate::upstream::Upstream;
use crate::upstream::networks::AllowedNetworks;

/// Prefix of the configuration keys that hold sites.
const KEY: &str = "site/";
/// The problem code of a site whose newest value is not in use.
const REJECTED: &str = "site_rejected";

/// After the name of a site, in what the journal knows of it. No name has a space.
const HOST: &str = " host ";
const ORIGIN: &str = " origin ";
/// In the journal since keys follow the effective request. It names no site, so earlier releases only remove it.
const EFFECTIVE_KEYS: &str = " effective keys";

/// The sites of the file and those of the control plane.
pub(crate) struct SiteBook {
    /// Changes only while `named` is locked.
    file: ArcSwap<EdgeConfig>,
    /// The same without sites and origins, for validating a single site.
    stripped: Mutex<EdgeConfig>,
    cores: usize,
    named: Mutex<BTreeMap<String, SiteConfig>>,
    /// Where the latter are stored.
    kept: Option<Mutex<StoredSites>>,
    /// Changes only while `named` is locked, which has the staged versions.
    stages: ArcSwap<Stages>,
    pub(super) reports: Mutex<RolloutReports>,
    /// Age of the purge state; `None`: there is no control plane.
    lag: Option<Arc<ControlLag>>,
    /// What the control plane knows of the routes, and what the next ping declares.
    declared: Mutex<Declared>,
    is_resuming: AtomicBool,
    /// The code of functions.
    pub(crate) shelf: Arc<Shelf>,
    /// What of it outlives a restart.
    code: Option<StoredCode>,
    sealed: SealedValues,
}

/// What a ping declares about the routes of this edge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Declared {
    pub(crate) fail_closed: FailClosed,
    /// The version of the sites that it describes.
    pub(super) version: u64,
    /// The control plane still counts all routes as closed, although they are not any more.
    held: bool,
}

/// Why an update was rejected.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("{0}")]
    Violations(#[from] Violations),
    #[error(transparent)]
    Sealed(#[from] SealError),
    #[error(transparent)]
    Unready(#[from] RunError),
    #[error(transparent)]
    Function(#[from] Unready),
    #[error("its origin {0}")]
    Network(io::Error),
    #[error("sites would have more origins than control.max_origins = {0}")]
    TooManyOrigins(u32),
}

impl SiteBook {
    /// Loads the stored sites. Invalid ones are ignored with a warning.
    pub(crate) fn open(file: &EdgeConfig, cores: usize, lag: &Arc<ControlLag>) -> Self {
        let state = file.control.as_ref().and_then(|follow| follow.state.as_ref());
        let (kept, code) =
            (state.map(|folder| folder.join(FILE)), state.map(|folder| StoredCode::within(folder)));
        let shelf = Shelf::with_files(function_files(file));
        for text in code.iter().flat_map(StoredCode::all) {
            shelf.tell(&text.name.register(), Some(&text.source));
        }
        let encryption_key_file =
            file.control.as_ref().and_then(|follow| follow.encryption_key_file.as_ref());
        let seals = encryption_key_file.and_then(|file| Seals::read(file).ok()); // without it, the edge does not start
        let book = Self {
            shelf: Arc::new(shelf),
            code,
            file: ArcSwap::from_pointee(file.clone()),
            stripped: Mutex::new(strip_sites(file)),
            cores,
            named: Mutex::default(),
            stages: ArcSwap::default(),
            reports: Mutex::default(),
            kept: kept.clone().map(|path| Mutex::new(StoredSites::new(path))),
            lag: file.control.as_ref().map(|_| Arc::clone(lag)),
            declared: Mutex::default(),
            is_resuming: AtomicBool::new(false),
            sealed: SealedValues::new(seals.as_ref()),
        };
        let Some(path) = kept else { return book };
        match stored_sites::read(&path, seals.as_ref())
            .map(|named| (load::check_with_stored_sites(&book.with(&named), FILE), named))
        {
            Ok((Ok(()), named)) => {
                *book.named.lock() = named;
            }
            Ok((Err(violations), _)) => {
                warn!(path = %path.display(), %violations, "the stored sites do not fit the configuration");
            }
            Err(Unreadable::Io(error)) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!(path = %path.display(), %error, "the stored sites are not used: the sites in \
                    the configuration file apply until a replica answers")
            }
        }
        book
    }

    /// The sites at the start.
    ///
    /// # Errors
    /// If a site names an unknown origin.
    pub(crate) fn first(
        &self,
        upstreams: &[Arc<Upstream>],
        clock: &SharedClock,
    ) -> Result<Sites, RunError> {
        let named = self.named.lock();
        let config = self.with(&named);
        self.declared.lock().fail_closed = fail_closed(&config.site);
        self.ready(&config, upstreams, clock, None, false)
    }

    /// The state of the routes for the next ping.
    pub(crate) fn to_declare(&self) -> Declared {
        *self.declared.lock()
    }

    /// The control plane has received `told`, and relies on nothing else from now on.
    pub(crate) fn declared(&self, edge: &Edge, reported: Declared) {
        if !self.to_declare().held {
            return;
        }
        // A batch may be running, and heartbeats must not wait for it: the next ping tries again.
        let Some(named) = self.named.try_lock() else { return };
        let mut declared = self.declared.lock();
        if declared.version != reported.version {
            return;
        }
        let config = self.with(&named);
        match self.ready(
            &config,
            &edge.settings().upstreams,
            &edge.clock,
            Some(&edge.sites.load()),
            false,
        ) {
            Ok(sites) => {
                edge.take_sites(sites);
                declared.held = false;
            }
            Err(error) => warn!(%error, "cannot rebuild the sites"), // the same sites were valid before
        }
    }

    fn ready(
        &self,
        config: &EdgeConfig,
        upstreams: &[Arc<Upstream>],
        clock: &SharedClock,
        before: Option<&Sites>,
        held: bool,
    ) -> Result<Sites, RunError> {
        let all = config.site.iter().map(|site| (site, false));
        let (file, control, shelf) = (&*self.file.load_full(), self.control(held), &self.shelf);
        let stages = &*self.stages.load_full();
        Builder { file, upstreams, cores: self.cores, clock, control, before, shelf, stages }
            .build_sites(all)
    }

    fn control(&self, held: bool) -> Option<(&Arc<ControlLag>, bool)> {
        self.lag.as_ref().map(|lag| (lag, held))
    }

    /// Applies all keys that the control plane had told before a restart, in one change: they may only fit together.
    pub(crate) fn apply_all(&self, edge: &Edge, told: &BTreeMap<String, Value>) {
        let change = |named: &mut BTreeMap<String, SiteConfig>| {
            named.retain(|name, _| told.contains_key(&format!("{KEY}{name}")));
            for (key, value) in told {
                if let Some(name) = key.strip_prefix(KEY) {
                    named.insert(name.to_owned(), self.told(edge, name, value)?);
                }
            }
            self.check_origin_count(count_origins(named.values()))
        };
        if self.change(edge, "site/*", change).is_err() {
            // One of them does not fit the configuration any more: the others still count.
            self.apply_changes(edge, told.iter().map(|(key, value)| (key.as_str(), Some(value))));
        }
        self.resume_rollouts(edge, told);
    }

    /// The site in a value of the control plane.
    fn told(&self, edge: &Edge, name: &str, value: &Value) -> Result<SiteConfig, Refusal> {
        let key = format!("{KEY}{name}");
        let opened = self.sealed.open(edge.secrets.seals(), &key, name, value)?;
        self.parse_site(name, &opened)
    }

    fn parse_site(&self, name: &str, decrypted: &Value) -> Result<SiteConfig, Refusal> {
        let site = stored_site_from_json(name, decrypted)?;
        let allowed = AllowedNetworks::of(&self.file.load());
        site.list_urls().try_for_each(|url| allowed.check_url(url)).map_err(Refusal::Network)?;
        Ok(site)
    }

    /// Checks the number of origins that the sites of the control plane bring.
    fn check_origin_count(&self, count: usize) -> Result<(), Refusal> {
        let max = self.file.load().control.as_ref().map_or(u32::MAX, |control| control.max_origins);
        if u32::try_from(count).is_ok_and(|count| count <= max) {
            Ok(())
        } else {
            Err(Refusal::TooManyOrigins(max))
        }
    }

    /// Uses other secrets of the seal file, if there are any: for values that did not open, and for the stored sites.
    pub(crate) fn look_at_seal(&self, edge: &Edge) {
        let Some(seals) = edge.secrets.seals() else { return };
        let Some(closed) = self.sealed.after_change(seals) else { return };
        self.apply_changes(edge, closed.iter().map(|(key, value)| (key.as_str(), Some(value))));
        let named = self.named.lock();
        self.keep(&named, None, Some(seals));
    }

    /// Removes every site whose key is not in `keys`: the control plane has removed it.
    pub(crate) fn keep_only(&self, edge: &Edge, keys: &BTreeSet<String>) {
        self.sealed.keep_only(keys);
        edge.counters.problems.retain(REJECTED, |name| keys.contains(&format!("{KEY}{name}")));
        self.end_other_rollouts(edge, keys);
        let stages = self.stages.load_full();
        let is_kept =
            |name: &String| keys.contains(&format!("{KEY}{name}")) || stages.contains_key(name);
        let only = |named: &mut BTreeMap<String, SiteConfig>| {
            named.retain(|name, _| is_kept(name));
            Ok(())
        };
        if !self.named.lock().keys().all(is_kept) {
            drop(self.change(edge, "site/*", only)); // a refusal is in the log
        }
        self.shelf.keep_only(keys);
        if let Some(stored) = &self.code {
            stored.keep_only(keys);
        }
    }

    /// Makes the sites what `change` makes of them, if that is possible. Checks and builds all of them.
    fn change(
        &self,
        edge: &Edge,
        key: &str,
        change: impl FnOnce(&mut BTreeMap<String, SiteConfig>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let mut named = self.named.lock();
        let mut next = named.clone();
        let (before, changed) = (self.with(&named), change(&mut next));
        if changed.is_ok() && next == *named {
            return Ok(());
        }
        let (after, settings) = (self.with(&next), edge.settings.load_full());
        match changed.and_then(|()| self.replace(edge, &before, &after, &settings.upstreams, key)) {
            Ok(()) => {
                *named = next;
                edge.counters.site_changes.fetch_add(1, Ordering::Relaxed);
                info!(target: "event", key, "sites changed");
                self.keep(&named, None, edge.secrets.seals());
                Ok(())
            }
            Err(refusal) => {
                report_refusal(edge, key, &refusal);
                Err(refusal)
            }
        }
    }

    /// Makes the sites of `after` count in the place of those of `before`, or changes nothing. Violations name `cause`.
    fn replace(
        &self,
        edge: &Edge,
        before: &EdgeConfig,
        after: &EdgeConfig,
        upstreams: &[Arc<Upstream>],
        cause: &str,
    ) -> Result<(), Refusal> {
        load::check_with_stored_sites(after, cause)?;
        function_updates::check(&self.shelf, before, after)?;
        let live = edge.sites.load_full();
        let build = |held| self.ready(after, upstreams, &edge.clock, Some(&live), held);
        self.swap(edge, fail_closed(&after.site), build)?;
        edge.look_at_certificates();
        if edge.journal.has_facts() {
            self.note_keys(edge, after);
        } else {
            let moved = list_moved_sites(&hash_buckets(before), after);
            for name in rewritten(&before.site, &after.site).into_iter().chain(moved) {
                edge.purges.purge_site(name);
            }
        }
        Ok(())
    }

    /// Replaces the sites by those that `build` makes, whose routes are `will`. Its argument is
    /// [`Declared::held`]. The caller has locked `named`.
    fn swap(
        &self,
        edge: &Edge,
        will: FailClosed,
        build: impl FnOnce(bool) -> Result<Sites, RunError>,
    ) -> Result<(), RunError> {
        // The control plane may rely on all routes being closed: declare the change before it takes
        // effect.
        let was = self.to_declare();
        let held = will != FailClosed::All && (was.held || was.fail_closed == FailClosed::All);
        let sites = build(held)?;
        let mut declared = self.declared.lock();
        edge.take_sites(sites);
        *declared = Declared { fail_closed: will, version: was.version.wrapping_add(1), held };
        Ok(())
    }

    /// Sites change back to what they were before the restart: that purges none of them.
    pub(crate) fn begin_resuming(&self) {
        self.is_resuming.store(true, Ordering::Relaxed);
    }

    /// Purges the sites that wrote their keys differently before the restart. Call it once the sites are known.
    pub(crate) fn end_resuming(&self, edge: &Edge) {
        self.is_resuming.store(false, Ordering::Relaxed);
        let named = self.named.lock();
        self.note_keys(edge, &self.with(&named));
    }

    /// Notes for the next start how sites write their keys, and purges those that did it differently before.
    fn note_keys(&self, edge: &Edge, config: &EdgeConfig) {
        if !edge.journal.has_facts() || self.is_resuming.load(Ordering::Relaxed) {
            return;
        }
        let (before, mut now) = (edge.journal.keys(), rules_of_keys(&config.site));
        now.extend(hash_buckets(config));
        let changed = outdated(&before, &now).into_iter().chain(list_moved_sites(&before, config));
        let known = changed.filter(|site| before.contains_key(*site));
        for site in known.chain(untrusted(&before, &config.site)) {
            edge.purges.purge_site(site);
        }
        edge.journal.writes_keys(&now);
    }

    /// The configuration with `named` before the sites of the file.
    fn with(&self, named: &BTreeMap<String, SiteConfig>) -> EdgeConfig {
        let mut config = EdgeConfig::clone(&self.file.load());
        config.site.retain(|site| !named.contains_key(site.name.as_str()));
        config.site.extend(named.values().cloned());
        config
    }

    /// Stores the sites. `changed` names the only ones that differ from the last call, if known.
    fn keep(
        &self,
        named: &BTreeMap<String, SiteConfig>,
        changed: Option<&[&str]>,
        seals: Option<&Seals>,
    ) {
        let Some(mut kept) = self.kept.as_ref().map(Mutex::lock) else { return };
        if let Err(error) = kept.save(&self.undo_stages(named), changed, seals) {
            warn!(path = %kept.path.display(), %error, "cannot store the sites");
        }
    }
}

/// `file` without sites and origins, to which a draft adds the few that matter.
fn strip_sites(file: &EdgeConfig) -> EdgeConfig {
    EdgeConfig { site: Vec::new(), origin: Vec::new(), ..file.clone() }
}

fn count_origins<'s>(sites: impl IntoIterator<Item = &'s SiteConfig>) -> usize {
    sites.into_iter().map(|site| site.list_urls().count()).sum()
}

fn report_refusal(edge: &Edge, key: &str, refusal: &Refusal) {
    edge.counters.site_refusals.fetch_add(1, Ordering::Relaxed);
    warn!(target: "event", key, %refusal, "site update rejected; the last good configuration stays active");
}

/// The files with code that a configuration names.
fn function_files(config: &EdgeConfig) -> impl Iterator<Item = &PathBuf> {
    let functions = config.site.iter().filter_map(|site| site.function.as_ref());
    functions.filter_map(|function| function.file.as_ref())
}

/// Names of the sites whose cache keys change.
fn rewritten<'s>(
    before: impl IntoIterator<Item = &'s SiteConfig>,
    after: impl IntoIterator<Item = &'s SiteConfig>,
) -> Vec<&'s str> {
    let after: HashMap<&str, _> = after.into_iter().map(|new| (new.name.as_str(), new)).collect();
    let differs = |old: &&SiteConfig| {
        after.get(old.name.as_str()).is_none_or(|new| {
            new.query != old.query
                || old.function.is_some() && new.function.is_none()
                || new.preserves_host() != old.preserves_host()
                || has_other_urls(old, new)
                || describe_own_buckets(old) != describe_own_buckets(new)
                || new.harmless_cookies != old.harmless_cookies
                || !in_keys(&new.rule).eq(in_keys(&old.rule))
        })
    };
    before.into_iter().filter(differs).map(|site| site.name.as_str()).collect()
}

/// Whether the primary origins were given as URLs, and none of them is left. Other servers have other content.
fn has_other_urls(old: &SiteConfig, new: &SiteConfig) -> bool {
    let mut both = old.primary_origins().chain(new.primary_origins());
    both.any(|origin| matches!(origin, OriginRef::Url(_)))
        && !old.primary_origins().any(|origin| new.ordered_origins().contains(&origin))
}

/// A fingerprint for each site, which changes whenever [`rewritten`] names the site, and an entry for each of its hosts
/// and origins.
fn rules_of_keys<'s>(sites: impl IntoIterator<Item = &'s SiteConfig>) -> BTreeMap<String, u64> {
    let mut entries = BTreeMap::from([(EFFECTIVE_KEYS.to_owned(), 0)]);
    for site in sites {
        let (name, rules) = (&site.name, in_keys(&site.rule).collect::<Vec<&SiteRule>>());
        // An address may be another one after each start, with the same content.
        let is_name = |host: &&Address| !site.preserves_host() && !is_address(host.as_str());
        let host = site.default_host.as_ref().filter(is_name);
        let text = serde_json::to_vec(&(&site.query, site.preserves_host(), host, rules));
        let mut text = text.unwrap_or_default();
        text.extend(site.harmless_cookies.join(" ").bytes());
        text.extend(site.tag_headers.iter().flat_map(|name| format!("\n{name}").into_bytes()));
        text.extend(site.store_with_cookies.filter(|stores| !stores).map(|_| 0));
        text.extend(describe_own_buckets(site).bytes());
        entries.insert(name.to_string(), xxh3_64(&text));
        // Without a function, URL purges skip custom keys, which must not return with the next one.
        entries.extend(site.function.as_ref().map(|_| (format!("{name} function"), 0)));
        let hosts = site.hosts.iter().map(|host| host.as_str()).chain(site.default.then_some("*"));
        entries.extend(hosts.map(|host| (format!("{name}{HOST}{host}"), 0)));
        let origins = site.origin.iter().chain(&site.origins).chain(&site.backup_origins);
        entries.extend(origins.map(|origin| (format!("{name}{ORIGIN}{origin}"), 0)));
    }
    entries
}

/// The sites whose stored responses must not be used after a change of [`rules_of_keys`]. Further hosts and origins
/// change nothing, nor does it if one of several origins goes: all have the same content.
fn outdated<'k>(
    before: &'k BTreeMap<String, u64>,
    now: &BTreeMap<String, u64>,
) -> BTreeSet<&'k str> {
    let (mut changed, mut served, mut moved) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (entry, rules) in before {
        let is_same = now.get(entry) == Some(rules);
        let group = match (entry.contains(ORIGIN), is_same) {
            (false, true) => continue,
            (false, false) => &mut changed,
            (true, true) => &mut served,
            (true, false) => &mut moved,
        };
        group.insert(entry.split(' ').next().unwrap_or_default());
    }
    changed.extend(moved.difference(&served));
    changed
}

/// The sites for which an earlier release may have written a personal response to the disk under a shared key, or the
/// response of the wrong origin.
fn untrusted<'s>(before: &BTreeMap<String, u64>, sites: &'s [SiteConfig]) -> Vec<&'s str> {
    if before.contains_key(EFFECTIVE_KEYS) {
        return Vec::new();
    }
    let has_risky_rule = |site: &SiteConfig| {
        let mut rules = site.rule.iter();
        rules.any(|rule| {
            rule.origin.is_some() || !rule.key_headers.is_empty() || !rule.key_cookies.is_empty()
        })
    };
    let known = sites.iter().filter(|site| before.contains_key(site.name.as_str()));
    let risky = known.filter(|site| {
        site.function.is_some() || site.default_ttl.is_some() || has_risky_rule(site)
    });
    risky.map(|site| site.name.as_str()).collect()
}

/// The rules that affect cache keys or the requests to origins.
fn in_keys(rules: &[SiteRule]) -> impl Iterator<Item = &SiteRule> {
    rules.iter().filter(|rule| {
        let lists: [&[String]; 4] =
            [&rule.key_headers, &rule.key_cookies, &rule.request_set, &rule.request_remove];
        rule.affects_key()
            || rule.cookies.is_some()
            || rule.forward_auth.as_ref().is_some_and(|auth| !auth.copy_headers.is_empty())
            || rule.query.is_some()
            || rule.origin.is_some()
            || lists.iter().any(|list| !list.is_empty())
    })
}

/// Which of the routes are `fail_closed`.
fn fail_closed<'s>(sites: impl IntoIterator<Item = &'s SiteConfig> + Clone) -> FailClosed {
    let closed = |loss: ControlLoss| loss == ControlLoss::FailClosed;
    let all = |site: &SiteConfig| {
        let of_rules = site.rule.iter().filter_map(|rule| rule.control_loss);
        closed(site.control_loss) && of_rules.into_iter().all(closed)
    };
    let some = |site: &SiteConfig| {
        closed(site.control_loss)
            || site.rule.iter().filter_map(|rule| rule.control_loss).any(closed)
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
