//! Short forms in handwritten files: a single value for a list, and numbers with or without quotes.

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::site_json::site_from_json;
use meridian_config::load::parse_site;
use meridian_config::units::HumanDuration;
use serde_json::json;

fn parse(text: &str) -> Result<Site, String> {
    let file = parse_site(text, Path::new("f"));
    file.map(|file| file.site).map_err(|found| found.to_string())
}

fn with_rule(rule: &str) -> Result<Site, String> {
    parse(&format!("origin = 'http://app'\n[[rule]]\nbypass = true\n{rule}"))
}

#[test]
fn a_short_form_means_the_same_as_the_long_one() {
    let rows = [
        ("when.path = '/a/*'", "when.path = ['/a/*']"),
        ("when.status = [200, '3xx']", "when.status = ['200', '3xx']"),
        ("when.status = 404", "when.status = ['404']"),
        ("when.network = '10.0.0.0/8'", "when.network = ['10.0.0.0/8']"),
        ("when.query = { name = 'a', equals = 1 }", "when.query = [{ name = 'a', equals = '1' }]"),
        ("request_set = 'A: $host'", "request_set = ['A: $host']"),
        ("rate_limits = { in_flight = '5' }", "rate_limits = [{ in_flight = 5 }]"),
        ("redirect = { to = '/', status = '301' }", "redirect = { to = '/', status = 301 }"),
    ];
    for (short, long) in rows {
        assert_eq!(with_rule(short).unwrap(), with_rule(long).unwrap(), "{short}");
    }
    // The defaults of a site file depend on these keys.
    assert_eq!(
        parse("hosts = 'a.example'\norigins = 'http://app'").unwrap(),
        parse("hosts = ['a.example']\norigins = ['http://app']").unwrap()
    );
}

#[test]
fn errors_in_short_forms_have_their_line_and_no_secret() {
    let rows = [
        ("when.path = 'a'", "rule[0].when.path[0] = 'a': must start with '/'"),
        ("when.status = 99", "rule[0].when.status[0] = 99: must be a status"),
        ("when.header = { nam = 'a' }", "did you mean `name`?"),
        ("when.path = true", "must be an array, not a boolean"),
        ("rate_limits = {}", "must be an array, not a table"),
        ("browser_ttl = 60", "must be a duration"),
        ("request_set = 'Host: hunter2'", "is a reserved header"),
        ("signed.keys = 'hunter2'", "must be 32 to 256"),
        ("[upstream]\nname = 'u'", "double brackets: [[upstream]]"),
    ];
    for (rule, want) in rows {
        let found = with_rule(rule).unwrap_err();
        assert!(found.contains(want) && found.ends_with("(line 4)"), "{rule}: {found}");
        assert!(!found.contains("hunter2") && !found.contains("(default)"), "{found}");
    }
}

/// The control plane stores JSON as it is written, and edges of earlier releases must read it.
#[test]
fn json_has_no_short_forms() {
    for when in [json!({"path": "/a"}), json!({"status": [200]})] {
        let rule = json!({"when": when, "ttl": "1s"});
        let site = json!({"default": true, "origins": ["o"], "rule": [rule]});
        let found = site_from_json("s", &site).unwrap_err().to_string();
        assert!(found.contains("must be a"), "{found}");
    }
}

#[test]
fn years_and_months_have_whole_days() {
    let rows =
        [("1y", "365d"), ("2 years 1h", "730d 1h"), ("1M1m", "30d 1m"), ("0.5y", "182d 12h")];
    for (text, want) in rows {
        assert_eq!(text.parse::<HumanDuration>().unwrap().to_string(), want);
    }
}
