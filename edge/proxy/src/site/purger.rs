//! Receives purges: translates their selectors, and applies them.
//! [`meridian_edge_cache::purge`] has the whole path of a purge.
//!
//! A selector names hosts and URLs as people write them. Only the edge knows which site has a host
//! and how that site writes its keys, so selectors go through the same code as the keys of
//! requests. A selector without an exact translation purges more, never less.
//!
//! # Invariants
//! - Every purge that names hosts or URLs enters through [`Purger::receive_purge`], before or after a
//!   swap of the sites and never during one. What the edge drops by itself needs no translation, and
//!   may be part of a swap: [`Purger::purge_all`] and [`Purger::purge_paths`].
//! - A repeated purge is ignored as long as its id is remembered. After
//!   that it is applied again, which only costs fetches.
//! - An id alone does not make a repetition: a reused idempotency key gives the same id.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use http::{HeaderMap, Uri};
use meridian_config::loopback::is_address;
use meridian_config::query::Query;
use meridian_config::signed_path::strip_token;
use meridian_control_node::sys;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::SnapItem;
use meridian_control_wire::operation::Operation;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector as WireSelector;
use meridian_control_wire::site_purge::{find_host, parse_url};
use meridian_edge_access::target::join_query;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host;
use meridian_edge_cache::purge::cursors::Cursors;
use meridian_edge_cache::purge::epochs::Epochs;
use meridian_edge_cache::purge::journal::PurgeJournal;
use meridian_edge_cache::purge::selector::{
    PurgeReach, PurgeStrength, Resource, Selector, fold_prefix,
};
use meridian_edge_cache::store::key::{self, KeyParts, write_key};
use meridian_edge_site::evaluate;
use meridian_edge_site::fingerprint::ALL_PATHS;
use meridian_edge_site::plan::match_rules_by_url;
use meridian_edge_site::purge_keys::list_purge_keys;
use meridian_edge_site::resolved::find_index;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_site::signatures::without_signature;
use meridian_edge_site::try_files;
use meridian_edge_site::try_suffixes::{list_purged_paths, shorten_prefix};
use meridian_edge_upstream::s3::object_path::fold_path;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tracing::warn;

use crate::site::purged_hosts::PurgedHosts;
use crate::site::{Site, Sites};

/// A purge, by the way it has reached this edge.
#[derive(Debug, Clone, Copy)]
pub enum IncomingPurge<'p> {
    /// From the log of the control plane, which may repeat it.
    Logged(&'p Operation),
    /// Ahead of the site changes before it in the log. It follows them again as `Logged`.
    Early(&'p Operation),
    /// From a snapshot, in place of the purges that the log no longer has.
    Snapshot(&'p SnapItem),
    /// For an edge without a control plane.
    Local(&'p PurgeSpec),
}

/// What a purge asks for, however it has arrived.
#[derive(Clone, Copy)]
struct PurgeTerms<'p> {
    selectors: &'p [WireSelector],
    /// The site that it is limited to.
    site: Option<&'p str>,
    strength: PurgeStrength,
    reach: PurgeReach,
}

impl<'p> IncomingPurge<'p> {
    fn read_terms(self) -> PurgeTerms<'p> {
        let (Self::Logged(Operation { selectors, site, soft, except_immutable, .. })
        | Self::Early(Operation { selectors, site, soft, except_immutable, .. })
        | Self::Snapshot(SnapItem { selectors, site, soft, except_immutable, .. })
        | Self::Local(PurgeSpec { selectors, site, soft, except_immutable, .. })) = self;
        let strength = if *soft { PurgeStrength::Soft } else { PurgeStrength::Hard };
        let reach = if *except_immutable { PurgeReach::ExceptImmutable } else { PurgeReach::Every };
        PurgeTerms { selectors, site: site.as_deref(), strength, reach }
    }
}

/// The purge state of this edge.
pub struct Purger {
    epochs: Arc<Epochs>,
    cursors: Arc<Cursors>,
    /// Held during a purge, and during a swap of the sites.
    turn: Mutex<()>,
    recent: Mutex<RecentOperations>,
    max_operations: usize,
    /// When the last purge was applied, and the last cursor of a child that this edge lacked.
    last_purge: Mutex<(Option<Instant>, Option<Cursor>)>,
    pub counters: PurgeCounters,
    pub hosts: PurgedHosts,
    /// Held during a sweep: concurrent sweeps would count the same responses.
    pub(crate) sweeping: Arc<AsyncMutex<()>>,
    /// Notified after purges and changes of sites, which may have removed an error page.
    pub changed: Notify,
}

/// Counters of purges.
#[derive(Debug, Default)]
pub struct PurgeCounters {
    pub applied: AtomicU64,
    pub repeated: AtomicU64,
    pub invalid: AtomicU64,
    pub dropped_all: AtomicU64,
    pub snapshots: AtomicU64,
    pub swept: AtomicU64,
}

/// The last applied operations, oldest first.
#[derive(Debug, Default)]
struct RecentOperations {
    ids: HashMap<Arc<str>, AppliedOperation>,
    order: VecDeque<(u64, Arc<str>)>,
}

/// The last applied operation with some id.
#[derive(Debug)]
struct AppliedOperation {
    epoch: u64,
    at_ms: u64,
    retry_window_ms: u64,
}

impl AppliedOperation {
    fn is_repeated_by(&self, operation: &Operation) -> bool {
        self.at_ms.abs_diff(operation.at_ms) <= self.retry_window_ms.min(operation.retry_window_ms)
    }
}

/// A selector in terms of cache keys.
#[derive(Debug, PartialEq, Eq)]
enum KeySelector {
    All,
    Site(String),
    /// One host of a site.
    Host(String, String),
    Url(Vec<String>),
    /// One path on any site, with any query.
    Path(String),
    /// A URL, and what has it as an index file or a candidate of `try_files`.
    Several(Vec<Self>),
    Prefix(Option<String>, String),
    Tag(String),
    SiteTag(String, String),
}

impl KeySelector {
    fn list_selectors(&self) -> Vec<Selector<'_>> {
        let selector = match self {
            Self::All => Selector::All,
            Self::Site(site) => Selector::Site(site),
            Self::Host(site, name) => Selector::Url(Resource::for_host(site, name)),
            Self::Url(keys) => {
                return keys.iter().map(|key| Selector::Url(key::resource(key))).collect();
            }
            Self::Path(path) => Selector::Url(Resource::for_path(path)),
            Self::Several(all) => return all.iter().flat_map(Self::list_selectors).collect(),
            Self::Prefix(site, path) => Selector::Prefix { site: site.as_deref(), path },
            Self::Tag(tag) => Selector::Tag(tag),
            Self::SiteTag(site, tag) => Selector::SiteTag { site, tag },
        };
        vec![selector]
    }

    /// For a prefix: what has an index file or a candidate of `try_files` with that prefix.
    fn list_dependents(&self, sites: &Sites) -> Vec<Self> {
        let mut dependents = Vec::new();
        let Self::Prefix(name, prefix) = self else { return dependents };
        let is_purged = |site: &Site| {
            has_own_aliases(site) && name.as_ref().is_none_or(|name| *name == site.name)
        };
        for site in sites.all().iter().filter(|site| is_purged(site)) {
            let directory = find_directory(site, prefix, |index, name| index.starts_with(name));
            let prefix = directory.unwrap_or(prefix);
            let tags = try_files::list_purged_tags(&site.config, |path| {
                path.starts_with(prefix) || fold_prefix(path).starts_with(&*fold_prefix(prefix))
            });
            dependents.extend(tags.into_iter().map(|tag| Self::SiteTag(site.name.clone(), tag)));
            if let Some(shorter) = shorten_prefix(&site.config, prefix).or(directory) {
                dependents.push(Self::Prefix(Some(site.name.clone()), shorter.to_owned()));
            }
        }
        dependents
    }

    /// The prefix that covers all encodings of this one, if that differs.
    fn fold_encoding(&self) -> Option<Self> {
        let Self::Prefix(name, path) = self else { return None };
        let folded = fold_prefix(path);
        (folded != *path).then(|| Self::Prefix(name.clone(), folded.into_owned()))
    }
}

impl Purger {
    pub fn new(epochs: Arc<Epochs>, cursors: Arc<Cursors>, max_operations: usize) -> Self {
        let recent = Mutex::default();
        let counters = PurgeCounters::default();
        Self {
            epochs,
            cursors,
            turn: Mutex::default(),
            recent,
            max_operations,
            last_purge: Mutex::default(),
            counters,
            hosts: PurgedHosts::default(),
            sweeping: Arc::default(),
            changed: Notify::new(),
        }
    }

    /// Applies `purge` to the running sites, and returns an epoch that covers it.
    pub fn receive_purge(
        &self,
        sites: &ArcSwap<Sites>,
        journal: &PurgeJournal,
        purge: IncomingPurge<'_>,
    ) -> u64 {
        let _turn = self.turn.lock();
        let sites = sites.load();
        let terms = purge.read_terms();
        // First, so that the journal never has a purge without its hosts. Those of an early purge
        // are recorded the second time, when their sites are final.
        if !matches!(purge, IncomingPurge::Early(_)) {
            self.hosts.record_purge(&sites, terms.selectors, journal);
        }
        match purge {
            IncomingPurge::Early(_) => self.apply_early(&sites, terms),
            IncomingPurge::Logged(operation) => self.apply_once(&sites, operation),
            IncomingPurge::Snapshot(_) => self.translate_and_apply(&sites, terms),
            IncomingPurge::Local(_) => {
                self.counters.applied.fetch_add(1, Ordering::Relaxed);
                self.translate_and_apply(&sites, terms)
            }
        }
    }

    /// Makes purges wait for a swap of the sites. Otherwise one could reach the former site of its
    /// host after the swap has checked what the next site has missed.
    pub fn pause_purges(&self) -> MutexGuard<'_, ()> {
        self.turn.lock()
    }

    fn apply_early(&self, sites: &Sites, terms: PurgeTerms<'_>) -> u64 {
        // A host without a site may be about to get one: purging the default site would be wrong.
        let mut selectors = terms.selectors.to_vec();
        selectors.retain(|selector| {
            matches!(selector, WireSelector::Url(_))
                || find_host(selector).is_none_or(|host| sites.by_host(&host).is_some())
        });
        if selectors.is_empty() {
            return self.epochs.current();
        }
        self.translate_and_apply(sites, PurgeTerms { selectors: &selectors, ..terms })
    }

    /// Applies `operation`, unless it was applied before.
    fn apply_once(&self, sites: &Sites, operation: &Operation) -> u64 {
        let mut recent = self.recent.lock();
        if recent.ids.get(operation.id.as_str()).is_some_and(|last| last.is_repeated_by(operation))
        {
            self.counters.repeated.fetch_add(1, Ordering::Relaxed);
            return self.epochs.current();
        }
        let epoch = self.translate_and_apply(sites, IncomingPurge::Logged(operation).read_terms());
        self.counters.applied.fetch_add(1, Ordering::Relaxed);
        let id: Arc<str> = operation.id.as_str().into();
        let Operation { at_ms, retry_window_ms, .. } = *operation;
        recent.ids.insert(Arc::clone(&id), AppliedOperation { epoch, at_ms, retry_window_ms });
        recent.order.push_back((epoch, id));
        // The oldest id may have been reused since. Then it belongs to the newer purge, and stays.
        if recent.order.len() > self.max_operations
            && let Some((epoch, oldest)) = recent.order.pop_front()
            && recent.ids.get(&oldest).is_some_and(|last| last.epoch == epoch)
        {
            recent.ids.remove(&oldest);
        }
        epoch
    }

    /// Call it when the log may be another one, which can give a known id to a new purge.
    pub fn forget_operations(&self) {
        self.recent.lock().ids.clear();
    }

    /// Returns the epoch of the purge. The edge need not have the site that it is limited to: it may
    /// be about to get it, or have its responses on disk.
    fn translate_and_apply(&self, sites: &Sites, terms: PurgeTerms<'_>) -> u64 {
        let PurgeTerms { selectors, site, strength, reach } = terms;
        let mut translated = Vec::new();
        for selector in selectors {
            if let (WireSelector::Tag(tag), Some(site)) = (selector, site) {
                translated.push(KeySelector::SiteTag(site.to_owned(), tag.clone()));
                continue;
            }
            translated.extend(self.translate_or_warn(sites, site, selector));
            translated.extend(select_shadowed(sites, site, selector));
            if site.is_none() {
                translated.extend(self.select_pending(sites, selector));
            }
            // Sites without a `signed` rule cache a signed link under its full path: purge that too.
            if let WireSelector::Prefix { host: None, path } = selector
                && strip_token(path) != path
            {
                translated.push(KeySelector::Prefix(None, key::normalize_prefix(path)));
            }
        }
        let dependents: Vec<KeySelector> =
            translated.iter().flat_map(|entry| entry.list_dependents(sites)).collect();
        translated.extend(dependents);
        let folded: Vec<KeySelector> =
            translated.iter().filter_map(KeySelector::fold_encoding).collect();
        self.raise_epochs(
            translated.iter().chain(&folded).flat_map(KeySelector::list_selectors),
            strength,
            reach,
        )
    }

    fn raise_epochs<'s>(
        &self,
        selectors: impl IntoIterator<Item = Selector<'s>>,
        strength: PurgeStrength,
        reach: PurgeReach,
    ) -> u64 {
        // Record the time first, so that a fetch whose stamp covers the purge also sees it.
        self.last_purge.lock().0 = Some(sys::now());
        let epoch = self.epochs.apply_with_reach(selectors, strength, reach);
        self.changed.notify_one();
        epoch
    }

    /// The time of the last purge, for a fetch that has taken its stamp. `missing` is the cursor of
    /// a child with purges that this edge lacks. They count from when it first sees that cursor.
    pub(crate) fn find_purge_time(&self, missing: Option<&Cursor>) -> Option<Instant> {
        let mut last = self.last_purge.lock();
        if missing.is_some() && missing != last.1.as_ref() {
            *last = (Some(sys::now()), missing.cloned());
        }
        last.0
    }

    /// Purges everything: no stored response can be trusted.
    pub fn purge_all(&self) {
        self.counters.dropped_all.fetch_add(1, Ordering::Relaxed);
        self.raise_epochs([Selector::All], PurgeStrength::Hard, PurgeReach::Every);
    }

    /// Purges the paths of `site` that a change has outdated, or all with [`ALL_PATHS`].
    pub fn purge_paths(&self, site: &str, prefixes: &[impl AsRef<str>]) {
        let prefixes: Vec<&str> = prefixes.iter().map(AsRef::as_ref).collect();
        // The keys of buckets have another encoding, and either version may have a bucket.
        let mut folded: Vec<_> = prefixes.iter().map(|prefix| fold_prefix(prefix)).collect();
        folded.retain(|prefix| !prefixes.contains(&prefix.as_ref()));
        self.cursors.announce_site_purge(self.epochs.current());
        if prefixes == [ALL_PATHS] {
            self.raise_epochs([Selector::Site(site)], PurgeStrength::Hard, PurgeReach::Every);
        } else {
            let paths = prefixes.iter().copied().chain(folded.iter().map(AsRef::as_ref));
            let selectors = paths.map(|path| Selector::Prefix { site: Some(site), path });
            self.raise_epochs(selectors, PurgeStrength::Hard, PurgeReach::Every);
        }
    }

    /// Makes the responses of `site` stale.
    pub fn expire_site(&self, site: &str) {
        self.raise_epochs([Selector::Site(site)], PurgeStrength::Soft, PurgeReach::Every);
    }

    /// Operations applied since the start.
    pub fn applied_count(&self) -> u64 {
        self.counters.applied.load(Ordering::Relaxed)
    }

    /// The ID of the operation applied at `epoch`, if it is still remembered.
    pub fn operation_id(&self, epoch: u64) -> Option<String> {
        let recent = self.recent.lock();
        let index = recent.order.binary_search_by_key(&epoch, |(epoch, _)| *epoch).ok()?;
        recent.order.get(index).map(|(_, id)| id.to_string())
    }

    /// What `selector` means at the edges that run a version of a site that this one does not.
    fn select_pending(&self, sites: &Sites, selector: &WireSelector) -> Vec<KeySelector> {
        let Some(host) = find_host(selector) else { return Vec::new() };
        let names = self.hosts.list_pending_sites(sites, &host);
        let translate = |name: &String| translate_with(sites, selector, |_| sites.by_name(name));
        names.iter().filter_map(|name| translate(name).ok().flatten()).collect()
    }

    fn translate_or_warn(
        &self,
        sites: &Sites,
        site: Option<&str>,
        selector: &WireSelector,
    ) -> Option<KeySelector> {
        let translated = match site {
            // Find the site by name: at an edge that has rejected it, its host leads to another
            // site.
            Some(name) => translate_with(sites, selector, |_| sites.by_name(name)),
            None => translate_selector(sites, selector),
        };
        match translated {
            Ok(translated) => translated,
            Err(error) => {
                self.counters.invalid.fetch_add(1, Ordering::Relaxed);
                warn!(kind = selector.kind(), why = %error, "ignored a selector that cannot match any request");
                None
            }
        }
    }
}

/// What other sites have cached for the host of `selector` before its site took that host. They would
/// serve it again if the host returned. One selector for the whole host keeps the table small.
fn select_shadowed(
    sites: &Sites,
    owner: Option<&str>,
    selector: &WireSelector,
) -> Vec<KeySelector> {
    let Some(name) = find_host(selector) else { return Vec::new() };
    let mut shadowed = sites.list_shadowed(&name);
    // A wildcard or default site serves the host until this edge runs its owner.
    if let Some(owner) = owner
        && sites.by_host(&name).is_none()
    {
        shadowed.extend(sites.route(|| Some(&name)).filter(|site| site.name != owner));
    }
    shadowed.retain(|site| site.preserve_host);
    shadowed.iter().map(|site| KeySelector::Host(site.name.clone(), name.clone())).collect()
}

/// Translates `selector`; `None`: no site has its host.
fn translate_selector(
    sites: &Sites,
    selector: &WireSelector,
) -> Result<Option<KeySelector>, http::uri::InvalidUri> {
    if let WireSelector::Url(path) = selector
        && path.starts_with('/')
        && sites.route(|| None).is_none()
    {
        return Ok(translate_for_all_sites(sites, &path.parse()?));
    }
    translate_with(sites, selector, |host| sites.route(|| host.and_then(host::without_port)))
}

/// Without a default site, a path could be meant for any site. Each site has its own rules for the
/// query in a key, so this covers every query.
fn translate_for_all_sites(sites: &Sites, url: &Uri) -> Option<KeySelector> {
    let (first, others) = sites.all().split_first()?;
    let target = Destination::resolve(url);
    let unsigned = strip_token(target.path());
    let mut paths = BTreeSet::from([target.path(), unsigned]);
    let mut all = Vec::new();
    for site in others.iter().filter(|site| has_own_aliases(site)).chain([first]) {
        let aliases = find_aliases(site, unsigned);
        paths.extend(aliases.paths);
        all.extend(aliases.tags);
    }
    for path in paths {
        let mut key = String::new();
        let parts = KeyParts { site: "", scheme: "http", host: None, path, query: None };
        write_key(&mut key, &parts, &Query::default());
        let path = key::resource(&key).target;
        all.extend([path, &fold_prefix(path)].map(|path| KeySelector::Path(path.to_owned())));
    }
    all.dedup();
    Some(KeySelector::Several(all))
}

fn translate_with<'s>(
    sites: &'s Sites,
    selector: &WireSelector,
    find_site: impl Fn(Option<&str>) -> Option<&'s Arc<Site>>,
) -> Result<Option<KeySelector>, http::uri::InvalidUri> {
    let read_prefix = |path: &str, may_be_signed: bool| {
        key::normalize_prefix(if may_be_signed { strip_token(path) } else { path })
    };
    Ok(match selector {
        WireSelector::All => Some(KeySelector::All),
        WireSelector::Host(host) => {
            find_site(Some(host)).map(|site| KeySelector::Site(site.name.clone()))
        }
        WireSelector::Tag(tag) => Some(KeySelector::Tag(tag.clone())),
        WireSelector::Prefix { host: None, path } => {
            let may_be_signed =
                strip_token(path) != path && sites.all().iter().any(|site| site.rules.has_signed());
            Some(KeySelector::Prefix(None, read_prefix(path, may_be_signed)))
        }
        WireSelector::Prefix { host: Some(host), path } => find_site(Some(host)).map(|site| {
            KeySelector::Prefix(Some(site.name.clone()), read_prefix(path, site.rules.has_signed()))
        }),
        WireSelector::Url(url) => {
            let uri = parse_url(url)?;
            let authority = uri.authority().map(http::uri::Authority::as_str);
            find_site(authority).map(|site| {
                // An IP address, or a name that the default site does not list, is only one of
                // several that reach the site. So the purge covers the URL at all of them.
                let is_listed =
                    uri.host().is_some_and(|it| site.has_host(it.trim_end_matches('.')));
                let authority = authority
                    .filter(|host| !is_address(host) && (is_listed || !site.config.default));
                // Clients omit the default port of HTTPS. A URL without a port covers all ports.
                let authority = authority.map(|host| host.strip_suffix(":443").unwrap_or(host));
                translate_url(site, authority, &uri)
            })
        }
    })
}

fn translate_url(site: &Site, host: Option<&str>, url: &Uri) -> KeySelector {
    let url = &without_signature(site, url).unwrap_or_else(|| url.clone());
    let select = |url: &Uri| {
        let mut keys = list_purge_keys(site, host, url);
        for rewritten in list_query_rewrites(site, url) {
            keys.extend(list_purge_keys(site, host, &rewritten));
        }
        KeySelector::Url(keys)
    };
    let target = Destination::resolve(url);
    let Aliases { paths, tags } = find_aliases(site, target.path());
    if paths.is_empty() && tags.is_empty() {
        return select(url);
    }
    let mut all = vec![select(url)];
    for path in paths {
        all.extend(target.replace_target(&join_query(path, target.query())).as_ref().map(select));
    }
    all.extend(tags);
    KeySelector::Several(all)
}

/// Where else a site may serve the file of a path.
struct Aliases<'p> {
    paths: Vec<&'p str>,
    /// For the responses that have it as a fixed candidate of `try_files`.
    tags: Vec<KeySelector>,
}

/// Whether `site` may have more aliases than those that all sites have.
fn has_own_aliases(site: &Site) -> bool {
    site.has_try_files() || evaluate::has_files(site)
}

fn find_aliases<'p>(site: &Site, path: &'p str) -> Aliases<'p> {
    let directory = find_directory(site, path, |index, name| index == name);
    // nginx's `try_files` and many static hosts serve `/a/index.html` and `/a.html` at `/a`, too.
    let stem = directory.map_or(path.strip_suffix(".html"), |it| it.strip_suffix('/'));
    let stem = stem.filter(|stem| !stem.is_empty() && !stem.ends_with('/'));
    let files = || directory.into_iter().chain([path]);
    let others = files().flat_map(|file| list_purged_paths(&site.config, file));
    let tags = try_files::list_purged_tags(&site.config, |path| {
        files().any(|file| fold_path(path) == fold_path(file))
    });
    Aliases {
        paths: others.chain(directory).chain(stem).collect(),
        tags: tags.into_iter().map(|tag| KeySelector::SiteTag(site.name.clone(), tag)).collect(),
    }
}

/// The directory of `path`, if the name of its index file `matches` the last segment of `path`.
fn find_directory<'p>(
    site: &Site,
    path: &'p str,
    matches: fn(&str, &str) -> bool,
) -> Option<&'p str> {
    let slash = path.rfind('/').filter(|_| !path.ends_with('/'))?;
    let name = fold_prefix(path.get(slash..)?);
    let of_files = site.origins.iter().filter_map(|origin| find_index(origin, "/"));
    let mut indexes = of_files.chain(["/index.html".to_owned()]); // the default of web servers
    path.get(..=slash).filter(|_| indexes.any(|index| matches(&fold_prefix(&index), &name)))
}

/// The URLs with other `query` settings that `url` may be rewritten to: in a cache key, only the
/// rewritten URL lacks the parameters that they drop. A purge has no headers and no client, so every
/// rule for its path may apply.
fn list_query_rewrites(site: &Site, url: &Uri) -> Vec<Uri> {
    let find_policy =
        |url: &Uri| site.query_policy(match_rules_by_url(site, &Destination::resolve(url)));
    let target = Destination::resolve(url);
    let headers = HeaderMap::new();
    let rules = site.access_rules.iter().enumerate();
    rules
        .filter(|(index, rule)| {
            rule.rewrite.is_some() && site.rules.matches_path(*index, target.path())
        })
        .map(|(index, _)| RuleSet::NONE.with(index))
        .filter_map(|rule| evaluate::find_rewrite(site, rule, "http", &target, &headers))
        .filter(|rewritten| find_policy(rewritten) != find_policy(url))
        .collect()
}

#[cfg(test)]
mod tests {
    use meridian_config::edge::Site as SiteConfig;
    use meridian_edge_cache::purge::epochs::EpochLimits;
    use meridian_edge_cache::purge::selector_table::NewestEpochs;
    use meridian_edge_site::compiled::CompiledSite;

    use super::*;

    fn site(text: &str) -> Arc<Site> {
        let config: SiteConfig = toml::from_str(text).unwrap();
        let site = Site {
            compiled: CompiledSite::without_origins(&config),
            stage: None,
            guest_checks: Default::default(),
            retired: std::sync::OnceLock::new(),
            client_roots: None,
            function: None,
            external: Box::default(),
            counters: Arc::default(),
            traffic: Arc::default(),
        };
        Arc::new(site)
    }

    fn sites() -> Sites {
        Sites::new(vec![
            site("name = \"default\"\ndefault = true\norigins = []"),
            site(
                "name = \"shop\"\nhosts = [\"shop.example\"]\norigins = []\n\
                 query = { drop = [\"utm_*\"], sort = true }",
            ),
            site("name = \"many\"\nhosts = [\"many.example\"]\npreserve_host = true\norigins = []"),
        ])
    }

    fn purges(max_operations: usize) -> Purger {
        Purger::new(
            Epochs::new(EpochLimits { selectors: 1_000, shards: 4 }, 1),
            Arc::new(Cursors::new(16)),
            max_operations,
        )
    }

    fn operation(id: &str, selector: &str) -> Operation {
        let text = format!(r#"{{"id":"{id}","selectors":[{selector}],"soft":false,"at_ms":0}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn selectors_match_the_keys_of_requests() {
        let site = |name: &str| Some(KeySelector::Site(name.to_owned()));
        let url = |key: &str| Some(KeySelector::Url(vec![key.to_owned()]));
        let prefix = |site: Option<&str>, path: &str| {
            Some(KeySelector::Prefix(site.map(str::to_owned), path.to_owned()))
        };
        let rows = [
            (r#"{"all":true}"#, Some(KeySelector::All)),
            (r#"{"tag":"a"}"#, Some(KeySelector::Tag("a".to_owned()))),
            (r#"{"host":"shop.example"}"#, site("shop")),
            (r#"{"host":"SHOP.example.:8080"}"#, site("shop")),
            (r#"{"host":"127.0.0.1:8080"}"#, site("default")),
            (r#"{"host":"[::1]:8080"}"#, site("default")),
            (r#"{"url":"/a?b=1"}"#, url("default http  /a?b=1")),
            (r#"{"url":"http://127.0.0.1:8080/a"}"#, url("default http  /a")),
            (
                r#"{"url":"https://shop.example/%61?utm_x=1&b=2&a=1#top"}"#,
                url("shop http  /a?a=1&b=2"),
            ),
            (r#"{"url":"shop.example/a"}"#, url("shop http  /a")),
            (r#"{"url":"http://shop.example"}"#, url("shop http  /")),
            (r#"{"url":"http://Many.example:81/a"}"#, url("many http many.example:81 /a")),
            (r#"{"url":"/café?é"}"#, url("default http  /caf%C3%A9?%C3%A9")),
            (r#"{"prefix":"/café"}"#, prefix(None, "/caf%C3%A9")),
            (r#"{"prefix":"/im"}"#, prefix(None, "/im")),
            (r#"{"prefix":"shop.example/%69m"}"#, prefix(Some("shop"), "/im")),
            (r#"{"prefix":"http://many.example/"}"#, prefix(Some("many"), "/")),
        ];
        let sites = sites();
        for (selector, want) in rows {
            let selector: WireSelector = serde_json::from_str(selector).unwrap();
            assert_eq!(translate_selector(&sites, &selector).unwrap(), want, "{selector:?}");
        }
    }

    #[test]
    fn a_url_without_a_name_means_every_host_of_a_site_that_tells_them_apart() {
        let sites = Sites::new(vec![site(
            "name = \"s\"\ndefault = true\norigins = []\npreserve_host = true",
        )]);
        for url in ["/a", "http://127.0.0.1:8080/a", "localhost:8081/a"] {
            let (purges, selector) = (purges(10), format!(r#"{{"url":"{url}"}}"#));
            purges.apply_once(&sites, &operation("x", &selector));
            let newest = |host, target| {
                let resource = Resource { site: "s", host, target };
                purges
                    .epochs
                    .newest(&resource, &meridian_edge_cache::purge::epochs::Tags::default())
                    .hard
            };
            for host in ["127.0.0.1:8080", "localhost:8080", "shop.example", ""] {
                assert_eq!((newest(host, "/a"), newest(host, "/ab")), (1, 0), "{url} at {host}");
            }
        }
    }

    /// Whether a purge of `selector` matches `/a` of `site` at `host`.
    fn is_purged(sites: &Sites, selector: &str, site: &str, host: &str) -> bool {
        let purges = purges(10);
        purges.apply_once(sites, &operation("x", selector));
        let tags = meridian_edge_cache::purge::epochs::Tags::default();
        purges.epochs.newest(&Resource { site, host, target: "/a" }, &tags).hard > 0
    }

    #[test]
    fn a_url_with_a_default_port_covers_every_port() {
        let sites = sites();
        let cached = ["many.example", "many.example:443", "many.example:8080", "other.example"];
        for (url, want) in [
            ("many.example", [true, true, true, false]),
            ("http://many.example:80", [true, true, true, false]),
            ("https://Many.example.:443", [true, true, true, false]),
            ("many.example:8080", [false, false, true, false]),
        ] {
            let selector = format!(r#"{{"url":"{url}/a"}}"#);
            assert_eq!(
                cached.map(|host| is_purged(&sites, &selector, "many", host)),
                want,
                "{url}"
            );
        }
    }

    #[test]
    fn a_purge_covers_its_host_at_the_sites_that_may_get_it_back() {
        let sites = Sites::new(vec![
            site("name = 'default'\ndefault = true\npreserve_host = true\norigins = []"),
            site("name = 'wide'\nhosts = ['*.shop.test']\norigins = []"),
            site("name = 'narrow'\nhosts = ['*.eu.shop.test']\norigins = []"),
            site("name = 'exact'\nhosts = ['a.eu.shop.test']\norigins = []"),
        ]);
        let cached = ["a.eu.shop.test", "a.eu.shop.test:8080", "b.eu.shop.test", ""];
        for selector in [
            r#"{"url":"https://a.eu.shop.test/a"}"#,
            r#"{"prefix":"a.eu.shop.test/"}"#,
            r#"{"host":"A.eu.shop.test"}"#,
        ] {
            for site in ["default", "wide", "narrow"] {
                let purged = cached.map(|host| is_purged(&sites, selector, site, host));
                assert_eq!(purged, [true, true, false, false], "{selector} at {site}");
            }
        }
        assert!(!is_purged(&sites, r#"{"url":"b.shop.test/other"}"#, "wide", "b.shop.test"));
    }

    #[test]
    fn a_purge_covers_both_encodings_of_every_character() {
        let sites = sites();
        for byte in "!$%&'()*+,/:;=@[]^{|}".bytes() {
            let forms = [char::from(byte).to_string(), format!("%{byte:02X}")];
            for (kind, start, end) in
                [("url", "/x", ""), ("url", "/?x", ""), ("prefix", "/x", "/a")]
            {
                for (sent, cached) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
                    let purges = purges(10);
                    let selector = format!(r#"{{"{kind}":"{start}{}yz"}}"#, forms[sent]);
                    purges.apply_once(&sites, &operation("x", &selector));
                    let target = format!("{start}{}yz{end}", forms[cached]);
                    let page = Resource { site: "default", host: "", target: &target };
                    let other = Resource { target: "/xyz", ..page };
                    let newest =
                        |url, labels: Vec<u64>| purges.epochs.newest(url, &labels.into()).hard;
                    // The labels of a Cache API entry that was made from the page.
                    let labels = purges.epochs.hash_selectors(&page);
                    let found =
                        [newest(&page, vec![]), newest(&other, labels), newest(&other, vec![])];
                    assert_eq!(found, [1, 1, 0], "{selector} at {target}");
                }
            }
        }
    }

    #[test]
    fn a_path_means_every_site_if_none_is_the_default() {
        for count in [1, 2, 101] {
            let build_site = |n| {
                site(&format!(
                    "name = 's{n}'\nhosts = ['h{n}']\npreserve_host = true\norigins = []"
                ))
            };
            let sites = Sites::new((0..count).map(build_site).collect());
            for n in [0, count - 1] {
                let (name, host) = (format!("s{n}"), format!("h{n}:8443"));
                assert!(is_purged(&sites, r#"{"url":"/a"}"#, &name, &host), "{n} of {count}");
                assert!(!is_purged(&sites, r#"{"url":"/b"}"#, &name, &host), "{n} of {count}");
                assert!(!is_purged(&sites, r#"{"url":"/"}"#, &name, &host), "{n} of {count}");
                let index = r#"{"url":"/x/../%61/index.html?b"}"#;
                assert!(is_purged(&sites, index, &name, &host), "{n} of {count}");
            }
            let selector = WireSelector::Url("/a".to_owned());
            let translated = translate_selector(&sites, &selector).unwrap().unwrap();
            assert_eq!(translated.list_selectors().len(), 1, "{count} sites");
        }
        assert!(!is_purged(&sites(), r#"{"url":"/a"}"#, "many", "many.example"));
    }

    #[test]
    fn a_purge_that_names_its_site_spares_the_site_that_has_its_host_here() {
        let sites = Sites::new(vec![site(
            "name = 'default'\ndefault = true\npreserve_host = true\norigins = []",
        )]);
        for selector in [r#"{"host":"shop.example"}"#, r#"{"prefix":"shop.example/"}"#] {
            let purges = purges(10);
            let site = Some("shop".to_owned());
            purges.apply_once(&sites, &Operation { site, ..operation("x", selector) });
            let purged = ["shop.example", "blog.example"].map(|host| {
                let page = Resource { site: "default", host, target: "/a" };
                purges.epochs.newest(&page, &Vec::new().into()).hard
            });
            assert_eq!(purged, [1, 0], "{selector}");
        }
    }

    #[test]
    fn selectors_without_a_site_match_nothing() {
        let sites = Sites::new(Vec::new());
        for selector in [r#"{"host":"a"}"#, r#"{"url":"/a"}"#, r#"{"prefix":"a/b"}"#] {
            let selector: WireSelector = serde_json::from_str(selector).unwrap();
            assert_eq!(translate_selector(&sites, &selector).unwrap(), None, "{selector:?}");
        }
    }

    #[test]
    fn ignores_repeated_operations_while_remembered() {
        let (purges, sites) = (purges(2), sites());
        let first = operation("first", r#"{"tag":"a"}"#);
        purges.apply_once(&sites, &first);
        purges.apply_once(&sites, &first);
        assert_eq!(
            purges.epochs.newest_for_selector(Selector::Tag("a"), PurgeReach::Every),
            NewestEpochs { hard: 1, soft: 0 }
        );
        assert_eq!((purges.applied_count(), purges.epochs.current()), (1, 1));
        purges.apply_once(&sites, &operation("second", r#"{"url":"/b"}"#));
        assert_eq!(purges.operation_id(1).as_deref(), Some("first"));
        purges.apply_once(&sites, &operation("third", r#"{"tag":"c"}"#));
        assert_eq!(purges.operation_id(1), None);
        assert_eq!(purges.operation_id(3).as_deref(), Some("third"));
        purges.apply_once(&sites, &first); // not remembered any more: applied again
        assert_eq!(
            purges.epochs.newest_for_selector(Selector::Tag("a"), PurgeReach::Every),
            NewestEpochs { hard: 4, soft: 0 }
        );
    }

    #[test]
    fn purges_a_url_by_its_key() {
        let (purges, sites) = (purges(10), sites());
        purges.apply_once(&sites, &operation("x", r#"{"url":"http://shop.example/a?b=2&a=1"}"#));
        let shop = sites.route(|| Some("shop.example")).unwrap();
        let newest = |query: &str| {
            let mut key = String::new();
            let query = Some(query);
            let parts =
                KeyParts { site: &shop.name, scheme: "https", host: None, path: "/a", query };
            write_key(&mut key, &parts, &shop.query);
            purges
                .epochs
                .newest(&key::resource(&key), &meridian_edge_cache::purge::epochs::Tags::default())
                .hard
        };
        assert_eq!(newest("a=1&utm_id=7&b=2"), 1);
        assert_eq!(newest("a=1"), 0);
        let other = Resource { site: "default", host: "", target: "/a?a=1&b=2" };
        assert_eq!(
            purges.epochs.newest(&other, &meridian_edge_cache::purge::epochs::Tags::default()).hard,
            0
        );
        assert!(!shop.preserve_host && shop.query != Query::default());
    }
}
