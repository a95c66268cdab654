//! The effective value of a register with conflicting siblings: merge rules per field. Pure.
//!
//! The siblings stay; this value applies until a client resolves them. A field without a rule keeps
//! its value from before the conflict.
//!
//! # Invariants
//! - Equal siblings and rules give equal values, so replicas need not communicate.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use meridian_config::control::ap::MergeRule;
use meridian_config::edge::site_json::is_site;
use meridian_config::stored_site::upgrade_site;
use meridian_config::units::{ByteSize, HumanDuration};
use serde_json::{Map, Value};

use crate::ap::siblings::Register;

/// The string values that [`MergeRule::Safest`] ranks, safest first.
const SAFEST: [&str; 8] =
    ["drained", "down", "deny", "fail_closed", "revalidate", "degraded", "allow", "active"];

/// Merge rules by path of the field.
pub(crate) type MergeRules = BTreeMap<String, MergeRule>;

/// The effective value of the register `key`, always a valid site. `None` if there is none.
pub(crate) fn effective_value(key: &str, register: &Register, rules: &MergeRules) -> Option<Value> {
    let values = register.siblings().iter().map(|sibling| sibling.value.as_ref());
    let values: Vec<Option<&Value>> = values.collect();
    let before = register.fork().and_then(|fork| fork.value.as_ref());
    match key.strip_prefix("site/") {
        Some(name) if register.is_in_conflict() => merge_sites(name, &values, before, rules),
        _ => merge_values(&values, before, &mut Vec::new(), rules),
    }
}

/// Merges versions of the site `name`, which different releases may have written. If the result is
/// invalid, the site stays as it was `before`.
fn merge_sites(
    name: &str,
    sites: &[Option<&Value>],
    before: Option<&Value>,
    rules: &MergeRules,
) -> Option<Value> {
    let sites: Vec<_> = sites.iter().map(|site| site.cloned().map(upgrade_site)).collect();
    let sites: Vec<_> = sites.iter().map(Option::as_ref).collect();
    let before = before.cloned().map(upgrade_site);
    let merged = merge_values(&sites, before.as_ref(), &mut Vec::new(), rules)?;
    if is_site(name, &merged) { Some(merged) } else { before }
}

/// The rule for the field at `path`: the most specific matching pattern. `*` matches one name.
fn find_rule(path: &[&str], rules: &MergeRules) -> Option<MergeRule> {
    let is_match = |pattern: &str| {
        let names = pattern.split('.');
        names.clone().count() == path.len()
            && names.zip(path).all(|(name, field)| name == "*" || name == *field)
    };
    let found = rules.iter().filter(|(pattern, _)| is_match(pattern));
    // The pattern with the fewest `*` wins; ties go to the first in key order.
    found.min_by_key(|(pattern, _)| pattern.matches('*').count()).map(|(_, rule)| *rule)
}

fn merge_values<'v>(
    values: &[Option<&'v Value>],
    before: Option<&'v Value>,
    path: &mut Vec<&'v str>,
    rules: &MergeRules,
) -> Option<Value> {
    let first = values.first().copied().flatten();
    if values.iter().all(|value| *value == first) {
        return first.cloned();
    }
    let present: Vec<&Value> = values.iter().copied().flatten().collect();
    let previous = || before.cloned();
    match find_rule(path, rules) {
        Some(MergeRule::Hold) => previous(),
        Some(MergeRule::Min) => pick_extreme(&present, Ordering::Less).or_else(previous),
        Some(MergeRule::Max) => pick_extreme(&present, Ordering::Greater).or_else(previous),
        Some(MergeRule::Safest) => pick_safest(&present).or_else(previous),
        Some(MergeRule::Union) => merge_union(&present).or_else(previous),
        None => {
            let objects: Option<Vec<&Map<String, Value>>> =
                values.iter().map(|value| value.and_then(Value::as_object)).collect();
            let Some(objects) = objects else { return previous() };
            let mut fields: Vec<&'v String> = objects.iter().flat_map(|one| one.keys()).collect();
            fields.sort_unstable();
            fields.dedup();
            let mut all = Map::new();
            for field in fields {
                let values: Vec<_> = objects.iter().map(|one| one.get(field)).collect();
                path.push(field);
                let value =
                    merge_values(&values, before.and_then(|old| old.get(field)), path, rules);
                path.pop();
                all.extend(value.map(|value| (field.clone(), value)));
            }
            Some(Value::Object(all))
        }
    }
}

/// Converts a number, duration or size to a comparable number.
fn to_number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => number.as_f64(),
        Value::String(text) => {
            let span = text.parse::<HumanDuration>().ok().map(|span| span.get().as_secs_f64());
            let size = || text.parse::<ByteSize>().ok().map(|size| size.to_usize() as f64);
            span.or_else(size)
        }
        Value::Null | Value::Bool(_) | Value::Array(_) | Value::Object(_) => None,
    }
}

/// The minimum or maximum, as given by `wanted`. `None` if the values cannot be compared.
fn pick_extreme(values: &[&Value], wanted: Ordering) -> Option<Value> {
    let mut best: Option<(f64, &Value)> = None;
    for value in values {
        let measure = to_number(value)?;
        if best.is_none_or(|(best, _)| measure.total_cmp(&best) == wanted) {
            best = Some((measure, value));
        }
    }
    best.map(|(_, value)| value.clone())
}

/// The most restrictive value: by rank in `SAFEST`, `false` before `true`, else the shortest
/// duration or smallest number.
fn pick_safest(values: &[&Value]) -> Option<Value> {
    let word = |value: &&&Value| {
        let text = value.as_str()?;
        SAFEST.iter().position(|word| *word == text)
    };
    if values.iter().all(|value| word(&value).is_some()) {
        return values.iter().min_by_key(word).map(|value| (*value).clone());
    }
    if values.iter().all(|value| value.is_boolean()) {
        return Some(Value::Bool(values.iter().all(|value| value.as_bool() == Some(true))));
    }
    pick_extreme(values, Ordering::Less)
}

/// The elements of all lists without duplicates, in a fixed order.
fn merge_union(values: &[&Value]) -> Option<Value> {
    let mut all: Vec<(String, &Value)> = Vec::new();
    for value in values {
        all.extend(value.as_array()?.iter().map(|element| (element.to_string(), element)));
    }
    all.sort_by(|one, other| one.0.cmp(&other.0));
    all.dedup_by(|one, other| one.0 == other.0);
    Some(Value::Array(all.into_iter().map(|(_, element)| element.clone()).collect()))
}

#[cfg(test)]
mod tests {
    use meridian_config::control::ap::MergeRule;
    use serde_json::{Value, json};

    use super::{MergeRules, merge_sites, merge_values};

    #[test]
    fn sites_with_old_key_names_merge_by_the_current_ones() {
        let site = |key: &str, ttl: &str| json!({"hosts": ["h"], "origins": ["o"], key: ttl});
        let before = site("default_lifetime", "5m");
        let old = site("default_lifetime", "1m");
        let new = site("default_ttl", "2m");
        let rules = MergeRules::from([("default_ttl".to_owned(), MergeRule::Min)]);
        let merged = merge_sites("s", &[Some(&old), Some(&new)], Some(&before), &rules);
        assert_eq!(merged, Some(site("default_ttl", "1m")));
    }

    #[test]
    fn fields_merge_by_rule_or_keep_their_value() {
        let rules: MergeRules = [
            ("lifetime", MergeRule::Min),
            ("room", MergeRule::Max),
            ("hosts", MergeRule::Union),
            ("state", MergeRule::Safest),
            ("open", MergeRule::Safest),
            ("by_path.*.lifetime", MergeRule::Max),
            ("whole", MergeRule::Hold),
        ]
        .map(|(path, rule)| (path.to_owned(), rule))
        .into();
        let before = json!({"name": "old", "whole": {"a": 0}, "room": 1});
        let rows = [
            (json!({"lifetime": "1m"}), json!({"lifetime": "50s"}), json!({"lifetime": "50s"})),
            (json!({"room": "1MiB"}), json!({"room": "2KiB"}), json!({"room": "1MiB"})),
            (json!({"room": 3}), json!({"room": []}), json!({"room": 1})),
            (json!({"hosts": ["b", "a"]}), json!({"hosts": ["c", "a"]}), {
                json!({"hosts": ["a", "b", "c"]})
            }),
            (json!({"state": "active"}), json!({"state": "drained"}), json!({"state": "drained"})),
            (json!({"open": true}), json!({"open": false}), json!({"open": false})),
            (
                json!({"by_path": {"x": {"lifetime": 1}, "y": {"lifetime": 7}}}),
                json!({"by_path": {"x": {"lifetime": 2}, "y": {"lifetime": 7}}}),
                json!({"by_path": {"x": {"lifetime": 2}, "y": {"lifetime": 7}}}),
            ),
            (json!({"name": "a", "same": 1}), json!({"name": "b", "same": 1}), {
                json!({"name": "old", "same": 1})
            }),
            (json!({"whole": {"a": 1}}), json!({"whole": {"b": 1}}), json!({"whole": {"a": 0}})),
            (json!({"new": 1}), json!({}), json!({})),
        ];
        for (one, other, want) in rows {
            for values in [[Some(&one), Some(&other)], [Some(&other), Some(&one)]] {
                let found = merge_values(&values, Some(&before), &mut Vec::new(), &rules);
                assert_eq!(found.as_ref(), Some(&want), "{one} and {other}");
            }
        }
    }

    #[test]
    fn unmergeable_values_stay_unchanged() {
        let (one, other, before) = (json!(1), json!("x"), json!("before"));
        let both = |values: &[Option<&Value>]| {
            merge_values(values, Some(&before), &mut Vec::new(), &MergeRules::new())
        };
        assert_eq!(both(&[Some(&one), Some(&other)]), Some(before.clone()));
        assert_eq!(both(&[Some(&one), None]), Some(before.clone()));
        assert_eq!(both(&[Some(&one), Some(&one)]), Some(one.clone()));
        assert_eq!(both(&[None, None]), None);
        let none = merge_values(&[Some(&one), None], None, &mut Vec::new(), &MergeRules::new());
        assert_eq!(none, None);
    }
}
