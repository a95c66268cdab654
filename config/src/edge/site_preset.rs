//! Expands the `preset` of a site into settings and rules.
//!
//! Runs after the site's own keys have been checked, so that errors have the right line numbers.
//! Edges and the control plane get only the result.

use std::mem;

use serde::Deserialize;

use crate::edge::Site;
use crate::load::parse_unchecked;
use crate::preset::{COMMON, HEALTH_CHECKS};
use crate::query::Query;
use crate::site_rule::check::{find_overriding, list_keys};
use crate::site_rule::{SiteRule, When};
use crate::violation::{KeyPath, Violation};

/// The keys of a site that a preset may have.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PresetFile {
    store_with_cookies: Option<bool>,
    serve_with_cookies: Option<bool>,
    harmless_cookies: Vec<String>,
    tag_headers: Vec<String>,
    query: Query,
    rule: Vec<SiteRule>,
}

fn add_missing(list: &mut Vec<String>, extra: Vec<String>) {
    for entry in extra {
        if !list.contains(&entry) {
            list.push(entry);
        }
    }
}

impl Site {
    /// Expands `preset`, and reports the limits that the result exceeds.
    pub fn expand_preset(&mut self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let Some(preset) = self.preset.take() else { return };
        for text in [preset.site_file(), HEALTH_CHECKS, COMMON] {
            self.add_preset(parse_unchecked(text, "preset").expect("a test reads every preset"));
        }
        let mut violations = Vec::new();
        self.check_standalone(at, &mut violations);
        violations.retain(|violation| !violation.is_tolerated_if_stored()); // not the preset's
        let describe = |error: &Violation| {
            format!("does not fit this site: with it, {} {}", error.key, error.rule)
        };
        errors.extend(
            violations.iter().map(|error| at.key("preset").invalid(&preset, describe(error))),
        );
    }

    /// Whether the `try_files` of a preset would leave the rest of the site working as written.
    fn accepts_preset_files(&self) -> bool {
        self.try_files.is_empty() && self.fallback_origin.is_none() && !self.guards_index_apart()
    }

    /// Whether `/index.html` may be closed while another page, such as a login form, is open. As a
    /// candidate, it would close that page too.
    fn guards_index_apart(&self) -> bool {
        let has_index =
            |when: &When| ["/", "/index.html"].iter().any(|path| when.matches_path(path));
        let is_partial = |when: &When| {
            when.has_path() && !when.path.iter().any(|path| matches!(path.as_str(), "*" | "/*"))
        };
        let has_exceptions = self.rule.iter().any(|rule| rule.when.form.is_exception);
        let guards = |rule: &SiteRule| {
            let restricts = list_keys(rule)
                .any(|key| ["basic_auth", "networks", "respond", "signed"].contains(&key));
            let spares_paths = has_exceptions
                || is_partial(&rule.when)
                || rule.unless.as_ref().is_some_and(When::has_path);
            // Assume that an auth service leaves some pages open, as it has exceptions of its own.
            (rule.forward_auth.is_some() || restricts && spares_paths) && has_index(&rule.when)
        };
        self.rule.iter().any(guards)
            || self
                .function
                .iter()
                .any(|function| is_partial(&function.when) && has_index(&function.when))
    }

    fn add_preset(&mut self, file: PresetFile) {
        let PresetFile {
            store_with_cookies,
            serve_with_cookies,
            harmless_cookies,
            tag_headers,
            query,
            mut rule,
        } = file;
        self.store_with_cookies = self.store_with_cookies.or(store_with_cookies);
        self.serve_with_cookies = self.serve_with_cookies.or(serve_with_cookies);
        add_missing(&mut self.harmless_cookies, harmless_cookies);
        add_missing(&mut self.tag_headers, tag_headers);
        if self.query.keep.is_none() {
            add_missing(&mut self.query.drop, query.drop);
        }
        if !self.accepts_preset_files() {
            rule.retain(|rule| rule.try_files.is_none());
        }
        if self.default_ttl.is_some() {
            rule.retain(|rule| rule.default_ttl.is_none());
        }
        let site_rules = mem::take(&mut self.rule);
        rule.retain(|rule| {
            site_rules.iter().all(|other| other.name != rule.name)
                && find_overriding(rule, &site_rules).is_none()
        });
        // The site's own rules go last, because later rules take precedence.
        rule.extend(site_rules);
        self.rule = rule;
    }
}
