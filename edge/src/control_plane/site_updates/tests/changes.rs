//! What a change of a site does to the cache of an edge, after a restart, and to hops.

use meridian_config::edge::Upstream;
use meridian_edge_site::fingerprint::{Fingerprint, SiteDigest};

use crate::control_plane::site_updates::tests::site;

const KEY: &[u8; 32] = &[1; 32];

#[derive(Debug, PartialEq)]
enum Effect {
    Nothing,
    /// Edges with the two versions still answer each other.
    Purge,
    PurgeAndMismatch,
}

/// `text` has the keys of a site, then optionally `|` and those of the edge's origin `o`.
fn build_fingerprint(text: &str) -> Fingerprint {
    let (keys, origin) = text.split_once('|').unwrap_or((text, ""));
    let origin: Upstream = toml::from_str(&format!("name = 'o'\n{origin}")).unwrap();
    let origins = if keys.starts_with("origins") { "" } else { "origins = ['o']" };
    Fingerprint::new(&site(&format!("name = 'a'\n{origins}\n{keys}")), &[("o", &origin)].into())
}

fn assert_effect(before: &str, after: &str, want: &Effect) {
    let old = build_fingerprint(before);
    let new = build_fingerprint(after);
    let entries = [old.local().to_journal("a"), new.local().to_journal("a-b")].concat();
    let restored = SiteDigest::from_journal("a", &entries.into_iter().collect());
    assert_eq!(restored.as_ref(), Some(old.local()));
    let found = [
        old.local().is_compatible(new.local()),
        old.accepts_wire(new.to_wire(KEY).as_bytes(), KEY),
        new.accepts_wire(old.to_wire(KEY).as_bytes(), KEY),
    ];
    let answers = *want != Effect::PurgeAndMismatch;
    assert_eq!(found, [*want == Effect::Nothing, answers, answers], "{before} -> {after}");
}

#[test]
fn content_and_audience_purge_and_mismatch() {
    let site_keys = [
        "query.sort = true",
        "query.keep = []",
        "preserve_host = true",
        "default_host = 'a:80'",
        "default_host = 'b:80'",
        "default_host = '127.0.0.1:1'",
        "fallback_origin = 'http://f'",
        "tag_headers = ['T']",
        "try_files = ['/a']",
        "harmless_cookies = ['c']",
        "store_with_cookies = false",
        "store_with_cookies = true",
        "store_set_cookie = true",
        "store_post = true",
        "store_provoked_errors = true",
        "obey_cdn_cache_control = false",
        "obey_surrogate_control = false",
        "language_order = false",
        "match_content_language = true",
        "profile = 'rfc'",
        "origins = ['p']",
        "upstream = [{ name = 'o', url = 'http://a' }]",
        "upstream = [{ name = 'o', url = 'http://b' }]",
        "upstream = [{ name = 'o', url = 'http://a/v2' }]",
        "upstream = [{ name = 'o', url = 'http://a', authority = 'b:80' }]",
        "origins = ['s3://b']\ns3 = {}",
        "origins = ['s3://b']\ns3.index = 'i'",
        "origins = ['/a/one']",
        "origins = ['/a/two']",
        "origins = ['q']\nbackup_origins = ['b']",
        "origins = ['r']\nbackup_origins = ['b']",
        "origins = ['s', 'http://c/v1']",
        "origins = ['s', 'http://c/v2']",
        "",
    ];
    let rule_keys = [
        "origin = 'http://r'",
        "origin = 'http://r/v2'",
        "origin = 'http://r', when.path = ['/a']",
        "origin = 'http://r', unless.path = ['/a']",
        "origin = 'http://r', fallback_origin = 'o'",
        "rewrite = '/a'",
        "try_files = ['/a']",
        "try_files = []",
        "rewrite = ''",
        "query = {}",
        "key_headers = ['a']",
        "key_cookies = ['a']",
        "request_set = ['a: b']",
        "request_set = ['a: $host']",
        "request_set = ['a: $host'], variables = false",
        "request_remove = ['a']",
        "cookies.keep = ['a']",
        "cookies.remove = ['a']",
        "set_cookie = 'strip'",
        "ttl = '1m', override_no_store = true",
        "ttl = '1m', override_no_store = true }, { ttl = '1m'",
        "bypass = true, when.cookie = ['a']",
        "bypass = true, when.cookie = ['a'] }, { bypass = false",
        "bypass = true, when.response_header = [{ name = 'a' }]",
        "bypass = true, when.response_header = [{ name = 'a', present = false }]",
        "ttl = '1m', when.cookie = ['a']",
        "ttl = '1m', when.cookie = ['a'], name = 'a'",
        "forward_auth = { url = 'http://a', copy_headers = ['u'] }",
    ];
    let rules = rule_keys.map(|keys| format!("rule = [{{ {keys} }}]"));
    let all: Vec<&str> = site_keys.into_iter().chain(rules.iter().map(String::as_str)).collect();
    for (index, before) in all.iter().enumerate() {
        for after in &all[..index] {
            assert_effect(before, after, &Effect::PurgeAndMismatch);
        }
    }
}

#[test]
fn other_changes_keep_the_cache() {
    let rows = [
        ("", "default_ttl = '1m'\nshielded = false"),
        ("", "rule = [{ ttl = '1m', response_set = ['a: $host'] }]"),
        ("", "rule = [{ when.path = ['/a'], bypass = true }]"),
        ("", "rule = [{ when.cookie = ['a'], respond.status = 403 }]"),
        ("", "rule = [{ forward_auth.url = 'http://a' }]"),
        ("", "function.file = 'a.js'"),
        ("serve_with_cookies = true", ""),
        ("", "rule = [{ when.cookie = ['a'], respond.status = 503, response_set = ['a: b'] }]"),
        ("", "rule = [{ when.cookie = ['a'], redirect.to = '/', response_set = ['a: b'] }]"),
        (
            "rule = [{ when.cookie = ['a'], origin = 'o' }]",
            "rule = [{ respond = {} }, { when.cookie = ['a'], origin = 'o' }]",
        ),
        ("rule = [{ origin = 'o' }]", "rule = [{ respond = {} }, { origin = 'o', ttl = '1m' }]"),
        ("hosts = ['h', 'i']", "hosts = ['h', 'j', 'i']\ndefault = true"),
        ("hosts = ['*.a']", "hosts = ['*.a']\npreserve_host = true"),
        ("origins = ['o', 'p']", "origins = ['p', 'http://q/v2']"),
        ("origins = ['o', 'p']", "origins = ['q']\nbackup_origins = ['o']"),
        ("origins = ['http://a']", "upstream = [{ name = 'o', url = 'http://a', max_idle = 1 }]"),
        ("|url = 'http://fra'", "|url = 'http://iad'"),
        // As `meridian up` has them, with other ports at each start.
        ("default_host = '127.0.0.1:1'", "default_host = '127.0.0.1:2'"),
        ("|authority = '127.0.0.1:1'", "|authority = '127.0.0.1:2'"),
    ];
    for (before, after) in rows {
        assert_effect(before, after, &Effect::Nothing);
    }
}

#[test]
fn what_may_differ_between_edges_only_purges() {
    let rows: [(&str, &str); _] = [
        ("hosts = ['h', 'i']", "hosts = ['h']"),
        ("hosts = ['h', 'i']", "hosts = ['i', 'h']"),
        ("default = true", ""),
        ("function.file = 'a.js'", ""),
        ("function.fetch_origins = ['http://a']", "function = {}"),
        ("affinity_cookie = 'a'", ""),
        ("default_host = '10.0.0.1:80'", "default_host = '10.0.0.2:80'"),
        ("origins = ['/fra/public']", "origins = ['/iad/public']"),
        ("|url = 'http://a'", "|url = 'http://a/v2'"),
        ("|authority = 'fra:80'", "|authority = 'iad:80'"),
        ("|s3.bucket = 'fra'", "|s3.bucket = 'iad'"),
    ];
    for (before, after) in rows {
        assert_effect(before, after, &Effect::Purge);
    }
}

#[test]
fn a_rule_that_stops_stating_a_ttl_purges_its_paths() {
    let wide = "{ when.path = ['/a/*'], ttl = '1d' }";
    let zero = "{ when.path = ['/a/account'], ttl = '0s' }";
    let rows = [
        (wide.to_owned(), String::new(), "/a/"),
        (wide.to_owned(), wide.replace("/a/*", "/a/img/*"), "/a/"),
        (wide.to_owned(), wide.replace("1d", "0s"), "/a/"),
        (wide.to_owned(), wide.replace("ttl", "unless.path = ['/a/account'], ttl"), "/a/"),
        (wide.to_owned(), format!("{wide}, {zero}"), "/a/"),
        (format!("{zero}, {wide}"), format!("{wide}, {zero}"), "/a/"),
        (wide.to_owned(), format!("{wide}, {}", zero.replace("/a/", "/b/")), ""),
        (wide.to_owned(), wide.replace("1d", "1s"), ""),
        (String::new(), wide.to_owned(), ""),
    ];
    for (before, after, want) in rows {
        let [before, after] = [before, after].map(|rules| format!("rule = [{rules}]"));
        assert_effect(
            &before,
            &after,
            if want.is_empty() { &Effect::Nothing } else { &Effect::Purge },
        );
        let outdated = build_fingerprint(&before).find_outdated(&build_fingerprint(&after));
        let prefixes = outdated.into_paths("a").map(|paths| paths.prefixes).unwrap_or_default();
        assert_eq!(prefixes.join(" "), want, "{before} -> {after}");
    }
}

#[test]
fn the_header_is_keyed_and_bounded() {
    let list = |first: u32| {
        let names: Vec<_> = (first..first + 100).map(|number| format!("o{number}")).collect();
        format!("origins = {names:?}")
    };
    assert_effect(&list(0), &list(1), &Effect::Nothing);
    let fingerprint = build_fingerprint(&list(0));
    let header = fingerprint.to_wire(KEY);
    assert!(header.len() < 600);
    assert!(!fingerprint.accepts_wire(header.as_bytes(), &[2; 32]));
    for invalid in [b"".as_slice(), b"\xff", &header.as_bytes()[..16], &header.as_bytes()[..30]] {
        assert!(!fingerprint.accepts_wire(invalid, KEY));
    }
}

/// Another hash would empty all disks at an upgrade, and make old and new edges decline each other.
#[test]
fn hashes_stay_the_same_across_releases() {
    let fingerprint = build_fingerprint(
        "hosts = ['h']\ntag_headers = ['T']\n[[rule]]\nwhen.path = ['/a/*']\n\
         when.network = ['10.0.0.0/8']\nwhen.header = [{ name = 'a', regex = 'b' }]\n\
         origin = 'http://r/v2'\nset_cookie = 'strip'\nrequest_set = ['a: b']",
    );
    assert_eq!(fingerprint.to_wire(KEY), "2:a3d89dfd9f68db5c p.db75ca9b1a7c0be0.38c1788d225988c0");
    let journal = [
        ("a", 0xf98b_9324_7f72_8fd6),
        ("a member 30ca5881c4a2ca55", 0), // its first host, since 0.9.0
        ("a member a3e60205b8dfe414", 0),
        ("a path /a/", 0x7705_df5f_986b_c03d),
        ("a primary 951445c569ea6709", 0x223c_4f64_1e75_5fa0),
    ];
    assert_eq!(
        fingerprint.local().to_journal("a"),
        journal.map(|(entry, hash)| (entry.to_owned(), hash))
    );
}

#[test]
fn a_rule_for_a_candidate_purges_the_paths_that_lead_to_it() {
    let before = "[[rule]]\nname = 'files'\nwhen.path = ['/t/*']\n\
                  try_files = ['$path', '$path.html', '/app.html']\n";
    let rows = [
        ("/t/a.html", "bypass = true", "/t/a"),
        ("/t/a.html", "key_cookies = ['sid']", "/t/a"),
        ("/t/a.html", "when.cookie = ['sid']\nbypass = true", "/t/a"),
        ("*.html", "bypass = true", "/t/"),
        ("/app.html", "key_cookies = ['sid']", "/app.html /t/"),
        ("*.php", "bypass = true", ""),
        ("/other/*", "bypass = true", ""),
    ];
    for (path, setting, want) in rows {
        let after = format!("{before}[[rule]]\nname = 'new'\nwhen.path = ['{path}']\n{setting}");
        let outdated = build_fingerprint(before).find_outdated(&build_fingerprint(&after));
        let prefixes = outdated.into_paths("a").map(|paths| paths.prefixes).unwrap_or_default();
        assert_eq!(prefixes.join(" "), want, "{path}: {setting}");
    }
}
