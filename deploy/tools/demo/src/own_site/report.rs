//! The result of the demo, which is also its JSON document.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::units::HumanDuration;
use meridian_control_wire::outage::Fix;
use meridian_load::crawl::Resource;
use meridian_origin_release::references::Syntax;
use serde::Serialize;

use crate::own_site::cdn::Observation;

#[derive(Debug, Serialize)]
pub(super) struct Report {
    demo: &'static str,
    pub(super) site: String,
    /// The length of the outage.
    pub(super) after: HumanDuration,
    /// The time of the outage copies that were tried.
    pub(super) last_resort: HumanDuration,
    pub(super) urls: Vec<Row>,
    /// Notes about skipped URLs.
    pub(super) notes: Vec<String>,
}

impl Report {
    pub(super) fn new(
        site: &str,
        after: HumanDuration,
        last_resort: HumanDuration,
        mut urls: Vec<Row>,
        notes: Vec<String>,
    ) -> Self {
        urls.sort_by_key(|row| row.kind);
        Self { demo: "outage", site: site.to_owned(), after, last_resort, urls, notes }
    }
}

/// The category of a URL, in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Page,
    /// A style sheet or script.
    Asset,
    Other,
    /// A URL that already failed before the outage.
    Broken,
}

/// One URL, with its status in each phase.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    pub(super) url: String,
    pub(super) kind: Kind,
    pub(super) cache_control: String,
    pub(super) before: u16,
    pub(super) at_once: u16,
    pub(super) after: u16,
    /// The status during an outage after `seed --for-outage`. Only measured for URLs that did not
    /// survive.
    pub(super) with_last_resort: Option<u16>,
    /// Whether the URL is still served at the end of the outage.
    pub(super) survives: bool,
    /// How long the URL is served, from the start of the outage. `None`: indefinitely.
    pub(super) seconds_left: Option<u64>,
    pub(super) reason: String,
    pub(super) fix: Option<Fix>,
    /// Why the seed has kept no copy.
    pub(super) seed_failure: Option<String>,
    /// The styles and scripts that a surviving page has lost.
    pub(super) lost_assets: Vec<String>,
}

impl Row {
    pub(super) fn new(resource: &Resource, initial: &Observation, later: &Observation) -> Self {
        let before = resource.status.as_u16();
        let kind = match resource.syntax {
            Some(Syntax::Html) => Kind::Page,
            Some(Syntax::Css | Syntax::JavaScript) => Kind::Asset,
            None if before < 400 => Kind::Other,
            None => Kind::Broken,
        };
        // The first failure has the most exact reason.
        let verdict = if initial.verdict.survives { &later.verdict } else { &initial.verdict };
        Self {
            url: resource.path.clone(),
            kind,
            cache_control: resource.cache_control.clone(),
            before,
            at_once: initial.status,
            after: later.status,
            with_last_resort: None,
            survives: kind != Kind::Broken && later.status == before,
            seconds_left: initial.verdict.seconds_left,
            reason: verdict.reason.to_string(),
            fix: None,
            seed_failure: None,
            lost_assets: Vec::new(),
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.kind != Kind::Broken && !self.survives
    }

    pub(super) fn is_saved(&self) -> bool {
        self.with_last_resort == Some(self.before)
    }

    /// Records the result of the repeated outage, at the edge that was seeded for it.
    pub(super) fn add_copy(&mut self, observation: &Observation, seed_failure: Option<String>) {
        self.with_last_resort = Some(observation.status);
        self.fix = self.is_saved().then_some(Fix::Seed);
        self.seed_failure = seed_failure;
    }
}

/// Fills in `lost_assets`, following imports and redirects. `rows` are in the order of `resources`.
pub(super) fn mark_lost_assets(rows: &mut [Row], resources: &[Resource]) {
    let by_path: BTreeMap<_, _> =
        resources.iter().map(|resource| (resource.path.as_str(), resource)).collect();
    let is_code =
        |resource: &Resource| matches!(resource.syntax, Some(Syntax::Css | Syntax::JavaScript));
    let mut lost = BTreeSet::new();
    for (_, resource) in rows.iter().zip(resources).filter(|(row, _)| row.is_lost()) {
        if is_code(resource)
            || (resource.status.is_redirection()
                && list_dependencies(resource, &by_path).into_iter().any(is_code))
        {
            lost.insert(&resource.path);
        }
    }
    for (row, page) in
        rows.iter_mut().zip(resources).filter(|(row, _)| row.kind == Kind::Page && row.survives)
    {
        let needed = list_dependencies(page, &by_path).into_iter().map(|resource| &resource.path);
        row.lost_assets = needed.filter(|path| lost.contains(path)).cloned().collect();
    }
}

/// All resources that `first` loads, directly or transitively. Frames count as separate pages.
fn list_dependencies<'a>(
    first: &'a Resource,
    by_path: &BTreeMap<&str, &'a Resource>,
) -> Vec<&'a Resource> {
    let mut found = BTreeMap::new();
    let mut next = vec![first];
    while let Some(resource) = next.pop() {
        for &needed in resource.dependencies.iter().filter_map(|path| by_path.get(path.as_str())) {
            if needed.syntax != Some(Syntax::Html) && found.insert(&needed.path, needed).is_none() {
                next.push(needed);
            }
        }
    }
    found.into_values().collect()
}
