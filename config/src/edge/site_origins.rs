//! Which origins a site has, and which of them serve which requests.
//!
//! An origin that a rule names usually runs another application. So it is no failover for other paths, unless it is
//! the site's first origin or one of `backup_origins`. Nor does the site's `fallback_origin` get its 404s.

use std::borrow::Cow;
use std::path::Path;

use crate::checks::{check_unique, is_token};
use crate::edge::s3::S3;
use crate::edge::{Site, Upstream};
use crate::origin_url::{OriginRef, OriginUrl};
use crate::site_rule::SiteRule;
use crate::site_rule::template::{TemplatePart, parse_template};
use crate::violation::{KeyPath, Violation};

const SAME_FALLBACK: &str = "must differ from the origins that are tried before it";

fn find_auth_service(rule: &SiteRule) -> Option<&OriginRef> {
    Some(&rule.forward_auth.as_ref()?.url.as_ref()?.server)
}

impl Site {
    /// The entries of `origin` and `origins` that serve requests without an `origin` rule.
    pub fn primary_origins(&self) -> impl Iterator<Item = &OriginRef> {
        self.origin.iter().chain(self.origins.iter().filter(|name| !self.is_rule_only(name)))
    }

    /// All origins, in this order: primary, backup, rule-only, fallback, and auth services.
    pub fn ordered_origins(&self) -> Vec<&OriginRef> {
        let mut all: Vec<_> = self.primary_origins().chain(&self.backup_origins).collect();
        let rule_origins = self.rule.iter().flat_map(|rule| &rule.origin);
        let others = self.origins.iter().chain(rule_origins).chain(self.list_fallback_origins());
        for origin in others.chain(self.list_auth_services()) {
            if !all.contains(&origin) {
                all.push(origin);
            }
        }
        all
    }

    pub(super) fn list_fallback_origins(&self) -> impl Iterator<Item = &OriginRef> {
        self.fallback_origin.iter().chain(self.rule.iter().flat_map(|rule| &rule.fallback_origin))
    }

    /// The origins that receive requests whose path no route has rewritten.
    pub fn list_direct_origins(&self) -> impl Iterator<Item = &OriginRef> {
        let rule_origins =
            self.rule.iter().filter(|rule| !rule.is_route()).flat_map(|rule| &rule.origin);
        let general = self.primary_origins().chain(&self.backup_origins);
        general.chain(rule_origins).chain(self.list_fallback_origins())
    }

    /// The site's application: its first origin, or `fallback_origin` behind a directory.
    pub fn find_main_origin(&self) -> Option<&OriginRef> {
        let mut origins = self.primary_origins().chain(&self.fallback_origin);
        origins.find(|origin| origin.as_directory().is_none())
    }

    /// The origins of the site that are directories.
    pub fn list_directories(&self) -> impl Iterator<Item = &Path> {
        self.ordered_origins().into_iter().filter_map(OriginRef::as_directory)
    }

    /// Calls `visit` for each key that may have a directory, with its key path below `at`.
    pub fn visit_origins(
        &mut self,
        at: &KeyPath<'_>,
        mut visit: impl FnMut(&KeyPath<'_>, &mut OriginRef),
    ) {
        let mut visit_pair = |at: &KeyPath<'_>, pair: [&mut Option<OriginRef>; 2]| {
            for (key, origin) in ["origin", "fallback_origin"].into_iter().zip(pair) {
                origin.iter_mut().for_each(|origin| visit(&at.key(key), origin));
            }
        };
        visit_pair(at, [&mut self.origin, &mut self.fallback_origin]);
        for (index, rule) in self.rule.iter_mut().enumerate() {
            visit_pair(&at.key("rule").index(index), [&mut rule.origin, &mut rule.fallback_origin]);
        }
        let lists = [("origins", &mut self.origins), ("backup_origins", &mut self.backup_origins)];
        for (key, list) in lists {
            for (index, origin) in list.iter_mut().enumerate() {
                visit(&at.key(key).index(index), origin);
            }
        }
    }

    pub(super) fn list_auth_services(&self) -> impl Iterator<Item = &OriginRef> {
        self.rule.iter().filter_map(find_auth_service)
    }

    /// The additional servers that the site's function may fetch from.
    pub fn fetch_origins(&self) -> &[OriginRef] {
        self.function.as_ref().map_or(&[], |function| &function.fetch_origins)
    }

    /// Whether an entry of `origins` serves only the rules that name it.
    pub(super) fn is_rule_only(&self, name: &OriginRef) -> bool {
        self.origins.first() != Some(name)
            && self.rule.iter().any(|rule| rule.origin.as_ref() == Some(name))
    }

    /// The settings of `origin`, if the site defines it. `None`: it is an `[[origin]]` of the edge.
    pub fn find_upstream(&self, origin: &OriginRef) -> Option<Cow<'_, Upstream>> {
        match origin {
            OriginRef::Url(url) => {
                let s3 = self.s3.clone().filter(|_| url.is_bucket());
                Some(Cow::Owned(Upstream { s3, ..Upstream::from_url(url.clone()) }))
            }
            OriginRef::Name(name) => {
                self.upstream.iter().find(|upstream| upstream.name == *name).map(Cow::Borrowed)
            }
        }
    }

    /// The URL of `origin`, if the site defines it.
    pub fn find_url<'s>(&'s self, origin: &'s OriginRef) -> Option<&'s OriginUrl> {
        match origin {
            OriginRef::Url(url) => Some(url),
            OriginRef::Name(name) => {
                self.upstream.iter().find(|upstream| upstream.name == *name)?.url.as_ref()
            }
        }
    }

    /// The URLs of all servers that the site defines. For a bucket with an explicit endpoint, the
    /// endpoint's URL.
    pub fn list_urls(&self) -> impl Iterator<Item = &OriginUrl> {
        let origins = self.ordered_origins().into_iter().chain(self.fetch_origins());
        origins.filter(|origin| origin.as_directory().is_none()).filter_map(|origin| {
            self.find_bucket(origin).and_then(|s3| s3.endpoint.as_ref()).or(self.find_url(origin))
        })
    }

    /// The S3 settings of `origin`, if it is a bucket that the site defines.
    fn find_bucket(&self, origin: &OriginRef) -> Option<&S3> {
        match origin {
            OriginRef::Url(url) => self.s3.as_ref().filter(|_| url.is_bucket()),
            OriginRef::Name(name) => {
                self.upstream.iter().find(|upstream| upstream.name == *name)?.s3.as_ref()
            }
        }
    }

    /// Whether any origin of the site is an `s3://` URL. The site's `s3` table applies to such
    /// origins.
    pub fn has_bucket_url(&self) -> bool {
        self.ordered_origins()
            .iter()
            .any(|origin| matches!(origin, OriginRef::Url(url) if url.is_bucket()))
    }

    /// Each origin outside of rules, with its key path below `at`.
    pub(super) fn list_origins<'a>(&self, at: &KeyPath<'a>) -> Vec<(KeyPath<'a>, &OriginRef)> {
        let mut all: Vec<_> = self.origin.iter().map(|origin| (at.key("origin"), origin)).collect();
        all.extend(self.fallback_origin.iter().map(|origin| (at.key("fallback_origin"), origin)));
        for (key, list) in [("origins", &self.origins), ("backup_origins", &self.backup_origins)] {
            all.extend(
                list.iter().enumerate().map(|(index, entry)| (at.key(key).index(index), entry)),
            );
        }
        all
    }

    pub(super) fn check_origins(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("origins");
        if self.origins.is_empty() && self.origin.is_none() {
            let rule =
                "must name at least one origin, or the site must have origin = \"http://...\"";
            errors.push(here.invalid(&self.origins, rule).with(&at.key("origin")));
        } else if self.origin.is_some() && !self.origins.is_empty() {
            errors.push(here.invalid(&self.origins, "cannot be combined with origin"));
        }
        check_unique(&here, None, self.origins.iter().map(OriginRef::as_str), errors);
        let here = at.key("backup_origins");
        check_unique(&here, None, self.backup_origins.iter().map(OriginRef::as_str), errors);
        for (index, name) in self.backup_origins.iter().enumerate() {
            if self.origins.contains(name) || self.origin.as_ref() == Some(name) {
                let rule = "is already in origins";
                errors.push(here.index(index).invalid(name, rule).with(&at.key("origins")));
            }
        }
        if let Some(fallback) = &self.fallback_origin
            && self.primary_origins().chain(&self.backup_origins).any(|other| other == fallback)
        {
            errors.push(at.key("fallback_origin").invalid(fallback, SAME_FALLBACK));
        }
        if let Some(name) = &self.affinity_cookie {
            let here = at.key("affinity_cookie");
            if !is_token(name) || name.contains('*') {
                errors.push(here.invalid(name, "must be the name of a cookie, such as \"server\""));
            } else if self.primary_origins().count() + self.backup_origins.len() < 2 {
                errors.push(here.invalid(name, "needs several origins").with(&at.key("origins")));
            }
        }
        self.check_upstreams(at, errors);
        if self.has_bucket_url() {
            self.s3.clone().unwrap_or_default().check(true, &at.key("s3"), errors);
        } else if self.s3.is_some() {
            let rule = "needs an s3:// URL as an origin; an [[upstream]] has its own s3 table";
            errors.push(at.key("s3").error(rule));
        }
        for (index, rule) in self.rule.iter().enumerate() {
            self.check_rule_origin(rule, at, &at.key("rule").index(index), errors);
            check_rule_fallback(rule, &at.key("rule").index(index), errors);
        }
        self.check_fetch_origins(&at.key("function").key("fetch_origins"), errors);
        self.check_aliases(&at.key("origin_aliases"), errors);
    }

    fn check_aliases(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        const MAX_ALIASES: usize = 16;
        let aliases = &self.origin_aliases;
        if aliases.len() > MAX_ALIASES {
            let rule = format!("must have at most {MAX_ALIASES} entries");
            errors.push(at.invalid(&aliases.len(), rule));
        }
        for (index, alias) in aliases.iter().enumerate().filter(|(_, it)| !it.is_web_origin()) {
            let rule = "must be an http:// or https:// URL without a path";
            errors.push(at.index(index).invalid(alias, rule));
        }
    }

    fn check_fetch_origins(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        const MAX_FETCH_ORIGINS: usize = 32;
        let origins = self.fetch_origins();
        if origins.len() > MAX_FETCH_ORIGINS {
            errors.push(
                at.invalid(
                    &origins.len(),
                    format!("must have at most {MAX_FETCH_ORIGINS} entries"),
                ),
            );
        }
        check_unique(at, None, origins.iter().map(OriginRef::as_str), errors);
        for (index, origin) in origins.iter().enumerate() {
            if !self.find_url(origin).is_some_and(OriginUrl::is_web_origin) {
                let rule = "must be an http:// or https:// URL without a path, or the name of an \
                            [[upstream]] with such a URL";
                errors.push(at.index(index).invalid(origin, rule));
            }
        }
    }

    fn check_upstreams(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("upstream");
        let used = self.ordered_origins();
        check_unique(
            &here,
            Some("name"),
            self.upstream.iter().map(|entry| entry.name.as_str()),
            errors,
        );
        for (index, upstream) in self.upstream.iter().enumerate() {
            let here = here.index(index);
            upstream.check(&here, errors);
            if upstream.url.is_none() {
                errors.push(here.key("url").error("is required"));
            }
            if !used
                .iter()
                .copied()
                .chain(self.fetch_origins())
                .any(|origin| origin.as_str() == upstream.name.as_str())
            {
                let rule = "is not used: name it in origin, origins, backup_origins or a rule";
                errors.push(here.key("name").invalid(&upstream.name, rule));
            }
            if let Some(weight) = upstream.weight.filter(|_| !self.spread) {
                let violation =
                    here.key("weight").invalid(&weight, "needs spread = true in the site");
                errors.push(violation.with(&at.key("spread")));
            }
        }
    }

    fn check_rule_origin(
        &self,
        rule: &SiteRule,
        site: &KeyPath<'_>,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        if let Some(service) = find_auth_service(rule).filter(|name| self.find_url(name).is_none())
        {
            let message = "must be a URL, or the name of an [[upstream]]";
            errors.push(
                at.key("forward_auth")
                    .key("url")
                    .invalid(service, message)
                    .with(&site.key("upstream")),
            );
        }
        if let Some(service) =
            find_auth_service(rule).filter(|name| self.find_bucket(name).is_some())
        {
            errors.push(at.key("forward_auth").key("url").invalid(service, "cannot be a bucket"));
        }
        if let Some(service) = find_auth_service(rule).filter(|name| name.as_directory().is_some())
        {
            let message = "must be a full URL, such as \"http://127.0.0.1:9091/auth\"";
            errors.push(at.key("forward_auth").key("url").invalid(service, message));
        }
        for (key, origin) in [("origin", &rule.origin), ("fallback_origin", &rule.fallback_origin)]
        {
            let Some(origin) = origin.as_ref().filter(|name| self.find_url(name).is_none()) else {
                continue;
            };
            if !self.list_origins(site).iter().any(|(_, other)| *other == origin) {
                let message = "must be one of the site's origins, or a URL";
                errors.push(at.key(key).invalid(origin, message).with(&site.key("upstream")));
            }
        }
        let Some(origin) = &rule.origin else { return };
        let Some(rewrite) = rule.rewrite.as_ref().filter(|_| rule.is_route()) else { return };
        let has_host =
            parse_template(rewrite).is_ok_and(|parts| parts.contains(&TemplatePart::Host));
        let may_guard = self.function.as_ref().is_some_and(|function| {
            function.when.has_path() && function.when.path.iter().all(|path| path.as_str() != "/*")
        });
        if has_host && !self.preserves_host() {
            let message =
                "has $host, which must then be in the cache key: set preserve_host = true";
            errors.push(at.key("rewrite").invalid(rewrite, message));
        } else if may_guard && self.serves_unchanged_paths(origin) {
            let message = "could lead around the function to a path that it guards at the same server: \
                        move origin to a rule for the new path";
            errors.push(at.key("rewrite").invalid(rewrite, message));
        }
    }

    /// Whether the server of `origin` also receives requests whose path no route has rewritten.
    fn serves_unchanged_paths(&self, origin: &OriginRef) -> bool {
        let server = |origin| self.find_url(origin).map_or(origin.as_str(), |url| &url.address);
        self.list_direct_origins().any(|other| server(other) == server(origin))
    }
}

fn check_rule_fallback(rule: &SiteRule, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    let Some(fallback) = &rule.fallback_origin else { return };
    let (other_key, message) = match &rule.origin {
        None => ("origin", "needs origin in the same rule"),
        Some(origin) if origin == fallback => ("origin", SAME_FALLBACK),
        Some(_) if rule.is_route() => {
            ("rewrite", "cannot be combined with a rewrite to a path that the rule does not match")
        }
        Some(_) => return,
    };
    errors.push(at.key("fallback_origin").invalid(fallback, message).with(&at.key(other_key)));
}
