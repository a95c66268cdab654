//! Reads a site from JSON: the value of a configuration register `site/<name>`.
//!
//! Reports everything that is wrong with it. Only each edge can check whether it has the named
//! origins, and whether the hosts are free.

use serde_json::{Map, Value};

use crate::decode::decode;
use crate::document::Document;
use crate::edge::Site;
use crate::old_names::SITE;
use crate::site_secrets::{has_sealed, touched};
use crate::units::SiteName;
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation, Violations};

/// Reads `value` as the site `name`, which the value may omit.
///
/// # Errors
/// Everything that is wrong. Violations name the register instead of a file, and have no lines.
pub fn site_from_json(name: &str, value: &Value) -> Result<Site, Violations> {
    require_unsealed(name, value)?;
    read(name, value, Source::New)
}

/// Like [`site_from_json`], for a site that the control plane has accepted already. Earlier releases accepted access
/// rules without users, keys or networks. Such a site loads, and these rules refuse every client: dropping the site
/// would leave its hosts to the default site, or to an unprotected one of the same name.
///
/// # Errors
/// Everything else that is wrong.
pub fn stored_site_from_json(name: &str, value: &Value) -> Result<Site, Violations> {
    require_unsealed(name, value)?;
    read(name, value, Source::Stored)
}

/// Whether `value` is the stored site `name`, as far as that can be told while its secrets are sealed.
pub fn is_site(name: &str, value: &Value) -> bool {
    let is_hidden = |violation: &Violation| touched(&violation.at).is_some();
    match read(name, value, Source::Stored) {
        Ok(_) => true,
        Err(found) => has_sealed(value) && found.iter().all(is_hidden),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    New,
    Stored,
}

fn require_unsealed(name: &str, value: &Value) -> Result<(), Violations> {
    if has_sealed(value) {
        let key = format!("site/{name}");
        return Err(KeyPath::root(&key)
            .lacks("has encrypted secrets that were not decrypted")
            .into());
    }
    Ok(())
}

fn read(name: &str, value: &Value, source: Source) -> Result<Site, Violations> {
    let key = format!("site/{name}");
    let at = KeyPath::root(&key);
    let name: SiteName = name.parse().map_err(|rule: String| {
        Violations::from(at.lacks(format!("the name after site/ {rule}")))
    })?;
    let Value::Object(fields) = value else {
        return Err(at.lacks("must be an object: a site as in the file of an edge").into());
    };
    let (mut found, mut misnamed) = (Vec::new(), None);
    let mut fields = fields.clone();
    without_nulls(&mut fields);
    // Stored sites without the key have never allowed WebSocket, and older edges read them that way.
    fields.entry("upgrade").or_insert_with(|| Value::Array(Vec::new()));
    let said = fields.entry("name").or_insert_with(|| Value::from(name.as_str())).clone();
    if said.as_str() != Some(name.as_str()) {
        misnamed = Some(at.key("name").breaks(&said, format!("must be {name}, or be omitted")));
        fields.insert("name".to_owned(), Value::from(name.as_str()));
    }
    let text = toml::to_string(&fields).map_err(|error| {
        Violations::from(at.lacks(format!("cannot be written as TOML: {error}")))
    })?;
    let document = Document::parse(&key, &text, MAX_VIOLATIONS)
        .map_err(|found| Violations::none_of(found).err().unwrap_or_else(|| unreadable(&at)))?
        .rooted_at(SITE);
    let site = judged(&key, &document, &mut found);
    found.retain(|violation| source == Source::New || !violation.fails_closed);
    // Lines of a generated text mean nothing.
    let locate = |violation| Violation { line: None, ..document.locate(violation) };
    let mut found: Vec<Violation> = found.into_iter().map(locate).collect();
    found.extend(misnamed);
    found.sort_by(|a, b| a.at.cmp(&b.at));
    found.truncate(MAX_VIOLATIONS);
    Violations::none_of(found)?;
    site.ok_or_else(|| unreadable(&at))
}

/// TOML has no null: removes such keys.
fn without_nulls(fields: &mut Map<String, Value>) {
    fields.retain(|_, field| !field.is_null());
    fields.values_mut().for_each(inside_without_nulls);
}

fn inside_without_nulls(value: &mut Value) {
    match value {
        Value::Object(inner) => without_nulls(inner),
        Value::Array(elements) => elements.iter_mut().for_each(inside_without_nulls),
        _ => {}
    }
}

fn judged(key: &str, document: &Document<'_>, found: &mut Vec<Violation>) -> Option<Site> {
    let mut decoded = decode::<Site>(key, document, MAX_VIOLATIONS);
    let mut broken = Vec::new();
    if let Some(site) = &decoded.value {
        site.check_alone(&KeyPath::root(key), &mut broken);
        if let Some(table) = &site.client_certificates {
            table.check_without_files(&KeyPath::root(key), &mut broken);
        }
    }
    decoded.add_checked(document, broken);
    found.extend(decoded.found);
    decoded.value
}

fn unreadable(at: &KeyPath<'_>) -> Violations {
    at.lacks("is not a valid site").into()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{is_site, site_from_json, stored_site_from_json};
    use crate::edge::{Profile, Site};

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
                "passwords",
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
            assert_eq!(json!(open)["rule"][0][layer], cancel, "as earlier releases wrote it");
            assert_eq!(site_from_json("shop", &site(cancel)).unwrap(), open);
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
        assert!(none.iter().any(|rule| rule.starts_with("origins: is required")), "{none:?}");
    }
}
