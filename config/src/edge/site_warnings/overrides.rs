//! Keys of a rule that have no effect because of other rules, or of their order.

use crate::edge::Site;
use crate::edge::site_warnings::actions::CACHE_ONLY_KEYS;
use crate::edge::site_warnings::coverage::{covers_rule, excludes_host};
use crate::host_pattern::HostPattern;
use crate::pattern::glob_match;
use crate::preset::{COMMON, Preset};
use crate::site_rule::check::{list_cache_keys, list_keys, replaces_key};
use crate::site_rule::cors::Cors;
use crate::site_rule::forward_auth::ForwardAuth;
use crate::site_rule::header_template::list_variables;
use crate::site_rule::redirect::Redirect;
use crate::site_rule::respond::Respond;
use crate::site_rule::rewrite::leaves_rule;
use crate::site_rule::security_headers::SecurityHeaders;
use crate::site_rule::{SiteRule, split_header};
use crate::violation::{KeyPath, Violation};

/// A rule among the others of its site.
struct Neighbours<'s> {
    site: &'s Site,
    index: usize,
    rule: &'s SiteRule,
    /// The rules that match whenever this one does, including itself, with their indexes.
    covering: Vec<(usize, &'s SiteRule)>,
}

/// Warns about the rule with this `index`, which is at `at`.
pub(super) fn add_override_warnings(
    site: &Site,
    index: usize,
    at: &KeyPath<'_>,
    warnings: &mut Vec<Violation>,
) {
    let Some(rule) = site.rule.get(index) else { return };
    // Overriding the rules of a preset is how a site adjusts it.
    if is_from_preset(rule) {
        // The site got its own `default_ttl` after the preset was expanded.
        if rule.default_ttl.is_some() && site.default_ttl.is_some() {
            let text = "takes precedence over the site's default_ttl: change or remove this rule";
            warnings.push(at.key("default_ttl").error(text));
        }
        return;
    }
    let covering = site.rule.iter().enumerate().filter(|(_, other)| covers_rule(other, rule));
    let neighbours = Neighbours { site, index, rule, covering: covering.collect() };
    let mut keys: Vec<_> = list_keys(rule).collect();
    keys.dedup();
    for key in keys {
        let reason = (neighbours.explain_override(key))
            .or_else(|| neighbours.explain_bypass(key))
            .or_else(|| neighbours.explain_redirect(key))
            .or_else(|| neighbours.explain_cancellation(key));
        warnings.extend(reason.map(|reason| at.key(key).error(format!("has no effect: {reason}"))));
    }
    neighbours.add_header_warnings(at, warnings);
    neighbours.add_key_warnings(at, warnings);
}

fn is_from_preset(rule: &SiteRule) -> bool {
    let line = format!("\nname = \"{}\"\n", rule.name);
    Preset::ALL.into_iter().map(Preset::site_file).chain([COMMON]).any(|text| text.contains(&line))
}

impl Neighbours<'_> {
    /// The later rules that match whenever this one does.
    fn list_later(&self) -> impl Iterator<Item = &SiteRule> {
        self.covering.iter().filter(|(index, _)| *index > self.index).map(|(_, rule)| *rule)
    }

    fn explain_override(&self, key: &str) -> Option<String> {
        // The rules that reports advise for different pages may overlap, which changes no result.
        let agrees = |later: &SiteRule| match key {
            "last_resort" => later.last_resort == self.rule.last_resort,
            "set_cookie" => later.set_cookie == self.rule.set_cookie,
            _ => false,
        };
        let later = self
            .list_later()
            .find(|later| replaces_key(later, self.rule, key) && !agrees(later))?;
        Some(describe_override(later))
    }

    fn explain_bypass(&self, key: &str) -> Option<String> {
        let (index, bypass) = self.covering.iter().rfind(|(_, rule)| rule.bypass == Some(true))?;
        let is_cancelled =
            || self.site.rule.iter().skip(*index).any(|rule| rule.bypass == Some(false));
        (CACHE_ONLY_KEYS.contains(&key) && !is_cancelled())
            .then(|| format!("rule {} has bypass = true for all of these requests", bypass.name))
    }

    /// Why `key` is unused if the rule redirects all of its requests.
    fn explain_redirect(&self, key: &str) -> Option<String> {
        let Self { site, rule, .. } = self;
        let redirect = rule.redirect.as_ref().filter(|_| !cancels(rule, "redirect"))?;
        let is_skipped = match key {
            "response_set" => {
                rule.response_set.iter().all(|line| list_variables(line).next().is_none())
            }
            "rewrite" | "delta" => true,
            key => list_cache_keys(rule).any(|other| other == key),
        };
        // Redirects do not apply to rewritten URLs, nor to those that a function fetches.
        let may_reach_cache = || {
            let mut others = site.rule.iter().filter(|other| other.name != rule.name);
            site.function.is_some()
                || others.any(|other| other.rewrite.is_some() || cancels(other, "redirect"))
        };
        (is_skipped && self.leads_elsewhere(redirect) && !may_reach_cache())
            .then(|| "this rule redirects the request first".to_owned())
    }

    /// Whether the target is outside the rule. A client that is already there is not redirected.
    fn leads_elsewhere(&self, redirect: &Redirect) -> bool {
        let when = &self.rule.when;
        let Some((_, url)) = redirect.to.split_once("://") else {
            return !when.path.is_empty() && leaves_rule(&redirect.to, when);
        };
        let host = url.split(['/', '?', '#', ':', '$']).next().unwrap_or_default();
        let Ok(host) = host.parse::<HostPattern>() else { return false };
        let excludes = |hosts: &[HostPattern]| hosts.iter().all(|own| excludes_host(own, &host));
        !when.host.is_empty() && excludes(&when.host)
            || !self.site.default && excludes(&self.site.hosts)
    }

    fn explain_cancellation(&self, key: &str) -> Option<String> {
        let is_cancelled = |other: &str| other == key || key == "redirect" && other == "redirects";
        let sets = |rule: &SiteRule| list_keys(rule).any(is_cancelled);
        let is_unused =
            cancels(self.rule, key) && !self.site.rule.iter().take(self.index).any(sets);
        is_unused
            .then(|| format!("this value only cancels {key} of earlier rules, and none sets it"))
    }

    /// Warns about headers that a later rule sets or removes again.
    fn add_header_warnings(&self, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
        for (side, edits) in list_header_edits(self.rule).into_iter().enumerate() {
            for (index, line) in edits.set.iter().enumerate() {
                let changes = |later: &&SiteRule| {
                    let edits = list_header_edits(later);
                    edits.get(side).is_some_and(|edits| edits.changes(split_header(line).0))
                };
                let Some(later) = self.list_later().find(changes) else { continue };
                let text = format!("has no effect: {}", describe_override(later));
                warnings.push(at.key(edits.key).index(index).invalid(line, text));
            }
        }
    }

    /// Warns about parts of the cache key that are removed from the request before the lookup.
    fn add_key_warnings(&self, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
        let removes = |rule: &SiteRule, name: &str| {
            rule.request_remove.iter().any(|removed| removed.eq_ignore_ascii_case(name))
        };
        let mut warn = |here: KeyPath<'_>, name: &String, is_cause: &dyn Fn(&SiteRule) -> bool| {
            if let Some((_, cause)) = self.covering.iter().find(|(_, rule)| is_cause(rule)) {
                let text =
                    format!("has no effect: rule {} removes it from the request", cause.name);
                warnings.push(here.invalid(name, text));
            }
        };
        for (index, name) in self.rule.key_headers.iter().enumerate() {
            let is_set = |rule: &SiteRule| {
                rule.request_set.iter().any(|line| split_header(line).0.eq_ignore_ascii_case(name))
            };
            if !self.site.rule.iter().any(is_set) {
                warn(at.key("key_headers").index(index), name, &|rule| removes(rule, name));
            }
        }
        for (index, name) in self.rule.key_cookies.iter().enumerate() {
            warn(at.key("key_cookies").index(index), name, &|rule| {
                let mut removed = rule.cookies.iter().flat_map(|cookies| &cookies.remove);
                removes(rule, "cookie") || removed.any(|pattern| glob_match(pattern, name))
            });
        }
        for (index, name) in self.rule.cookies.iter().flat_map(|list| &list.keep).enumerate() {
            warn(at.key("cookies").key("keep").index(index), name, &|rule| removes(rule, "cookie"));
        }
    }
}

fn describe_override(later: &SiteRule) -> String {
    format!(
        "rule {} comes later, matches all of these requests and overrides it; put general rules \
         first",
        later.name
    )
}

/// What a rule does to the headers of requests, or of responses.
struct HeaderEdits<'r> {
    /// The key of `set`.
    key: &'static str,
    set: &'r [String],
    remove: &'r [String],
}

impl HeaderEdits<'_> {
    fn changes(&self, name: &str) -> bool {
        let set = self.set.iter().map(|line| split_header(line).0);
        let mut names = set.chain(self.remove.iter().map(String::as_str));
        !name.is_empty() && names.any(|other| other.eq_ignore_ascii_case(name))
    }
}

fn list_header_edits(rule: &SiteRule) -> [HeaderEdits<'_>; 2] {
    [
        HeaderEdits { key: "request_set", set: &rule.request_set, remove: &rule.request_remove },
        HeaderEdits { key: "response_set", set: &rule.response_set, remove: &rule.response_remove },
    ]
}

/// Whether `rule` sets `key` to the value that only cancels earlier rules.
fn cancels(rule: &SiteRule, key: &str) -> bool {
    match key {
        "bypass" => rule.bypass == Some(false),
        "last_resort" => rule.last_resort.is_some_and(|time| time.get().is_zero()),
        "image_types" => rule.image_types.as_ref().is_some_and(Vec::is_empty),
        "delta" => rule.delta.as_deref() == Some(""),
        "rewrite" => rule.rewrite.as_deref() == Some(""),
        "redirect" => rule.redirect == Some(Redirect::default()),
        "respond" => rule.respond == Some(Respond::default()),
        "cors" => rule.cors == Some(Cors::default()),
        "security_headers" => rule.security_headers == Some(SecurityHeaders::Usual(false)),
        "error_pages" => rule.error_pages.as_ref().is_some_and(|pages| pages.is_empty()),
        "networks" => rule.networks.as_ref().is_some_and(|networks| networks.is_open()),
        "basic_auth" => rule.basic_auth.as_ref().is_some_and(|auth| auth.is_open()),
        "signed" => rule.signed.as_ref().is_some_and(|signed| signed.is_open()),
        "forward_auth" => rule.forward_auth == Some(ForwardAuth::default()),
        "rate_limits" => rule.rate_limits.as_ref().is_some_and(Vec::is_empty),
        _ => false,
    }
}
