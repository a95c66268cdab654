//! Every key of a site has a decision on whether a token for that site may change it.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use meridian_config::edge::Site;
use meridian_config::edge::site_token::{ROUTING_KEYS, find_forbidden_change, list_allowed_keys};
use serde_json::{Value, json};

use crate::generated::keys::{FILES, Key, Kind, NOT_ALLOWED, find_site, parse_value};

/// The keys and tables that a token must not change, and why.
const CLOSED_KEYS: [(&str, &str); 12] = [
    ("name", "names another site"),
    ("default", "takes the hosts that no site names"),
    ("certificate", "orders or drops certificates"),
    ("challenge", "decides how the cluster's ACME account proves its hosts"),
    ("default_host", "selects another site at a shared server"),
    ("preserve_host", "selects the default site of a shared server, or one that the client names"),
    ("upstream", "names servers, their Host and their credentials"),
    ("s3", "names a server, a bucket and a prefix"),
    ("function.file", "runs the code of another site"),
    ("client_certificates.roots", "names a file of the edge"),
    ("rule.basic_auth.htpasswd_file", "names a file of the edge"),
    ("rule.redirects_file", "names a file of the edge"),
];

/// Each key that is no table, with its path within a site.
fn list_keys() -> Vec<(&'static str, &'static Key)> {
    let keys = find_site().descendants().into_iter().filter(|key| key.table().is_none());
    keys.map(|key| (key.path.strip_prefix("site.").unwrap(), key)).collect()
}

fn is_closed(path: &str) -> bool {
    CLOSED_KEYS.iter().any(|(key, _)| path == *key || path.starts_with(&format!("{key}.")))
}

/// Sites that differ only in `key`.
fn build_variants(key: &Key) -> Vec<Site> {
    let mut values = vec![None, Some(parse_value(&key.sample_text()))];
    match &key.kind {
        Kind::Choice(all) => values.extend(all.iter().map(|one| Some(json!(one.name)))),
        Kind::Scalar(scalar) if scalar.json_type == "boolean" => {
            values.extend([true, false].map(|value| Some(json!(value))));
        }
        _ if key.name == "name" => values.push(Some(json!("other"))),
        _ => {}
    }
    let edge = FILES.first().unwrap();
    let build = |value| edge.build(&key.path, value).pointer("/site/0").unwrap().clone();
    values.into_iter().map(|value| serde_json::from_value(build(value)).unwrap()).collect()
}

#[test]
fn every_key_has_one_decision() {
    let (keys, allowed) = (list_keys(), list_allowed_keys());
    for (path, _) in &keys {
        let decisions = [allowed.contains(*path), ROUTING_KEYS.contains(path), is_closed(path)];
        assert_eq!(
            decisions.iter().filter(|is_listed| **is_listed).count(),
            1,
            "may a site token change {path}? Add it to ALLOWED_KEYS in site_token.rs, or to CLOSED_KEYS here"
        );
    }
    for path in allowed.iter().map(String::as_str).chain(ROUTING_KEYS) {
        let is_unused = NOT_ALLOWED.iter().any(|key| format!("site.{path}").starts_with(key));
        assert!(is_unused || keys.iter().any(|key| key.0 == path), "there is no key {path}");
    }
}

#[test]
fn only_allowed_keys_can_be_changed() {
    let allowed = list_allowed_keys();
    for (path, key) in list_keys() {
        let sites = build_variants(key);
        for other in sites.iter().filter(|site| **site != sites[0]) {
            let found = find_forbidden_change(&sites[0], other);
            assert_eq!(found.is_none(), allowed.contains(path), "{path}: {found:?}");
        }
        // The sample of a key in these tables may be its default. They are compared as a whole.
        let may_be_same = path.starts_with("upstream.") || path.starts_with("s3.");
        let differs = sites.iter().any(|site| *site != sites[0]);
        let is_tested = differs || may_be_same || !is_closed(path);
        assert!(is_tested, "{path} needs an example that is not its default");
    }
}

#[test]
fn servers_keep_their_roles() {
    let build = |rules: Value| -> Site {
        let site = json!({"name": "s", "hosts": ["a", "b"], "origin": "http://web", "rule": rules});
        serde_json::from_value(site).unwrap()
    };
    let route = |url: &str| json!({"origin": url});
    let auth = |url: &str| json!({"forward_auth": {"url": url}});
    let old = build(json!([route("http://api"), auth("http://sso")]));
    for (rules, want) in [
        (json!([]), None),
        (json!([auth("http://sso?group=a"), route("http://web"), route("http://api")]), None),
        (json!([route("http://api/other")]), Some("origins")),
        (json!([route("http://sso")]), Some("origins")),
        (json!([auth("http://web")]), Some("rule.forward_auth.url")),
    ] {
        assert_eq!(find_forbidden_change(&old, &build(rules.clone())).as_deref(), want, "{rules}");
    }
    let mut same = old.clone();
    same.hosts.reverse();
    same.origins.extend(same.origin.take());
    assert_eq!(find_forbidden_change(&old, &same), None);
}
