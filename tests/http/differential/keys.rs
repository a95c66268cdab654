//! Checks that the samples cover the schema, so that a new key cannot be left out of the test.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::differential::samples::SAMPLES;
use crate::differential::site::{Site, add_condition};

fn read_schema() -> Value {
    serde_json::from_str(include_str!("../../../config/schema/site.json")).unwrap()
}

fn list_schema_keys(schema: &Value, prefix: &str) -> Vec<String> {
    let table = schema.get("items").unwrap_or(schema);
    let mut keys = Vec::new();
    for (name, child) in table["properties"].as_object().into_iter().flatten() {
        // Old names are aliases.
        if child["deprecated"] != true {
            keys.push(format!("{prefix}{name}"));
            keys.extend(list_schema_keys(child, &format!("{prefix}{name}.")));
        }
    }
    keys
}

fn collect_keys(value: &Value, prefix: &str, keys: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        collect_keys(item, prefix, keys);
    }
    for (name, child) in value.as_object().into_iter().flatten() {
        keys.insert(format!("{prefix}{name}"));
        collect_keys(child, &format!("{prefix}{name}."), keys);
    }
}

/// The keys of valid sites that the generator can draw.
fn list_sampled_keys() -> BTreeSet<String> {
    let samples = SAMPLES.list_all();
    let mut parts: Vec<Value> = samples.iter().copied().cloned().collect();
    for (pointer, key) in
        [("/rule/bypass", "when"), ("/rule/bypass", "unless"), ("/function", "when")]
    {
        let sample = samples.iter().find(|sample| sample.pointer(pointer).is_some()).unwrap();
        parts.extend(SAMPLES.conditions.iter().map(|one| add_condition(sample, key, one)));
    }
    let mut keys = BTreeSet::new();
    for site in parts.into_iter().map(|part| Site::new(0, true).with_part(part)) {
        if site.check().is_ok() {
            collect_keys(&site.to_json(), "", &mut keys);
        }
    }
    keys
}

fn list_uncovered_keys(schema: &Value) -> Vec<String> {
    let sampled = list_sampled_keys();
    let is_exempt = |key: &str| {
        SAMPLES.exempt.keys().any(|exempt| format!("{key}.").starts_with(&format!("{exempt}.")))
    };
    let mut keys = list_schema_keys(schema, "");
    keys.retain(|key| !sampled.contains(key) && !is_exempt(key));
    keys
}

#[test]
fn every_sample_is_valid() {
    let sites =
        SAMPLES.list_all().into_iter().map(|one| Site::new(0, false).with_part(one.clone()));
    let errors: Vec<_> = sites.filter_map(|site| site.check().err()).collect();
    assert!(errors.is_empty(), "{errors:#?}");
}

#[test]
fn every_key_has_a_sample_or_an_exemption() {
    let schema = read_schema();
    let uncovered = list_uncovered_keys(&schema);
    assert!(
        uncovered.is_empty(),
        "add these to tests/http/differential/samples.toml: {uncovered:?}"
    );
    let keys = list_schema_keys(&schema, "");
    for (key, reason) in &SAMPLES.exempt {
        assert!(keys.contains(key) && !reason.is_empty(), "{key} is no key, or has no reason");
    }
}

#[test]
fn catches_new_keys() {
    let mut schema = read_schema();
    schema["properties"]["new"] = json!({});
    for table in ["rule", "upstream"] {
        schema["properties"][table]["items"]["properties"]["new"] = json!({});
    }
    let uncovered = list_uncovered_keys(&schema);
    for key in ["new", "rule.new", "upstream.new"] {
        assert!(uncovered.iter().any(|one| one == key), "{key} is not in {uncovered:?}");
    }
}
