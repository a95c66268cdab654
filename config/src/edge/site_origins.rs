//! Which origins a site has, and which of them serve which requests.
//!
//! An origin that a rule names usually runs another application. So it is no failover for other paths, unless it is
//! the site's first origin or one of `backup_origins`.

use std::borrow::Cow;

use crate::edge::s3::S3;
use crate::edge::{Site, Upstream};
use crate::limits::{is_token, unique};
use crate::origin_url::{OriginRef, OriginUrl};
use crate::site_rule::SiteRule;
use crate::site_rule::template::{Piece, pieces};
use crate::violation::{KeyPath, Violation};

fn find_auth_service(rule: &SiteRule) -> Option<&OriginRef> {
    Some(&rule.forward_auth.as_ref()?.url.as_ref()?.server)
}

impl Site {
    /// The entries of `origin` and `origins` that serve requests without an `origin` rule.
    pub fn primary_origins(&self) -> impl Iterator<Item = &OriginRef> {
        self.origin.iter().chain(self.origins.iter().filter(|name| !self.is_rule_only(name)))
    }

    /// All origins: the primary ones, the backups, those that only serve rules, and auth services.
    pub fn ordered_origins(&self) -> Vec<&OriginRef> {
        let mut all: Vec<_> = self.primary_origins().chain(&self.backup_origins).collect();
        let of_rules = self.rule.iter().flat_map(|rule| &rule.origin);
        for origin in self.origins.iter().chain(of_rules).chain(self.list_auth_services()) {
            if !all.contains(&origin) {
                all.push(origin);
            }
        }
        all
    }

    pub(super) fn list_auth_services(&self) -> impl Iterator<Item = &OriginRef> {
        self.rule.iter().filter_map(find_auth_service)
    }

    /// The other servers that its function may fetch from.
    pub fn fetch_origins(&self) -> &[OriginRef] {
        self.function.as_ref().map_or(&[], |function| &function.fetch_origins)
    }

    /// Whether an entry of `origins` serves only the rules that name it.
    pub(super) fn is_rule_only(&self, name: &OriginRef) -> bool {
        self.origins.first() != Some(name)
            && self.rule.iter().any(|rule| rule.origin.as_ref() == Some(name))
    }

    /// The settings of `origin`, if the site brings it. `None`: it is an `[[origin]]` of the edge.
    pub fn find_upstream(&self, origin: &OriginRef) -> Option<Cow<'_, Upstream>> {
        match origin {
            OriginRef::Url(url) => {
                let s3 = self.s3.clone().filter(|_| url.is_bucket());
                Some(Cow::Owned(Upstream { s3, ..Upstream::of_url(url.clone()) }))
            }
            OriginRef::Name(name) => {
                self.upstream.iter().find(|upstream| upstream.name == *name).map(Cow::Borrowed)
            }
        }
    }

    /// The URL of `origin`, if the site brings it.
    pub fn find_url<'s>(&'s self, origin: &'s OriginRef) -> Option<&'s OriginUrl> {
        match origin {
            OriginRef::Url(url) => Some(url),
            OriginRef::Name(name) => {
                self.upstream.iter().find(|upstream| upstream.name == *name)?.url.as_ref()
            }
        }
    }

    /// The URLs of all origins that it brings; for a bucket, that of its endpoint if it names one.
    pub fn list_urls(&self) -> impl Iterator<Item = &OriginUrl> {
        self.ordered_origins().into_iter().chain(self.fetch_origins()).filter_map(|origin| {
            self.find_bucket(origin).and_then(|s3| s3.endpoint.as_ref()).or(self.find_url(origin))
        })
    }

    /// The settings of `origin`, if it is a bucket that the site brings.
    fn find_bucket(&self, origin: &OriginRef) -> Option<&S3> {
        match origin {
            OriginRef::Url(url) => self.s3.as_ref().filter(|_| url.is_bucket()),
            OriginRef::Name(name) => {
                self.upstream.iter().find(|upstream| upstream.name == *name)?.s3.as_ref()
            }
        }
    }

    /// Whether one of its origins is written as an `s3://` URL, to which `s3` applies.
    pub fn has_bucket_url(&self) -> bool {
        self.ordered_origins()
            .iter()
            .any(|origin| matches!(origin, OriginRef::Url(url) if url.is_bucket()))
    }

    /// Each origin outside of rules, with its place in the site at `at`.
    pub(super) fn list_origins<'a>(&self, at: &KeyPath<'a>) -> Vec<(KeyPath<'a>, &OriginRef)> {
        let mut all: Vec<_> = self.origin.iter().map(|origin| (at.key("origin"), origin)).collect();
        for (key, list) in [("origins", &self.origins), ("backup_origins", &self.backup_origins)] {
            all.extend(list.iter().enumerate().map(|(index, one)| (at.key(key).index(index), one)));
        }
        all
    }

    pub(super) fn check_origins(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let here = at.key("origins");
        if self.origins.is_empty() && self.origin.is_none() {
            let rule =
                "must name at least one origin, or the site must have origin = \"http://...\"";
            found.push(here.breaks(&self.origins, rule).with(&at.key("origin")));
        } else if self.origin.is_some() && !self.origins.is_empty() {
            found.push(here.breaks(&self.origins, "cannot be combined with origin"));
        }
        unique(&here, None, self.origins.iter().map(OriginRef::as_str), found);
        let here = at.key("backup_origins");
        unique(&here, None, self.backup_origins.iter().map(OriginRef::as_str), found);
        for (index, name) in self.backup_origins.iter().enumerate() {
            if self.origins.contains(name) || self.origin.as_ref() == Some(name) {
                let rule = "is already in origins";
                found.push(here.index(index).breaks(name, rule).with(&at.key("origins")));
            }
        }
        if let Some(name) = &self.affinity_cookie {
            let here = at.key("affinity_cookie");
            if !is_token(name) || name.contains('*') {
                found.push(here.breaks(name, "must be the name of a cookie, such as \"server\""));
            } else if self.primary_origins().count() + self.backup_origins.len() < 2 {
                found.push(here.breaks(name, "needs several origins").with(&at.key("origins")));
            }
        }
        self.check_upstreams(at, found);
        if self.has_bucket_url() {
            self.s3.clone().unwrap_or_default().check(true, &at.key("s3"), found);
        } else if self.s3.is_some() {
            let rule = "needs an s3:// URL as an origin; an [[upstream]] has its own s3 table";
            found.push(at.key("s3").lacks(rule));
        }
        for (index, rule) in self.rule.iter().enumerate() {
            self.check_rule_origin(rule, at, &at.key("rule").index(index), found);
        }
        self.check_fetch_origins(&at.key("function").key("fetch_origins"), found);
    }

    fn check_fetch_origins(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        const MAX_FETCH_ORIGINS: usize = 32;
        let origins = self.fetch_origins();
        if origins.len() > MAX_FETCH_ORIGINS {
            found.push(
                at.breaks(&origins.len(), format!("must have at most {MAX_FETCH_ORIGINS} entries")),
            );
        }
        unique(at, None, origins.iter().map(OriginRef::as_str), found);
        for (index, origin) in origins.iter().enumerate() {
            if !self.find_url(origin).is_some_and(OriginUrl::is_web_origin) {
                let rule = "must be an http:// or https:// URL without a path, or the name of an \
                            [[upstream]] with such a URL";
                found.push(at.index(index).breaks(origin, rule));
            }
        }
    }

    fn check_upstreams(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let (here, used) = (at.key("upstream"), self.ordered_origins());
        unique(&here, Some("name"), self.upstream.iter().map(|one| one.name.as_str()), found);
        for (index, upstream) in self.upstream.iter().enumerate() {
            let here = here.index(index);
            upstream.check(&here, found);
            if upstream.url.is_none() {
                found.push(here.key("url").lacks("is required"));
            }
            if !used
                .iter()
                .copied()
                .chain(self.fetch_origins())
                .any(|origin| origin.as_str() == upstream.name.as_str())
            {
                let rule = "is not used: name it in origin, origins, backup_origins or a rule";
                found.push(here.key("name").breaks(&upstream.name, rule));
            }
            if let Some(weight) = upstream.weight.filter(|_| !self.spread) {
                let violation =
                    here.key("weight").breaks(&weight, "needs spread = true in the site");
                found.push(violation.with(&at.key("spread")));
            }
        }
    }

    fn check_rule_origin(
        &self,
        rule: &SiteRule,
        site: &KeyPath<'_>,
        at: &KeyPath<'_>,
        found: &mut Vec<Violation>,
    ) {
        if let Some(service) = find_auth_service(rule).filter(|name| self.find_url(name).is_none())
        {
            let text = "must be a URL, or the name of an [[upstream]]";
            found.push(
                at.key("forward_auth").key("url").breaks(service, text).with(&site.key("upstream")),
            );
        }
        if let Some(service) =
            find_auth_service(rule).filter(|name| self.find_bucket(name).is_some())
        {
            found.push(at.key("forward_auth").key("url").breaks(service, "cannot be a bucket"));
        }
        let Some(origin) = &rule.origin else { return };
        let mut listed = self.origin.iter().chain(&self.origins).chain(&self.backup_origins);
        if !listed.any(|known| known == origin) && self.find_url(origin).is_none() {
            let text = "must be one of the site's origins, or a URL";
            found.push(at.key("origin").breaks(origin, text).with(&site.key("upstream")));
        }
        let Some(to) = rule.rewrite.as_ref().filter(|_| rule.is_route()) else { return };
        let has_host = pieces(to).is_ok_and(|pieces| pieces.contains(&Piece::Host));
        let may_guard = self.function.as_ref().is_some_and(|function| {
            function.when.has_path() && function.when.path.iter().all(|path| path.as_str() != "/*")
        });
        if has_host && !self.preserves_host() {
            let text = "has $host, which must then be in the cache key: set preserve_host = true";
            found.push(at.key("rewrite").breaks(to, text));
        } else if may_guard && self.serves_unchanged_paths(origin) {
            let text = "could lead around the function to a path that it guards at the same server: \
                        move origin to a rule for the new path";
            found.push(at.key("rewrite").breaks(to, text));
        }
    }

    /// Whether the server of `origin` also gets requests without the rewrite of a route.
    fn serves_unchanged_paths(&self, origin: &OriginRef) -> bool {
        let server = |origin| self.find_url(origin).map_or(origin.as_str(), |url| &url.address);
        let of_rules =
            self.rule.iter().filter(|rule| !rule.is_route()).flat_map(|rule| &rule.origin);
        let mut direct = self.primary_origins().chain(&self.backup_origins).chain(of_rules);
        direct.any(|other| server(other) == server(origin))
    }
}
