//! Handles empty lists in the access rules of a site's JSON.
//!
//! An empty list must not admit more clients, so the checks reject it: in an access rule, and in
//! the conditions of an exception from one. Releases up to 0.3.0 wrote such lists themselves, by
//! serializing every key. That "long form" looks exactly like a rule that has lost its last user,
//! key or network.
//!
//! # Invariants
//! - The long form is never serialized.
//! - It is accepted only where it cannot be a user's edit: in stored sites, which are shortened when
//!   they are read.

use serde_json::{Map, Value, json};

/// The keys of a rule that control access.
const ACCESS_KEYS: [&str; 5] = ["basic_auth", "signed", "networks", "forward_auth", "respond"];
const ALLOW_LISTS: [&str; 2] = ["allow", "allow_countries"];
const DENY_LISTS: [&str; 2] = ["deny", "deny_countries"];

/// Rewrites the long forms in a stored `site`, and keeps their meaning.
pub(crate) fn shorten_long_forms(site: &mut Value) {
    list_rules(site).for_each(shorten_rule);
}

/// Replaces `null` lists with empty ones. YAML yields `null` for a list without entries, which
/// would otherwise be dropped like other nulls and escape the checks.
pub(crate) fn replace_null_lists(site: &mut Value) {
    for (name, table) in list_rules(site).flatten() {
        let Some(table) = table.as_object_mut() else { continue };
        let name = name.as_str();
        for (key, value) in table.iter_mut().filter(|(_, value)| value.is_null()) {
            *value = match (name, key.as_str()) {
                ("basic_auth", "users") => json!({}),
                ("basic_auth", "htpasswd") => json!(""),
                ("when" | "unless", "ignore_case") => continue,
                ("signed", "keys") | ("networks" | "when" | "unless", _) => json!([]),
                _ => continue,
            };
        }
        if name == "forward_auth" && table.get("url").is_some_and(Value::is_null) {
            table.insert("copy_headers".to_owned(), json!([]));
        }
    }
}

fn list_rules(site: &mut Value) -> impl Iterator<Item = &mut Map<String, Value>> {
    let rules = site.get_mut("rule").and_then(Value::as_array_mut);
    rules.into_iter().flatten().filter_map(Value::as_object_mut)
}

fn is_empty_list(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

fn has_entries(table: &Map<String, Value>, lists: [&str; 2]) -> bool {
    lists.iter().any(|key| table.get(*key).is_some_and(|list| !is_empty_list(list)))
}

fn shorten_rule(rule: &mut Map<String, Value>) {
    let mut has_access_key = false;
    let mut cancels = false;
    for name in ACCESS_KEYS {
        let Some(Value::Object(table)) = rule.get_mut(name) else { continue };
        if is_long_cancel(name, table) {
            table.clear();
        } else if has_entries(table, DENY_LISTS) && !has_entries(table, ALLOW_LISTS) {
            table.retain(|key, _| !ALLOW_LISTS.contains(&key.as_str()));
        }
        has_access_key = true;
        cancels |= table.is_empty();
    }
    for (name, is_exception) in [("when", cancels), ("unless", has_access_key)] {
        if let Some(Value::Object(conditions)) = rule.get_mut(name).filter(|_| is_exception) {
            conditions.retain(|_, list| !is_empty_list(list));
        }
    }
}

/// Whether earlier releases read `table`, the value of the access key `name`, as `{}`.
fn is_long_cancel(name: &str, table: &Map<String, Value>) -> bool {
    let mut set = table.clone();
    set.retain(|_, value| !value.is_null());
    let long = match name {
        _ if set.is_empty() => return true,
        "basic_auth" => json!({"realm": "restricted", "users": {}, "htpasswd": ""}),
        "signed" => json!({"keys": [], "parameter": "signature", "leeway": "30s"}),
        "networks" => json!({"allow": [], "deny": [], "allow_countries": [], "deny_countries": []}),
        _ => return name == "forward_auth" && !set.contains_key("url"),
    };
    long == Value::Object(set)
}
