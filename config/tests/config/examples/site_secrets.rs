//! Each text in a site is a secret, which `SECRETS` names, or is listed here.

use std::collections::BTreeSet;

use meridian_config::edge::Site;
use meridian_config::site_secrets::{SECRETS, replace_secrets};
use serde_json::{Value, json};

use crate::examples::full_edge::full_site;

/// Texts that others may know: names, conditions, what clients get, and what they are asked for.
///
/// Conditions are public, too: `explain` has to tell which of them match. BasicAuth and keys have their own settings.
const PUBLIC: &[&str] = &[
    "affinity_cookie",
    "client_certificates.roots",
    "client_certificates.roots_pem",
    "fallback_origin",
    "function.env.A",
    "function.fetch_origins",
    "function.file",
    "harmless_cookies",
    "origin",
    "origins",
    "query.drop",
    "query.keep",
    "rule.cookies.keep",
    "rule.cookies.remove",
    "rule.cors.expose",
    "rule.cors.headers",
    "rule.cors.methods",
    "rule.cors.origins",
    "rule.delta",
    "rule.error_pages.5xx",
    "rule.fallback_origin",
    "rule.forward_auth.copy_headers",
    "rule.forward_auth.on_401",
    "rule.forward_auth.url",
    "rule.image_types",
    "rule.key_cookies",
    "rule.key_headers",
    "rule.networks.allow_countries",
    "rule.networks.deny_countries",
    "rule.basic_auth.htpasswd_file",
    "rule.basic_auth.realm",
    "rule.origin",
    "rule.query.drop",
    "rule.query.keep",
    "rule.redirect.to",
    "rule.redirects_file",
    "rule.request_remove",
    "rule.respond.body",
    "rule.respond.content_type",
    "rule.response_remove",
    "rule.response_set",
    "rule.rewrite",
    "rule.signed.cookie",
    "rule.signed.parameter",
    "rule.try_files",
    "s3.bucket",
    "s3.index",
    "s3.key_file",
    "s3.prefix",
    "s3.region",
    "tag_headers",
    "try_files",
    "upstream.deadline_header",
    "upstream.health.path",
    "upstream.s3.bucket",
    "upstream.s3.index",
    "upstream.s3.key_file",
    "upstream.s3.prefix",
    "upstream.s3.region",
    "upstream.tls.identity",
    "upstream.tls.roots",
    "upstream.tls.roots_pem",
    "when.cookie",
    "when.country",
    "when.method",
    "when.path",
    "when.path_regex",
    "when.status",
    "when.test.equals",
    "when.test.matches",
    "when.test.name",
    "when.test.one_of",
    "when.test.regex",
];

/// What no name, number, time or word of the configuration can be.
const ANY_TEXT: &str = "/ any: text, (even) \"this\" = 1";

#[test]
fn each_text_is_secret_or_public() {
    let mut found = BTreeSet::new();
    let site = json!(full_site());
    for pointer in texts(&site, "") {
        let mut changed = site.clone();
        *changed.pointer_mut(&pointer).unwrap() = ANY_TEXT.into();
        if serde_json::from_value::<Site>(changed).is_ok() {
            let names = pointer.split('/').skip(1).filter(|name| name.parse::<usize>().is_err());
            let mut path = names.collect::<Vec<_>>().join(".");
            // These tables have the same keys.
            for table in ["rule.when.", "rule.unless.", "function.when."] {
                path = path.replace(table, "when.");
            }
            for tests in ["when.header.", "when.query.", "when.response_header."] {
                path = path.replace(tests, "when.test.");
            }
            found.insert(path);
        }
    }
    let is_secret = |text: &&String| {
        SECRETS.iter().any(|place| {
            let path = place.path.replace("passwords", "basic_auth");
            let steps = path.split('.');
            steps.clone().count() <= text.split('.').count()
                && steps.zip(text.split('.')).all(|(step, name)| step == "*" || step == name)
        })
    };
    let (secret, others): (Vec<_>, Vec<_>) = found.iter().partition(is_secret);
    assert!(secret.iter().any(|text| *text == "rule.request_set"), "{secret:?}");
    assert_eq!(
        others.into_iter().collect::<BTreeSet<_>>(),
        PUBLIC.iter().map(|text| (*text).to_owned()).collect::<BTreeSet<_>>().iter().collect(),
        "a new text needs a line in SECRETS (config/src/site_secrets.rs) if it can be a secret, else in PUBLIC here"
    );
}

#[test]
fn debug_output_has_no_secret() {
    let (mut site, mut places) = (json!(full_site()), Vec::new());
    let Ok(()) = replace_secrets(&mut site, &mut |place, _| {
        places.push(place.to_owned());
        Ok::<_, !>(Some(format!("SECRET-{}", places.len())))
    });
    assert_eq!(places.len(), SECRETS.len(), "a line of SECRETS names no key: {places:?}");
    let site: Site = serde_json::from_value(site).unwrap();
    assert!(json!(site).to_string().contains("SECRET-1"));
    let shown = format!("{site:?}");
    assert!(!shown.contains("SECRET-"), "{shown}");
}

/// JSON pointers to all texts in `value`.
fn texts(value: &Value, at: &str) -> Vec<String> {
    match value {
        Value::String(_) => vec![at.to_owned()],
        Value::Array(elements) => {
            let inside = elements.iter().enumerate();
            inside.flat_map(|(index, element)| texts(element, &format!("{at}/{index}"))).collect()
        }
        Value::Object(fields) => {
            fields.iter().flat_map(|(name, field)| texts(field, &format!("{at}/{name}"))).collect()
        }
        _ => Vec::new(),
    }
}
