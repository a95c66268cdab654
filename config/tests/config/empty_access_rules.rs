//! An access rule that loses its last entry is an error, and what earlier releases stored keeps its meaning.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::path::Path;

use meridian_config::edge::site_json::{
    format_site_file, parse_remote_site, site_from_json, stored_site_from_json, without_defaults,
};
use meridian_config::load::parse_site;
use meridian_config::stored_site::upgrade_site;
use serde_json::{Value, json};

const HASH: &str = "$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu";
const OFFICE: &str = "10.0.0.0/8";

fn build_site(rule: &Value) -> Value {
    json!({"hosts": ["h"], "origins": ["o"], "rule": [rule]})
}

/// A rule, the place of a list in it, and that list without entries.
fn list_edits() -> Vec<(Value, &'static str, Value)> {
    let key = "s".repeat(32);
    let header = json!([{"name": "x-key", "equals": "k"}]);
    let when = json!({"path": ["/a"], "network": [OFFICE], "header": header});
    let mut edits = vec![
        (json!({"basic_auth": {"users": {"anna": HASH}}}), "/basic_auth/users", json!({})),
        (
            json!({"basic_auth": {"htpasswd": format!("a:{HASH}")}}),
            "/basic_auth/htpasswd",
            json!(""),
        ),
        (json!({"signed": {"keys": [key]}}), "/signed/keys", json!([])),
        (json!({"networks": {"allow": [OFFICE]}}), "/networks/allow", json!([])),
        (json!({"networks": {"deny": [OFFICE]}}), "/networks/deny", json!([])),
        (
            json!({"networks": {"allow": [OFFICE], "deny": ["10.1.0.0/16"]}}),
            "/networks/allow",
            json!([]),
        ),
        (
            json!({"networks": {"allow_countries": ["DE"], "deny": [OFFICE]}}),
            "/networks/allow_countries",
            json!([]),
        ),
        (json!({"forward_auth": {"url": "http://auth/"}}), "/forward_auth/url", Value::Null),
        (json!({"unless": when, "respond": {"status": 403}}), "/unless/network", json!([])),
        (json!({"unless": when, "signed": {"keys": [key]}}), "/unless/header", json!([])),
    ];
    for guard in ["basic_auth", "signed", "networks", "forward_auth", "respond"] {
        for list in ["/when/path", "/when/network", "/when/header"] {
            edits.push((json!({"when": when, guard: {}}), list, json!([])));
        }
    }
    edits
}

fn format_toml(site: &Value) -> String {
    fn remove_nulls(value: &mut Value) {
        if let Some(keys) = value.as_object_mut() {
            keys.retain(|_, value| !value.is_null());
            keys.values_mut().for_each(remove_nulls);
        }
        value.as_array_mut().into_iter().flatten().for_each(remove_nulls);
    }
    let mut site = site.clone();
    remove_nulls(&mut site);
    toml::to_string(&site).unwrap()
}

#[test]
fn no_reader_accepts_a_list_that_lost_its_last_entry() {
    let name = "s".parse().unwrap();
    for (rule, list, empty) in list_edits() {
        let site = site_from_json("s", &build_site(&rule)).unwrap();
        let shown = without_defaults(&site);
        assert_eq!(upgrade_site(shown.clone()), shown);
        assert_eq!(site_from_json("s", &shown).unwrap(), site);
        let file = format_site_file(&shown).unwrap();
        assert_eq!(parse_remote_site(&name, &file).unwrap().0, site);

        let edit = |value: &Value| {
            let mut edited = shown.clone();
            *edited["rule"][0].pointer_mut(list).unwrap() = value.clone();
            edited
        };
        for value in [&empty, &Value::Null] {
            let error = site_from_json("s", &edit(value)).unwrap_err().to_string();
            assert!(error.contains("rule[0]."), "{rule} {list}: {error}");
        }
        let text = format_toml(&edit(&empty));
        assert!(parse_site(&text, Path::new("s.toml")).is_err(), "{text}");
        assert!(parse_remote_site(&name, &text).is_err(), "{text}");
    }
}

#[test]
fn a_table_of_nulls_does_not_cancel() {
    for (guard, key) in [
        ("basic_auth", "users"),
        ("signed", "keys"),
        ("networks", "allow"),
        ("forward_auth", "url"),
    ] {
        assert!(site_from_json("s", &build_site(&json!({guard: {key: null}}))).is_err(), "{guard}");
    }
}

#[test]
fn long_forms_keep_their_meaning_only_in_stored_sites() {
    let long_when = json!({"path": ["/a"], "host": [], "method": [], "header": [], "query": [],
        "status": [], "response_header": []});
    let rows = [
        ("basic_auth", json!({"realm": "restricted", "users": {}, "htpasswd": ""}), json!({})),
        (
            "signed",
            json!({"keys": [], "parameter": "signature", "cookie": null, "leeway": "30s"}),
            json!({}),
        ),
        (
            "networks",
            json!({"allow": [], "deny": [], "allow_countries": [], "deny_countries": []}),
            json!({}),
        ),
        (
            "networks",
            json!({"allow": [], "deny": [OFFICE], "allow_countries": [], "deny_countries": []}),
            json!({"deny": [OFFICE]}),
        ),
        (
            "forward_auth",
            json!({"copy_headers": [], "on": "all", "on_error": "fail", "timeout": "2s"}),
            json!({}),
        ),
        ("respond", json!({}), json!({})),
    ];
    for (guard, long, short) in rows {
        let stored = build_site(&json!({"when": long_when, guard: long}));
        let short = build_site(&json!({"when": {"path": ["/a"]}, guard: short}));
        let want = site_from_json("s", &short).unwrap();
        assert_eq!(stored_site_from_json("s", &stored).unwrap(), want, "{guard}");
        assert!(site_from_json("s", &stored).is_err(), "{guard}");
        assert_eq!(site_from_json("s", &upgrade_site(stored)).unwrap(), want, "{guard}");
    }
}
