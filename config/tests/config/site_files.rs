//! Site files: their defaults, the syntax of other servers, warnings, and what is stored.

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::site_json::{site_from_json, without_defaults};
use meridian_config::load::parse_site;
use meridian_config::violation::KeyPath;
use serde_json::json;

fn parse(text: &str) -> Result<Site, String> {
    parse_site(text, Path::new("site.toml"))
        .map(|file| file.site)
        .map_err(|found| found.to_string())
}

fn with_rule(rule: &str) -> Result<Site, String> {
    parse(&format!("hosts = ['a.example']\norigin = 'http://app'\n[[rule]]\n{rule}"))
}

#[test]
fn a_file_adds_to_the_defaults() {
    let rows = [
        ("origin = 'http://127.0.0.1:3000'", (true, true)),
        ("origin = 'http://app:3000'\nhosts = ['a.example']", (false, true)),
        ("origin = 'unix:/run/app.sock'\npreserve_host = false", (true, false)),
        ("origin = 'https://bucket.storage.example'", (true, false)),
    ];
    for (text, want) in rows {
        let site = parse(text).unwrap();
        assert_eq!((site.default, site.preserve_host), want, "{text}");
        assert_eq!(site.upgrade.first().map(ToString::to_string).as_deref(), Some("websocket"));
    }
}

#[test]
fn refuses_the_syntax_of_other_servers_with_the_right_spelling() {
    let rows = [
        ("when.path = ['*.{css,js}']", r#"write ["*.css", "*.js"]"#),
        ("when.path = ['*.(css|js)']", r#"write ["*.css", "*.js"]"#),
        (r"when.path = ['/a/(.*)\.php$']", "use path_regex"),
        ("when.path = ['/users/:id']", "write * in its place"),
        ("when.path = ['/a?b=1']", "use the condition query"),
        (
            "when.header = [{ name = 'cookie', matches = '*(PHPSESSID|cart)*' }]",
            "the condition cookie",
        ),
        ("when.cookie = ['(PHPSESSID|cart)']", r#"write ["PHPSESSID", "cart"]"#),
        ("when.host = ['.a.example']", r#"write "a.example", "*.a.example""#),
        ("query.drop = ['utm_.*']", r#"write "utm_*""#),
        ("cookies.remove = ['^_ga']", "list each name"),
        ("request_set = ['X-A: $request_uri']", "unknown variable"),
        ("request_set = ['X-A: $proxy_add_x_forwarded_for']", "is not needed"),
        ("respond.status = 444", "use 403"),
        ("respond.status = 301", "use the key redirect"),
        ("when.path_regex = ['^/(?!a)']", "look-around"),
        ("when.path_regex = ['(a{1000}){1000}']", "too large"),
    ];
    for (rule, want) in rows {
        let found = with_rule(&format!("{rule}\nbypass = true")).map(drop).unwrap_err();
        assert!(found.contains(want), "{rule}: {found}");
    }
}

#[test]
fn warns_of_rules_that_match_less_than_they_seem_to() {
    let rows = [
        ("when.path = ['/api/']", r#"write "/api/*""#),
        ("when.host = ['b.example']", "not among the hosts"),
        (r"when.path_regex = ['^/a\?b']", "has no query"),
        ("when.path_regex = ['^api']", "starts with /"),
        ("when.method = ['GET']\nunless.method = ['GET']", "never applies"),
        ("when.header = [{ name = 'Cookie', equals = 'a=1' }]", "further cookies"),
        ("when.path = ['/api/*']\norigin = 'http://api/'", "removes no prefix"),
        ("when.path = ['/api/*']", ""),
    ];
    for (rule, want) in rows {
        let site = with_rule(&format!("{rule}\nbypass = true")).unwrap();
        let found: String =
            site.warnings(&KeyPath::root("s")).iter().map(ToString::to_string).collect();
        assert!(found.contains(want) && found.is_empty() == want.is_empty(), "{rule}: {found}");
    }
}

/// Every release rejects a whole site that has an unknown key. A variable is in a key that they know.
#[test]
fn a_rule_with_variables_has_a_key_that_older_edges_reject() {
    let marker = |line: &str| {
        let site = with_rule(&format!("request_set = ['{line}']")).unwrap();
        without_defaults(&site).pointer("/rule/0/variables").cloned()
    };
    assert_eq!(marker("X-Real-IP: $remote_addr"), Some(json!(true)));
    assert_eq!(marker("X-Key: pa$$word"), None);
    let unknown = json!({"hosts": ["a"], "origins": ["o"], "rule": [{"ttl": "1s", "newer": true}]});
    assert!(site_from_json("s", &unknown).unwrap_err().to_string().contains("newer"));
}
