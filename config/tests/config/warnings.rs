//! Warnings about settings without effect, each next to a similar setting that has one.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::path::Path;

use meridian_config::edge::site_json::{site_from_json, stored_site_from_json, without_defaults};
use meridian_config::load::parse_site_with_warnings;
use meridian_config::preset::Preset;
use meridian_config::violation::KeyPath;

/// Rows of a site file, in which ` | ` starts a rule and `; ` a line, and part of its only warning.
fn check(rows: &[(&str, &str)]) {
    for (settings, want) in rows {
        let text = settings.replace("| ", "\n[[rule]]\n").replace("; ", "\n");
        let text = format!("origin = 'http://app'\n{text}");
        let (site, warnings) = parse_site_with_warnings(&text, Path::new("f")).unwrap();
        let found: Vec<String> = warnings.iter().map(ToString::to_string).collect();
        assert_eq!(found.len(), usize::from(!want.is_empty()), "{settings}: {found:?}");
        assert!(found.concat().contains(want), "{settings}: {found:?}");
        // Edges get the serialized form, and log its warnings.
        let stored = site_from_json("default", &without_defaults(&site)).unwrap();
        assert!(stored.warnings(&KeyPath::root("f")).len() <= found.len(), "{settings}");
    }
}

#[test]
fn warns_of_site_keys_without_effect() {
    let upstream = "backup_origins = 'u'; [[upstream]]; name = 'u'; url = 'http://u'";
    check(&[
        ("hosts = 'a.example:8080'", "without a port"),
        ("hosts = '[::1]'", ""),
        ("hosts = '*.a.example'; preserve_host = false", "preserve_host = false: has no effect"),
        ("hosts = '*.a.example'", ""),
        ("hosts = 'localhost'; hsts = '1d'", "for localhost"),
        ("hsts = '500ms'", "below one second"),
        ("hsts = '1y'", ""),
        ("spread = true; backup_origins = 'http://b'", "without several origins"),
        ("panic_threshold = 0.1", "without several origins"),
        ("panic_threshold = 0.1; backup_origins = 'http://b'", ""),
        ("total_timeout = '5m'", "times out after 1m 5s"),
        (&format!("total_timeout = '5m'; {upstream}; first_byte_timeout = '5m'"), ""),
        (&format!("{upstream}; adaptive.floor = '1s'"), "without first_byte_timeout"),
        (&format!("{upstream}; retry = {{ enabled = false, retries = 3 }}"), "enabled = false"),
        (&format!("{upstream}; retry.enabled = false"), ""),
        ("heuristic_fraction = 0.0; heuristic_max = '1h'", "with heuristic_fraction = 0"),
        ("languages = 'en'; language_order = false", "with languages"),
        ("range_fill = 'whole'; slice_size = '2MiB'", "without range_fill"),
        ("slice_size = '2MiB'", ""),
        ("cache_status = false; cache_status_key = true", "with cache_status = false"),
        ("stale_if_error = '30d'", "is limited to 7d"),
        ("stale_if_error = '30d'; stale_max = '30d'", ""),
        ("stale_if_disconnected = '1h'", "is longer"),
        ("stale_if_disconnected = '1h'; stale_if_error = '0s'", ""),
        ("failure_ttl = '1m'", ""),
        ("negative = { 304 = '1s' }", "never cached"),
        ("tag_headers = 'Surrogate-Key'", "always read"),
        ("profile = 'rfc'; compression.gzip_level = 9", "codings is empty"),
        ("compression = { codings = 'br', gzip_level = 9 }", "without its encoding"),
        ("compression.codings = []", ""),
        ("compression.types = 'text/event-stream'", "never compressed"),
        ("query.keep = []", "keeps no parameter"),
        ("query.drop = '*'", ""),
        ("query = { keep = 'utm_id', drop = 'utm_*' }", "takes precedence"),
        ("query = { keep = 'id', drop = 'utm_*' }", "keep already excludes it"),
        ("query = { keep = 'f*', drop = 'fbclid' }", ""),
    ]);
    let canary = format!("[[function.canary]]; code = '{}'", "0".repeat(64));
    let function = format!("[function]; file = 'a.js'; {canary}; regions = 'fra'; {canary}");
    check(&[
        (&format!("{function}; regions = 'fra'; share = 0.5"), "an earlier canary"),
        (&format!("{function}; share = 0.0"), "share = 0"),
        (&format!("{function}; share = 0.5"), ""),
    ]);
}

#[test]
fn a_void_condition_is_an_error_unless_the_site_is_stored() {
    let deny = "respond = { status = 403 }";
    let rows = [
        (deny, "when.host = ['a.example:8080']", "without a port"),
        (deny, "when.host = ['b.example']", "not among the hosts"),
        (deny, "when.path = ['/a#b']", "no fragment"),
        (deny, r"when.path_regex = ['^/a\?b']", "has no query"),
        (deny, "when.path = ['/a/b']\nunless.path = ['/a/*']", "never applies"),
        ("bypass = true", "when.path = []", "matches every request"),
        ("bypass = true", "when.path = ['/a']\nwhen.cookie = []", "matches every request"),
    ];
    for (action, condition, want) in rows {
        let text = format!(
            "hosts = ['a.example']\norigin = 'http://app'\n[[rule]]\nname = 'r'\n{action}\n{condition}"
        );
        let error = parse_site_with_warnings(&text, Path::new("f")).map(drop).unwrap_err();
        assert!(error.to_string().contains(want), "{condition}: {error}");
        let json: serde_json::Value = toml::from_str(&text).unwrap();
        assert!(site_from_json("s", &json).is_err(), "{condition}");
        let warnings = stored_site_from_json("s", &json).unwrap().warnings(&KeyPath::root("f"));
        let matching = warnings.iter().filter(|warning| warning.rule.contains(want));
        assert_eq!(matching.count(), 1, "{condition}: {warnings:?}");
    }
}

#[test]
fn warns_of_keys_that_their_own_rule_undoes() {
    check(&[
        (r"| respond.status = 403; when.path_regex = '^/a(\?|$)'", "has no query"),
        ("| bypass = true; when.path = '/a#b'", "no fragment"),
        ("| bypass = true; when.query = { name = 'utm_*' }", "no wildcard"),
        (
            "| bypass = true; when.header = [{ name = 'a' }, { name = 'A', present = false }]",
            "absent",
        ),
        ("| bypass = true; when.query = [{ name = 'a' }, { name = 'A', present = false }]", ""),
        ("| bypass = true; when.path = '/a/b/*'; unless.path = '/a/*'", "never applies"),
        ("| bypass = true; when.path = '/a/*'; unless.path = '/b/*'", "none of these paths"),
        ("| bypass = true; when.path = '/a/*'; unless.path = '*.css'", ""),
        ("| bypass = true; unless.path = '/b/'", "is not a prefix"),
        ("| bypass = true; set_cookie = 'store'", "with bypass = true"),
        ("| bypass = true; set_cookie = 'strip'", ""),
        ("| ttl = '1s'; when.method = 'POST'", "rules for GET"),
        ("| stale_while_revalidate = '8d'", "is limited to 7d"),
        ("| query.keep = []", "keeps no parameter"),
        ("| cookies = { keep = '_ga', remove = '_g*' }", "is not kept"),
        ("| cookies = { keep = '_g*', remove = '_ga' }", ""),
        ("| cookies.keep = 'a'; request_remove = 'Cookie'", "removes it from the request"),
        ("| cors.origins = ['*', 'https://a.example']", "allows all origins"),
        ("| networks = { allow = '10.0.0.0/8', deny = '0.0.0.0/0' }", "is blocked"),
        ("| networks = { allow = '10.0.0.0/8', deny = '10.0.0.0/16' }", ""),
        ("| networks = { allow_countries = 'DE', deny_countries = 'DE' }", "is blocked"),
        ("| rate_limits = { rate = '1/s', by = 'site', ipv4_prefix = 24 }", "with by = \"site\""),
        ("| rate_limits = { rate = '1/s', by = 'cookie:a', per_address = 2 }", ""),
        ("| rate_limits = { rate = '1/s', by = 'cookie:a*' }", "no wildcard"),
        ("| browser_ttl = '1s'; response_set = 'Cache-Control: max-age=0'", "browser_ttl replaces"),
        (
            "| security_headers.X-Frame-Options = 'a'; response_set = 'x-frame-options: b'",
            "same header",
        ),
        ("| variables = false; response_set = 'A: b'", "have no $"),
        ("| variables = false; response_set = 'A: $b'", ""),
        ("| origin = 'http://other'", "http://app gets none"),
        ("| when.path = '/a'; redirect.to = '/b'; response_set = 'A: b'", "redirects the request"),
        ("| when.host = 'a'; redirect.to = 'https://b$path'; ttl = '1s'", "redirects the request"),
        ("| redirect.to = 'https://b$path'; ttl = '1s'", ""), // for clients that are already there
    ]);
}

#[test]
fn warns_of_keys_that_other_rules_override() {
    let narrow = "| when.path = '/a/b/*'";
    let wide = "| when.path = '/a/*'";
    check(&[
        (&format!("{narrow}; ttl = '1s' {wide}; ttl = '2s'"), "rule[0].ttl = '1s': has no effect"),
        (&format!("{wide}; ttl = '1s' {narrow}; ttl = '2s'"), ""),
        (&format!("{narrow}; ttl = '1s' {wide}; ttl = '2s'; when.cookie = 'a'"), ""),
        (&format!("{narrow}; ttl = '1s' {wide}; ttl = '2s'; unless.path = '*.css'"), ""),
        (&format!("{narrow}; ttl = '1s'; when.ignore_case = true {wide}; ttl = '2s'"), ""),
        (&format!("{narrow}; ttl = '1s'; when.status = 404 {wide}; ttl = '2s'"), ""),
        (&format!("{narrow}; rate_limits.in_flight = 1 {wide}; rate_limits.in_flight = 2"), ""),
        (
            &format!("{narrow}; networks.allow = '::2' {wide}; networks.allow = '::1'"),
            "general rules first",
        ),
        (&format!("{narrow}; networks.allow = '::2' {wide}; networks.deny = '::1'"), ""),
        (&format!("{wide}; networks.allow = '::1' {narrow}; networks = {{}}"), ""),
        (&format!("{narrow}; response_set = 'A: 1' {wide}; response_remove = 'a'"), "overrides it"),
        (&format!("{narrow}; response_set = 'A: 1' {wide}; request_remove = 'a'"), ""),
        (&format!("{wide}; bypass = true {narrow}; ttl = '1s'"), "rule rule-1 has bypass = true"),
        (&format!("{wide}; bypass = true {narrow}; ttl = '1s'; bypass = false"), ""),
        (&format!("{wide}; request_remove = 'X-A' {narrow}; key_headers = 'x-a'"), "removes it"),
        (&format!("{wide}; cookies.remove = '_g*' {narrow}; key_cookies = '_ga'"), "removes it"),
        (&format!("{narrow}; cookies.remove = '_g*' {wide}; key_cookies = '_ga'"), ""),
    ]);
    let cancelling = "bypass = false; last_resort = '0s'; image_types = []; delta = ''; \
                      rewrite = ''; redirect = {}; respond = {}; cors = {}; error_pages = {}; \
                      security_headers = false; networks = {}; basic_auth = {}; signed = {}; \
                      forward_auth = {}; rate_limits = []";
    for setting in cancelling.split("; ") {
        check(&[(&format!("| {setting}"), "only cancels")]);
    }
}

#[test]
fn presets_cause_no_warnings_and_shift_no_index() {
    for preset in Preset::ALL.map(Preset::name) {
        check(&[
            (&format!("preset = '{preset}'"), ""),
            (&format!("preset = '{preset}' | ttl = '1m'"), ""),
            (&format!("preset = '{preset}' | bypass = true"), ""),
        ]);
    }
    check(&[
        ("preset = 'django'; default_ttl = '7m'", ""),
        (
            "default_ttl = '7m' | name = 'django-default-ttl'; default_ttl = '1m'",
            "takes precedence",
        ),
    ]);
    check(&[(
        "preset = 'spa' | when.path = '/api/prices/*'; ttl = '1m'",
        "f: rule[0].ttl = '1m': has no effect: rule spa-api has bypass = true for all of \
         these requests (line 5)",
    )]);
}
