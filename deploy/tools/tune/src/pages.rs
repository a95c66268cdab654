//! Decides which pages may get a TTL, and which folders get no copies for an outage.
//!
//! # Invariants
//! - A pattern is the path of a visited page, or a folder below the root in which all pages of the
//!   visit were the same for guests.

use std::collections::{BTreeMap, BTreeSet};

use http::Method;
use meridian_config::pattern::glob_match;
use meridian_config::preset::is_health_check;
use meridian_config::tracking::is_tracking_cookie;
use meridian_edge::recording::Exchange;
use meridian_edge_semantics::content_kind::ContentKind;

use crate::compare::{Evidence, Finding, Resource, find_kind, is_comparable};
use crate::cookies::collect_credentials;
use crate::names::{PathNames, strip_query};

/// A folder gets a `*` from this many pages.
const MIN_FOLDER_PAGES: usize = 3;

/// What a visit has shown about its pages.
pub(crate) struct PageEvidence<'e> {
    /// The pages without a query that were the same for both guests, and did not change.
    stable: BTreeSet<&'e str>,
    /// The paths of the pages that no pattern may match.
    doubtful: BTreeSet<&'e str>,
    pub(crate) changed: BTreeSet<&'e str>,
}

impl<'e> PageEvidence<'e> {
    pub(crate) fn new(evidence: &'e Evidence) -> Self {
        let last_write = evidence.visit.iter().rfind(|exchange| !exchange.method.is_safe());
        let mut views = BTreeMap::<&str, Vec<&Exchange>>::new();
        let mut doubtful = BTreeSet::new();
        for exchange in evidence.visit.iter().filter(|exchange| exchange.method == Method::GET) {
            let path = strip_query(&exchange.target);
            if find_kind(exchange) != ContentKind::Page || is_health_check(path) {
                continue;
            }
            if is_comparable(exchange) {
                views.entry(&exchange.target).or_default().push(exchange);
            } else if is_doubtful(exchange) {
                doubtful.insert(path);
            }
        }
        let mut pages = Self { stable: BTreeSet::new(), doubtful, changed: BTreeSet::new() };
        for (target, views) in views.into_iter().filter(|(target, _)| !target.contains('?')) {
            let resource = evidence.resources.get(target);
            match resource.filter(|it| matches!(it.finding, Finding::Same | Finding::Personal)) {
                Some(resource) if has_changed(resource, &views, last_write) => {
                    pages.changed.insert(target);
                    pages.doubtful.insert(target)
                }
                Some(_) => pages.stable.insert(target),
                None => pages.doubtful.insert(target),
            };
        }
        pages
    }

    /// The narrowest folder with enough evidence, or else the page itself. `None`: it gets no rule.
    pub(crate) fn find_pattern(&self, names: &PathNames, target: &str) -> Option<String> {
        if !self.stable.contains(target) || self.doubtful.contains(target) {
            return None;
        }
        let has_evidence = |pattern: &String| {
            let is_inside = |path: &&&str| glob_match(pattern, path);
            pattern.ends_with("/*")
                && !pattern.starts_with("/*")
                && self.stable.iter().filter(is_inside).count() >= MIN_FOLDER_PAGES
                && !self.doubtful.iter().any(|path| is_inside(&path))
        };
        let folder = names.list_patterns(target).into_iter().rfind(has_evidence);
        folder.or_else(|| names.may_show_page(target).then(|| target.to_owned()))
    }
}

/// Whether a page that was not compared may be for some clients only.
fn is_doubtful(exchange: &Exchange) -> bool {
    match exchange.status.as_u16() {
        200 => true, // its URL has a token
        // With a query, the same path may be another page of the application.
        302 | 303 | 307 | 401 | 403 => !exchange.target.contains('?'),
        _ => false,
    }
}

fn is_anonymous(exchange: &Exchange) -> bool {
    collect_credentials(exchange).keys().all(is_tracking_cookie)
}

/// Whether the `views` of a page differ by more than a login explains.
fn has_changed(resource: &Resource, views: &[&Exchange], last_write: Option<&Exchange>) -> bool {
    let mut bodies = BTreeMap::new();
    for (index, view) in views.iter().enumerate() {
        let precedes_write = last_write.is_some_and(|write| view.at.mono < write.at.mono);
        if !resource.matches(view) && (is_anonymous(view) || index == 0 && precedes_write) {
            return true;
        }
        if let Some(body) = view.body_hash
            && *bodies.entry(collect_credentials(view)).or_insert(body) != body
        {
            return true;
        }
    }
    false
}

/// The targets that a write has purged after their last guest, as a login does with the page that it
/// redirects to. The next guest finds no copy of them.
pub(crate) fn list_purged(evidence: &Evidence) -> BTreeSet<&str> {
    let mut purged = BTreeSet::new();
    for exchange in &evidence.visit {
        if exchange.method == Method::GET && is_anonymous(exchange) {
            purged.remove(&*exchange.target);
        }
        purged.extend(exchange.purged.iter().map(String::as_str));
    }
    purged
}

/// The patterns of the folders that admit guests by their address. In an outage, the application
/// cannot refuse a stranger.
pub(crate) fn list_restricted_folders(evidence: &Evidence, names: &PathNames) -> BTreeSet<String> {
    let mut restricted = BTreeSet::new();
    let mut open = BTreeSet::new();
    for exchange in evidence.visit.iter().filter(|exchange| is_comparable(exchange)) {
        let paths = match evidence.resources.get(&exchange.target).map(|it| it.finding) {
            Some(Finding::Restricted) => &mut restricted,
            // The visitor has browsed from another machine.
            Some(Finding::Refused) if is_anonymous(exchange) => &mut restricted,
            Some(Finding::Refused | Finding::Skipped) | None => continue,
            Some(_) => &mut open,
        };
        paths.insert(strip_query(&exchange.target));
    }
    let mut folders = BTreeSet::new();
    for path in restricted {
        let patterns = names.list_patterns(path);
        let is_closed = |pattern: &&String| !open.iter().any(|path| glob_match(pattern, path));
        match patterns.iter().find(is_closed).or(patterns.last()) {
            Some(pattern) if pattern.contains('*') => folders.extend([pattern.clone()]),
            _ if path != "/" && names.may_show_page(path) => {
                folders.extend([path.to_owned(), format!("{}/*", path.trim_end_matches('/'))]);
            }
            _ => folders.extend(["/*".to_owned()]),
        }
    }
    folders
}
