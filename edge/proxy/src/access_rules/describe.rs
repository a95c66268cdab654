//! Describes the layers of a rule, for `explain`.

use meridian_config::network::Network;
use meridian_config::site_rule::SiteRule;
use meridian_config::site_rule::forward_auth::AuthScope;

use crate::access_rules::{passwords, signed};

/// Max number of networks shown per list.
const MAX_NETWORKS: usize = 20;

/// One line per layer, in the order in which they run.
pub fn describe_layers(rule: &SiteRule) -> Vec<String> {
    let redirect = rule.redirect.as_ref().map(|redirect| match redirect.to.as_str() {
        "" => "no redirect".to_owned(),
        to => format!("redirect {} to {to}", redirect.status),
    });
    let rewrite = rule.rewrite.as_ref().map(|rewrite| match rewrite.as_str() {
        "" => "no rewrite".to_owned(),
        to if rule.is_route() => format!("sends {to} to its origin"),
        to => format!("rewrite to {to}"),
    });
    let networks = rule.networks.as_ref().map(|networks| {
        let lists = [
            ("only from", list_networks(&networks.allow)),
            ("only from", networks.allow_countries.clone()),
            ("not from", list_networks(&networks.deny)),
            ("not from", networks.deny_countries.clone()),
        ];
        let words = lists.into_iter().filter_map(|(words, list): (_, Vec<String>)| {
            (!list.is_empty()).then(|| format!("{words} {}", list.join(", ")))
        });
        let fallback = if networks.is_open() { "clients from everywhere" } else { "no clients" };
        prefix_or("clients ", &words.collect::<Vec<_>>().join("; "), fallback)
    });
    let cors = rule.cors.as_ref().map(|cors| match cors.origins.join(", ") {
        none if none.is_empty() => "no cors".to_owned(),
        origins => format!("cors for {origins}"),
    });
    let headers = rule.security_headers.as_ref().map(|headers| {
        let names: Vec<&str> = headers.list_headers().into_iter().map(|(name, _)| name).collect();
        prefix_or("adds ", &names.join(", "), "no security headers")
    });
    let pages = rule.error_pages.as_ref().map(|pages| {
        let pages = pages.iter().map(|(status, page)| format!("{page} for {status}"));
        prefix_or("error pages: ", &pages.collect::<Vec<_>>().join(", "), "no error pages")
    });
    let signed = signed::describe_rule(rule);
    let passwords = passwords::describe_rule(rule);
    let respond = rule.respond.as_ref().map(|respond| {
        prefix_or(
            "responds with ",
            &respond.effective_status().map(|status| status.to_string()).unwrap_or_default(),
            "no fixed response",
        )
    });
    let table = rule.redirects.as_ref().map(|_| "a table of redirects".to_owned());
    let auth = rule.forward_auth.as_ref().map(|auth| match (&auth.url, auth.on) {
        (None, _) => "no forward auth".to_owned(),
        (Some(url), AuthScope::All) => format!("forward auth by {url}"),
        (Some(url), AuthScope::Misses) => format!("forward auth for misses by {url}"),
    });
    let all = [
        networks, cors, signed, passwords, auth, respond, table, redirect, rewrite, headers, pages,
    ];
    all.into_iter().flatten().collect()
}

fn list_networks(networks: &[Network]) -> Vec<String> {
    let hidden = networks.len().saturating_sub(MAX_NETWORKS);
    let shown = networks.iter().take(MAX_NETWORKS).map(ToString::to_string);
    shown.chain((hidden > 0).then(|| format!("and {hidden} more"))).collect()
}

fn prefix_or(prefix: &str, text: &str, fallback: &str) -> String {
    if text.is_empty() { fallback.to_owned() } else { format!("{prefix}{text}") }
}
