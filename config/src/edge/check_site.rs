//! Checks of a site that types cannot express.

use std::collections::BTreeSet;

use crate::checks::{check_range, check_timeout, check_unique, is_token};
use crate::control_loss::{MAX_LAG, MIN_LAG};
use crate::edge::compression::Coding;
use crate::edge::{RangeFill, Site};
use crate::site_rule::check::{check_rules, is_reserved};
use crate::site_rule::condition::Condition;
use crate::site_rule::foreign_syntax;
use crate::site_rule::try_files::check_candidates;
use crate::units::{ByteSize, HumanDuration, Language, Protocol};
use crate::violation::{KeyPath, Violation};

/// Max TTL and max staleness: one year, the longest that HTTP recommended (RFC 2616 §14.21), which
/// means "forever".
const MAX_TTL: HumanDuration = HumanDuration::secs(365 * 86_400);

/// Max `hsts`: the longest that browser preload lists require.
const MAX_HSTS: HumanDuration = HumanDuration::secs(2 * 365 * 86_400);

/// Max number of languages: each is compared with `Accept-Language`.
const MAX_LANGUAGES: usize = 64;
/// Max number of tag headers: each is looked up in every response.
const MAX_TAG_HEADERS: usize = 8;

impl Site {
    /// Checks a site of an edge that has these `origins`.
    pub(super) fn check_at_edge(
        &self,
        origins: &BTreeSet<&str>,
        root: &KeyPath<'_>,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        self.check_standalone(at, errors);
        for (here, name) in self.list_origins(at) {
            if self.find_upstream(name).is_none() && !origins.contains(name.as_str()) {
                let rule = format!("names no [[origin]]: add one with name = \"{name}\"");
                errors.push(here.invalid(name, rule).with(&root.key("origin")));
            }
        }
    }

    fn check_tag_headers(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let lower: Vec<_> = self.tag_headers.iter().map(|name| name.to_ascii_lowercase()).collect();
        check_unique(at, None, lower.iter().map(String::as_str), errors);
        if lower.len() > MAX_TAG_HEADERS {
            errors.push(at.error(format!("must have at most {MAX_TAG_HEADERS} entries")));
        }
        for (index, (name, original)) in lower.iter().zip(&self.tag_headers).enumerate() {
            // Tag headers are removed from responses, so a standard header must not be one.
            let is_standard = name.starts_with("content-")
                || [
                    "cache-control",
                    "etag",
                    "expires",
                    "location",
                    "set-cookie",
                    "surrogate-control",
                    "vary",
                ]
                .contains(&&**name);
            if !is_token(name) || name.contains('*') || is_reserved(name) || is_standard {
                errors.push(
                    at.index(index)
                        .invalid(original, "must be the name of a header that has only tags"),
                );
            }
        }
    }

    /// Checks a site without the edge that will use it.
    pub(super) fn check_standalone(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.hosts.is_empty() && !self.default {
            let rule = "must name a host, or the site must be the default one (default = true)";
            errors.push(at.key("hosts").invalid(&self.hosts, rule).with(&at.key("default")));
        }
        foreign_syntax::check_hosts(&self.hosts, &at.key("hosts"), errors);
        self.check_origins(at, errors);
        check_candidates(&self.try_files, &at.key("try_files"), errors);
        let durations =
            [("serve_stale_after", self.serve_stale_after), ("failure_ttl", self.failure_ttl)];
        for (key, time) in durations {
            if let Some(time) = time {
                let min = HumanDuration::millis(0);
                let max = HumanDuration::secs(3_600);
                check_range(&at.key(key), time, min, max, errors);
            }
        }
        if let Some(time) = self.total_timeout {
            check_timeout(&at.key("total_timeout"), time, HumanDuration::secs(3_600), errors);
        }
        check_range(&at.key("hsts"), self.hsts, HumanDuration::secs(0), MAX_HSTS, errors);
        let ttls = [
            ("default_ttl", self.default_ttl),
            ("heuristic_max", self.heuristic_max),
            ("stale_if_error", self.stale_if_error),
            ("stale_if_disconnected", self.stale_if_disconnected),
            ("stale_max", self.stale_max),
        ];
        for (key, ttl) in ttls {
            if let Some(ttl) = ttl {
                let min = HumanDuration::millis(0);
                check_range(&at.key(key), ttl, min, MAX_TTL, errors);
            }
        }
        check_range(&at.key("max_control_lag"), self.max_control_lag, MIN_LAG, MAX_LAG, errors);
        for (statuses, ttl) in self.negative.iter().flatten() {
            let here = at.key("negative").key(&statuses.to_string());
            check_range(&here, *ttl, HumanDuration::millis(0), MAX_TTL, errors);
        }
        let here = at.key("languages");
        check_unique(&here, None, self.languages.iter().map(Language::as_str), errors);
        if self.languages.len() > MAX_LANGUAGES {
            let rule = format!("must name at most {MAX_LANGUAGES} languages");
            errors.push(here.invalid(&self.languages, rule));
        }
        check_unique(&at.key("upgrade"), None, self.upgrade.iter().map(Protocol::as_str), errors);
        self.check_slices(at, errors);
        self.query.check(&at.key("query"), errors);
        self.compression.check(&at.key("compression"), errors);
        if self.compression.uncacheable && !self.codings().contains(&Coding::Gzip) {
            let here = at.key("compression").key("uncacheable");
            errors.push(here.invalid(&true, "needs gzip in compression.codings"));
        }
        let has_deltas = !self.codings().is_empty() && self.compression.max_deltas() > 0;
        for (index, rule) in self.rule.iter().enumerate().filter(|_| !has_deltas) {
            if let Some(delta) = rule.delta.as_ref().filter(|delta| !delta.is_empty()) {
                let message = "needs compression.codings, and compression.max_deltas above 0";
                errors.push(at.key("rule").index(index).key("delta").invalid(delta, message));
            }
        }
        self.check_cookies(at, errors);
        self.check_tag_headers(&at.key("tag_headers"), errors);
        self.client_certificates.iter().for_each(|table| table.check(at, errors));
        check_rules(&self.rule, &at.key("rule"), MAX_TTL, errors);
        self.check_access_conditions(at, errors);
        self.check_redirect_loops("redirects", at, errors);
        if let Some(function) = &self.function {
            function.check(&at.key("function"), errors);
        }
    }

    /// Rejects a table that loops at the site's own hosts, and reports it under `key`. If other
    /// conditions or a later rule may end the loop, it is only a warning.
    pub(super) fn check_redirect_loops(
        &self,
        key: &str,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        for (index, rule) in self.rule.iter().enumerate() {
            let Some(table) = &rule.redirects else { continue };
            let mut later = self.rule.iter().skip(index + 1);
            if rule.unless.is_some()
                || later.any(|rule| {
                    rule.redirect.is_some()
                        || rule.redirects.is_some()
                        || rule.redirects_file.is_some()
                })
            {
                continue;
            }
            let applies = |host: &str| {
                // A name below a wildcard may belong to another site.
                self.hosts.iter().any(|own| own.to_string() == host)
                    && rule.when.conditions().all(|condition| match condition {
                        Condition::Host(patterns) => patterns.iter().any(|one| one.matches(host)),
                        _ => false,
                    })
            };
            let here = at.key("rule").index(index).key(key);
            errors.extend(table.find_loop(applies).map(|reason| here.misread(reason)));
        }
    }

    fn check_slices(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let min = ByteSize::kib(64);
        let max = ByteSize::mib(64); // smaller slices need too many reads, larger ones too much CPU time
        check_range(&at.key("slice_size"), self.slice_size, min, max, errors);
        let fill = self.effective_range_fill();
        if let Some(size) = self.slice_above {
            let here = at.key("slice_above");
            check_range(&here, size, min, ByteSize::gib(1), errors);
            if fill != RangeFill::Auto {
                errors.push(here.invalid(&size, "needs range_fill = \"auto\""));
            }
        }
        if let Some(size) = self.slice_run {
            let here = at.key("slice_run");
            let max = ByteSize::bytes(self.slice_size.get().saturating_mul(1_024));
            check_range(&here, size, self.slice_size, max, errors);
            if !matches!(fill, RangeFill::Auto | RangeFill::Slices) {
                errors.push(here.invalid(&size, "needs range_fill = \"auto\" or \"slices\""));
            }
        }
    }
}
