//! Applies many site changes with one swap of the sites and one write to disk.
//!
//! Each change is accepted or rejected on its own, in order. It is validated against the sites that
//! could conflict with it, and only changed sites are built.
//!
//! # Invariants
//! - A site is purged if any single step would have purged it, even if a later step reverts that:
//!   a site that is removed and added again must not get the responses of the first one.
//! - A draft never changes the site of a host after a purge of that host. The purges among its
//!   frames therefore select the same keys after the swap as at their position in the stream.

mod stages;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_config::edge::{Edge as EdgeConfig, Site as SiteConfig, Upstream};
use meridian_config::load;
use meridian_config::tls::CertificateSource;
use meridian_config::units::{CODE, CodeName};
use meridian_control_wire::frame::Frame;
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_control_wire::site_purge::find_host;
use serde_json::Value;
use tracing::info;

use crate::control_plane::function_updates::{self, Unready};
use crate::control_plane::site_building::{Builder, Stages};
use crate::control_plane::site_updates::{
    KEY, REJECTED, Refusal, SiteBook, count_origins, fail_closed, outdated, report_refusal,
    rewritten, rules_of_keys,
};
use crate::site::Sites;
use crate::state::Edge;

/// Counts as a host of the default site. No host is empty.
const DEFAULT: &str = "";

/// Accepted changes that requests do not see yet.
pub(super) struct Draft<'d> {
    book: &'d SiteBook,
    edge: &'d Edge,
    file: &'d EdgeConfig,
    file_sites: HashMap<&'d str, &'d SiteConfig>,
    origins: HashMap<&'d str, &'d Upstream>,
    live: &'d Sites,
    /// The sites of the control plane, with the accepted changes.
    named: &'d mut BTreeMap<String, SiteConfig>,
    stages: Stages,
    /// What `named` had before, for each changed site.
    replaced: BTreeMap<String, Option<SiteConfig>>,
    /// The changed site that last claimed a host.
    claims: HashMap<String, String>,
    /// The hosts of the purges so far.
    purged_hosts: HashSet<String>,
    /// Sites to purge after the swap.
    outdated: BTreeSet<String>,
    /// Running sites may use this code until the swap.
    removed_code: BTreeSet<CodeName>,
    accepted: u64,
    /// The origins that the sites in `named` bring, once a change has needed that number.
    origin_count: Option<usize>,
}

impl SiteBook {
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
        self.shelf.dequeue(code);
        let _never_breaks_without_purges = self.edit(edge, |draft| draft.add_waiting_sites(code));
    }

    fn edit<T>(&self, edge: &Edge, edit: impl FnOnce(&mut Draft<'_>) -> T) -> T {
        let mut named = self.named.lock();
        let (file, live) = (self.file.load_full(), edge.sites.load_full());
        let mut draft = Draft {
            book: self,
            edge,
            file: &file,
            file_sites: file.site.iter().map(|site| (site.name.as_str(), site)).collect(),
            origins: file.origin.iter().map(|origin| (origin.name.as_str(), origin)).collect(),
            live: &live,
            named: &mut named,
            stages: Stages::clone(&self.stages.load()),
            replaced: BTreeMap::new(),
            claims: HashMap::new(),
            purged_hosts: HashSet::new(),
            outdated: BTreeSet::new(),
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
    site.hosts.iter().map(|host| host.as_str()).chain(site.default.then_some(DEFAULT))
}

impl Draft<'_> {
    fn find_site(&self, name: &str) -> Option<&SiteConfig> {
        self.named.get(name).or_else(|| self.file_sites.get(name).copied())
    }

    fn add_frame(&mut self, frame: &Frame) -> ControlFlow<()> {
        if let Frame::Config { key, value, .. } = frame {
            return self.add_change(key, value.as_ref());
        }
        if let Frame::Op { operation, .. } = frame {
            for host in operation.selectors.iter().filter_map(find_host) {
                self.purged_hosts.extend([host, DEFAULT.to_owned()]);
            }
        }
        ControlFlow::Continue(())
    }

    /// Breaks, without changing a site, if the change has to wait for an earlier purge.
    fn add_change(&mut self, key: &str, value: Option<&Value>) -> ControlFlow<()> {
        if let Some(name) = key.strip_prefix(KEY) {
            return self.add_site(key, name, value);
        }
        if let Some(name) = key.strip_prefix(ROLLOUT_PREFIX) {
            if !self.purged_hosts.is_empty() {
                return ControlFlow::Break(());
            }
            self.add_rollout(key, name, value);
        }
        let Some(Ok(code)) = key.strip_prefix(CODE).map(str::parse::<CodeName>) else {
            return ControlFlow::Continue(());
        };
        let Some(source) = value.and_then(Value::as_str) else {
            self.removed_code.insert(code);
            return ControlFlow::Continue(());
        };
        self.removed_code.remove(&code);
        if let Some(stored) = &self.book.code {
            stored.keep(&code, Some(source));
        }
        self.add_waiting_sites(&code)
    }

    fn add_waiting_sites(&mut self, code: &CodeName) -> ControlFlow<()> {
        for (name, site) in self.book.shelf.waiting_for(code) {
            self.add_site(&format!("{KEY}{name}"), &name, Some(&site))?;
        }
        ControlFlow::Continue(())
    }

    fn add_site(&mut self, key: &str, name: &str, value: Option<&Value>) -> ControlFlow<()> {
        let site = value.map(|value| self.book.told(self.edge, name, value)).transpose();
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
            self.book.sealed.forget(key);
        }
        let result = site.and_then(|site| self.set_base(key, name, site));
        let refusal = result
            .as_ref()
            .err()
            .filter(|why| !matches!(why, Refusal::Function(Unready::Loading(_))));
        if let Some(refusal) = refusal {
            report_refusal(self.edge, key, refusal);
        }
        let message = refusal.map(Refusal::to_string);
        self.edge.counters.problems.set(REJECTED, name, message);
        let refused = match result {
            Err(Refusal::Function(why)) => value.and_then(|value| why.refused(value)),
            Ok(()) | Err(_) => None,
        };
        self.book.shelf.refuse(name, refused);
        ControlFlow::Continue(())
    }

    fn set_site(&mut self, key: &str, name: &str, site: Option<SiteConfig>) -> Result<(), Refusal> {
        if self.named.get(name) == site.as_ref() {
            return Ok(());
        }
        let (removed, added) = (count_origins(self.named.get(name)), count_origins(&site));
        if added > removed {
            let all = *self.origin_count.get_or_insert_with(|| count_origins(self.named.values()));
            self.book.check_origin_count(all + added - removed)?;
        }
        let before = self.find_site(name);
        let after = site.as_ref().or_else(|| self.file_sites.get(name).copied());
        if let Some(after) = after {
            self.validate(key, after)?;
            function_updates::check_site(&self.book.shelf, before, after)?;
        }
        if before.is_some_and(|before| self.is_outdated(before, after)) {
            self.outdated.insert(name.to_owned());
        }
        for host in after.into_iter().flat_map(list_hosts) {
            self.claims.insert(host.to_owned(), name.to_owned());
        }
        let old = match site {
            Some(site) => self.named.insert(name.to_owned(), site),
            None => self.named.remove(name),
        };
        self.replaced.entry(name.to_owned()).or_insert(old);
        self.origin_count = self.origin_count.map(|all| all + added - removed);
        self.accepted += 1;
        Ok(())
    }

    /// Checks the configuration with `site`, its origins, and the sites that may have its hosts.
    fn validate(&self, key: &str, site: &SiteConfig) -> Result<(), Refusal> {
        let mut rivals = BTreeSet::new();
        for host in list_hosts(site) {
            let live =
                if host == DEFAULT { self.live.route(|| None) } else { self.live.claimed(host) };
            rivals.extend(live.map(|live| live.name.as_str()));
            rivals.extend(self.claims.get(host).map(String::as_str));
        }
        rivals.remove(site.name.as_str());
        let rivals = rivals.into_iter().filter_map(|name| self.find_site(name));
        let sites: Vec<SiteConfig> = rivals.chain([site]).cloned().collect();
        let origins = sites.iter().flat_map(SiteConfig::ordered_origins).map(|name| name.as_str());
        let shields = self.file.shield.iter().flat_map(|shield| &shield.nodes);
        let names: BTreeSet<&str> = origins.chain(shields.map(|name| name.as_str())).collect();
        let origins = names.into_iter().filter_map(|name| self.origins.get(name).copied());
        let mut config = self.book.stripped.lock();
        config.origin = origins.cloned().collect();
        config.site = sites;
        Ok(load::check_with_stored_sites(&config, key)?)
    }

    /// Whether the cached responses of a site must not be used after this change.
    fn is_outdated(&self, before: &SiteConfig, after: Option<&SiteConfig>) -> bool {
        if !self.edge.journal.has_facts() {
            return !rewritten([before], after).is_empty();
        }
        // While resuming, `end_resuming` compares with the journal instead.
        !self.book.is_resuming.load(Ordering::Relaxed)
            && !outdated(&rules_of_keys([before]), &rules_of_keys(after)).is_empty()
    }

    fn commit(mut self) {
        if self.accepted > 0 {
            if let Err(refusal) = self.swap_sites() {
                report_refusal(self.edge, "site/*", &refusal);
                for name in self.replaced.keys() {
                    self.edge.counters.problems.set(REJECTED, name, Some(refusal.to_string()));
                    self.book.reports.lock().reject(name, &refusal.to_string());
                }
                return self.roll_back();
            }
            self.book.stages.store(Arc::new(std::mem::take(&mut self.stages)));
            self.record_changes();
        }
        for code in &self.removed_code {
            self.book.shelf.tell(&code.register(), None);
            self.book.code.iter().for_each(|stored| stored.keep(code, None));
        }
    }

    fn swap_sites(&self) -> Result<(), Refusal> {
        let (book, edge) = (self.book, self.edge);
        let of_file = self.file.site.iter();
        let of_file = of_file.filter(|site| !self.named.contains_key(site.name.as_str()));
        let all = of_file.chain(self.named.values());
        let settings = edge.settings.load_full();
        let was_held = book.to_declare().held;
        book.swap(edge, fail_closed(all.clone()), |held| {
            let is_same = |name: &str| held == was_held && !self.replaced.contains_key(name);
            let all = all.map(|site| (site, is_same(site.name.as_str())));
            let (upstreams, control) = (&settings.upstreams, book.control(held));
            let (file, before, shelf) = (self.file, Some(self.live), &book.shelf);
            Builder {
                file,
                upstreams,
                cores: book.cores,
                clock: &edge.clock,
                control,
                before,
                shelf,
                stages: &self.stages,
            }
            .build_sites(all)
        })?;
        self.outdated.iter().for_each(|name| edge.purges.purge_site(name));
        Ok(())
    }

    fn roll_back(&mut self) {
        for (name, old) in std::mem::take(&mut self.replaced) {
            match old {
                Some(old) => self.named.insert(name, old),
                None => self.named.remove(&name),
            };
        }
    }

    /// Updates the certificates, the journal, the stored sites and the log after the swap.
    fn record_changes(&self) {
        let (book, edge) = (self.book, self.edge);
        let before = self.replaced.iter().filter_map(|(name, old)| {
            old.as_ref().or_else(|| self.file_sites.get(name.as_str()).copied())
        });
        let after = self.replaced.keys().filter_map(|name| self.find_site(name));
        let mut both = before.clone().chain(after.clone());
        if both.any(|site| site.certificate != CertificateSource::Files) {
            edge.look_at_certificates();
        }
        if edge.journal.has_facts() && !book.is_resuming.load(Ordering::Relaxed) {
            edge.journal.update_keys(&rules_of_keys(before), &rules_of_keys(after));
        }
        let names: Vec<&str> = self.replaced.keys().map(String::as_str).collect();
        edge.counters.site_changes.fetch_add(self.accepted, Ordering::Relaxed);
        let key = format!("{KEY}{}", if let [name] = names.as_slice() { name } else { "*" });
        info!(target: "event", key, sites = names.len(), "sites changed");
        book.keep(self.named, Some(&names), edge.secrets.seals());
    }
}
