//! Checks of a site that types cannot express.

use std::collections::BTreeSet;

use crate::control_loss::{MAX_LAG, MIN_LAG};
use crate::edge::compression::Coding;
use crate::edge::{RangeFill, Site};
use crate::limits::{is_token, time_limit, unique, within};
use crate::site_rule::check::{check_rules, is_reserved};
use crate::site_rule::habits;
use crate::units::{ByteSize, HumanDuration, Language, Protocol};
use crate::violation::{KeyPath, Violation};

/// Limit of lifetimes and staleness: one year, the longest that HTTP recommended (RFC 2616 §14.21),
/// and which means "forever".
const MAX_TTL: HumanDuration = HumanDuration::secs(365 * 86_400);

/// Limit of `hsts`: what lists of browsers ask for at most.
const MAX_HSTS: HumanDuration = HumanDuration::secs(2 * 365 * 86_400);

/// Each is compared with the client's field.
const MAX_LANGUAGES: usize = 64;
/// Each is looked up in every response.
const MAX_TAG_HEADERS: usize = 8;

impl Site {
    /// Checks a site of an edge that has these `origins`.
    pub(super) fn check_at_edge(
        &self,
        origins: &BTreeSet<&str>,
        root: &KeyPath<'_>,
        at: &KeyPath<'_>,
        found: &mut Vec<Violation>,
    ) {
        self.check_alone(at, found);
        for (here, name) in self.list_origins(at) {
            if self.find_upstream(name).is_none() && !origins.contains(name.as_str()) {
                let rule = format!("names no [[origin]]: add one with name = \"{name}\"");
                found.push(here.breaks(name, rule).with(&root.key("origin")));
            }
        }
    }

    fn check_tag_headers(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let lower: Vec<_> = self.tag_headers.iter().map(|name| name.to_ascii_lowercase()).collect();
        unique(at, None, lower.iter().map(String::as_str), found);
        if lower.len() > MAX_TAG_HEADERS {
            found.push(at.lacks(format!("must have at most {MAX_TAG_HEADERS} entries")));
        }
        for (index, (name, written)) in lower.iter().zip(&self.tag_headers).enumerate() {
            // These headers are removed from responses.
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
                found.push(
                    at.index(index)
                        .breaks(written, "must be the name of a header that has only tags"),
                );
            }
        }
    }

    /// Checks a site without the edge that will use it.
    pub(super) fn check_alone(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if self.hosts.is_empty() && !self.default {
            let rule = "must name a host, or the site must be the default one (default = true)";
            found.push(at.key("hosts").breaks(&self.hosts, rule).with(&at.key("default")));
        }
        habits::check_hosts(&self.hosts, &at.key("hosts"), found);
        self.check_origins(at, found);
        let times =
            [("serve_stale_after", self.serve_stale_after), ("failure_ttl", self.failure_ttl)];
        for (key, time) in times {
            if let Some(time) = time {
                let (none, max) = (HumanDuration::millis(0), HumanDuration::secs(3_600));
                within(&at.key(key), time, none, max, found);
            }
        }
        if let Some(time) = self.total_timeout {
            time_limit(&at.key("total_timeout"), time, HumanDuration::secs(3_600), found);
        }
        within(&at.key("hsts"), self.hsts, HumanDuration::secs(0), MAX_HSTS, found);
        let lifetimes = [
            ("default_ttl", self.default_ttl),
            ("heuristic_max", self.heuristic_max),
            ("stale_if_error", self.stale_if_error),
            ("stale_if_disconnected", self.stale_if_disconnected),
            ("stale_max", self.stale_max),
        ];
        for (key, lifetime) in lifetimes {
            if let Some(lifetime) = lifetime {
                let none = HumanDuration::millis(0);
                within(&at.key(key), lifetime, none, MAX_TTL, found);
            }
        }
        within(&at.key("max_control_lag"), self.max_control_lag, MIN_LAG, MAX_LAG, found);
        for (statuses, lifetime) in self.negative.iter().flatten() {
            let here = at.key("negative").key(&statuses.to_string());
            within(&here, *lifetime, HumanDuration::millis(0), MAX_TTL, found);
        }
        let here = at.key("languages");
        unique(&here, None, self.languages.iter().map(Language::as_str), found);
        if self.languages.len() > MAX_LANGUAGES {
            let rule = format!("must name at most {MAX_LANGUAGES} languages");
            found.push(here.breaks(&self.languages, rule));
        }
        unique(&at.key("upgrade"), None, self.upgrade.iter().map(Protocol::as_str), found);
        self.check_slices(at, found);
        self.query.check(&at.key("query"), found);
        self.compression.check(&at.key("compression"), found);
        if self.compression.uncacheable && !self.codings().contains(&Coding::Gzip) {
            let here = at.key("compression").key("uncacheable");
            found.push(here.breaks(&true, "needs gzip in compression.codings"));
        }
        let has_deltas = !self.codings().is_empty() && self.compression.max_deltas() > 0;
        for (index, rule) in self.rule.iter().enumerate().filter(|_| !has_deltas) {
            if let Some(delta) = rule.delta.as_ref().filter(|delta| !delta.is_empty()) {
                let needs = "needs compression.codings, and compression.max_deltas above 0";
                found.push(at.key("rule").index(index).key("delta").breaks(delta, needs));
            }
        }
        self.check_cookies(at, found);
        self.check_tag_headers(&at.key("tag_headers"), found);
        self.client_certificates.iter().for_each(|table| table.check(at, found));
        check_rules(&self.rule, &at.key("rule"), MAX_TTL, found);
        if let Some(function) = &self.function {
            function.check(&at.key("function"), found);
        }
    }

    fn check_slices(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let (min, max) = (ByteSize::kib(64), ByteSize::mib(64)); // 10,000 reads; limited by the core's time
        within(&at.key("slice_size"), self.slice_size, min, max, found);
        let fill = self.effective_range_fill();
        if let Some(size) = self.slice_above {
            let here = at.key("slice_above");
            within(&here, size, min, ByteSize::gib(1), found);
            if fill != RangeFill::Auto {
                found.push(here.breaks(&size, "needs range_fill = \"auto\""));
            }
        }
        if let Some(size) = self.slice_run {
            let here = at.key("slice_run");
            let max = ByteSize::bytes(self.slice_size.get().saturating_mul(1_024));
            within(&here, size, self.slice_size, max, found);
            if !matches!(fill, RangeFill::Auto | RangeFill::Slices) {
                found.push(here.breaks(&size, "needs range_fill = \"auto\" or \"slices\""));
            }
        }
    }
}
