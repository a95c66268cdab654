//! Old key names are migrated in stored sites, and are unknown everywhere else.

#![expect(clippy::unwrap_used, reason = "a panic is a test's verdict")]

use std::path::Path;

use meridian_config::edge::site_json::{site_from_json, stored_site_from_json};
use meridian_config::load::parse_any;
use meridian_config::site_secrets::replace_secrets;
use meridian_config::stored_site::{upgrade_site, with_old_names};
use serde_json::{Value, json};

use crate::violations::control::CONTROL;
use crate::violations::edge::EDGE;

/// The site of `stored.json`, as it was written.
fn read_old_site() -> Value {
    toml::from_str(include_str!("stored_sites/site.toml")).unwrap()
}

#[test]
fn only_stored_sites_may_have_old_names() {
    let mut old = read_old_site();
    old["upstream"] = json!([{"name": "origin-1", "url": "http://app", "deadline_field": "x-by",
        "head_fields": 99, "head_size": "48KiB", "least_rate": "128B"}]);
    let site = stored_site_from_json("shop", &old).unwrap();
    assert_eq!(site_from_json("shop", &upgrade_site(old.clone())).unwrap(), site);
    assert!(site.rule[0].rate_limits.as_ref().unwrap()[0].headers);
    assert_eq!(site.upstream[0].max_headers.get(), 99);
    let errors = site_from_json("shop", &old).unwrap_err();
    let is_explained = |rule: &str| rule.starts_with("unknown key; did you mean");
    assert_eq!(errors.iter().filter(|error| is_explained(&error.rule)).count(), 15, "{errors}");
}

#[test]
fn files_with_old_names_fail() {
    let rows = [
        (EDGE, "[[site.rule]]\nedge_lifetime = '1s'", "unknown key; did you mean `ttl`?"),
        (EDGE, "[accept]\nhead_size = '9KiB'", "unknown key; did you mean `max_header_size`?"),
        (EDGE, "[geoip]\nfield = 'x'", "unknown key; expected one of header, file"),
        (CONTROL, "[ap.merge]\ndefault_lifetime = 'min'", "did you mean `default_ttl`?"),
    ];
    for (file, more, want) in rows {
        let found = parse_any(&format!("{file}{more}"), Path::new("f")).unwrap_err().to_string();
        assert!(found.contains(want), "{want} in\n{found}");
    }
}

#[test]
fn hashed_sites_have_not_changed() {
    let site = stored_site_from_json("shop", &read_old_site()).unwrap();
    let recorded: Value = serde_json::from_str(include_str!("stored_sites/stored.json")).unwrap();
    assert_eq!(with_old_names(json!(site)).to_string(), recorded.to_string());
}

#[test]
fn the_migration_loses_no_value_and_keeps_names_that_users_choose() {
    let both = json!({"default_ttl": "1s", "default_lifetime": "2s"});
    let chosen = json!({
        "function": {"env": {"default_lifetime": "1"}},
        "rule": [{"basic_auth": {"users": {"limits": "h", "passwords": "h"}}}],
    });
    let rows = [
        (json!({"default_ttl": null, "default_lifetime": "1s"}), json!({"default_ttl": "1s"})),
        (both.clone(), both),
        (chosen.clone(), chosen),
        (json!("no site"), json!("no site")),
    ];
    for (site, want) in rows {
        assert_eq!(upgrade_site(site.clone()), want, "{site}");
    }
}

/// The place is authenticated with the ciphertext.
#[test]
fn secrets_keep_their_places() {
    for mut site in [read_old_site(), upgrade_site(read_old_site())] {
        let mut places = Vec::new();
        let Ok(()) = replace_secrets(&mut site, &mut |place, _| {
            places.push(place.to_owned());
            Ok::<_, !>(None)
        });
        assert_eq!(places, ["rule.passwords.users.anna", "rule.passwords.htpasswd"]);
    }
}
