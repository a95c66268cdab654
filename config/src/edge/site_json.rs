//! Reads a site from JSON: the value of a configuration register `site/<name>`.
//!
//! Reports all of its errors. Only an edge can check whether it has the named origins, and whether
//! the hosts are unclaimed.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use crate::decode::decode;
use crate::document::Document;
use crate::edge::Site;
use crate::edge::s3_key::stored::migrate_bucket_keys;
use crate::environment::expand_variables;
use crate::load::parse_unchecked;
use crate::site_rule::SiteRule;
use crate::site_rule::empty_lists::replace_null_lists;
use crate::site_rule::header_template::mark_rules;
use crate::site_rule::redirect_table::RedirectTable;
use crate::site_secrets::{find_secret, has_encrypted};
use crate::stored_site::upgrade_site;
use crate::units::SiteName;
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation, Violations};

/// Parses `value` as the site `name`. `value` may omit its `name` key.
///
/// # Errors
/// All violations. They refer to the register instead of a file, and have no line numbers.
pub fn site_from_json(name: &str, value: &Value) -> Result<Site, Violations> {
    require_decrypted(name, value)?;
    parse_value(name, value, Source::New)
}

/// Like [`site_from_json`], for a site that the control plane has already accepted. Earlier
/// releases accepted access rules without users, keys or networks. Such a site loads, and these
/// rules reject every client: dropping the site would leave its hosts to the default site, or to an
/// unprotected one of the same name.
///
/// # Errors
/// All other violations.
pub fn stored_site_from_json(name: &str, value: &Value) -> Result<Site, Violations> {
    require_decrypted(name, value)?;
    parse_value(name, value, Source::Stored)
}

/// Reads a site file received over the network as the site `name`, and returns it with its
/// warnings. Unlike [`crate::load::parse_site`], it opens no file, and it treats all environment
/// variables as unset.
///
/// # Errors
/// All violations, sorted by line.
pub fn parse_remote_site(
    name: &SiteName,
    text: &str,
) -> Result<(Site, Vec<Violation>), Vec<Violation>> {
    let file = name.as_str();
    let at = KeyPath::root(name.as_str());
    let explain = |error: Violation| Violation {
        rule: format!(
            "{}; there are no environment variables here, and $${{ writes ${{",
            error.rule
        ),
        ..error
    };
    let text = expand_variables(file, text, |_| None)
        .map_err(|errors| Vec::from_iter(errors.into_iter().take(MAX_VIOLATIONS).map(explain)))?;
    let mut document = Document::parse_file(file, &text)?;
    let [has_name, has_preset] = ["name", "preset"].map(|key| document.root().contains_key(key));
    document.add_site_defaults(false);
    let mut errors = Vec::new();
    let site = decode_and_check(file, &document, &mut errors);
    if let Some(site) = site.as_ref().filter(|site| has_name && site.name != *name) {
        errors.push(at.key("name").invalid(&site.name, format!("must be {name}, or be omitted")));
    }
    let locate = |errors: Vec<Violation>| {
        let errors = errors.into_iter().take(MAX_VIOLATIONS);
        let mut errors: Vec<_> = errors.map(|error| document.locate(error)).collect();
        errors.sort_by_key(|error| error.line);
        errors
    };
    match site {
        Some(site) if errors.is_empty() => {
            // The rules of a preset shift the indexes, so lines would be wrong.
            let warnings = if has_preset { site.warnings(&at) } else { locate(site.warnings(&at)) };
            Ok((Site { name: name.clone(), ..site }, warnings))
        }
        None if errors.is_empty() => Err(invalid_site(&at).into_iter().collect()),
        _ => Err(locate(errors)),
    }
}

/// Whether `value` is a valid stored site `name`, as far as that can be checked while its secrets
/// are encrypted.
pub fn is_site(name: &str, value: &Value) -> bool {
    let is_secret = |violation: &Violation| find_secret(&violation.at).is_some();
    match parse_value(name, value, Source::Stored) {
        Ok(_) => true,
        Err(errors) => has_encrypted(value) && errors.iter().all(is_secret),
    }
}

/// A site without origins, with the same defaults as in a configuration file.
pub fn default_site(name: SiteName) -> Site {
    static DEFAULTS: LazyLock<Site> = LazyLock::new(|| {
        parse_unchecked("name = 'site'", "site").expect("no other key is required")
    });
    Site { name, ..DEFAULTS.clone() }
}

/// Serializes all keys of `site`. Not generic, so that callers do not compile the serializer again.
///
/// # Errors
/// If a path is not UTF-8.
pub fn site_to_json(site: &Site) -> serde_json::Result<Value> {
    serde_json::to_value(site)
}

/// The keys of `site` that differ from their defaults in the control plane, and those without a default.
pub fn without_defaults(site: &Site) -> Value {
    let mut value = json!(site);
    let defaults = json!(Site { upgrade: Vec::new(), ..default_site(site.name.clone()) });
    if let Some(keys) = value.as_object_mut() {
        keys.retain(|key, value| {
            matches!(key.as_str(), "name" | "origins") || defaults.get(key) != Some(value)
        });
    }
    value
}

/// Converts a valid `site` from a user to the form in which the control plane stores it.
/// `parsed` is the same site, and saves parsing its tables again.
pub fn to_stored_site(site: &Value, parsed: &Site) -> Value {
    let mut site = site.clone();
    mark_rules(&mut site, true);
    // A stored redirect table has one form, which every release reads alike.
    let rules = site.get_mut("rule").and_then(Value::as_array_mut).into_iter().flatten();
    for text in rules.filter_map(|rule| rule.get_mut("redirects")) {
        let mut tables = parsed.rule.iter().filter_map(|rule| rule.redirects.as_ref());
        if tables.any(|table| *text == table.as_str()) {
            continue;
        }
        if let Some(table) = text.as_str().and_then(|text| text.parse::<RedirectTable>().ok()) {
            *text = table.to_string().into();
        }
    }
    site
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    New,
    Stored,
}

fn require_decrypted(name: &str, value: &Value) -> Result<(), Violations> {
    if has_encrypted(value) {
        let key = format!("site/{name}");
        return Err(KeyPath::root(&key)
            .error("has encrypted secrets that were not decrypted")
            .into());
    }
    Ok(())
}

fn parse_value(name: &str, value: &Value, source: Source) -> Result<Site, Violations> {
    let key = format!("site/{name}");
    let at = KeyPath::root(&key);
    let name: SiteName = name.parse().map_err(|rule: String| {
        Violations::from(at.error(format!("the name after site/ {rule}")))
    })?;
    let mut value = value.clone();
    if source == Source::Stored {
        // Earlier releases had no variables, so their values stay literal.
        mark_rules(&mut value, false);
        migrate_bucket_keys(&mut value);
        value = upgrade_site(value);
    } else {
        replace_null_lists(&mut value);
    }
    let Value::Object(mut fields) = value else {
        return Err(at.error("must be an object: a site as in the file of an edge").into());
    };
    let mut errors = Vec::new();
    let mut name_error = None;
    remove_nulls(&mut fields);
    // Stored sites without the key have never allowed WebSocket.
    fields.entry("upgrade").or_insert_with(|| Value::Array(Vec::new()));
    let declared = fields.entry("name").or_insert_with(|| Value::from(name.as_str())).clone();
    if declared.as_str() != Some(name.as_str()) {
        name_error =
            Some(at.key("name").invalid(&declared, format!("must be {name}, or be omitted")));
        fields.insert("name".to_owned(), Value::from(name.as_str()));
    }
    let text = toml::to_string(&fields).map_err(|error| {
        Violations::from(at.error(format!("cannot be written as TOML: {error}")))
    })?;
    let document = Document::parse(&key, &text, MAX_VIOLATIONS).map_err(|errors| {
        Violations::check_empty(errors).err().unwrap_or_else(|| invalid_site(&at))
    })?;
    let site = decode_and_check(&key, &document, &mut errors);
    errors.retain(|violation| source == Source::New || !violation.is_tolerated_if_stored());
    // Line numbers of the generated TOML would mean nothing to the user.
    let locate = |violation| Violation { line: None, ..document.locate(violation) };
    let mut errors: Vec<Violation> = errors.into_iter().map(locate).collect();
    errors.extend(name_error);
    errors.sort_by(|a, b| a.at.cmp(&b.at));
    errors.truncate(MAX_VIOLATIONS);
    Violations::check_empty(errors)?;
    site.ok_or_else(|| invalid_site(&at))
}

/// Formats a stored site as a site file, omitting rule keys that have their default value.
///
/// # Errors
/// If `stored` is not a table.
pub fn format_site_file(stored: &Value) -> Result<String, toml::ser::Error> {
    let mut site = upgrade_site(stored.clone());
    if let Some(keys) = site.as_object_mut() {
        // For these keys, the defaults of a site file differ from those of a stored site.
        for (key, value) in [("upgrade", json!([])), ("preserve_host", json!(false))] {
            keys.entry(key).or_insert(value);
        }
    }
    let defaults =
        parse_unchecked::<SiteRule>("", "rule").map(|rule| json!(rule)).unwrap_or_default();
    for rule in site.get_mut("rule").and_then(Value::as_array_mut).into_iter().flatten() {
        remove_defaults(rule, &defaults);
    }
    remove_nested_nulls(&mut site);
    toml::to_string(&site)
}

/// Removes the keys of `value` that are the same in `defaults`, at every depth.
fn remove_defaults(value: &mut Value, defaults: &Value) {
    let Some(keys) = value.as_object_mut() else { return };
    keys.retain(|key, value| defaults.get(key) != Some(value));
    for (key, value) in keys {
        defaults.get(key).into_iter().for_each(|defaults| remove_defaults(value, defaults));
    }
}

/// Removes keys whose value is null, at every depth: TOML has no null.
fn remove_nulls(fields: &mut Map<String, Value>) {
    fields.retain(|_, field| !field.is_null());
    fields.values_mut().for_each(remove_nested_nulls);
}

fn remove_nested_nulls(value: &mut Value) {
    match value {
        Value::Object(inner) => remove_nulls(inner),
        Value::Array(elements) => elements.iter_mut().for_each(remove_nested_nulls),
        _ => {}
    }
}

fn decode_and_check(
    key: &str,
    document: &Document<'_>,
    errors: &mut Vec<Violation>,
) -> Option<Site> {
    let mut decoded = decode::<Site>(key, document, MAX_VIOLATIONS);
    let mut violations = Vec::new();
    if let Some(site) = &mut decoded.value {
        site.check_standalone(&KeyPath::root(key), &mut violations);
        site.reject_file_paths(&KeyPath::root(key), &mut violations);
        if violations.iter().all(Violation::is_tolerated_if_stored) {
            site.expand_preset(&KeyPath::root(key), &mut violations);
        }
    }
    decoded.add_violations(violations);
    errors.extend(decoded.errors);
    decoded.value
}

fn invalid_site(at: &KeyPath<'_>) -> Violations {
    at.error("is not a valid site").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::Profile;

    fn rules(name: &str, value: &Value) -> Vec<String> {
        let found = site_from_json(name, value).unwrap_err();
        found.iter().map(|one| format!("{}: {}", one.key, one.rule)).collect()
    }

    #[test]
    fn reads_a_site_from_json() {
        let value = json!({
            "hosts": ["Shop.example"], "origins": ["origin-1"], "profile": "rfc",
            "default_ttl": "1m", "stale_max": null, "query": {"drop": ["utm_*"]},
            "rule": [
                {"name": "img", "when": {"path": ["/img/*"]}, "ttl": "1d"},
                {"name": "beta", "bypass": true, "origin": null,
                    "when": {"header": [{"name": "X-Beta", "equals": null}]}},
            ],
        });
        let site = site_from_json("shop", &value).unwrap();
        assert_eq!((site.name.as_str(), site.profile), ("shop", Profile::Rfc));
        assert_eq!(site.hosts[0].as_str(), "shop.example");
        assert_eq!(site.query.drop, ["utm_*"]);
        assert_eq!(site.rule[1].when.header[0].name, "X-Beta");
        let again = serde_json::to_value(&site).unwrap();
        assert_eq!(site_from_json("shop", &again).unwrap(), site);
    }

    #[test]
    fn websocket_is_the_default_only_in_files() {
        let file: Site = toml::from_str("name = 's'\ndefault = true\norigins = ['o']").unwrap();
        assert_eq!(json!(file.upgrade), json!(["websocket"]));
        assert_eq!(stored_site_from_json("s", &json!(file)).unwrap(), file);
        let stored = json!({"default": true, "origins": ["o"]});
        assert!(stored_site_from_json("s", &stored).unwrap().upgrade.is_empty());
    }

    #[test]
    fn judges_a_site_around_its_sealed_secrets() {
        let site = |line: &str, origins: &[&str]| json!({"hosts": ["h"], "origins": origins, "rule": [{"name": "r", "request_set": [line]}]});
        let rows = [
            (site("A: b", &["o"]), true),
            (site("no field", &["o"]), false),
            (site("A sealed:1:b", &["o"]), true),
            (site("A sealed:1:b", &[]), false),
        ];
        for (value, want) in rows {
            assert_eq!(is_site("shop", &value), want, "{value}");
        }
        let found = rules("shop", &site("A sealed:1:b", &["o"]));
        assert!(found[0].contains("has encrypted secrets"), "{found:?}");
    }

    #[test]
    fn a_rule_that_protects_nothing_loads_only_if_it_is_stored() {
        let rows = [
            (
                "basic_auth",
                "users",
                json!({}),
                json!({"realm": "restricted", "users": {}, "htpasswd": ""}),
            ),
            (
                "signed",
                "keys",
                json!([]),
                json!({"keys": [], "parameter": "signature", "leeway": "30s"}),
            ),
            (
                "networks",
                "allow",
                json!([]),
                json!({"allow": [], "deny": [], "allow_countries": [], "deny_countries": []}),
            ),
        ];
        for (layer, key, empty, cancel) in rows {
            let site = |setting| json!({"hosts": ["h"], "origins": ["o"], "rule": [{"name": "r", layer: setting}]});
            let blank = site(json!({key: empty}));
            assert!(site_from_json("shop", &blank).is_err() && is_site("shop", &blank), "{layer}");
            let stored = stored_site_from_json("shop", &blank).unwrap();
            assert_eq!(
                stored_site_from_json("shop", &json!(stored)).unwrap(),
                stored,
                "it stays closed"
            );
            let open = site_from_json("shop", &site(json!({}))).unwrap();
            assert_eq!(json!(open)["rule"][0][layer], json!({}));
            let long = site(cancel);
            assert_eq!(stored_site_from_json("shop", &long).unwrap(), open, "of earlier releases");
            assert!(site_from_json("shop", &long).is_err(), "{layer}");
        }
    }

    #[test]
    fn reports_all_errors_at_once() {
        let value = json!({
            "name": "other", "origins": [], "hosst": ["a"], "default_ttl": "500d",
            "profile": "fast", "default": 1,
        });
        let found = rules("shop", &value).join("\n");
        for want in [
            "name: must be shop, or be omitted",
            "origins: must name at least one origin",
            "hosst: unknown key; did you mean `hosts`?",
            "default_ttl: must be at most 365d",
            "profile: must be one of",
            "default: ",
        ] {
            assert!(found.contains(want), "{want} in\n{found}");
        }
        assert!(rules("shop", &json!([])).join("").contains("must be an object"));
        assert!(rules("Shop!", &json!({})).join("").contains("must be 1-63 of a-z"));
        let none = rules("shop", &json!({}));
        assert!(none.iter().any(|rule| rule.starts_with("origins: must name at")), "{none:?}");
    }

    #[test]
    fn a_site_is_shown_as_it_can_be_written() {
        let text = "name = \"shop\"\ndefault = true\norigins = [\"o\"]\npreserve_host = true\n\
                    serve_stale_after = \"2s\"\nupgrade = [\"websocket\"]";
        let site: Site = toml::from_str(text).unwrap();
        let shown = without_defaults(&site);
        let want = json!({"name": "shop", "default": true, "origins": ["o"],
            "preserve_host": true, "serve_stale_after": "2s", "upgrade": ["websocket"]});
        assert_eq!(shown, want);
        assert_eq!(site_from_json("shop", &shown).unwrap(), site);
    }

    #[test]
    fn a_site_keeps_its_upgrades_when_it_moves_to_the_control_plane() {
        for more in ["", "upgrade = []"] {
            let text = format!("name = 'shop'\ndefault = true\norigins = ['o']\n{more}");
            let site: Site = toml::from_str(&text).unwrap();
            assert_eq!(site_from_json("shop", &without_defaults(&site)).unwrap(), site, "{more}");
        }
    }
}
