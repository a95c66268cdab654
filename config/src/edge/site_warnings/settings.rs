//! Keys of a site that have no effect, or that limit the keys of its rules.
//!
//! A key without `Option` is treated as written if it differs from its default.

use std::net::IpAddr;

use crate::edge::compression::{Coding, Compression};
use crate::edge::resilience::{Adaptive, Breaker, FirstByte, Retry};
use crate::edge::site_warnings::actions::add_query_warnings;
use crate::edge::site_warnings::conditions::add_port_warnings;
use crate::edge::{Profile, RangeFill, Site, Upstream};
use crate::host_pattern::HostPattern;
use crate::origin_url::OriginRef;
use crate::site_function::Function;
use crate::site_rule::SiteRule;
use crate::units::{ByteSize, HumanDuration, Ratio};
use crate::violation::{KeyPath, Violation};

const DAY: u64 = 86_400;

/// The tag headers that every site reads.
const STANDARD_TAG_HEADERS: [&str; 4] = ["surrogate-key", "cache-tag", "xkey", "x-cache-tags"];

/// Warns about the keys of the `site` at `at`, other than its rules.
pub(super) fn add_setting_warnings(site: &Site, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    add_port_warnings(&site.hosts, &at.key("hosts"), warnings);
    add_query_warnings(&site.query, &at.key("query"), warnings);
    add_unused_keys(&list_unused_keys(site), at, warnings);
    add_stale_warnings(site, at, warnings);
    add_timeout_warning(site, at, warnings);
    add_compression_warnings(site, &at.key("compression"), warnings);
    for (index, name) in site.tag_headers.iter().enumerate() {
        if STANDARD_TAG_HEADERS.iter().any(|standard| standard.eq_ignore_ascii_case(name)) {
            let text = "has no effect: this header is always read";
            warnings.push(at.key("tag_headers").index(index).invalid(name, text));
        }
    }
    if site.negative.iter().flatten().any(|(statuses, _)| statuses.first() == 304) {
        warnings.push(at.key("negative").key("304").error("has no effect: a 304 is never cached"));
    }
    for (index, upstream) in site.upstream.iter().enumerate() {
        add_upstream_warnings(upstream, &at.key("upstream").index(index), warnings);
    }
    if let Some(function) = &site.function {
        add_canary_warnings(function, &at.key("function").key("canary"), warnings);
    }
}

/// Warns about the keys of the `rule` at `at` that conflict with those of its `site`.
pub(super) fn add_rule_limit_warnings(
    site: &Site,
    rule: &SiteRule,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    let times = [
        ("stale_while_revalidate", rule.stale_while_revalidate),
        ("stale_if_error", rule.stale_if_error),
    ];
    add_stale_max_warnings(site, times, at, warnings);
    if let Some(origin) = rule.origin.as_ref().filter(|_| rule.conditions().next().is_none()) {
        let named =
            || site.rule.iter().flat_map(|rule| rule.origin.iter().chain(&rule.fallback_origin));
        let is_named = |origin: &OriginRef| named().any(|other| other == origin);
        if let Some(unused) = site.primary_origins().find(|origin| !is_named(origin)) {
            let text = format!("gets all requests, so {unused} gets none: add a condition in when");
            warnings.push(at.key("origin").invalid(origin, text));
        }
    }
}

/// A key, whether it is set without effect, and the reason.
type UnusedKey = (&'static str, bool, &'static str);

fn add_unused_keys(keys: &[UnusedKey], at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    for (key, _, reason) in keys.iter().filter(|(_, is_unused, _)| *is_unused) {
        warnings.push(at.key(key).error(format!("has no effect {reason}")));
    }
}

fn list_unused_keys(site: &Site) -> [UnusedKey; 8] {
    let primaries = site.primary_origins().count();
    let backups = site.backup_origins.len();
    let hsts = site.hsts.get();
    let has_slices = matches!(site.effective_range_fill(), RangeFill::Auto | RangeFill::Slices);
    [
        ("hsts", !hsts.is_zero() && hsts.as_secs() == 0, "below one second"),
        (
            "hsts",
            hsts.as_secs() > 0 && !site.default && site.hosts.iter().all(is_local_or_address),
            "for localhost and IP addresses",
        ),
        ("spread", site.spread && primaries < 2 && backups < 2, "without several origins"),
        (
            "panic_threshold",
            site.panic_threshold != Ratio::new(0.5) && primaries + backups < 2,
            "without several origins",
        ),
        (
            "heuristic_max",
            site.heuristic_max.is_some() && site.heuristic_fraction == Some(Ratio::new(0.0)),
            "with heuristic_fraction = 0",
        ),
        (
            "language_order",
            site.language_order.is_some() && !site.languages.is_empty(),
            "with languages, which reduces Accept-Language to one language",
        ),
        (
            "slice_size",
            site.slice_size != ByteSize::mib(1) && !has_slices,
            "without range_fill = \"auto\" or \"slices\"",
        ),
        (
            "cache_status_key",
            site.cache_status_key && !site.cache_status,
            "with cache_status = false",
        ),
    ]
}

fn is_local_or_address(host: &HostPattern) -> bool {
    let name = host.as_str();
    name.rsplit('.').next() == Some("localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

fn add_stale_warnings(site: &Site, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let times = [
        ("stale_if_error", site.stale_if_error),
        ("stale_if_disconnected", site.stale_if_disconnected),
    ];
    add_stale_max_warnings(site, times, at, warnings);
    let default = HumanDuration::secs(if site.profile == Profile::Cdn { DAY } else { 0 });
    let if_error = site.stale_if_error.unwrap_or(default);
    if let Some(time) = site.stale_if_disconnected.filter(|time| *time < if_error) {
        let text =
            format!("has no effect: stale_if_error = \"{if_error}\" is longer, and applies too");
        warnings.push(at.key("stale_if_disconnected").invalid(&time, text));
    }
}

fn add_stale_max_warnings(
    site: &Site,
    times: [(&str, Option<HumanDuration>); 2],
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    let max = site.stale_max.unwrap_or(HumanDuration::secs(7 * DAY));
    for (key, time) in times {
        if let Some(time) = time.filter(|time| *time > max) {
            let text = format!("is limited to {max} by stale_max of the site: raise that too");
            warnings.push(at.key(key).invalid(&time, text));
        }
    }
}

fn add_timeout_warning(site: &Site, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let Some(timeout) = site.total_timeout else { return };
    // Do not warn if the site uses an `[[origin]]` of the edge, whose timeout is not known here.
    let origins = site.ordered_origins().into_iter();
    let timeouts: Option<Vec<_>> =
        origins.map(|origin| Some(site.find_upstream(origin)?.effective_total_timeout())).collect();
    if let Some(max) = timeouts.into_iter().flatten().max().filter(|max| *max < timeout) {
        let text = format!(
            "has no effect: the origin times out after {max}; raise first_byte_timeout in an \
             [[upstream]]"
        );
        warnings.push(at.key("total_timeout").invalid(&timeout, text));
    }
}

fn add_compression_warnings(site: &Site, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let own = &site.compression;
    let default = Compression { codings: own.codings.clone(), ..Compression::default() };
    if site.codings().is_empty() {
        let text =
            "has no effect: compression.codings is empty, as it is by default in profile rfc";
        warnings.extend((*own != default).then(|| at.error(text)));
        return;
    }
    let has_gzip = site.codings().contains(&Coding::Gzip);
    // Deltas use these two even if they are not listed.
    let is_unused = |coding| own.max_deltas() == 0 && !site.codings().contains(&coding);
    let reason = "without its encoding in compression.codings";
    let keys = [
        ("gzip_level", own.gzip_level != default.gzip_level && !has_gzip, reason),
        ("br_level", own.br_level != default.br_level && is_unused(Coding::Br), reason),
        ("zstd_level", own.zstd_level != default.zstd_level && is_unused(Coding::Zstd), reason),
    ];
    add_unused_keys(&keys, at, warnings);
    if let Some(index) = own.types.iter().position(|name| name.as_str() == "text/event-stream") {
        let text = "has no effect: event streams are never compressed";
        warnings.push(at.key("types").index(index).error(text));
    }
}

fn add_upstream_warnings(upstream: &Upstream, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    let Upstream { adaptive, retry, breaker, .. } = upstream;
    // Allow `idempotency_keys` without retries: it also applies to reused connections.
    let no_retry = Retry {
        enabled: Some(false),
        idempotency_keys: retry.idempotency_keys,
        ..Retry::default()
    };
    // These keys also apply to health checks and latency statistics.
    let no_breaker = Breaker {
        enabled: Some(false),
        statuses: breaker.statuses.clone(),
        slow_call: breaker.slow_call,
        ..Breaker::default()
    };
    let no_adaptive = Adaptive { half_life: adaptive.half_life, ..Adaptive::default() };
    let disabled = "with enabled = false, apart from that key";
    let keys = [
        (
            "adaptive",
            *adaptive != no_adaptive && upstream.first_byte() != FirstByte::Adaptive,
            "without first_byte_timeout = \"adaptive\"",
        ),
        ("retry", retry.enabled == Some(false) && *retry != no_retry, disabled),
        ("breaker", breaker.enabled == Some(false) && *breaker != no_breaker, disabled),
    ];
    add_unused_keys(&keys, at, warnings);
}

fn add_canary_warnings(function: &Function, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
    for (index, canary) in function.canary.iter().enumerate() {
        let is_shadowed = function.canary.iter().take(index).any(|earlier| {
            let has_regions = !canary.regions.is_empty()
                && canary.regions.iter().all(|region| earlier.regions.contains(region));
            earlier.share.is_none_or(|share| share.get() >= 1.0)
                && (earlier.regions.is_empty() || has_regions)
        });
        if is_shadowed {
            warnings
                .push(at.index(index).error("has no effect: an earlier canary gets its clients"));
        } else if canary.share == Some(Ratio::new(0.0)) {
            warnings.push(at.index(index).error("has no effect with share = 0"));
        }
    }
}
